//! One member of three is lost, and an old entry in the log of a second one is damaged. The operator replaces the lost
//! member. The seed selects the role of the damaged member, and the reader that meets the entry.
//!
//! Invariants:
//! - The damaged member stays until the new one votes, and writes go on.
//! - It ends then if it has met the damage, and is fit after its next start.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::cluster::fitness::Fitness;
use quorate_state::command::Command;
use quorate_state::versions::STATE_VERSION;
use tokio::time::{Instant, sleep};

use super::grey::{NO_WRITE, submit};
use super::ill::{Role, keep_trying, put};
use super::{Scenario, roles, until};
use crate::faults::note_leaders;
use crate::member::{learner, member_id};
use crate::trace::Keep;
use crate::world::{Plan, Watches, World, run_as};

const PAUSE_MAX: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(1);
/// The id of the member that joins.
const NEW: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Reader {
    /// The sound member lacks the entry. So it cannot lead, and no write succeeds before it has a snapshot.
    LaggingVoter,
    Join,
    Scrub,
    Start,
}

const CASES: [(Role, Reader); 7] = [
    (Role::Leader, Reader::Join),
    (Role::Leader, Reader::LaggingVoter),
    (Role::Leader, Reader::Scrub),
    (Role::Leader, Reader::Start),
    (Role::Follower, Reader::Join),
    (Role::Follower, Reader::Scrub),
    (Role::Follower, Reader::Start),
];

pub async fn run(world: &mut World) {
    let (case, noting) = (CASES[world.plan.seed as usize % CASES.len()], note_leaders(world));
    let ((role, reader), (ill, others)) = (case, roles(world));
    let (sound, lost) = (others[0], others[1]);
    if reader == Reader::LaggingVoter {
        world.stop(sound).await;
    }
    let index = fill_log(world, ill).await;
    let (at, wanted) = (&world.running[&lost].consensus, member_id(if role == Role::Leader { ill } else { sound }));
    assert!(keep_trying(async || at.transfer_leader(Some(wanted), soon()).await.is_ok()).await);

    // A new leader reads old entries until it knows the logs of the others.
    keep_writing(world, ill).await;
    world.crash(lost);
    // A start reads only some entries, but always the first one.
    world.machines[&ill].stored_log.damage(if reader == Reader::Start { 0 } else { index });
    match reader {
        Reader::LaggingVoter => world.start(sound).await,
        Reader::Join => {}
        Reader::Scrub => assert!(submit(&world.running[&sound].consensus, Command::Scrub, PAUSE_MAX).await),
        Reader::Start => restart(world, ill).await,
    }
    keep_writing(world, sound).await;
    let fitness = |world: &World| world.running[&ill].consensus.condition().fitness;
    assert_eq!(fitness(world) == Fitness::Damaged, reader != Reader::Join, "{case:?}");

    replace(world, lost, sound, ill).await;
    if case != (Role::Follower, Reader::Join) {
        until(world, "the damaged member ends", || world.running[&ill].tasks.failed().borrow().is_some()).await;
        world.crash(ill);
        world.start(ill).await;
    }
    keep_writing(world, sound).await;
    assert_eq!(fitness(world), Fitness::Fit, "{case:?}");
    world.settle().await;
    noting.abort();
}

/// Gives the index of a new entry that this member has only on disk.
async fn fill_log(world: &mut World, id: u64) -> u64 {
    assert!(submit(&world.running[&id].consensus, Command::SetStateVersion(STATE_VERSION), PAUSE_MAX).await);
    for n in 0..20 {
        assert!(submit(&world.running[&id].consensus, put(&n.to_string(), b"old"), PAUSE_MAX).await);
    }
    let index = world.running[&id].consensus.status().applied_index - 10;
    restart(world, id).await;
    world.settle().await;
    index
}

async fn restart(world: &mut World, id: u64) {
    world.stop(id).await;
    world.start(id).await;
}

/// Writes for longer than a damaged member needs to hand over and to end.
async fn keep_writing(world: &World, id: u64) {
    for _ in 0..10 {
        let began = Instant::now();
        loop {
            let is_written = submit(&world.running[&id].consensus, put("probe", b"new"), PATIENCE).await;
            assert!(began.elapsed() < PAUSE_MAX, "{NO_WRITE} for {PAUSE_MAX:?}");
            sleep(PATIENCE / 2).await;
            if is_written {
                break;
            }
        }
    }
}

async fn replace(world: &mut World, lost: u64, sound: u64, ill: u64) {
    let at = Arc::clone(&world.running[&sound].consensus);
    assert!(keep_trying(async || at.remove(member_id(lost), soon()).await.is_ok()).await);
    world.machines.remove(&lost);
    world.removed.push(lost);
    world.add_machine(NEW);
    world.start(NEW).await;
    assert!(keep_trying(async || at.add_learner(learner(NEW), STATE_VERSION, soon()).await.is_ok()).await);
    keep_writing(world, sound).await;
    world.may_fail.lock().push((ill, world.running[&ill].id.number));
    assert!(keep_trying(async || at.promote(member_id(NEW), soon()).await.is_ok()).await);
}

fn soon() -> Instant {
    Instant::now() + PAUSE_MAX
}

#[test]
#[ignore = "slow: simulates many runs"]
fn a_damaged_log_entry_costs_no_quorum() {
    crate::assert_scenarios_pass(Some(Scenario::Rotten), &(0..CASES.len() as u64).collect::<Vec<_>>(), Keep::Tail);
}

/// The damaged member ended, and each write that grows the store was refused.
#[test]
fn a_damaged_member_stays_while_another_one_has_a_short_disk() {
    let report = run_as(Plan { faults: false, ..crate::plan(1) }, None, async |world| {
        world.settle().await;
        let (ill, others) = roles(world);
        let index = fill_log(world, ill).await;
        let set_free_bytes = |world: &World, free_bytes| world.running[&others[1]].consensus.disk().pretend(free_bytes);
        set_free_bytes(world, Some(0));
        world.machines[&ill].stored_log.damage(index);
        assert!(submit(&world.running[&others[0]].consensus, Command::Scrub, PAUSE_MAX).await);
        let is_damaged = || world.running[&ill].consensus.condition().fitness == Fitness::Damaged;
        until(world, "the member is unfit", is_damaged).await;
        keep_writing(world, others[0]).await;
        assert!(world.running[&ill].tasks.failed().borrow().is_none());

        world.may_fail.lock().push((ill, world.running[&ill].id.number));
        set_free_bytes(world, None);
        until(world, "the damaged member ends", || world.running[&ill].tasks.failed().borrow().is_some()).await;
        world.crash(ill);
        world.start(ill).await;
        world.settle().await;
        Watches::begin()
    });
    assert_eq!(report.wrong, [""; 0]);
}
