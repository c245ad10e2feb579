"""Adds 1 to a counter under a lock. Any number of these programs may run at once."""

import quorate

with quorate.connect() as q, q.lock("counter", wait=30) as guard:
    counter = q.get("/counter")
    value = int(counter.text) + 1 if counter else 1
    # The write is fenced. If the lock was lost since the read, it raises LockLost and changes nothing.
    guard.put("/counter", str(value))
    print(f"the counter is {value}")
