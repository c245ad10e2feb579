"""In each language, each usual way to fail on a candidate sends the rollout back, and a deployment does not.

The programs in fragile/ read the key `mode` below the path in CONFIG, print it, and fail in that way. They use the
packages of the example applications. Rust's is tests/examples/trial/fragile.rs.
"""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from programs import PATIENCE, Cluster, Program, until

SDK, FRAGILE = Path(os.environ["SDK"]), Path(__file__).parent / "fragile"
KINDS = [*os.environ["APPLICATIONS"].replace("spring", "java").split(), "exec"]
QUICK_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]

REFUSED, GONE = "first has refused the candidate: .*", "first has disappeared while it had the candidate"
USUAL = {"refuse": REFUSED + "the pool is too small", "crash": GONE, "exit": GONE, "hang": "first has not answered"}
# The reason that the rollout gives for each mode.
REASONS = {
    # The library has no callbacks, so the panic ends the program.
    "rust": {"raise": GONE} | USUAL,
    "python": {"raise": REFUSED + "ValueError"} | USUAL | {"fatal": GONE},
    "go": {"raise": REFUSED + "string"} | USUAL,
    "typescript": {"raise": REFUSED + "RangeError"} | USUAL,
    "java": {"raise": REFUSED + "IllegalStateException"} | USUAL,
    # `exec` cannot look into its program, so only a check notices a hang.
    "exec": dict.fromkeys(["crash", "fatal", "exit"], REFUSED + "the program has ended") | {"hang": "check"},
}


def build(kind: str, cluster: Cluster) -> list[str | Path]:
    """Returns the command that starts the fragile program."""
    application = SDK / kind / "application"
    match kind:
        case "rust":
            return [os.environ["TRIAL"], "fragile"]
        case "python":
            return [application / "python", FRAGILE / "fragile.py"]
        case "go":
            # With the flags of the application, Go's cache has all dependencies.
            flags = ["-trimpath", "-race", "-o", cluster.folder / "fragile"]
            subprocess.check_call(["go", "build", *flags, FRAGILE / "fragile.go"], cwd=application / "source")
            return [cluster.folder / "fragile"]
        case "typescript":
            return ["env", f"NODE_PATH={application}/node_modules", "node", FRAGILE / "fragile.cjs"]
        case "java":
            jars = ["-cp", f"{cluster.folder}:{SDK}/spring/application/extracted/lib/*"]
            flags = [*(f"-J{flag}" for flag in QUICK_JVM), "-proc:none", "-d", cluster.folder]
            subprocess.check_call(["javac", *flags, *jars, FRAGILE / "Fragile.java"])
            return ["java", *QUICK_JVM, *jars, "Fragile"]
        case _:
            return [cluster.quorate, "exec", "/exec", "--", "sh", FRAGILE / "fragile.sh"]


class Fleet:
    """Two readers of one program, and a replacement. The first step of a rollout chooses `first`."""

    def __init__(self, cluster: Cluster, kind: str) -> None:
        self.cluster, self.kind, self.path = cluster, kind, f"/{kind}"
        command = build(kind, cluster)
        shared = cluster.variables | {"CONFIG": self.path, "QUORATE_PROGRAM": "shop", "QUORATE_TIMEOUT": f"{PATIENCE}s"}
        self.first, self.second, self.third = self.all = [
            Program(cluster.folder, name, command, shared | {"QUORATE_READER": name})
            for name in (f"{kind}-first", f"{kind}-second", f"{kind}-third")
        ]

    def until_present(self, *readers: Program) -> None:
        def holds() -> bool:
            assert all(one.process.poll() is None for one in readers)
            found = json.loads(self.cluster.run("readers", self.path, "--output", "json"))
            present = [(one["name"], one["program"]) for one in found["readers"] if one["presence"] == "present"]
            return present == [(one.name, "shop") for one in readers] and not found["rollouts"]

        until("the cluster lists the readers", holds)

    def roll_out(self, mode: str, *flags: str) -> Program:
        self.until_present(self.first, self.second)
        until("the first reader has the old value", lambda: modes(self.first)[-1:] == ["old"])
        name = f"{self.kind}-{mode}"
        (self.cluster.folder / f"{name}.yaml").write_text(f"mode: {mode}")
        return self.cluster.begin(name, "rollout", f"{name}.yaml", "--to", self.path, "--yes", "--steps=1,100%", *flags)

    def stored(self) -> str:
        return self.cluster.run("get", f"{self.path}/mode").strip()


def modes(reader: Program) -> list[str]:
    return re.findall(r"mode (\w+)$", reader.log(), re.MULTILINE)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("failures"), os.environ["QUORATE_BIN"], size=1)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.members[0].kill()


@pytest.fixture(params=KINDS)
def fleet(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Fleet]:
    fleet, failed_before = Fleet(cluster, request.param), request.session.testsfailed
    yield fleet
    for program in fleet.all + cluster.commands[-1:]:
        program.kill()
        if request.session.testsfailed > failed_before:
            print(f"--- {program.name}", *program.log().splitlines()[-15:], sep="\n")


def test_each_failure_goes_back_and_a_deployment_does_not(fleet: Fleet) -> None:
    fleet.cluster.run("put", f"{fleet.path}/mode", "old")
    fleet.first.start()
    fleet.second.start()
    for mode, reason in REASONS[fleet.kind].items():
        fail(fleet, mode, reason)
    deploy(fleet)


def fail(fleet: Fleet, mode: str, reason: str) -> None:
    """Only the limit that must run out is short."""
    flags = ["--answer", "5m"]
    if mode == "hang":
        flags = ["--check", "test ! -e unhealthy"] if fleet.kind == "exec" else ["--answer", "5s"]
    command = fleet.roll_out(mode, "--wait", "1h", "--replace", "1s", *flags)
    assert command.process.wait(PATIENCE) == 11
    assert re.search(reason, command.log())
    assert "hunter2" not in command.log()
    assert mode in modes(fleet.first)
    assert (set(modes(fleet.second)), fleet.stored()) == ({"old"}, "old")
    # A process that has refused stays, and must return to the old value by itself. `exec` ends with its program.
    if fleet.kind == "exec" or not reason.startswith(REFUSED):
        fleet.first.kill()
        fleet.until_present(fleet.second)
        fleet.first.start()


def deploy(fleet: Fleet) -> None:
    """The check holds the first step until its reader has ended."""
    gate = fleet.cluster.folder / f"{fleet.kind}-gate"
    check = f"until test -e {gate.name}; do sleep 0.1; done"
    command = fleet.roll_out("new", "--wait", "1s", "--answer", "5m", "--replace", "5m", "--check", check)
    try:
        until("the first reader has the candidate", lambda: "new" in modes(fleet.first))
        fleet.first.stop()
    finally:
        gate.touch()
    fleet.third.start()
    assert command.process.wait(PATIENCE) == 0
    assert (modes(fleet.second)[-1], modes(fleet.third)[-1], fleet.stored()) == ("new", "new", "new")
