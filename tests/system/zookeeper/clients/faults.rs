//! All clients at once against three members, while leaders are killed and members are paused.
//!
//! Seven contenders of five libraries take turns with one lock, and `zkCli` has a session too. Each fault hits the member
//! of the lock holder while a request of that holder is in flight. Each kind of fault is repeated until it has made every
//! client move.
//!
//! Invariants:
//! - The test itself records the lock holder, so the proof of exclusion does not depend on Quorate.
//! - A failed member returns only after every client has made progress without it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use futures::future::join_all;
use quorate::{Client, ClientBuilder, LeaseId, Txn};
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::wait::PATIENCE;
use quorate_tests::{foreign, turn};
use tokio::process::Command;
use tokio::sync::SetOnce;

use super::program::{ZkCli, built, java, python};
use crate::program::Program;
use crate::support::make_leader;

/// A client leaves a paused member after two thirds of this. It then has 5 s to move, of which Java sleeps up to 1 s.
const SESSION_TIMEOUT_MS: &str = "15000";

/// Each contender gets the lock this often while a member is down.
const TURNS_AFTER_FAULT: usize = 3;

/// The two candidates of Curator's election and those of kazoo's, as indexes of contenders.
const ELECTIONS: [[usize; 2]; 2] = [[0, 1], [2, 3]];
const GO: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    Pause,
}

struct Clients {
    contenders: Vec<Program>,
    cli: ZkCli,
    /// The session ids at the start: those of the contenders, then that of `zkCli`.
    sessions: Vec<i64>,
    /// The number of faults so far, which is also the data and the only child of `/app`.
    faults: usize,
    /// How often the lock was granted so far, which is also the version of `/counter`.
    turns: usize,
}

/// Records the lock holder during one fault, and starts that fault.
struct Referee<'c> {
    cluster: RefCell<&'c mut Cluster>,
    fault: Fault,
    victim: usize,
    /// The contenders at the victim. The fault waits until one of them holds the lock.
    exposed: Vec<String>,
    /// The fault also waits for this turn, so that all contenders are in the queue.
    first_turn: usize,
    has_failed: SetOnce<()>,
    holder: RefCell<Option<String>>,
    turns: Cell<usize>,
}

#[tokio::test]
#[ignore = "slow: needs Java, Python, Go and ZooKeeper's C client"]
async fn locks_sessions_and_watches_survive_killed_leaders_and_paused_members() {
    turn::half();
    foreign::install().await;
    let mut cluster = Cluster::start_with_zookeeper(3, &DEFAULT_ELECTIONS).await;
    let mut clients = Clients::start(&cluster).await;

    for fault in [Fault::Kill, Fault::Pause] {
        let mut unmoved: BTreeSet<String> = clients.programs().map(|program| program.name.clone()).collect();
        let mut round = 0;
        while !unmoved.is_empty() || round < 2 {
            let residents = clients.by_member(&cluster).await;
            let weight = |i: &usize| (residents[*i].intersection(&unmoved).count(), residents[*i].len());
            let victim = (0..3).max_by_key(weight).unwrap();
            // The second pause hits a follower, and every other fault the leader.
            let leader = if (fault, round) == (Fault::Pause, 1) { (victim + 1) % 3 } else { victim };
            println!("{fault:?} member {victim} with {:?}; member {leader} leads", residents[victim]);
            make_leader(&cluster, leader).await;
            clients.check_modes(leader).await;
            clients.survive(&mut cluster, fault, victim, &residents[victim]).await;
            unmoved.retain(|name| !residents[victim].contains(name));
            round += 1;
        }
    }

    let native = cluster.client().await;
    let counter = native.get("/counter").await.unwrap().kv.unwrap();
    assert_eq!(usize::try_from(counter.version - 1), Ok(clients.turns), "each holder has written once");
    join_all(clients.contenders.into_iter().map(Program::finish)).await;
    clients.cli.quit().await;
    for parent in ["/members/", "/lock/", "/latch/", "/election/", "/services/web/"] {
        assert_eq!(native.prefix(parent).count().await.unwrap(), 0, "closed sessions have left nodes in {parent}");
    }
    cluster.assert_same_digests().await;
}

impl Clients {
    async fn start(cluster: &Cluster) -> Self {
        let mut cli = ZkCli::start(cluster, SESSION_TIMEOUT_MS, &[]).await;
        for path in ["/members", "/lock", "/counter", "/beacon", "/app", "/app/0"] {
            cli.expect(&format!("create {path} 0"), &format!("Created {path}")).await;
        }
        cli.expect("create -e /members/zkcli", "Created /members/zkcli").await;
        cli.expect("addWatch -m PERSISTENT /beacon", "").await;
        cli.expect("get -w /app", "0").await;

        let commands = [
            ("curator-1", java("Recipes")),
            ("curator-2", java("Recipes")),
            ("kazoo-1", python("contender.py")),
            ("kazoo-2", python("contender.py")),
            ("go", Command::new(built("go"))),
            ("java", java("Plain")),
            ("c", Command::new(built("c"))),
        ];
        let start = |(name, mut command): (&str, Command)| {
            Program::start(name, command.args([name, &cluster.connect_string(), SESSION_TIMEOUT_MS]), cluster.dir())
        };
        let mut contenders = Vec::from(commands.map(start));
        for contender in &mut contenders {
            assert_eq!(contender.line("the start").await, "ready");
        }
        for [first, second] in ELECTIONS {
            contenders[first].expect("campaign", "campaigning").await;
            contenders[first].expect("lead", "leading").await;
            contenders[second].expect("campaign", "campaigning").await;
        }
        let mut clients = Self { contenders, cli, sessions: Vec::new(), faults: 0, turns: 0 };
        clients.sessions = clients.present_sessions().await;
        clients
    }

    fn programs(&self) -> impl Iterator<Item = &Program> {
        self.contenders.iter().chain([&self.cli.program])
    }

    /// The names of the clients at each member.
    async fn by_member(&self, cluster: &Cluster) -> [BTreeSet<String>; 3] {
        let mut residents: [BTreeSet<String>; 3] = Default::default();
        for program in self.programs() {
            residents[program.member(cluster).await].insert(program.name.clone());
        }
        residents
    }

    /// go-zookeeper parses the four-letter words of each member.
    async fn check_modes(&mut self, leader: usize) {
        let modes = [0, 1, 2].map(|i| if i == leader { "leader" } else { "follower" });
        self.contenders[GO].expect("words", &modes.join(" ")).await;
    }

    /// Runs one fault, checks all clients while the victim is down, and brings the victim back.
    async fn survive(&mut self, cluster: &mut Cluster, fault: Fault, victim: usize, residents: &BTreeSet<String>) {
        let mut survivors = cluster.endpoints();
        survivors.remove(victim);
        let native = ClientBuilder::default().endpoints(survivors).deadline(PATIENCE).connect().await.unwrap();
        let names = self.contenders.iter().map(|contender| contender.name.clone());
        let referee = Referee {
            cluster: RefCell::new(cluster),
            fault,
            victim,
            exposed: names.filter(|name| residents.contains(name)).collect(),
            first_turn: self.turns + self.contenders.len(),
            has_failed: SetOnce::new(),
            holder: RefCell::new(None),
            turns: Cell::new(self.turns),
        };
        self.faults += 1;
        let (before, now) = (self.faults - 1, self.faults);
        // The victim's clients have no working connection at this change, so their watches must catch up.
        let change = async {
            referee.has_failed.wait().await;
            let txn = Txn::new()
                .then(native.put("/app", now.to_string()))
                .then(native.put(format!("/app/{now}"), ""))
                .then(native.delete(format!("/app/{before}")));
            native.txn(txn).await.unwrap();
        };
        tokio::join!(change, join_all(self.contenders.iter_mut().map(|contender| referee.contend(contender))));
        self.turns = referee.turns.get();

        self.check_sessions(&native).await;
        self.check_watches(&native).await;
        self.check_elections().await;
        assert_eq!(self.by_member(cluster).await[victim], BTreeSet::new(), "clients that have not moved");
        match fault {
            Fault::Kill => cluster.run(victim),
            Fault::Pause => cluster.process(victim).resume(),
        }
        cluster.wait_for_leader().await;
    }

    /// Each client asks its member for the owner of its ephemeral node.
    async fn present_sessions(&mut self) -> Vec<i64> {
        let answers = join_all(self.contenders.iter_mut().map(|contender| contender.ask("session"))).await;
        let mut sessions: Vec<i64> = answers.iter().map(|answer| answer.parse().unwrap()).collect();
        let mut stat = self.cli.run("stat /members/zkcli").await;
        while stat.contains("ConnectionLoss") {
            stat = self.cli.run("stat /members/zkcli").await;
        }
        let owner = stat.lines().find_map(|line| line.strip_prefix("ephemeralOwner = 0x")).expect(&stat);
        sessions.push(u64::from_str_radix(owner, 16).unwrap().cast_signed());
        sessions
    }

    async fn check_sessions(&mut self, native: &Client) {
        assert_eq!(self.present_sessions().await, self.sessions);
        for (program, session) in self.programs().zip(&self.sessions) {
            let node = native.get(format!("/members/{}", program.name)).await.unwrap().kv;
            assert_eq!(node.and_then(|node| node.lease).map(LeaseId::get), Some(*session), "{}", program.name);
        }
    }

    async fn check_watches(&mut self, native: &Client) {
        let follow = format!("follow {}", self.faults);
        join_all(self.contenders.iter_mut().map(|contender| contender.expect(&follow, "followed"))).await;
        self.cli.event("type:NodeDataChanged path:/app").await;
        self.cli.expect("get -w /app", &self.faults.to_string()).await;
        // A persistent watch does not catch up, but it fires again on the new connection.
        native.put("/beacon", self.faults.to_string()).await.unwrap();
        self.cli.event("type:NodeDataChanged path:/beacon").await;
    }

    /// The leader of each election has kept its place through the fault. Then it hands over to the other candidate.
    async fn check_elections(&mut self) {
        for candidates in ELECTIONS {
            let (leader, next) = (candidates[(self.faults + 1) % 2], candidates[self.faults % 2]);
            self.contenders[leader].expect("lead", "leading").await;
            self.contenders[next].expect("led", "false").await;
            self.contenders[leader].expect("resign", "resigned").await;
            self.contenders[next].expect("lead", "leading").await;
            self.contenders[leader].expect("campaign", "campaigning").await;
        }
    }
}

impl Referee<'_> {
    /// Lets a contender take turns with the lock, until it has had enough of them after the fault.
    async fn contend(&self, contender: &mut Program) {
        let mut turns_after_fault = 0;
        while turns_after_fault < TURNS_AFTER_FAULT {
            contender.expect("lock", "locked").await;
            let other = self.holder.replace(Some(contender.name.clone()));
            assert_eq!(other, None, "{} got the lock from under another holder", contender.name);
            let turn = self.turns.replace(self.turns.get() + 1);

            contender.send("count").await;
            if self.has_failed.initialized() {
                turns_after_fault += 1;
            } else if turn >= self.first_turn && (self.exposed.is_empty() || self.exposed.contains(&contender.name)) {
                self.fail();
            }
            let version = contender.line("count").await;
            assert_eq!(version, turn.to_string(), "the version of /counter that {} has read", contender.name);

            self.holder.take();
            contender.expect("unlock", "unlocked").await;
        }
    }

    fn fail(&self) {
        let mut cluster = self.cluster.borrow_mut();
        match self.fault {
            Fault::Kill => cluster.kill(self.victim),
            Fault::Pause => cluster.process(self.victim).pause(),
        }
        self.has_failed.set(()).unwrap();
    }
}
