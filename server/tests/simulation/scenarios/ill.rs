//! One member of three is ill, and an operator goes on with the routine. The seed selects the illness, the role of the ill
//! member, and the operation. So a new entry of a table meets all entries of the others.
//!
//! Invariants:
//! - The operation begins before or after the illness is known, but after a write has met it.
//! - Probes at the sound members check liveness. The usual checks find a sound member that ends.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::tasks::Work;
use quorate_consensus::Consensus;
use quorate_proto::{Key, LeaseId};
use quorate_state::command::{Command, Owner, Put};
use quorate_state::store::{Cursor as _, KeyRange, Read as _};
use quorate_state::versions::STATE_VERSION;
use tokio::time::{Instant, sleep, sleep_until};

use super::grey::{GreyFault, NO_WRITE, submit};
use super::{leads, roles, stuck, until};
use crate::faults::{leader, mend, note_leaders, shorten_log};
use crate::member::{learner, member_id};
use crate::net::{Net, PACKET_BYTES};
use crate::world::{Plan, Watches, World, run_as};

pub const DIRECTORY: &str = "/ill";
pub const STILL_LEADS: &str = "a member that stands aside still leads";
pub const TRAVELLED: &str = "damage has travelled";

/// This many consecutive seeds have each illness at each role.
pub const CASES_OF_ONE_ROUND: u64 = (ILLNESSES.len() * ROLES.len()) as u64;

const ILLNESS_TIME: Duration = Duration::from_secs(25);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(10);
/// The deadline of each step of an operation.
const PATIENCE: Duration = Duration::from_secs(6);
const PROBE_PAUSE: Duration = Duration::from_millis(200);
/// The id of the member that joins.
const NEW: u64 = 4;
/// The bytes of a value that nothing reads, so that damage in it stays unknown.
static BALLAST: [u8; 20_000] = [b'b'; 20_000];

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Illness {
    Grey(GreyFault),
    /// Apply takes seconds for each entry of a burst, but makes progress.
    SlowReads,
    ShortDisk,
    /// A bit has flipped in a table that store and snapshot share.
    DamagedTable,
    /// The same in a table that only the snapshot has.
    DamagedSnapshot,
    /// A read meets a damaged table.
    DamagedRead,
}

const ILLNESSES: [Illness; 11] = [
    Illness::Grey(GreyFault::HungDisk),
    Illness::Grey(GreyFault::HungApply),
    Illness::Grey(GreyFault::SlowDisk),
    Illness::Grey(GreyFault::LosesLarge),
    Illness::Grey(GreyFault::SendsNothing),
    Illness::Grey(GreyFault::ReceivesNothing),
    Illness::SlowReads,
    Illness::ShortDisk,
    Illness::DamagedTable,
    Illness::DamagedSnapshot,
    Illness::DamagedRead,
];

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Role {
    Leader,
    Follower,
}

const ROLES: [Role; 2] = [Role::Leader, Role::Follower];

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Operation {
    Nothing,
    /// It is the leader, unless that is ill.
    RestartSound,
    KillIll,
    Transfer,
    TransferToIll,
    /// The new member needs a snapshot.
    Join,
    RemoveSound,
    RemoveIll,
    Snapshot,
    Backup,
    /// The last step of an upgrade. Its first steps are restarts.
    RaiseStateVersion,
}

const OPERATIONS: [Operation; 11] = [
    Operation::Nothing,
    Operation::RestartSound,
    Operation::KillIll,
    Operation::Transfer,
    Operation::TransferToIll,
    Operation::Join,
    Operation::RemoveSound,
    Operation::RemoveIll,
    Operation::Snapshot,
    Operation::Backup,
    Operation::RaiseStateVersion,
];

type Case = (Illness, Role, Operation);

fn case_of(seed: u64) -> Case {
    let (round, at) = ((seed / CASES_OF_ONE_ROUND) as usize, (seed % CASES_OF_ONE_ROUND) as usize);
    (ILLNESSES[at / ROLES.len()], ROLES[at % ROLES.len()], OPERATIONS[(round + at) % OPERATIONS.len()])
}

#[cfg(debug_assertions)]
pub fn seed_of(case: Case) -> u64 {
    (0..CASES_OF_ONE_ROUND * OPERATIONS.len() as u64).find(|seed| case_of(*seed) == case).unwrap()
}

fn pause_max(case: Case) -> Duration {
    match case {
        // The new process does not know of the faulty link. It has the longest log, so it may lead and fail once more.
        (Illness::Grey(GreyFault::LosesLarge), Role::Leader, Operation::KillIll) => 2 * PAUSE_MAX,
        // These illnesses show after 4 s. A restart just then delays the handover by an election.
        (Illness::Grey(GreyFault::LosesLarge), Role::Leader, Operation::RestartSound)
        | (Illness::SlowReads, Role::Leader, Operation::RestartSound | Operation::KillIll) => {
            PAUSE_MAX + Duration::from_secs(1)
        }
        _ => PAUSE_MAX,
    }
}

pub async fn run(world: &mut World) {
    let (case, rng, noting) = (case_of(world.plan.seed), world.rng.named("ill"), note_leaders(world));
    let ((illness, role, operation), (first, others)) = (case, roles(world));
    let ill = if role == Role::Leader { first } else { *rng.choose(&others) };
    println!("seed {}: {case:?}", world.plan.seed);
    let lease = prepare(world, first).await;

    let (net, end) = (Arc::clone(&world.environment.net), Instant::now() + ILLNESS_TIME);
    illness.begin(world, ill, end);
    let probes = tokio::spawn(probe(net, ill, lease, pause_max(case), end));
    sleep(rng.between_ms(700, 7_000)).await;
    world.environment.trace.note(format!("operation: {operation:?}"));
    operation.run(world, ill, illness).await;
    sleep_until(end.checked_sub(PROBE_PAUSE).unwrap()).await;
    if leader(world).is_some_and(|leader| leader.consensus.condition().stands_aside) {
        world.failures.lock().push(STILL_LEADS.to_owned());
    }
    let complaints = probes.await.unwrap();
    world.failures.lock().extend(complaints.into_iter().map(|complaint| format!("{complaint} in {case:?}")));

    for (id, process) in world.running.iter().filter(|(id, _)| **id != ill) {
        if !reads_whole_store(&process.consensus) {
            world.failures.lock().push(format!("{TRAVELLED} to {id}"));
        }
    }
    end_illness(world, ill, illness).await;
    noting.abort();
}

/// Fills a table, and purges the logs. Returns the lease of the probes.
async fn prepare(world: &World, leader: u64) -> LeaseId {
    let (at, lease) = (&*world.running[&leader].consensus, LeaseId::new(1).unwrap());
    // Its neighbours keep the ballast apart from the blocks that other reads touch.
    for (name, value) in [("a", &[1; 8_000][..]), ("ballast", &BALLAST), ("c", &[1; 8_000])] {
        assert!(submit(at, put(name, value), PATIENCE).await);
    }
    assert!(submit(at, Command::LeaseGrant { lease, ttl_ms: TTL.as_millis() as u64 }, PATIENCE).await);
    for process in world.running.values() {
        process.consensus.read_barrier(Instant::now() + PATIENCE).await.unwrap();
        shorten_log(process, PROBE_PAUSE).await;
    }
    lease
}

/// A member that has ended stays down. Another one gets its bit back, so that the last checks can read its store.
async fn end_illness(world: &mut World, ill: u64, illness: Illness) {
    world.environment.net.heal();
    mend(world);
    let Some(process) = world.running.get(&ill) else { return world.settle().await };
    process.consensus.disk().pretend(None);
    world.machines[&ill].conditions.apply_ms.store(0, Ordering::Relaxed);
    let has_ended = process.tasks.failed().borrow().is_some();
    if has_ended {
        world.crash(ill);
    } else if matches!(illness, Illness::DamagedTable | Illness::DamagedRead) {
        flip_bit(process.consensus.store().path(), false);
    }
    world.settle().await;
}

impl Illness {
    fn begin(self, world: &World, id: u64, end: Instant) {
        world.environment.trace.note(format!("{id} falls ill: {self:?}"));
        let (consensus, conditions) = (&world.running[&id].consensus, &world.machines[&id].conditions);
        match self {
            Self::Grey(fault) => fault.begin(world, id, end, &world.rng.named("fault")),
            Self::SlowReads => {
                conditions.apply_ms.store(3_000, Ordering::Relaxed);
                for n in 0..8 {
                    let at = Arc::clone(consensus);
                    tokio::spawn(async move {
                        sleep(n * PROBE_PAUSE / 4).await;
                        submit(&at, put("burst", &vec![1; 270_000]), PATIENCE).await
                    });
                }
            }
            Self::ShortDisk => {
                *conditions.free_bytes.lock() = Some(0);
                consensus.disk().pretend(Some(0));
            }
            Self::DamagedSnapshot => flip_bit(consensus.snapshots().current().unwrap().snapshot.path(), true),
            Self::DamagedTable | Self::DamagedRead => {
                flip_bit(consensus.store().path(), false);
                self.continue_in(world, id);
            }
        }
    }

    /// A process with a damaged store may end, and then reaches no other member.
    fn continue_in(self, world: &World, id: u64) {
        if !matches!(self, Self::DamagedTable | Self::DamagedRead) {
            return;
        }
        let (process, net) = (&world.running[&id], Arc::clone(&world.environment.net));
        let (process_id, mut failed) = (process.id, process.tasks.failed());
        world.may_fail.lock().push((id, process_id.number));
        tokio::spawn(async move {
            if failed.wait_for(Option::is_some).await.is_ok() && net.runs(process_id) {
                net.close(id);
            }
        });
        if self == Self::DamagedRead {
            assert!(!reads_whole_store(&process.consensus));
        }
    }
}

impl Operation {
    /// The cluster may refuse an operation that relies on the ill member.
    async fn run(self, world: &mut World, ill: u64, illness: Illness) {
        let mut sound = world.running.keys().copied().filter(|id| *id != ill).collect::<Vec<_>>();
        sound.sort_by_key(|id| leads(world, *id));
        let (at, soon) = (Arc::clone(&world.running[&sound[0]].consensus), || Instant::now() + PATIENCE);
        match self {
            Self::Nothing => {}
            Self::RestartSound => {
                world.stop(sound[1]).await;
                world.start(sound[1]).await;
            }
            Self::KillIll => {
                world.crash(ill);
                world.start(ill).await;
                illness.continue_in(world, ill);
            }
            Self::Transfer => drop(at.transfer_leader(None, soon()).await),
            Self::TransferToIll => drop(at.transfer_leader(Some(member_id(ill)), soon()).await),
            Self::Join => {
                world.add_machine(NEW);
                world.start(NEW).await;
                let add = async || at.add_learner(learner(NEW), STATE_VERSION, soon()).await.is_ok();
                let promote = async || at.promote(member_id(NEW), soon()).await.is_ok();
                if !(keep_trying(add).await && keep_trying(promote).await) {
                    stuck(world, "the new member gets no vote");
                }
            }
            Self::RemoveSound | Self::RemoveIll => {
                let id = if self == Self::RemoveIll { ill } else { sound[1] };
                let remove = async || at.remove(member_id(id), soon()).await.is_ok();
                let is_removed = if id == ill { keep_trying(remove).await } else { remove().await };
                if is_removed {
                    world.crash(id);
                    world.machines.remove(&id);
                    world.removed.push(id);
                } else if id == ill {
                    stuck(world, "the ill member cannot be removed");
                }
            }
            Self::Snapshot => {
                until(world, "a member leads", || leader(world).is_some()).await;
                for id in sound {
                    shorten_log(&world.running[&id], PROBE_PAUSE).await;
                }
            }
            Self::Backup => {
                let has_damage = matches!(illness, Illness::DamagedTable | Illness::DamagedRead);
                for (id, process) in &world.running {
                    let is_good = process.consensus.export(1).unwrap().verify(|| true).is_ok();
                    assert_eq!(is_good, !(has_damage && *id == ill), "the backup of {id}");
                }
            }
            Self::RaiseStateVersion => {
                let raise = async || submit(&at, Command::SetStateVersion(STATE_VERSION), PATIENCE).await;
                if !keep_trying(raise).await {
                    stuck(world, "the state version is not raised");
                }
            }
        }
    }
}

/// Attempts at an ill leader fail until it has given way. So this repeats them for `PATIENCE`, as a client does.
pub(super) async fn keep_trying(attempt: impl AsyncFn() -> bool) -> bool {
    let end = Instant::now() + PATIENCE;
    loop {
        let is_last = Instant::now() >= end;
        let is_done = attempt().await;
        if is_done || is_last {
            return is_done;
        }
        sleep(PROBE_PAUSE).await;
    }
}

/// Writes and renews at the sound members in turn, without waiting for earlier calls. Returns the complaints.
async fn probe(net: Arc<Net>, ill: u64, lease: LeaseId, pause_max: Duration, end: Instant) -> Vec<String> {
    let [written, renewed] = [(); 2].map(|()| Arc::new(Mutex::new(vec![Instant::now()])));
    for id in (1..=3).filter(|id| *id != ill).cycle().take_while(|_| Instant::now() < end) {
        if let Some(endpoint) = net.endpoint(id) {
            let (at, written, renewed) = (endpoint.consensus, Arc::clone(&written), Arc::clone(&renewed));
            tokio::spawn(async move {
                let write = async {
                    if submit(&at, put("probe", &[1; 2 * PACKET_BYTES]), PROBE_PAUSE * 5).await {
                        written.lock().push(Instant::now());
                    }
                };
                let renew = async {
                    if matches!(at.keep_alive(lease, Instant::now() + PROBE_PAUSE * 5).await, Ok(1..)) {
                        renewed.lock().push(Instant::now());
                    }
                };
                futures::future::join(write, renew).await;
            });
        }
        sleep(PROBE_PAUSE).await;
    }
    let longest_pause = |times: &Mutex<Vec<Instant>>| {
        let times = [&times.lock()[..], &[end]].concat();
        times.windows(2).map(|pair| pair[1].saturating_duration_since(pair[0])).max().unwrap()
    };
    let (writes, renewals) = (longest_pause(&written), longest_pause(&renewed));
    let complaints = [
        (writes > pause_max).then(|| format!("{NO_WRITE} for {writes:?}")),
        (renewals >= TTL).then(|| format!("a lease of {TTL:?} was not renewed for {renewals:?}")),
    ];
    complaints.into_iter().flatten().collect()
}

pub(super) fn put(name: &str, value: &[u8]) -> Command {
    Command::Put(Put::new(Key::new(format!("{DIRECTORY}/{name}")).unwrap(), value.to_vec().into(), Owner::None))
}

fn reads_whole_store(consensus: &Consensus) -> bool {
    let store = consensus.store();
    let mut cursor = store.cursor(KeyRange::prefix(b""), false);
    cursor.seek(b"");
    while cursor.entry().is_some() {
        cursor.next();
    }
    cursor.status().is_ok()
}

/// Flips a bit of the ballast in its table. `unshares`: other links to the file keep its old bytes.
fn flip_bit(directory: &Path, unshares: bool) {
    let mut files = std::fs::read_dir(directory).unwrap().map(|item| item.unwrap().path());
    let found = files.find_map(|path| {
        let bytes = std::fs::read(&path).ok()?;
        Some((bytes.windows(100).position(|part| part == &BALLAST[..100])?, path, bytes))
    });
    let (at, path, mut bytes) = found.expect("a table has the ballast");
    bytes[at + 200] ^= 1;
    if unshares {
        std::fs::remove_file(&path).unwrap();
    }
    std::fs::write(path, bytes).unwrap();
}

/// The log was purged during the transfer. So the new member needed one snapshot after the other.
#[test]
fn the_log_stays_for_the_receiver_of_a_snapshot_or_an_alarm_says_why_not() {
    for has_room in [true, false] {
        let report = run_as(Plan { faults: false, ..crate::plan(1) }, None, async |world| {
            world.settle().await;
            let first = roles(world).0;
            let at = Arc::clone(&world.running[&first].consensus);
            for n in 0..16 {
                assert!(submit(&at, put(&n.to_string(), &vec![1; 300_000]), PATIENCE).await);
            }
            shorten_log(&world.running[&first], PROBE_PAUSE).await;
            let sent = at.snapshots().current().unwrap().meta.last_log_id;
            // Both leave the log only its minimum. The second one is close to the reserve.
            at.disk().pretend(Some(at.disk().reserve_bytes() * if has_room { 2 } else { 1 }));
            world.add_machine(NEW);
            world.start(NEW).await;
            let installed = Instant::now() + Duration::from_millis(4_500);
            world.machines[&NEW].conditions.hangs_until.lock().insert(Work::Apply, installed);
            at.add_learner(learner(NEW), STATE_VERSION, installed).await.unwrap();
            for _ in 0..200 {
                assert!(submit(&at, put("more", &[1; 12_000]), PATIENCE).await);
            }
            sleep_until(installed.checked_sub(PROBE_PAUSE).unwrap()).await;
            assert_eq!(world.machines[&first].stored_log.purged() <= sent, has_room);
            let is_outrun = at.fitness_alarms().iter().any(|(_, text)| text.contains("one snapshot after the other"));
            assert_eq!(is_outrun, !has_room);
            at.promote(member_id(NEW), Instant::now() + ILLNESS_TIME).await.unwrap();
            until(world, "the log is purged", || world.machines[&first].stored_log.purged() > sent).await;
            until(world, "the alarm has ended", || at.fitness_alarms().is_empty()).await;
            Watches::begin()
        });
        assert_eq!(report.wrong, [""; 0]);
    }
}

/// The scrub ended the member at once.
#[test]
fn a_member_whose_scrub_meets_a_damaged_table_stays_while_the_quorum_needs_it() {
    let report = run_as(Plan { faults: false, ..crate::plan(1) }, None, async |world| {
        world.settle().await;
        let (first, others) = roles(world);
        let [at, ill] = [first, others[0]].map(|id| Arc::clone(&world.running[&id].consensus));
        assert!(submit(&at, Command::SetStateVersion(STATE_VERSION), PATIENCE).await);
        prepare(world, first).await;
        world.crash(others[1]);
        flip_bit(ill.store().path(), false);
        assert!(submit(&at, Command::Scrub, PATIENCE).await);
        until(world, "the member is unfit", || ill.unfitness().is_some_and(|why| why.contains("damaged"))).await;
        sleep(PAUSE_MAX).await;
        assert!(submit(&at, put("later", &[1]), PATIENCE).await);
        flip_bit(ill.store().path(), false);
        Watches::begin()
    });
    assert_eq!(report.wrong, [""; 0]);
}
