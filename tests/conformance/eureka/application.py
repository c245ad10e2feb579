"""An application with py-eureka-client. README.md has its arguments and commands."""

import asyncio
import os
import sys
import threading
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer

from py_eureka_client.eureka_client import EurekaClient

NAME, ADDRESS, URLS, LEASE_SECONDS = sys.argv[1:]
PORT = 8083


class Server(ThreadingHTTPServer):
    def server_bind(self) -> None:
        # The base class would ask DNS for the name of the address.
        TCPServer.server_bind(self)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(NAME.encode() if self.path == "/name" else b"")


async def answer(client: EurekaClient, verb: str, service: str) -> str:
    try:
        if verb == "calls":
            return str(await client.do_service(service, "/name"))
        instances = client.applications.get_application(service.upper()).up_instances
        return " ".join(sorted(instance.instanceId for instance in instances))
    except OSError as error:
        return repr(error)


async def main() -> None:
    # The library logs to stdout.
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    threading.Thread(target=Server((ADDRESS, PORT), Handler).serve_forever, daemon=True).start()
    client = EurekaClient(
        eureka_server=URLS,
        app_name=NAME,
        instance_host=ADDRESS,
        instance_ip=ADDRESS,
        instance_port=PORT,
        data_center_name="MyOwn",
        renewal_interval_in_secs=1,
        duration_in_secs=int(LEASE_SECONDS),
    )
    # With this lock, the library can hang for good when it changes its server: docs/reference/eureka-compatibility.md.
    vars(client)["_EurekaClient__net_lock"] = nullcontext()
    await client.start()
    print("ready", file=answers, flush=True)
    for line in sys.stdin:
        _, verb, service = line.split()
        print(await answer(client, verb, service), file=answers, flush=True)
    await client.stop()


asyncio.run(main())
