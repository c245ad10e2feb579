"""The example `orders` of each language, with a real PostgreSQL: a deployment, a new password, and a lost database.

The steps for the password are those of docs/use/secrets.md. A caller posts orders all the time, and no library may
repeat such a call. So the table shows each lost or doubled one.
"""

import http.client
import itertools
import json
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from programs import ENVIRONMENT, HOST, PATIENCE, PORTS, Cluster, Program, until

SDK, POSTGRESQL = Path(os.environ["SDK"]), Path(os.environ["FOREIGN"], "postgresql/bin")
# Each password begins so.
SECRET = "12-secret"
CALLERS = 3


class Database(Program):
    """Only `admin` logs in without a password."""

    def __init__(self, folder: Path) -> None:
        self.variables = {"PGHOST": HOST, "PGPORT": str(next(PORTS)), "PGDATABASE": "postgres"}
        # PostgreSQL refuses to run as root. In a user namespace, it has another id and still reaches the folder.
        user = ["unshare", "--map-user=1000", "--map-group=1000"] if os.geteuid() == 0 else []
        initdb = [POSTGRESQL / "initdb", "--no-sync", "--username=admin", "--auth=trust", "--locale=C", folder]
        subprocess.check_output([*user, *initdb])
        (folder / "pg_hba.conf").write_text("host all admin all trust\nhost all all all scram-sha-256\n")
        server = [POSTGRESQL / "postgres", "-D", folder, "-h", HOST, "-k", "", "-F"]
        super().__init__(folder, "postgres", [*user, *server], self.variables)

    def psql(self, statement: str) -> subprocess.CompletedProcess[str]:
        command = [POSTGRESQL / "psql", "--no-psqlrc", "--username=admin", "-At", "--command", statement]
        return subprocess.run(command, env=ENVIRONMENT | self.variables, text=True, capture_output=True, check=False)

    def run(self, statement: str) -> list[str]:
        done = self.psql(statement)
        assert done.returncode == 0, done.stderr
        return done.stdout.split()

    def start(self) -> None:
        super().start()
        until("the database answers", lambda: self.psql("SELECT 1").returncode == 0)

    def stop(self) -> None:
        """With SIGTERM, the server would wait for its clients."""
        self.process.send_signal(signal.SIGINT)
        self.process.wait(PATIENCE)
        self.process = None


class Shop:
    """Three instances of one service. The first one relays each order to any of them."""

    def __init__(self, cluster: Cluster, database: Database, language: str) -> None:
        self.cluster, self.database = cluster, database
        self.ports = {self.instance(language, port): port for port in itertools.islice(PORTS, 3)}
        self.instances = list(self.ports)
        self.numbers, self.accepted, self.failed = itertools.count(), [], []

    def instance(self, language: str, port: int) -> Program:
        variables = {
            "QUORATE_IDENTITY_FILE": str(self.cluster.folder / "orders.key"),
            "QUORATE_CACHE_DIR": str(self.cluster.folder / f"copies-{port}"),
            "QUORATE_READER": f"orders-{port}",
            "ADDRESS": HOST,
            "PORT": str(port),
        }
        variables |= self.cluster.variables | self.database.variables
        return Program(self.cluster.folder, f"orders-{port}", [SDK / language / "orders/run"], variables)

    def order(self) -> None:
        number, port = next(self.numbers), self.ports[self.instances[0]]
        try:
            with closing(http.client.HTTPConnection(HOST, port, timeout=PATIENCE)) as connection:
                connection.request("POST", f"/relay/{number}")
                status: object = connection.getresponse().status
        except (OSError, http.client.HTTPException) as error:
            status = repr(error)
        if status == 200:
            self.accepted.append(number)
        else:
            self.failed.append(f"{time.strftime('%T')} order {number}: {status}")

    def more_orders(self) -> None:
        wanted = len(self.accepted) + 30
        until("orders go on", lambda: len(self.accepted) >= wanted or self.failed)
        assert self.failed == []

    @contextmanager
    def under_load(self, step: str) -> Iterator[None]:
        ended, before = threading.Event(), len(self.accepted)

        def call() -> None:
            while not ended.wait(0.05):
                self.order()

        with ThreadPoolExecutor(CALLERS) as pool:
            callers = [pool.submit(call) for _ in range(CALLERS)]
            try:
                self.more_orders()
                yield
                self.more_orders()
            finally:
                ended.set()
        for caller in callers:
            caller.result()
        assert self.failed == []
        assert [int(n) for n in self.database.run("SELECT id FROM orders ORDER BY id")] == sorted(self.accepted)
        print(f"{step}: {len(self.accepted) - before} orders, each stored once")

    def until_listed(self, instances: list[Program]) -> None:
        def listed() -> list[int]:
            found = json.loads(self.cluster.run("service", "list", "orders", "--output", "json"))
            return sorted(one["port"] for one in found["instances"] if one["health"] == "passing")

        assert all(one.process.poll() is None for one in instances)
        until(f"{len(instances)} instances get calls", lambda: listed() == [self.ports[one] for one in instances])

    def account(self, user: str, password: str) -> str:
        """Writes the file with the account, and returns its name."""
        seal = [self.cluster.quorate, "seal", "@orders.pub"]
        sealed = subprocess.check_output(seal, cwd=self.cluster.folder, input=password, text=True)
        (self.cluster.folder / "orders.yaml").write_text(f"db-user: {user}\ndb-password: {sealed}")
        return "orders.yaml"

    def roll_out(self, name: str, user: str, password: str, wait: str) -> Program:
        def is_ready() -> bool:
            found = json.loads(self.cluster.run("readers", "/config/orders", "--output", "json"))
            return [one["presence"] for one in found["readers"]].count("present") == 3 and not found["rollouts"]

        until("all instances are readers", is_ready)
        flags = f"--to /config/orders --yes --steps 1,100% --wait {wait} --answer 5m"
        return self.cluster.begin(name, "rollout", self.account(user, password), *flags.split())


@pytest.fixture(params=os.environ["APPLICATIONS"].split())
def shop(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Shop]:
    cluster = Cluster(tmp_path_factory.mktemp("shop"), os.environ["QUORATE_BIN"], size=1)
    shop = Shop(cluster, Database(tmp_path_factory.mktemp("database")), request.param)
    failed_before = request.session.testsfailed
    print(f"\n{request.param}")
    yield shop
    for program in [*shop.instances, *cluster.members, *cluster.commands, shop.database]:
        program.kill()
        if request.session.testsfailed > failed_before:
            lines = [line for line in program.log().splitlines() if not line.startswith("\tat ")]
            print(f"--- {program.name}", *lines[-15:], sep="\n")


def test_orders_survive_a_deployment_and_a_new_password_and_follow_the_database(shop: Shop) -> None:
    start(shop)
    with shop.under_load("a rolling restart"):
        for one in shop.instances[1:]:
            one.stop()
            one.start()
            shop.until_listed(shop.instances)
            shop.more_orders()
    with shop.under_load("a wrong password"):
        roll_out_a_wrong_password(shop)
    with shop.under_load("a right password"):
        change_the_password(shop)
    lose_the_database(shop)
    for one in shop.instances:
        one.stop()
    files = [file for file in shop.cluster.folder.rglob("*") if file.is_file()]
    assert any(file.parent.name.startswith("copies-") and b"sealed:" in file.read_bytes() for file in files)
    assert [file for file in files if SECRET.encode() in file.read_bytes()] == []


def start(shop: Shop) -> None:
    shop.cluster.start()
    shop.database.start()
    shop.database.run(
        "CREATE TABLE orders (id bigint, account text DEFAULT current_user); GRANT INSERT ON orders TO PUBLIC;"
        f"CREATE USER orders_a PASSWORD '{SECRET}-a'; CREATE USER orders_b PASSWORD '{SECRET} $b@:/';"
        f"CREATE USER orders_c PASSWORD '{SECRET}-c'"
    )
    keygen = '"$0" seal keygen > orders.key 2> orders.pub'
    subprocess.check_call(["sh", "-c", keygen, shop.cluster.quorate], cwd=shop.cluster.folder)
    shop.cluster.run("import", "file", shop.account("orders_a", f"{SECRET}-a"), "--to", "/config/orders", "--yes")
    for one in shop.instances:
        one.start()
    until("the service exists", lambda: "orders" in shop.cluster.run("service", "list"))
    shop.until_listed(shop.instances)


def roll_out_a_wrong_password(shop: Shop) -> None:
    command = shop.roll_out("wrong", "orders_b", f"{SECRET}-wrong", wait="1h")
    assert (command.process.wait(PATIENCE), "step 2" in command.log()) == (11, False), command.log()
    assert len(set(re.findall(r"(orders-\d+) has refused the candidate", command.log()))) == 1, command.log()
    assert shop.cluster.run("get", "/config/orders/db-user").strip() == "orders_a"


def until_unused(shop: Shop, account: str) -> None:
    connections = f"SELECT pid FROM pg_stat_activity WHERE usename = '{account}'"
    until("the pools have replaced their connections", lambda: shop.database.run(connections) == [])


def change_the_password(shop: Shop) -> None:
    command = shop.roll_out("right", "orders_b", f"{SECRET} $b@:/", wait="2s")
    assert command.process.wait(PATIENCE) == 0, command.log()
    until_unused(shop, "orders_a")
    shop.database.run("ALTER USER orders_a NOLOGIN")
    shop.more_orders()
    assert shop.database.run("SELECT account FROM orders ORDER BY id DESC LIMIT 1") == ["orders_b"]


def lose_the_database(shop: Shop) -> None:
    stopped = time.monotonic()
    shop.database.stop()
    shop.until_listed([])
    left = time.monotonic() - stopped
    # No instance can try this account now. It must take effect later, without a further change.
    shop.cluster.run("import", "file", shop.account("orders_c", f"{SECRET}-c"), "--to", "/config/orders", "--yes")
    shop.database.start()
    started = time.monotonic()
    shop.until_listed(shop.instances)
    print(f"without the database, all leave the list in {left:.1f} s, and return in {time.monotonic() - started:.1f} s")
    with shop.under_load("after the return"):
        until_unused(shop, "orders_b")
