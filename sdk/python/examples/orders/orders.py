"""A service with PostgreSQL. It gets no calls while its database is down, and changes its password without a restart.

Install requirements.txt, and run this file. It reads PGHOST, PGPORT, PGDATABASE and QUORATE_IDENTITY_FILE.
"""

import asyncio
import logging
import os
import signal
import socket
import sys
from dataclasses import dataclass, field
from typing import Any

import httpx
import psycopg
import uvicorn
from fastapi import FastAPI, Response
from psycopg_pool import AsyncConnectionPool

import quorate
from quorate.httpx import AsyncTransport

SERVICE = os.environ.get("SERVICE", "orders")
ADDRESS, PORT = os.environ.get("ADDRESS", ""), int(os.environ.get("PORT", "8080"))
# The longest pause between two attempts to connect. The pool's own pauses would grow to minutes.
RETRY_S = 2

app = FastAPI()


@dataclass
class Account:
    db_user: str
    db_password: str = field(repr=False)  # sealed in the cluster, and plain here

    def login(self) -> dict[str, Any]:
        return {"user": self.db_user, "password": self.db_password, "connect_timeout": 5, "autocommit": True}


class Database:
    def __init__(self, config: quorate.aio.Config[Account]) -> None:
        self.config, self.account = config, config.value
        self.pool = AsyncConnectionPool(
            kwargs=lambda: self.account.login(), configure=self.admit, reconnect_timeout=RETRY_S, timeout=10, open=False
        )
        config.on_change(self.change_account)

    async def admit(self, connection: psycopg.AsyncConnection[Any]) -> None:
        if connection.info.user != self.account.db_user:
            await connection.close()
            raise psycopg.OperationalError("the account has changed during the login")

    async def change_account(self, _: object) -> None:
        """A rollout waits for this function. A stored account is tried until it works, or until a newer one comes."""
        while (wanted := self.config.value) != self.account:
            try:
                await (await psycopg.AsyncConnection.connect(**wanted.login())).close()
            except psycopg.Error as error:
                logging.warning("the new account does not work, so the old one stays: %s", error)
                if self.config.candidate and self.config.value == wanted:
                    self.config.refuse(f"{wanted.db_user} cannot connect to the database")
                    return
                await asyncio.sleep(RETRY_S)
            else:
                self.account = wanted
                await self.pool.drain()  # a connection that is in use ends after its request

    async def ping(self) -> None:
        await self.pool.check()  # replaces the connections that a restart of the database has broken
        async with self.pool.connection(timeout=RETRY_S) as connection:
            await connection.execute("SELECT 1")


@app.post("/orders/{number}")
async def store(number: int) -> Response:
    try:
        async with app.state.database.pool.connection() as connection:
            await connection.execute("INSERT INTO orders (id) VALUES (%s)", [number])
    except psycopg.OperationalError:
        return Response(status_code=503)
    return Response()


@app.post("/relay/{number}")
async def relay(number: int) -> Response:
    try:
        answer = await app.state.http.post(f"http://{SERVICE}/orders/{number}")
    except httpx.HTTPError:
        return Response(status_code=502)
    return Response(status_code=answer.status_code)


class Server(uvicorn.Server):
    """Is registered only while it listens. uvicorn's lifespan begins too early for that, and ends too late."""

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        name = f"{ADDRESS.replace(':', '-') or socket.gethostname()}-{PORT}"
        self.registration = await app.state.quorate.register(
            SERVICE, name, address=ADDRESS, port=PORT, health=app.state.database.ping, background=True
        )

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        await self.registration.close()  # deregisters, and drains while the server still serves
        await super().shutdown(sockets)


async def main() -> None:
    async with quorate.aio.connect() as q:
        transport = AsyncTransport(await q.service(SERVICE))
        database = Database(await q.config(f"/config/{SERVICE}", Account))
        async with database.pool, httpx.AsyncClient(transport=transport, timeout=30) as http:
            app.state.quorate, app.state.database, app.state.http = q, database, http
            # A caller must be the one to close an idle connection, or its next request could meet a closed one.
            await Server(uvicorn.Config(app, ADDRESS, PORT, timeout_keep_alive=120, access_log=False)).serve()


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    # uvicorn raises the signal again when it has stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    asyncio.run(main())
