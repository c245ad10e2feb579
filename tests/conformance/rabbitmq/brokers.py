"""Starts two brokers that find each other by peer discovery, and sends a message through both. README.md has more."""

import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pika

# A broker starts in about 10 s. One that cannot reach its peer tries for another minute.
START_SECONDS = 150


def discovery_settings(api: str, endpoint: str) -> str:
    """The fewest settings that the plugin accepts."""
    if api == "etcd":
        return f"cluster_formation.etcd.endpoints.1 = {endpoint}"
    host, port = endpoint.split(":")
    return f"cluster_formation.consul.host = {host}\ncluster_formation.consul.port = {port}"


def free_port(address: str) -> int:
    with socket.create_server((address, 0)) as listener:
        return int(listener.getsockname()[1])


def erlang_address(address: str) -> str:
    return "{" + address.replace(".", ",") + "}"


def write_hosts(path: Path, addresses: dict[str, str]) -> None:
    """Erlang resolves the names of the brokers with this file, and never asks DNS."""
    hosts = "".join(f'{{host, {erlang_address(address)}, ["{name}"]}}.\n' for name, address in addresses.items())
    path.write_text(hosts + "{lookup, [file]}.\n")


@contextmanager
def broker(installed: Path, home: Path, address: str, api: str, endpoint: str) -> Iterator[None]:
    """Runs a broker whose host has the name of its folder `home`. Prints its log after a failure."""
    home.mkdir()
    (home / "plugins").write_text(f"[rabbitmq_peer_discovery_{api}].\n")
    (home / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = {address}:5672\n"
        f"cluster_formation.peer_discovery_backend = {api}\n"
        f"{discovery_settings(api, endpoint)}\n"
    )
    server = installed / "rabbitmq-server"
    environment = {
        "PATH": f"{server}/bin:{os.environ['PATH']}",
        "HOME": str(home),
        "LANG": "C.UTF-8",
        "ERL_INETRC": str(home.parent / "inetrc"),
        "ERL_FLAGS": f"-start_epmd false -epmd_module fixed_port -erl_epmd_port 25672 -pa {installed}/rabbitmq/ebin "
        f"-setcookie test -kernel inet_dist_use_interface {erlang_address(address)} +S 1 +sbwt none",
        "RABBITMQ_NODENAME": f"rabbit@{home.name}",
        # The broker only checks that this port is free on all addresses. It listens at the port above.
        "RABBITMQ_DIST_PORT": str(free_port(address)),
        "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
        "RABBITMQ_MNESIA_BASE": str(home / "data"),
        "RABBITMQ_LOG_BASE": str(home),
        "RABBITMQ_LOGS": "-",
        # The start script then replaces itself with the broker, so that signals reach the broker.
        "RUNNING_UNDER_SYSTEMD": "true",
    }
    # The broker ends even if a test kills this program.
    command = ["setpriv", "--pdeathsig", "KILL", str(server / "lib/rabbitmq/sbin/rabbitmq-server")]
    log = home / "log"
    with log.open("w") as output:
        process = subprocess.Popen(
            command, env=environment, cwd=home, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
    try:
        deadline = time.monotonic() + START_SECONDS
        while "Server startup complete" not in log.read_text():
            assert process.poll() is None, f"{home.name} has ended"
            assert time.monotonic() < deadline, f"{home.name} does not start"
            time.sleep(0.2)
        yield
    except Exception:
        print(f"--- {home.name} ---\n{log.read_text()}", file=sys.stderr)
        raise
    finally:
        process.kill()
        process.wait()


def send_through(first: str, second: str) -> None:
    """The second broker knows a queue of the first only if both are in one cluster."""
    with pika.BlockingConnection(pika.ConnectionParameters(first)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("orders", durable=True)
        channel.basic_publish("", "orders", b"hello")
    with pika.BlockingConnection(pika.ConnectionParameters(second)) as connection:
        _, _, body = connection.channel().basic_get("orders", auto_ack=True)
        assert body == b"hello", body


def main() -> None:
    installed, api, first, first_endpoint, second, second_endpoint = sys.argv[1:]
    with tempfile.TemporaryDirectory() as folder, ExitStack() as brokers:
        write_hosts(Path(folder, "inetrc"), {"broker1": first, "broker2": second})
        brokers.enter_context(broker(Path(installed), Path(folder, "broker1"), first, api, first_endpoint))
        brokers.enter_context(broker(Path(installed), Path(folder, "broker2"), second, api, second_endpoint))
        send_through(first, second)
    print("one cluster")


if __name__ == "__main__":
    main()
