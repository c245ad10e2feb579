//! Contenders at all doors try both clusters during a move, while the command and both leaders die at each step.
//!
//! | file | what |
//! |---|---|
//! | `doors.rs` | a session with a lock at each door |
//! | `crowd.rs` | the contenders, and the other tenants of a cluster |
//! | `ledger.rs` | the checker: one holder, rising numbers, no lost write |
//! | `steps.rs` | stops the command at an exact step |

mod crowd;
mod doors;
mod ledger;
mod steps;

use std::collections::BTreeMap;

use quorate::{Client, KeyValue, Op, Txn};
use quorate_chaos::Rng;
use quorate_state::rules::MOVED_RECORDS_MAX;
use quorate_tests::cluster::Cluster;
use quorate_tests::turn;
use quorate_tests::wait::until;

use self::crowd::{Contenders, Tenants};
use self::doors::{DOORS, Doors};
use self::ledger::{Ledger, Side, Tally};
use self::steps::{Sign, Stage, SteppedImport};
use super::{TwoClusters, with_doors};

const PATH: &str = "/app";
/// The paths of the rules that move.
const RULES: [&str; 3] = [PATH, "/app/bulk", "/app/native"];
/// Each door has this many holders before a move, and after it. So a counter that begins again is seen to fall.
const GRANTS: usize = 5;

/// Two clusters, and the contenders for the locks below [`PATH`].
struct Contest {
    both: TwoClusters,
    contenders: Contenders,
    destination: Doors,
    rng: Rng,
}

/// The processes that die at each step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Victims {
    CommandAndLeaders,
    /// The command loses its connections and its answer, and must go on.
    Leaders,
}

impl Contest {
    /// Writes about this many pages of keys, and starts the contenders at the source.
    async fn begin(both: TwoClusters, pages: usize) -> Self {
        let rng = Rng::from_environment();
        let source = Doors::connect(&both.main, PATH, rng.named("source")).await;
        let destination = Doors::connect(&both.shard, PATH, rng.named("destination")).await;
        source.prepare().await;
        for batch in 0..=pages * MOVED_RECORDS_MAX / 100 + rng.below(5) {
            let puts = (0..100).map(|key| Op::put(format!("{PATH}/bulk/{batch}-{key}"), key.to_string()));
            source.native.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
        }
        let mut contenders = Contenders::default();
        contenders.start(Side::Main, &source);
        contenders.wait_for(GRANTS, Tally::Grants, Side::Main).await;
        Self { both, contenders, destination, rng }
    }

    fn run(&self, line: &str) {
        let (code, said) = self.both.run(line);
        assert_eq!(code, 0, "{line}: {said}");
    }

    /// Stops the command at a step, and kills. Then each door must try both clusters in the state that remains.
    async fn strike(&mut self, import: &mut SteppedImport, victims: Victims, stage: Stage, sign: Sign) {
        import.run_to(&self.both, stage, sign).await;
        if victims == Victims::CommandAndLeaders {
            import.kill();
        }
        tokio::join!(replace_leader(&mut self.both.main), replace_leader(&mut self.both.shard));
        let at_destination = if stage >= Stage::Complete { Tally::Grants } else { Tally::Refusals };
        tokio::join!(
            self.contenders.wait_for(1, Tally::Refusals, Side::Main),
            self.contenders.wait_for(1, at_destination, Side::Shard)
        );
        import.break_connections().await;
        assert_eq!(import.stage().await, stage, "the kills have hit another step than {sign:?}");
        println!("killed at {stage:?} {sign:?}");
    }

    /// Waits until no key of the source is in use. Returns the number of its pages.
    async fn unused_pages(&self) -> usize {
        until("a source without holders", || async {
            let survey = self.both.json(&format!("--at shard import quorate {PATH} --from-at main --dry-run"));
            let keys = usize::try_from(survey["keys"].as_u64().unwrap()).unwrap();
            if survey["in_use_count"] == 0 { Ok(keys.div_ceil(MOVED_RECORDS_MAX)) } else { Err(survey) }
        })
        .await
    }

    /// Lets each door lock and write at the destination, and then checks the keys of both clusters.
    async fn end(self) -> Ledger {
        tokio::join!(
            self.contenders.wait_for(GRANTS, Tally::Grants, Side::Shard),
            self.contenders.wait_for(GRANTS, Tally::Writes, Side::Shard)
        );
        let mut ledger = self.contenders.finish().await;
        let source = Client::builder().endpoints(self.both.main.endpoints()).old_copies().build().unwrap();
        let (old, new) = (keys(&source).await, keys(&self.destination.native).await);
        ledger.find_writes(&new);
        ledger.compare(&old, &new);
        println!("{} keys at the source, {} acknowledged new keys", old.len(), ledger.written.len());
        ledger
    }
}

async fn keys(client: &Client) -> BTreeMap<String, KeyValue> {
    let all = client.prefix(PATH).await.unwrap().kvs;
    all.into_iter().map(|stored| (stored.key_text().into_owned(), stored)).collect()
}

/// Kills the leader, and starts it again once another member leads.
async fn replace_leader(cluster: &mut Cluster) {
    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader);
    cluster.wait_for_leader().await;
    cluster.run_all().await;
}

/// Returns the number of times that the command was started, and its last output.
async fn move_under_fire(victims: Victims) -> (usize, String) {
    let mut contest = Contest::begin(TwoClusters::start(3).await, 3).await;
    let tenants =
        Tenants::start(Doors::connect(&contest.both.main, "/tenant", contest.rng.named("tenants")).await).await;
    for path in RULES {
        contest.run(&format!("--at main rule set {path} --keys 100000"));
    }
    contest.run(&format!("--at shard rule close {PATH}"));
    contest.contenders.start(Side::Shard, &contest.destination);
    contest.contenders.keep_locks().await;
    contest.run(&format!("--at main rule close {PATH}"));

    let mut import = SteppedImport::new(&contest.both).await;
    contest.strike(&mut import, victims, Stage::Closed, Sign::Checked).await;
    contest.strike(&mut import, victims, Stage::Expected, Sign::Written).await;
    // The holder of one door must be enough to stop the import.
    let last = *contest.rng.choose(&DOORS);
    println!("the last holder is that of {last}");
    contest.contenders.ledger().kept = vec![last];
    contest.strike(&mut import, victims, Stage::Expected, Sign::Waiting).await;
    contest.contenders.ledger().kept.clear();
    // Only a new command is known to read each page once.
    if victims == Victims::CommandAndLeaders {
        let pages = contest.unused_pages().await;
        contest.strike(&mut import, victims, Stage::Expected, Sign::SourcePages(pages)).await;
    }
    for (stage, sign) in [
        (Stage::Promised, Sign::Written),
        (Stage::SomeKeys, Sign::Written),
        (Stage::AllKeys, Sign::Comparing),
        (Stage::SomeRules, Sign::Written),
        (Stage::AllRules, Sign::Written),
        (Stage::Complete, Sign::Written),
        (Stage::Confirmed, Sign::Written),
    ] {
        contest.strike(&mut import, victims, stage, sign).await;
    }
    let said = import.run_to_end(&contest.both).await;

    tenants.assert_undisturbed().await;
    let ledger = contest.end().await;
    assert!(ledger.violations.is_empty(), "{:#?}", ledger.violations);
    for (door, side) in DOORS.into_iter().flat_map(|door| [(door, Side::Main), (door, Side::Shard)]) {
        assert!(ledger.counted(Tally::Writes, side, door) > 0, "{door} has not written at {side:?}");
        assert!(ledger.written.iter().any(|(writer, ..)| *writer == door), "{door} has written no new key");
    }
    println!("the command was started {} times", import.starts);
    (import.starts, said)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: kills the command and two leaders eleven times"]
async fn no_lock_has_two_holders_when_the_command_and_both_leaders_die_at_each_step() {
    turn::half();
    let (starts, said) = move_under_fire(Victims::CommandAndLeaders).await;
    assert!(starts > 11 && said.contains("has already moved here"), "{starts} starts: {said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: kills two leaders ten times"]
async fn one_command_outlasts_both_leaders_and_a_lost_answer_at_each_step() {
    turn::half();
    let (starts, said) = move_under_fire(Victims::Leaders).await;
    assert!(starts == 1 && said.contains("is open here"), "{starts} starts: {said}");
}

/// The control of the tests above. Unlike the destination, the source has high revisions, as an old cluster has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: contenders at all doors of two clusters"]
async fn the_checker_finds_a_move_by_hand_wrong() {
    turn::half();
    let both = TwoClusters::of(with_doors(1, &["--revision-above", "0"]).await, with_doors(1, &[]).await);
    let mut contest = Contest::begin(both, 0).await;
    let file = contest.both.main.dir().join("app.json").display().to_string();
    contest.contenders.keep_locks().await;
    contest.run(&format!("--at main rule freeze {PATH} --yes"));
    contest.run(&format!("--at main export {PATH} --to {file}"));
    contest.run(&format!("--at shard import file {file} --to {PATH} --yes"));
    // A freeze loses no write, so the control removes one.
    let lost = contest.contenders.ledger().written.iter().find(|(door, ..)| *door == "etcd").unwrap().1.clone();
    assert_eq!(contest.destination.native.delete(lost).await.unwrap().deleted, 1);
    contest.contenders.start(Side::Shard, &contest.destination);

    let found = contest.end().await.violations;
    println!("{found:#?}");
    let at_each_door =
        DOORS.iter().flat_map(|door| ["two holders", "token", "revision"].map(|it| format!("{door}: {it}")));
    let others = [
        "native: version",
        "native: ticket",
        "etcd: version",
        "zookeeper: version",
        "zookeeper: lock sequence",
        "consul: lock index",
        "etcd: lost write",
        "copy: lost key",
        "copy: revision",
    ];
    for violation in at_each_door.chain(others.map(str::to_owned)) {
        assert!(found.contains_key(&violation), "the checker has missed `{violation}`");
    }
}

/// Holders outlast their TTL in one cluster, and contenders lock and write there, while no member of the other runs.
async fn serves_alone(running: &Cluster, stopped: &mut Cluster, side: Side, path: &'static str, rng: &Rng) {
    let doors = Doors::connect(running, path, rng.named(path)).await;
    doors.prepare().await;
    let tenants = Tenants::start(Doors::connect(running, "/tenant", rng.named("tenants")).await).await;
    let mut contenders = Contenders::default();
    contenders.start(side, &doors);
    contenders.wait_for(1, Tally::Grants, side).await;
    for member in stopped.running() {
        stopped.kill(member);
    }
    tenants.assert_undisturbed().await;
    tokio::join!(contenders.wait_for(GRANTS, Tally::Grants, side), contenders.wait_for(GRANTS, Tally::Writes, side));
    let ledger = contenders.finish().await;
    assert!(ledger.violations.is_empty(), "{:#?}", ledger.violations);
    stopped.run_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: outlasts the TTL of its sessions twice"]
async fn after_a_move_each_cluster_serves_while_the_other_is_down() {
    turn::half();
    let contest = Contest::begin(TwoClusters::start(3).await, 0).await;
    contest.run(&format!("--at main rule close {PATH}"));
    contest.run(&format!("--at shard import quorate {PATH} --from-at main"));
    let Contest { mut both, contenders, rng, .. } = contest;
    contenders.finish().await;
    serves_alone(&both.main, &mut both.shard, Side::Main, "/stays", &rng).await;
    serves_alone(&both.shard, &mut both.main, Side::Shard, PATH, &rng).await;
}
