"""Follows the size of a pool until Ctrl-C. Change it with `quorate put /config/pool 40`."""

import contextlib

import quorate

with contextlib.suppress(KeyboardInterrupt), quorate.connect() as q:
    for tree in q.cache("/config").changes():
        pool = tree.get("/config/pool")
        if pool and not pool.value.isdigit():
            print(f"ignoring {pool.value!r}, which is not a number", flush=True)
        else:
            print(f"the pool has {int(pool.value) if pool else 10} connections", flush=True)
