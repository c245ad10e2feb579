"""Locks, service discovery and configuration with a Quorate cluster.

    with quorate.connect() as q, q.lock("backup") as guard:
        guard.put("/backup/last", "today")

Start at `connect` and `Client`. `quorate.aio` has the same for asyncio, and `quorate.testing` starts a test member.
"""

import importlib
from typing import TYPE_CHECKING

from quorate._errors import (
    AccessDenied,
    Closed,
    Compacted,
    EndpointUnusable,
    Happened,
    InvalidArgument,
    InvalidConfig,
    Kind,
    LeaseLost,
    LockBusy,
    LockLost,
    NoInstances,
    OutcomeUnknown,
    PreconditionFailed,
    QuorateError,
    Unavailable,
    WriteId,
)
from quorate._health import Check
from quorate._plain._client import Client, connect
from quorate._plain._guards import Guard, Leadership, Lease
from quorate._plain._handles import Cache, Config, Observation, Registration, Service, Watch
from quorate._plain._jobs import Job
from quorate._sealed import SealedText
from quorate._txn import Compare, Delete, Get, Operation, Put, TxnResult
from quorate._types import (
    Change,
    Changes,
    Child,
    ClientState,
    ConfigChange,
    Data,
    DeleteResult,
    Duration,
    Expect,
    Health,
    Instance,
    KeyValue,
    Leader,
    PutResult,
    RegistrationState,
    Tree,
)

if TYPE_CHECKING:
    from quorate import aio
else:

    def __getattr__(name: str) -> object:
        """Loads `quorate.aio` at its first use, so a plain program starts sooner."""
        if name == "aio":
            return importlib.import_module("quorate.aio")
        raise AttributeError(f"module 'quorate' has no attribute {name!r}")


__version__ = "0.7.0"
__all__ = [
    "AccessDenied",
    "Cache",
    "Change",
    "Changes",
    "Check",
    "Child",
    "Client",
    "ClientState",
    "Closed",
    "Compacted",
    "Compare",
    "Config",
    "ConfigChange",
    "Data",
    "Delete",
    "DeleteResult",
    "Duration",
    "EndpointUnusable",
    "Expect",
    "Get",
    "Guard",
    "Happened",
    "Health",
    "Instance",
    "InvalidArgument",
    "InvalidConfig",
    "Job",
    "KeyValue",
    "Kind",
    "Leader",
    "Leadership",
    "Lease",
    "LeaseLost",
    "LockBusy",
    "LockLost",
    "NoInstances",
    "Observation",
    "Operation",
    "OutcomeUnknown",
    "PreconditionFailed",
    "Put",
    "PutResult",
    "QuorateError",
    "Registration",
    "RegistrationState",
    "SealedText",
    "Service",
    "Tree",
    "TxnResult",
    "Unavailable",
    "Watch",
    "WriteId",
    "aio",
    "connect",
]
