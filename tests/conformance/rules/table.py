"""Prints the table of docs/reference/rules-and-clients.md. Arguments select the rows whose titles contain one of them.

Each cell has a subtree of its own. Ann takes an old name there, and then the limit begins. Bob tries a new name,
Ann releases, and Bob tries the old name. The program fails if a cell breaks a promise of that page.
"""

import json
import os
import select
import subprocess
import sys
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

HERE = Path(__file__).parent
INSTALLED = Path(os.environ["INSTALLED"])
# A call that takes longer hangs.
PATIENCE_S = 60

LIMITS = {
    "`--keys`": ["set", "--keys", "1"],
    "`--bytes`": ["set", "--bytes", "1"],
    "`--value-bytes`": ["set", "--value-bytes", "1"],
    "`--writes`": ["set", "--writes", "0/1d"],
    "`--deletes`": ["set", "--deletes", "0/1d"],
    "schema": ["set", "--schema", str(HERE / "closed.json")],
    "freeze": ["freeze", "--yes"],
}


def java(jars: str) -> list[str]:
    path = f"{INSTALLED}/programs/java:{INSTALLED}/{jars}/*"
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-cp", path, "Holders"]


DRIVERS = {
    "commands": [sys.executable, "-B", "command_holders.py"],
    "go": [f"{INSTALLED}/programs/go"],
    "patroni": [sys.executable, "-B", "patroni_holders.py"],
    "kazoo": [sys.executable, "-B", "kazoo_holders.py"],
    "debian": ["/usr/bin/python3", "-B", "kazoo_holders.py"],
    "curator": java("lib"),
    "old-curator": java("old"),
}


@dataclass
class Row:
    title: str
    driver: str
    recipe: str
    # The recipe writes a lasting key, so a freeze stops it.
    lasts: bool = False


ROWS = [
    Row("`quorate lock`", "commands", "lock"),
    Row("`quorate elect`", "commands", "elect"),
    Row("`quorate service register`", "commands", "register"),
    Row("`quorate once`", "commands", "once"),
    Row("etcd's Go client: `Mutex`", "go", "mutex"),
    Row("etcd's Go client: `Election`", "go", "election"),
    Row("etcd's Go client: `endpoints`", "go", "endpoint"),
    Row("Patroni on etcd's API", "patroni", "etcd3"),
    Row("Patroni on ZooKeeper's API", "patroni", "zookeeper"),
    Row("Patroni on Consul's API", "patroni", "consul"),
    Row("kazoo: `Lock`, `Election`", "kazoo", "lock"),
    Row("kazoo: `Party`", "kazoo", "party"),
    Row("Debian's kazoo: `Lock`, `Election`", "debian", "lock"),
    Row("Debian's kazoo: `Party`", "debian", "party"),
    Row("Curator: `InterProcessMutex`", "curator", "mutex"),
    Row("Curator: `LeaderLatch`", "curator", "latch"),
    Row("Curator: `ServiceDiscovery`", "curator", "discovery"),
    Row("Curator with ZooKeeper's client 3.6: `InterProcessMutex`", "old-curator", "mutex"),
    Row("`consul lock`", "commands", "consul-lock"),
    Row("`consul lock -n 2`", "commands", "consul-semaphore"),
    Row("Consul's Go client: `Lock`", "go", "lock"),
    Row("Consul's Go client: `Semaphore`", "go", "semaphore"),
    Row("Consul's Go client: `KV.Acquire`", "go", "acquire"),
    Row("Consul's Go client: `ServiceRegister`", "go", "service"),
    Row("the calls of ShedLock for etcd", "go", "shedlock"),
    Row("ShedLock for ZooKeeper", "curator", "shedlock", lasts=True),
    Row("kazoo: `Semaphore`", "kazoo", "semaphore", lasts=True),
    Row("synchronous Patroni on etcd's API", "patroni", "etcd3-synchronous", lasts=True),
    Row("synchronous Patroni on ZooKeeper's API", "patroni", "zookeeper-synchronous", lasts=True),
    Row("synchronous Patroni on Consul's API", "patroni", "consul-synchronous", lasts=True),
]


def quorate(*arguments: str) -> None:
    done = subprocess.run([os.environ["QUORATE"], *arguments], capture_output=True, timeout=PATIENCE_S)
    assert done.returncode == 0, done


def refusals() -> int:
    url = f"http://{os.environ['QUORATE_ENDPOINTS']}/v1/rules"
    with build_opener(ProxyHandler({})).open(url, timeout=PATIENCE_S) as reply:
        return sum(int(rule.get("refusals", 0)) for rule in json.load(reply).get("rules", []))


class Driver:
    def __init__(self, name: str) -> None:
        self.process = subprocess.Popen(DRIVERS[name], cwd=HERE, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def passes(self, verb: str, row: Row, holder: str, path: str) -> bool:
        """Only a rule may fail a step. Some clients hide a refused release, so the member's count decides that."""
        assert self.process.stdin and self.process.stdout
        step, before = f"{verb} {row.recipe} {holder} {path}", refusals()
        self.process.stdin.write(f"{step}\n".encode())
        self.process.stdin.flush()
        assert select.select([self.process.stdout], [], [], PATIENCE_S)[0], f"{row.title}: `{step}` hangs"
        answer, is_refused = self.process.stdout.readline().decode(), refusals() > before
        assert answer, f"{row.title}: `{step}` has ended the client or its session"
        assert answer == "ok\n" or is_refused, f"{row.title}: `{step}` has {answer}"
        return answer == "ok\n" and not (verb == "release" and is_refused)


def cell(driver: Driver, row: Row, limit: list[str], name: str) -> str:
    subtree = "/services" if row.recipe in ("register", "service") else f"/{name}"
    old, new = f"{subtree}/old-{name}", f"{subtree}/new-{name}"
    # This key alone uses up each quota, also after a release.
    quorate("put", f"{subtree}/setting", "1")
    take, release = partial(driver.passes, "take", row), partial(driver.passes, "release", row)
    assert take("ann", old)
    quorate("rule", *limit, subtree)
    takes_new = take("bob", new)
    releases = (not takes_new or release("bob", new)) and release("ann", old)
    takes_old = releases and take("bob", old)
    releases = releases and (not takes_old or release("bob", old))
    quorate("rule", "delete", subtree)
    return [["no", "new"], ["old", "yes"]][takes_old][takes_new] if releases else "stuck"


def main() -> None:
    drivers: dict[str, Driver] = {}
    broken = []
    print(f"| client | {' | '.join(LIMITS)} |\n|{'---|' * (1 + len(LIMITS))}")
    try:
        for number, row in enumerate(ROWS):
            if not any(part in row.title for part in sys.argv[1:] or [""]):
                continue
            driver = drivers[row.driver] = drivers.get(row.driver) or Driver(row.driver)
            cells = [cell(driver, row, limit, f"r{number}c{column}") for column, limit in enumerate(LIMITS.values())]
            print(f"| {row.title} | {' | '.join(cells)} |", flush=True)
            if not row.lasts and ("stuck" in cells or cells[-1] != "yes"):
                broken.append(row.title)
    finally:
        for driver in drivers.values():
            driver.process.kill()
    assert not broken, f"a limit refuses a release, or a freeze stops a new holder: {broken}"


if __name__ == "__main__":
    main()
