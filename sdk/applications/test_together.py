"""Two instances of each example application work together through deployments, an outage and rollouts.

The services form a ring, in which each calls the next by its name.
"""

import json
import os
import re
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from programs import PATIENCE, Cluster, Instance, until

SERVICES = os.environ["APPLICATIONS"].split()
OUTAGE = 60
# Each of gunicorn's workers has a client.
CLIENTS = {"python": 2}
LOST, BACK = "the Quorate cluster is unreachable", "the Quorate cluster is reachable again"
INVALID = "invalid configuration"


class Ring:
    """The instances, and a caller that asks each running one to call its upstream."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.instances = [
            Instance(cluster, Path(os.environ["SDK"], service, "application/run"), service, upstream)
            for service, upstream in zip(SERVICES, SERVICES[1:] + SERVICES[:1], strict=True)
            for _ in range(2)
        ]
        self.valid, self.wrong, self.calls = [], [], Counter()
        self.paused, self.calling, self.ended = set(), threading.Lock(), threading.Event()

    def answer(self, service, configuration):
        return {"service": service, "greeting": configuration[0], "repeat": configuration[1]}

    def call_until_the_end(self):
        while not self.ended.wait(0.1):
            for one in self.instances:
                with self.calling:
                    if one not in self.paused:
                        answer = one.get("/relay")
                        self.calls[one] += 1
                        if answer not in [self.answer(one.upstream, valid) for valid in self.valid]:
                            self.wrong.append(f"{time.strftime('%T')} {one.name} to {one.upstream}: {answer}")

    def step(self, text):
        """Waits for further calls of each instance, and checks all calls so far."""
        before = self.calls.copy()
        until("calls go on", lambda: all(self.calls[one] >= before[one] + 5 for one in self.instances))
        print(f"{time.strftime('%T')} {text}: {self.calls.total()} calls by name, {len(self.slots())} slots")
        assert self.wrong == []

    def configure(self, key, text, expected):
        self.valid.append(expected)
        self.cluster.run("put", f"/config/greeter/{key}", text)

    def until_newest(self, instances):
        for one in instances:
            newest = self.answer(one.service, self.valid[-1])
            until(f"{one.name} answers {newest}", lambda one=one, newest=newest: one.get("/hello") == newest)

    def until_listed(self):
        for one in self.instances:
            until(f"{one.name} is registered", lambda one=one: self.cluster.lists(one))

    def stop(self, instances):
        with self.calling:
            self.paused.update(instances)
        with ThreadPoolExecutor(len(instances)) as pool:
            list(pool.map(Instance.stop, instances))

    def start(self, instances):
        for one in instances:
            one.start()
        self.until_newest(instances)
        self.paused.difference_update(instances)

    def slots(self):
        return [int(slot) for one in self.instances for slot in re.findall(r"\btick (\d+)", one.log())]

    def until_job_runs(self):
        now_ms = time.time() * 1000
        until("the job runs", lambda: sum(slot > now_ms for slot in self.slots()) >= 2)

    def marks(self, instances):
        return {one: len(one.log()) for one in instances}

    def logged(self, text, marks):
        """How often each client has logged this since its mark."""
        return {one.name: one.log()[at:].count(text) / CLIENTS.get(one.service, 1) for one, at in marks.items()}

    def until_logged(self, text, marks):
        for one in marks:
            until(f"{one.name} logs {text!r}", lambda one=one: self.logged(text, marks)[one.name] >= 1)


@pytest.fixture
def ring(tmp_path, request):
    ring = Ring(Cluster(tmp_path, os.environ["QUORATE_BIN"]))
    yield ring
    for program in ring.instances + ring.cluster.members + ring.cluster.commands:
        program.kill()
        if request.session.testsfailed:
            lines = [line for line in program.log().splitlines() if not line.startswith(("tick ", "\tat "))]
            print(f"--- {program.name}", *lines[-15:], sep="\n")


def test_applications_work_through_deployments_an_outage_and_rollouts(ring):
    ring.cluster.start()
    ring.cluster.secure()
    token = ring.cluster.issue_token()
    ring.configure("greeting", "hi", ("hi", 1))
    ring.start(ring.instances)
    ring.until_listed()
    until("all find their upstream", lambda: all(isinstance(one.get("/relay"), dict) for one in ring.instances))
    with ThreadPoolExecutor(1) as pool:
        caller = pool.submit(ring.call_until_the_end)
        try:
            ring.until_job_runs()
            ring.step("started")
            change_the_configuration(ring)
            deploy(ring)
            replace_the_token(ring, token)
            survive_an_outage(ring)
        finally:
            ring.ended.set()
            caller.result()
    roll_out(ring)
    ring.stop(ring.instances)
    assert ring.wrong == []
    assert [slot for slot, runs in Counter(ring.slots()).items() if runs > 1] == []
    print(
        "slots by service:",
        dict(Counter(one.service for one in ring.instances for _ in re.findall(r"tick \d", one.log()))),
    )


def change_the_configuration(ring):
    ring.configure("greeting", "12345", ("12345", 1))
    ring.until_newest(ring.instances)
    ring.step("valid configuration")
    marks = ring.marks(ring.instances)
    ring.configure("repeat", "often", ring.valid[-1])
    ring.until_logged(INVALID, marks)
    ring.step("invalid configuration")


def deploy(ring):
    """The configuration is still invalid, so the new processes need their copies."""
    first = ring.instances[::2]
    ring.stop(first)
    assert [one.name for one in first if ring.cluster.lists(one)] == []
    ring.start(first)
    ring.until_listed()
    ring.step("deployed")


def replace_the_token(ring, token):
    """The worse order: the old token ends before the new one exists."""
    ring.cluster.run("token", "revoke", token)
    ring.step("token revoked")
    ring.cluster.issue_token()
    ring.configure("repeat", "2", ("12345", 2))
    ring.until_newest(ring.instances)
    ring.until_listed()
    ring.until_job_runs()
    ring.step("token replaced")


def survive_an_outage(ring):
    marks, end = ring.marks(ring.instances), time.monotonic() + OUTAGE
    for member in ring.cluster.members:
        member.kill()
    ring.until_logged(LOST, marks)
    # These stay in the lists of their callers, which must avoid them.
    second = ring.instances[1::2]
    ring.stop(second)
    marks |= ring.marks(second)
    ring.start(second)
    ring.until_logged(LOST, marks)
    ring.step("restarted without the cluster")
    time.sleep(max(0, end - time.monotonic()))

    ring.cluster.start()
    ring.until_logged(BACK, marks)
    ring.configure("greeting", "welcome back", ("welcome back", 2))
    ring.until_newest(ring.instances)
    ring.until_listed()
    ring.until_job_runs()
    ring.step("recovered")
    once = {one.name: 1 for one in ring.instances}
    assert (ring.logged(LOST, marks), ring.logged(BACK, marks)) == (once, once)


class Rollouts:
    """Changes the configuration of a ring in steps. Each service is a program, whose first instance goes first."""

    def __init__(self, ring):
        self.ring, self.cluster, self.old = ring, ring.cluster, ring.valid[-1][0]
        self.firsts, self.seconds = ring.instances[::2], ring.instances[1::2]

    def readers(self):
        return json.loads(self.cluster.run("readers", "/config/greeter", "--output", "json"))

    def begin(self, name, content, flags):
        def is_ready():
            found = self.readers()
            present = Counter(one["name"] for one in found["readers"] if one["presence"] == "present")
            wanted = {one.name: CLIENTS.get(one.service, 1) for one in self.ring.instances}
            return present == wanted and not found["rollouts"]

        until("all instances are readers", is_ready)
        (self.cluster.folder / f"{name}.yaml").write_text(content)
        return self.cluster.begin(name, "rollout", f"{name}.yaml", "--to", "/config/greeter", "--yes", *flags.split())

    def until_greeting(self, greeting, instances):
        for one in instances:
            answer = self.ring.answer(one.service, (greeting, self.ring.valid[-1][1]))
            until(f"{one.name} answers {answer}", lambda one=one, answer=answer: one.get("/hello") == answer)

    def went_back(self, command, cause):
        code = command.process.wait(PATIENCE)
        assert (code, "step 2" in command.log()) == (11, False), command.log()
        assert re.search(cause, command.log()), command.log()


def roll_out(ring):
    rollouts = Rollouts(ring)
    after = json.loads(ring.cluster.run("put", "/started", "again", "--output", "json"))["revision"]
    watch = ring.cluster.begin("watch", "watch", "--subtree", "/config", "--from", str(after), "--count", "1")
    refuse_a_candidate(rollouts)
    crash_with_a_candidate(rollouts)
    lose_the_command(rollouts)
    lose_the_leader(rollouts)
    assert (watch.process.wait(PATIENCE), "= in steps" in watch.log()) == (0, True), watch.log()


def refuse_a_candidate(rollouts):
    command = rollouts.begin("refused", "repeat: often", "--steps 1,100% --wait 1h --answer 5m --replace 5m")
    began = time.monotonic()
    rollouts.went_back(command, "|".join(f"{one.name} has refused the candidate" for one in rollouts.firsts))
    print(f"a refused candidate is gone {time.monotonic() - began:.1f} s after the start of the command")


def crash_with_a_candidate(rollouts):
    command = rollouts.begin("crash", "greeting: fatal", "--steps 1,100% --wait 1h --answer 5m --replace 5s")
    rollouts.until_greeting("fatal", rollouts.firsts)
    rollouts.until_greeting(rollouts.old, rollouts.seconds)
    crashed = rollouts.firsts[0]
    crashed.kill()
    began = time.monotonic()
    rollouts.went_back(command, f"{crashed.name} has disappeared|the service {crashed.service} has lost")
    print(f"a candidate is gone {time.monotonic() - began:.1f} s after a crash")
    rollouts.ring.start([crashed])
    rollouts.until_greeting(rollouts.old, rollouts.firsts)


def lose_the_command(rollouts):
    """Some readers must reconnect. In the second round, all of them are cut off."""
    flags = "--steps 100% --at-once 100% --wait 1h --answer 5m --replace 5m"
    for name, lost in [("leader", [rollouts.cluster.leader()]), ("cluster", rollouts.cluster.members)]:
        command = rollouts.begin(f"without-{name}", "greeting: orphan", flags)
        rollouts.until_greeting("orphan", rollouts.ring.instances)
        for program in [command, *lost]:
            program.kill()
        began = time.monotonic()
        rollouts.until_greeting(rollouts.old, rollouts.ring.instances)
        print(f"without command and {name}, a candidate with a lease of 10 s lasts {time.monotonic() - began:.1f} s")
        for member in lost:
            member.start()


def lose_the_leader(rollouts):
    check = rollouts.cluster.folder / "check"
    check.write_text("#!/bin/sh\nuntil test -e gate; do sleep 0.1; done\n")
    check.chmod(0o755)
    flags = "--steps 50%,100% --wait 0s --answer 5m --replace 5m --ttl 1m --check ./check"
    command = rollouts.begin("passing", "greeting: in steps", flags)
    rollouts.until_greeting("in steps", rollouts.firsts)
    rollouts.until_greeting(rollouts.old, rollouts.seconds)
    leader = rollouts.cluster.leader()
    leader.kill()
    (rollouts.cluster.folder / "gate").touch()
    assert command.process.wait(PATIENCE) == 0, command.log()
    rollouts.until_greeting("in steps", rollouts.ring.instances)
    leader.start()
