"""A service with typed configuration, calls by name, and a job that runs once in the cluster. Run `gunicorn` here."""

import asyncio
import logging
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
from fastapi import FastAPI, Request, Response
from pydantic import BaseModel

import quorate
from quorate.httpx import AsyncTransport

SERVICE = os.environ.get("SERVICE", "greeter")
UPSTREAM = os.environ.get("UPSTREAM", SERVICE)
ADDRESS, PORT = os.environ.get("ADDRESS", "127.0.0.1"), int(os.environ.get("PORT", "8080"))
# The "host:port" of a database without which this service cannot work.
DATABASE = os.environ.get("DATABASE")

logging.basicConfig(format="[%(process)d] %(levelname)s %(name)s: %(message)s")


class Settings(BaseModel):
    greeting: str = "hello"
    repeat: int = 1


async def tick(guard: quorate.aio.Guard, slot: int) -> None:
    print(f"tick {slot}\n", end="", flush=True)  # one write, because the workers share the output
    await guard.put("/jobs/last-tick", str(slot))


async def check_health() -> None:
    """An exception hides this instance from callers. So does a blocked event loop, because this runs on it."""
    if DATABASE:
        host, _, port = DATABASE.rpartition(":")
        _, connection = await asyncio.open_connection(host, port)
        connection.close()


def deregister_at_sigterm(registration: quorate.aio.Registration) -> None:
    """Lets uvicorn stop only after callers no longer find this instance. The lifespan ends too late for that."""
    loop, stop_server = asyncio.get_running_loop(), signal.getsignal(signal.SIGTERM)

    async def leave() -> None:
        await registration.close()  # deregisters, and drains while the server still serves
        if callable(stop_server):
            stop_server(signal.SIGTERM, None)

    signal.signal(signal.SIGTERM, lambda *_: asyncio.run_coroutine_threadsafe(leave(), loop))


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with quorate.aio.connect() as q:
        config = await q.config("/config/greeter", Settings)
        async with httpx.AsyncClient(transport=AsyncTransport(await q.service(UPSTREAM))) as http:
            await q.every("jobs/tick", 1, tick)
            # gunicorn has bound the port. One worker registers it, and the other stands by.
            name = f"{ADDRESS}-{PORT}"
            me = await q.register(SERVICE, name, address=ADDRESS, port=PORT, health=check_health, background=True)
            deregister_at_sigterm(me)
            yield {"config": config, "http": http}


app = FastAPI(lifespan=lifespan)


@app.get("/hello")
async def hello(request: Request) -> dict[str, object]:
    settings: Settings = request.state.config.value
    return {"service": SERVICE, "greeting": settings.greeting, "repeat": settings.repeat}


@app.get("/relay")
async def relay(request: Request) -> Response:
    try:
        answer = await request.state.http.get(f"http://{UPSTREAM}/hello")
    except httpx.HTTPError as error:
        return Response(f"{UPSTREAM} did not answer: {type(error).__name__}", 502, media_type="text/plain")
    return Response(answer.content, answer.status_code, media_type=answer.headers.get("content-type"))
