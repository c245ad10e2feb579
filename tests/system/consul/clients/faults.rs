//! All clients at once against three members behind a balancer, while one leader after the other is killed.
//!
//! Each client holds one lock from the start to the end, and takes turns with a shared one. Each fault hits while a
//! request of the shared lock's holder is in flight. Every member is killed once, so every connection breaks. In a last
//! round the leader hangs, as on a host that has lost its power.
//!
//! Invariants:
//! - The test itself records the lock holder, so the proof of exclusion does not depend on Quorate.
//! - A client ends when it learns that it has lost a lock, which fails the test.
//! - A failed member returns only after every client has made progress without it.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};

use futures::future::join_all;
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::process::without_settings;
use quorate_tests::wait::PATIENCE;
use quorate_tests::{consul, foreign, turn};
use serde_json::Value as Json;
use tokio::process::Command;
use tokio::sync::{Mutex, SetOnce};

use super::servers::{Balancer, Prometheus};
use crate::program::Program;
use crate::support::make_leader;

/// Consul's locks are not fair. Without this limit, fast contenders could keep the lock from the exposed one for ever.
const TURNS_BEFORE_FAULT: usize = 8;
/// Each contender gets the shared lock this often while a member is down.
const TURNS_AFTER_FAULT: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    Hang,
}

struct Clients {
    balancer: Balancer,
    dir: PathBuf,
    contenders: Vec<Program>,
    /// The session ids of the contenders at the start.
    sessions: Vec<String>,
    /// The first two hold the slots of the semaphore, and the third waits.
    sharers: Vec<Program>,
    /// A `consul lock` that holds its lock through all faults.
    keeper: Program,
    /// A `consul watch` of the key `app`.
    watch: Program,
    /// The number of faults so far, which is also the value of `app`.
    faults: usize,
    /// How often the shared lock was granted so far, which is also the value of `counter`.
    turns: usize,
}

/// Records the holder of the shared lock during one fault, and starts that fault.
struct Referee<'c> {
    cluster: RefCell<&'c mut Cluster>,
    balancer: &'c Balancer,
    fault: Fault,
    victim: usize,
    /// The fault waits until this contender holds the lock.
    exposed: String,
    /// Held from a grant to `consul lock` until its exit, which the fault awaits. The command still sends requests after
    /// its release, and repeats none of them.
    command_turn: Mutex<()>,
    has_failed: SetOnce<()>,
    holder: RefCell<Option<String>>,
    turns: Cell<usize>,
}

#[tokio::test]
#[ignore = "slow: needs Consul, HAProxy, Prometheus, Python, Node and Go"]
async fn locks_watches_and_scrapes_survive_killed_leaders_behind_a_balancer() {
    turn::half();
    foreign::install().await;
    let mut cluster = Cluster::start_with_consul(3, &DEFAULT_ELECTIONS).await;
    let balancer = Balancer::start(&cluster).await;
    let prometheus = Prometheus::start(cluster.dir(), &balancer);
    let early = register_with_own_library(&cluster, &balancer, "early").await;
    let mut clients = Clients::start(cluster.dir(), balancer).await;

    clients.survive(&mut cluster, Fault::Kill, 0).await;
    prometheus.wait_for_only("early").await;
    clients.survive(&mut cluster, Fault::Kill, 1).await;
    clients.survive(&mut cluster, Fault::Kill, 2).await;
    early.finish().await;
    let late = register_with_own_library(&cluster, &clients.balancer, "late").await;
    clients.survive(&mut cluster, Fault::Hang, 0).await;
    prometheus.wait_for_only("late").await;

    late.finish().await;
    clients.finish().await;
    cluster.assert_same_digests().await;
}

pub fn installed(name: &str) -> PathBuf {
    foreign::installed().join("consul-clients").join(name)
}

pub fn python(script: &str) -> Command {
    let mut command = Command::from(without_settings(std::process::Command::new(installed("python/bin/python"))));
    command.arg("-B").arg(foreign::root().join("tests/conformance/consul").join(script));
    command
}

/// Registers an instance with Quorate's library for Python. Its metrics are those of the members.
async fn register_with_own_library(cluster: &Cluster, balancer: &Balancer, service: &str) -> Program {
    let (host, port) = balancer.native.split_once(':').unwrap();
    let mut command = python("register.py");
    command.args([service, "one", host, port]).env("PYTHONPATH", foreign::root().join("sdk/python/src"));
    let mut program =
        Program::start(service, command.env("QUORATE_ENDPOINTS", cluster.endpoints().join(",")), cluster.dir());
    assert_eq!(program.line("its registration").await, "registered");
    program
}

/// Runs the `consul` command, which must succeed. Returns its output.
async fn run(balancer: &Balancer, line: &str) -> String {
    let arguments: Vec<&str> = line.split(' ').collect();
    let output = foreign::output(&mut consul::command(&balancer.consul, &arguments), PATIENCE).await;
    assert!(output.status.success(), "consul {line}: {}", foreign::text(&output));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Starts a `consul lock`. Its child prints `locked`, and then copies stdin to stdout.
fn start_lock(balancer: &Balancer, prefix: &str, dir: &Path) -> Program {
    let arguments = ["lock", "-child-exit-code", "-pass-stdin", prefix, "echo locked; exec cat"];
    Program::start(
        &format!("lock-{prefix}"),
        consul::command(&balancer.consul, &arguments).env("SHELL", "/bin/sh"),
        dir,
    )
}

impl Clients {
    async fn start(dir: &Path, balancer: Balancer) -> Self {
        run(&balancer, "kv put counter 0").await;
        run(&balancer, "kv put app 0").await;
        let start = |name: &str, mut command: Command| {
            command.args([name, &balancer.consul]).env_remove("CONSUL_HTTP_SSL");
            Program::start(name, &mut command, dir)
        };
        let go = |name| start(name, Command::new(installed("go")));
        let mut node = Command::new("node");
        node.arg(installed("node/contender.mjs"));
        let mut contenders = vec![go("go-1"), start("python", python("contender.py")), start("node", node), go("go-2")];
        let mut sharers = Vec::from(["sharer-1", "sharer-2", "sharer-3"].map(go));
        let mut keeper = start_lock(&balancer, "command", dir);
        let watch = ["watch", "-type", "key", "-key", "app", "-shell=false", "cat"];
        let watch = Program::start("watch", &mut consul::command(&balancer.consul, &watch), dir);

        for program in contenders.iter_mut().chain(&mut sharers) {
            assert_eq!(program.line("the start").await, "ready");
        }
        assert_eq!(keeper.line("its lock").await, "locked");
        sharers[0].expect("enter", "entered").await;
        sharers[1].expect("enter", "entered").await;
        sharers[2].send("enter").await;
        let sessions = join_all(contenders.iter_mut().map(|contender| contender.ask("session"))).await;
        let mut clients =
            Self { balancer, dir: dir.to_owned(), contenders, sessions, sharers, keeper, watch, faults: 0, turns: 0 };
        clients.check_watches().await;
        clients
    }

    /// Runs one fault of the leader, checks all clients while that member is down, and brings it back.
    async fn survive(&mut self, cluster: &mut Cluster, fault: Fault, victim: usize) {
        make_leader(cluster, victim).await;
        let referee = Referee {
            cluster: RefCell::new(cluster),
            balancer: &self.balancer,
            fault,
            victim,
            exposed: self.contenders[self.faults].name.clone(),
            command_turn: Mutex::new(()),
            has_failed: SetOnce::new(),
            holder: RefCell::new(None),
            turns: Cell::new(self.turns),
        };
        println!("{fault:?} of the leader {victim} while {} holds the lock", referee.exposed);
        let contenders = join_all(self.contenders.iter_mut().map(|contender| referee.contend(contender)));
        tokio::join!(contenders, referee.contend_with_command(&self.dir));
        self.turns = referee.turns.get();
        self.faults += 1;

        self.check_holders().await;
        self.check_watches().await;
        self.check_services().await;
        if fault == Fault::Hang {
            cluster.kill(victim);
        }
        cluster.run(victim);
        self.balancer.wait_for(victim, "UP").await;
    }

    /// Each holder still has its lock or slot. Then one slot goes to the program that has waited through the fault.
    async fn check_holders(&mut self) {
        let sessions = join_all(self.contenders.iter_mut().map(|contender| contender.ask("session"))).await;
        assert_eq!(sessions, self.sessions);
        self.keeper.expect("still held", "still held").await;
        self.sharers[2].assert_silent();
        self.sharers[0].expect("leave", "left").await;
        assert_eq!(self.sharers[2].line("a free slot").await, "entered");
        self.sharers[0].send("enter").await;
        self.sharers.rotate_left(1);
    }

    /// Changes a key and the checks of a service. All blocking queries must show both changes.
    async fn check_watches(&mut self) {
        run(&self.balancer, &format!("kv put app {}", self.faults)).await;
        let report = format!("report {}", self.faults);
        let follow = format!("follow {} {}", self.faults, self.contenders.len());
        join_all(self.contenders.iter_mut().map(|contender| contender.expect(&report, "reported"))).await;
        join_all(self.contenders.iter_mut().map(|contender| contender.expect(&follow, "followed"))).await;
        let entry: Json = serde_json::from_str(&self.watch.line("the next value").await).unwrap();
        assert_eq!(entry["Value"], ["MA==", "MQ==", "Mg==", "Mw==", "NA=="][self.faults], "{entry}");
    }

    async fn check_services(&self) {
        let balancer = &self.balancer;
        let (host, _) = balancer.consul.split_once(':').unwrap();
        let passing = async || {
            let entries = run(balancer, "watch -type service -service shop -passingonly=true").await;
            serde_json::from_str::<Vec<Json>>(&entries).unwrap().len()
        };
        run(balancer, &format!("services register -name shop -id shop-1 -address {host} -port 80")).await;
        assert!(run(balancer, "catalog services").await.ends_with("shop\nworkers"));
        assert_eq!(passing().await, 1);
        run(balancer, "maint -enable -service shop-1 -reason upgrade").await;
        assert_eq!(passing().await, 0);
        run(balancer, "services deregister -id shop-1").await;
    }

    async fn finish(mut self) {
        assert_eq!(run(&self.balancer, "kv get counter").await, self.turns.to_string(), "each holder adds 1");
        self.sharers[0].expect("leave", "left").await;
        assert_eq!(self.sharers[2].line("a free slot").await, "entered");
        join_all(self.sharers[1..].iter_mut().map(|sharer| sharer.expect("leave", "left"))).await;
        join_all(self.contenders.into_iter().chain(self.sharers).chain([self.keeper]).map(Program::finish)).await;
        assert_eq!(run(&self.balancer, "catalog services").await, "consul");
    }
}

impl Referee<'_> {
    /// Lets a contender take turns with the lock, until it has had enough of them after the fault.
    async fn contend(&self, contender: &mut Program) {
        let (mut turns, mut turns_after_fault) = (0, 0);
        while turns_after_fault < TURNS_AFTER_FAULT {
            self.admit(&mut turns).await;
            contender.expect("lock", "locked").await;
            let turn = self.grant(&contender.name);
            drop(self.command_turn.lock().await);
            contender.send("count").await;
            if self.has_failed.initialized() {
                turns_after_fault += 1;
            } else if contender.name == self.exposed {
                self.fail();
            }
            assert_eq!(contender.line("count").await, turn, "the counter that {} has read", contender.name);
            self.holder.take();
            contender.expect("unlock", "unlocked").await;
        }
    }

    /// Lets `consul lock` take turns, until it has had one after the fault.
    async fn contend_with_command(&self, dir: &Path) {
        let (mut turns, mut has_had_turn) = (0, false);
        while !has_had_turn {
            self.admit(&mut turns).await;
            let mut command = start_lock(self.balancer, "shared", dir);
            // The command ends if its connection breaks while it waits.
            let Some(line) = command.line_or_end("the lock").await else {
                assert!(self.has_failed.initialized(), "`consul lock` has ended before the fault");
                continue;
            };
            assert_eq!(line, "locked");
            self.grant(&command.name);
            let _turn = self.command_turn.lock().await;
            has_had_turn = self.has_failed.initialized();
            if has_had_turn {
                // The command repeats no request, so the balancer must not send one to a member that hangs.
                self.balancer.wait_for(self.victim, "DOWN").await;
            }
            run(self.balancer, &format!("kv put counter {}", self.turns.get())).await;
            self.holder.take();
            command.finish().await;
        }
    }

    /// Counts a turn. A contender that has used up its turns before the fault waits for the fault.
    async fn admit(&self, turns: &mut usize) {
        *turns += 1;
        if *turns > TURNS_BEFORE_FAULT {
            self.has_failed.wait().await;
        }
    }

    /// Records a new holder. Returns the number of earlier turns.
    fn grant(&self, name: &str) -> String {
        let other = self.holder.replace(Some(name.to_owned()));
        assert_eq!(other, None, "{name} got the lock from under another holder");
        self.turns.replace(self.turns.get() + 1).to_string()
    }

    fn fail(&self) {
        let mut cluster = self.cluster.borrow_mut();
        match self.fault {
            Fault::Kill => cluster.kill(self.victim),
            Fault::Hang => cluster.process(self.victim).pause(),
        }
        self.has_failed.set(()).unwrap();
    }
}
