"""The client for asyncio. It has the names of `quorate`, with `await`, `async with` and `async for`.

    async with quorate.aio.connect() as q, q.lock("backup") as guard:
        await guard.put("/backup/last", "today")

Errors and values, such as `LockLost` and `Put`, are those of `quorate`. Renewals run on the client's own thread, so a
blocked event loop loses no lock. A cancelled write may still be applied.
"""

from quorate.aio._client import Client, connect
from quorate.aio._guards import Guard, Leadership, Lease
from quorate.aio._handles import Cache, Config, Observation, Registration, Service, Watch
from quorate.aio._jobs import Job
from quorate.aio._mode import Opening

__all__ = [
    "Cache",
    "Client",
    "Config",
    "Guard",
    "Job",
    "Leadership",
    "Lease",
    "Observation",
    "Opening",
    "Registration",
    "Service",
    "Watch",
    "connect",
]
