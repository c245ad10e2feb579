//! Locks during faults of clusters and clients: there are never two holders, tokens increase, and no fenced write is
//! lost.
//!
//! The contenders are separate processes (`tests/examples/trial/contender.rs`) that record what they see. They are paused for
//! longer than their leases live, while leaders are killed or cut off.
//!
//! Invariants:
//! - The tests assert only what the records prove, so nothing depends on the speed of the machine.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use quorate::{Client, Error, Op};
use quorate_tests::checkers::fencing::{FencedWrite, FencedWrites};
use quorate_tests::checkers::history::{History, Hold, HoldMode};
use quorate_tests::checkers::{Tolerance, check};
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::netns::Network;
use quorate_tests::process::example;
use quorate_tests::turn;
use quorate_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};

const COUNTER: &str = "/chaos-number";
const CONTENDERS: usize = 6;
/// Contenders are paused, and leaders cut off, for longer than a lease lives.
const PAUSE: Duration = Duration::from_secs(3);

async fn counter(client: &Client) -> Result<u64, Error> {
    let value = client.get(COUNTER).await?.into_value().unwrap_or_else(|| "0".into());
    Ok(std::str::from_utf8(&value).unwrap().parse().unwrap())
}

/// The processes of the contenders. They are killed on drop.
struct Contenders {
    processes: Vec<(Child, PathBuf)>,
}

impl Contenders {
    fn start(endpoints: &str, dir: &Path) -> Self {
        let start = |nth: usize| {
            let record = dir.join(format!("contender{nth}"));
            let process = Command::new(example("trial")).args(["contender", endpoints]).arg(&record).spawn().unwrap();
            (process, record)
        };
        Self { processes: (0..CONTENDERS).map(start).collect() }
    }

    fn signal(&self, nth: usize, signal: Signal) {
        kill_process(Pid::from_child(&self.processes[nth].0), signal).unwrap();
    }

    /// Pauses a contender for longer than its lease lives, while something else happens.
    async fn pause(&self, nth: usize, meanwhile: impl Future<Output = ()>) {
        self.signal(nth, Signal::STOP);
        // The test needs the time to pass. There is no state to wait for.
        tokio::join!(tokio::time::sleep(PAUSE), meanwhile);
        self.signal(nth, Signal::CONT);
    }

    fn grants(&self) -> usize {
        self.processes.iter().map(|(_, record)| lines(record).filter(|line| line.starts_with("granted")).count()).sum()
    }

    /// Waits until the lock has been granted this many more times.
    async fn go_on(&self, grants: usize) {
        let enough = self.grants() + grants;
        until("more grants", || async { if self.grants() >= enough { Ok(()) } else { Err(self.grants()) } }).await;
    }

    /// Ends all contenders and collects their records.
    async fn end(mut self, client: &Client) -> Records {
        for (_, record) in &self.processes {
            File::create(record.with_extension("stop")).unwrap();
        }
        for (process, record) in &mut self.processes {
            let status = until("a contender to end", || {
                let ended = process.try_wait().unwrap().ok_or("it is running");
                async move { ended }
            })
            .await;
            assert!(status.success(), "{} ended with {status}", record.display());
        }
        let mut records = Records::default();
        records.writes.counter = counter(client).await.unwrap();
        for (client, (_, record)) in (0..).zip(&self.processes) {
            records.read(client, record);
        }
        records
    }
}

impl Drop for Contenders {
    fn drop(&mut self) {
        for (process, _) in &mut self.processes {
            // It may have ended.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn lines(record: &Path) -> impl Iterator<Item = String> {
    let text = std::fs::read_to_string(record).unwrap_or_default();
    text.lines().map(str::to_owned).collect::<Vec<_>>().into_iter()
}

/// What all contenders have seen.
#[derive(Default)]
struct Records {
    holds: Vec<Hold>,
    writes: FencedWrites,
}

impl Records {
    fn read(&mut self, client: u64, record: &Path) {
        let parsed = |word: &str| word.parse::<u64>().unwrap();
        for line in lines(record) {
            let words: Vec<&str> = line.split(' ').collect();
            match words.as_slice() {
                ["granted", token, invoked, completed] => {
                    let (invoked, completed) = (parsed(invoked), parsed(completed));
                    let hold = Hold::attempt("chaos", client, HoldMode::Exclusive, invoked, completed);
                    // A contender relies on its hold only after a check, and each hold must have a token of its own.
                    let (ended, key) = (Some(invoked), format!("{client}/{}", self.holds.len()).into());
                    self.holds.push(Hold { token: Some(token.parse().unwrap()), ended, key, ..hold });
                }
                ["sure", _, sure] => self.holds.last_mut().unwrap().ended = Some(parsed(sure)),
                ["wrote", token, revision] => {
                    let (token, revision) = (token.parse().unwrap(), revision.parse().unwrap());
                    self.writes.acknowledged.push(FencedWrite { token, revision });
                }
                ["unknown", ..] => self.writes.unknown += 1,
                _ => {}
            }
        }
    }

    fn judge(self) {
        let FencedWrites { acknowledged, unknown, counter } = &self.writes;
        let (holds, writes) = (self.holds.len(), acknowledged.len());
        println!("{holds} holds, {writes} fenced writes, {unknown} unknown; the counter is {counter}");
        assert_eq!(self.writes.check(), Ok(()));
        let history = History { holds: self.holds, ..History::default() };
        assert_eq!(check(&history, Tolerance::default()), []);
    }
}

fn joined(cluster: &Cluster) -> String {
    cluster.places.iter().map(|place| place.client.clone()).collect::<Vec<_>>().join(",")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: keeps a core busy"]
async fn a_lock_has_one_holder_while_clients_are_paused_and_leaders_killed() {
    turn::half();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let client = cluster.client().await;
    let contenders = Contenders::start(&joined(&cluster), cluster.dir());
    contenders.go_on(20).await;
    for round in 0..4 {
        contenders.pause(round % CONTENDERS, contenders.go_on(5)).await;
        let leader = cluster.wait_for_leader().await;
        cluster.kill(leader);
        contenders.go_on(5).await;
        cluster.run(leader);
        cluster.wait_for_leader().await;
    }
    contenders.go_on(20).await;
    contenders.end(&client).await.judge();
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_lock_has_one_holder_while_leaders_are_cut_off() {
    turn::half();
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
    cluster.move_into(&network);
    cluster.run_all().await;
    let client = cluster.client().await;
    let contenders = Contenders::start(&joined(&cluster), cluster.dir());
    contenders.go_on(20).await;
    for round in 0..3 {
        let leader = cluster.wait_for_leader().await;
        network.cut(leader);
        // The majority continues, and clients of the lost member move to another one.
        contenders.pause(round % CONTENDERS, contenders.go_on(5)).await;
        network.mend(leader);
        contenders.go_on(5).await;
    }
    contenders.end(&client).await.judge();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_granted_in_queue_order_after_the_leader_was_killed() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let session = client.lease(Duration::from_secs(30)).grant().await.unwrap();
    let first = client.lock("queue").session(&session).acquire().await.unwrap();
    let mut waiting = Vec::new();
    for nth in 0..10u64 {
        // Each waiter has its own client, connected to any member.
        let (other, own) = (cluster.client().await, client.clone());
        waiting.push(tokio::spawn(async move {
            let session = other.lease(Duration::from_secs(30)).grant().await.unwrap();
            let guard = other.lock("queue").session(&session).acquire().await.unwrap();
            let token = guard.token();
            guard.release().await.unwrap();
            token
        }));
        until("one more in the queue", || async {
            match own.lock_info("queue").await {
                Ok(info) if info.waiting == nth + 1 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader);
    cluster.wait_for_leader().await;
    first.release().await.unwrap();
    let mut tokens = Vec::new();
    for waiting in waiting {
        tokens.push(waiting.await.unwrap());
    }
    assert!(tokens.is_sorted(), "granted out of order: {tokens:?}");
}

/// Acquires and releases the lock, and returns its token.
async fn token_of_a_hold(client: &Client) -> i64 {
    let guard = client.lock("/tokens/one").acquire().await.unwrap();
    let token = guard.token().0;
    guard.release().await.unwrap();
    token
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_increase_across_restarts_and_deletion_of_the_lock_directory() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let mut tokens = vec![token_of_a_hold(&client).await];
    for member in 0..3 {
        cluster.stop(member);
        tokens.push(token_of_a_hold(&client).await);
        cluster.run(member);
        cluster.wait_for_leader().await;
        tokens.push(token_of_a_hold(&client).await);
    }
    // The directory is deleted during a hold, and its history is compacted.
    let guard = client.lock("/tokens/one").acquire().await.unwrap();
    tokens.push(guard.token().0);
    let deleted = client.delete_subtree("/tokens").await.unwrap();
    assert!(deleted.deleted > 0);
    client.compact(deleted.header.revision).await.unwrap();
    guard.lost().await;
    tokens.push(token_of_a_hold(&client).await);
    // All members stop during a hold: first in good order, then as in a power failure.
    for killed in [false, true] {
        let guard = client.lock("/tokens/two").ttl(Duration::from_mins(10)).acquire().await.unwrap();
        tokens.push(guard.token().0);
        for member in 0..3 {
            if killed { cluster.kill(member) } else { cluster.stop(member) }
        }
        cluster.run_all().await;
        let written = client.txn(guard.txn().then(Op::put("/fenced", "1"))).await.unwrap();
        assert!(written.succeeded, "the hold is lost");
        guard.release().await.unwrap();
        tokens.push(token_of_a_hold(&client).await);
    }
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}
