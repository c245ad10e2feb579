"""kazoo and one server, without faults. Usage: features.py CHECK CONNECT_STRING [ARGUMENT…]. See `CHECKS`."""

import queue
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kazoo import exceptions
from kazoo.client import KazooClient
from kazoo.protocol.states import EventType, WatchedEvent
from kazoo.recipe.cache import TreeCache, TreeEvent
from kazoo.security import make_acl, make_digest_acl

# A session or a wait lasts this many seconds, which is enough for a busy machine.
PATIENCE = 40


@contextmanager
def connected(hosts: str, timeout: int = PATIENCE, **options: object) -> Iterator[KazooClient]:
    client = KazooClient(hosts, timeout=timeout, **options)
    client.start(timeout=PATIENCE)
    try:
        yield client
    finally:
        client.stop()
        client.close()


@contextmanager
def raises(kind: type[Exception]) -> Iterator[None]:
    try:
        yield
    except kind:
        return
    raise AssertionError(f"{kind.__name__} was not raised")


def sasl(user: str, password: str) -> dict[str, str]:
    return {"mechanism": "DIGEST-MD5", "username": user, "password": password}


def transactions(client: KazooClient) -> None:
    transaction = client.transaction()
    transaction.create("/t", b"1")
    transaction.set_data("/t", b"2", version=0)
    transaction.create("/t/item-", sequence=True)
    transaction.check("/t", 1)
    path, stat, item, checked = transaction.commit()
    assert (path, stat.version, item, checked) == ("/t", 1, "/t/item-0000000000", True)

    transaction = client.transaction()
    transaction.delete(item)
    transaction.check("/t", 0)
    transaction.delete("/t")
    errors = [type(error) for error in transaction.commit()]
    assert errors == [exceptions.RolledBackError, exceptions.BadVersionError, exceptions.RuntimeInconsistency], errors
    assert client.get_children("/t") == ["item-0000000000"]


def recipes(client: KazooClient, other: KazooClient) -> None:
    counter = client.Counter("/count")
    counter += 3
    assert other.Counter("/count").value == 3

    client.LockingQueue("/queue").put_all([b"first", b"second"])
    consumer = other.LockingQueue("/queue")
    for expected in (b"first", b"second"):
        assert consumer.get(PATIENCE) == expected
        assert consumer.consume()

    assert client.ReadLock("/shared").acquire(blocking=False)
    assert not other.WriteLock("/shared").acquire(blocking=False)
    assert other.ReadLock("/shared").acquire(blocking=False)

    events: queue.Queue[TreeEvent] = queue.Queue()
    cache = TreeCache(client, "/tree")
    cache.listen(events.put)
    cache.start()
    other.create("/tree/a/b", b"leaf", makepath=True)
    while (leaf := cache.get_data("/tree/a/b")) is None:
        events.get(timeout=PATIENCE)
    assert leaf.data == b"leaf"
    cache.close()


def basics(hosts: str) -> None:
    """Transactions, recipes, null data, a chroot, a digest ACL and the version of the server."""
    with connected(hosts) as client, connected(hosts, auth_data=[("digest", "ann:secret")]) as ann:
        assert client.server_version()[:2] == (3, 9), client.server_version()
        transactions(client)
        recipes(client, ann)

        client.create("/null", None)
        client.create("/empty", b"")
        assert (client.get("/null")[0], client.get("/empty")[0]) == (None, b"")
        with connected(f"{hosts}/tree") as below:
            assert below.create("/a/c") == "/a/c"
            assert below.get("/a/b")[0] == b"leaf"

        ann.create("/private", b"mine", acl=[make_digest_acl("ann", "secret", all=True)])
        assert ann.get("/private")[0] == b"mine"
        with raises(exceptions.NoAuthError):
            client.get("/private")


def sasl_acl(hosts: str, user: str, password: str) -> None:
    """A SASL login passes an ACL that keeps other clients out, and a wrong password fails."""
    with connected(hosts, sasl_options=sasl(user, password)) as client, connected(hosts) as stranger:
        client.create("/by-sasl", b"mine", acl=[make_acl("sasl", user, all=True)])
        assert client.get("/by-sasl")[0] == b"mine"
        with raises(exceptions.NoAuthError):
            stranger.get("/by-sasl")

    client = KazooClient(hosts, timeout=PATIENCE, sasl_options=sasl(user, "wrong"))
    states: queue.Queue[str] = queue.Queue()
    # Only the listener sees this state for sure, because kazoo goes on to CLOSED when its thread ends.
    client.add_listener(lambda _: states.put(client.client_state))
    client.start_async()
    while states.get(timeout=PATIENCE) != "AUTH_FAILED":
        pass
    client.stop()


def access_control(hosts: str, user: str, password: str) -> None:
    """Quorate's user may use `/app` but not `/other`, after a digest login or a SASL login."""
    for login in ({"auth_data": [("digest", f"{user}:{password}")]}, {"sasl_options": sasl(user, password)}):
        with connected(hosts, PATIENCE, **login) as client:
            with client.Lock("/app/lock"):
                client.create("/app/kazoo", b"1", ephemeral=True)
            with raises(exceptions.NoAuthError):
                client.create("/other")
    with connected(hosts) as stranger, raises(exceptions.NoAuthError):
        stranger.get("/app")
    with connected(hosts, auth_data=[("digest", f"{user}:wrong")]) as wrong, raises(exceptions.AuthFailedError):
        wrong.get("/app")


def tls(hosts: str, ca: str, token: str) -> None:
    """An event and a reply arrive together. The session is so long that no ping ends a wait for the second one."""
    logins = [("digest", "old:only-for-acls"), ("digest", f"web:{token}")]
    with connected(hosts, 600, use_ssl=True, ca=ca, auth_data=logins) as client:
        events: queue.Queue[WatchedEvent] = queue.Queue()
        for data in (b"large" * 100_000, b"small"):
            client.get("/app", watch=events.put)
            client.set_async("/app", data).get(timeout=PATIENCE)
            assert events.get(timeout=PATIENCE).type == EventType.CHANGED
            for read in [client.get_async("/app") for _ in range(5)]:
                assert read.get(timeout=PATIENCE)[0] == data


def one_tree(hosts: str) -> None:
    """Writes `/one/from-kazoo`. Prints a line when its watches are set, and one for each event of another client."""
    with connected(hosts) as client:
        events: queue.Queue[WatchedEvent] = queue.Queue()
        client.create("/one/from-kazoo", b"hello", makepath=True)
        client.get("/one/from-kazoo", watch=events.put)
        client.get_children("/one", watch=events.put)
        print("watching", flush=True)
        for _ in range(2):
            event = events.get(timeout=PATIENCE)
            if event.type == EventType.CHILD:
                now = " ".join(sorted(client.get_children(event.path)))
            else:
                now = client.get(event.path)[0].decode()
            print(event.type, event.path, now, flush=True)


CHECKS: dict[str, Callable[..., None]] = {
    check.__name__: check for check in (basics, sasl_acl, access_control, tls, one_tree)
}

if __name__ == "__main__":
    CHECKS[sys.argv[1]](*sys.argv[2:])
