//! The works of the comparison with ZooKeeper: writes, reads, memory and the failover.
//!
//! Invariants:
//! - A caller is one session with one request in flight. Only the callers of the mixed work share sessions.
//! - The rounds of a work alternate between the systems, and begin after the JVMs have run the same kinds of request.
//! - A failed operation does not count for the rate. It is counted as an error, and its caller goes on.
//! - The creates, the failover and the steady work have their own clusters. All other works share one cluster of each system.

mod create;
mod mixed;
pub mod session;
mod side;

use std::time::{Duration, Instant};

use rand::RngExt as _;
use tokio::time::sleep;

use self::side::{PooledSession, Side, close};
use crate::cluster::{Cluster, Paths};
use crate::failure::Result;
use crate::figures::{Figures, Metric, float, mb, ms};
use crate::keys::{Values, path, random};
use crate::load::{self, Caller, Window, with_timeout};
use crate::plan::{FAILOVER_PAUSE, KEYS, MIXED_SESSIONS, Plan, STEADY_CALLERS};
use crate::stage::{Pool, Subject};
use crate::steady::{self, STEADY};
use crate::works::{ELECTIONS, FAILOVER, MEMORY, Selection, order, progress};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    SetData,
    GetData,
    Create,
    /// Some callers of each session write, and the others read.
    Mixed,
}

/// A work whose callers repeat one operation, each time on a random or a new node.
#[derive(Clone, Copy)]
struct ClosedLoop {
    name: &'static str,
    callers: usize,
    operation: Operation,
    /// The callers choose among this many nodes.
    nodes: u64,
}

const fn closed_loop(name: &'static str, callers: usize, operation: Operation) -> ClosedLoop {
    ClosedLoop { name, callers, operation, nodes: KEYS }
}

const PUT_64: ClosedLoop = closed_loop("put-64", 64, Operation::SetData);
const GET_64: ClosedLoop = closed_loop("get-64", 64, Operation::GetData);
const CREATE_64: ClosedLoop = closed_loop("create-64", 64, Operation::Create);
const CLOSED_LOOPS: [ClosedLoop; 7] = [
    PUT_64,
    closed_loop("put-512", 512, Operation::SetData),
    closed_loop("put-1", 1, Operation::SetData),
    GET_64,
    closed_loop("get-512", 512, Operation::GetData),
    closed_loop("get-1", 1, Operation::GetData),
    closed_loop("mixed-4x16", 64, Operation::Mixed),
];
/// Reads of the large tree. They belong to the memory work, because they fill the caches and show the price of less memory.
const GET_LARGE_TREE: &str = "get-large-tree-64";
/// A row of the table with the errors of all loads that are not measured.
const WARM_UP: &str = "warm-up";

pub fn names() -> Vec<&'static str> {
    CLOSED_LOOPS.iter().map(|work| work.name).chain([MEMORY, CREATE_64.name, FAILOVER, STEADY]).collect()
}

pub async fn run(paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    if names().iter().any(|name| ![CREATE_64.name, FAILOVER, STEADY].contains(name) && selection.has(name)) {
        shared_works(&mut start(paths, selection).await?, plan, selection, figures).await?;
    }
    if selection.has(CREATE_64.name) {
        Box::pin(creates(paths, plan, selection, figures)).await?;
    }
    if selection.has(FAILOVER) {
        progress(FAILOVER);
        let (mut sides, mut own) = (start(paths, selection).await?, Figures::default());
        for round in 0..plan.kills {
            for side in &mut sides {
                failover(side, plan, round, &mut own).await?;
            }
        }
        figures.append(own);
    }
    if selection.has(STEADY) {
        let mut own = Figures::default();
        for subject in steady::subjects(plan, selection) {
            let mut side = Side::start(subject, paths).await?;
            if side.cluster.runs_in_jvm() {
                progress(WARM_UP);
                warm_up(&mut side, plan, &[PUT_64], figures).await?;
            }
            let pool = side.open(STEADY_CALLERS).await?;
            steady::run(&pool, &side.cluster, STEADY_CALLERS, |caller| repeat(caller, PUT_64), plan, &mut own).await?;
        }
        figures.append(own);
    }
    Ok(())
}

/// A cluster of ZooKeeper whose JVMs have compiled writes and reads. A slow client would not get them there.
pub async fn warm_cluster(paths: &Paths, plan: &Plan) -> Result<Cluster> {
    let mut side = Side::start(Subject::Peer, paths).await?;
    warm_up(&mut side, plan, &[PUT_64, GET_64], &mut Figures::default()).await?;
    Ok(side.cluster)
}

async fn start(paths: &Paths, selection: &Selection) -> Result<Vec<Side>> {
    let mut sides = Vec::new();
    for subject in selection.among(&Subject::SAME_CLIENT) {
        sides.push(Side::start(subject, paths).await?);
    }
    Ok(sides)
}

async fn shared_works(sides: &mut [Side], plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    progress(&format!("{WARM_UP} for the comparison with ZooKeeper"));
    let mut terms = Vec::new();
    for side in &mut *sides {
        terms.push(side.cluster.term().await?);
        warm_up(side, plan, &warm_up_works(selection), figures).await?;
    }
    for work in CLOSED_LOOPS.into_iter().filter(|work| selection.has(work.name)) {
        rounds(sides, plan, work, figures).await?;
    }
    if selection.has(MEMORY) {
        memory(sides, plan, figures).await?;
    }
    for (side, before) in sides.iter().zip(terms) {
        let elections = side.cluster.term().await?.saturating_sub(before);
        figures.add(ELECTIONS, Metric::Elections, side.subject, float(elections));
    }
    Ok(())
}

/// Runs on new clusters, so that no other work has the new nodes in its tree or its memory.
async fn creates(paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    progress(&format!("{WARM_UP} for {}", CREATE_64.name));
    let mut sides = start(paths, selection).await?;
    for side in &mut sides {
        // Overwrites warm up the code that all writes share, and do not grow the tree.
        warm_up(side, plan, &[PUT_64], figures).await?;
        create::prepare(side, plan, CREATE_64.callers).await?;
    }
    rounds(&mut sides, plan, CREATE_64, figures).await
}

/// One work for each kind of request that the selected works measure.
fn warm_up_works(selection: &Selection) -> Vec<ClosedLoop> {
    let has = |operation: Operation| {
        CLOSED_LOOPS
            .iter()
            .any(|work| selection.has(work.name) && [operation, Operation::Mixed].contains(&work.operation))
    };
    let reads = has(Operation::GetData) || selection.has(MEMORY);
    has(Operation::SetData).then_some(PUT_64).into_iter().chain(reads.then_some(GET_64)).collect()
}

/// Runs works without a measurement, and waits for the background work that they cause.
async fn warm_up(side: &mut Side, plan: &Plan, works: &[ClosedLoop], figures: &mut Figures) -> Result<()> {
    let pool = side.open(PUT_64.callers).await?;
    let passes = if side.cluster.runs_in_jvm() { plan.jvm_passes } else { 1 };
    for pass in 0..passes {
        // Writes are slower and run more code, so the JVM needs more time to compile their path.
        for &work in works {
            let windows = if work.operation == Operation::SetData { 3 } else { 1 };
            let window = window(side, &pool, work, pass, plan.warm_up, plan.measured * windows).await?;
            figures.add_errors(WARM_UP, side.subject, &window);
        }
    }
    close(&pool).await?;
    side.cluster.wait_until_idle().await
}

/// Runs all rounds of a work for both systems.
async fn rounds(sides: &mut [Side], plan: &Plan, work: ClosedLoop, figures: &mut Figures) -> Result<()> {
    progress(work.name);
    let (mut pools, mut own) = (Vec::new(), Figures::default());
    let sessions = if work.operation == Operation::Mixed { MIXED_SESSIONS } else { work.callers };
    for side in sides {
        pools.push((side.open(sessions).await?, &*side));
    }
    for round in 0..plan.rounds {
        for (pool, side) in order(&pools, round) {
            let mut window = window(side, pool, work, round, plan.warm_up, plan.measured).await?;
            own.add_window(work.name, side.subject, &mut window);
            own.add_errors(work.name, side.subject, &window);
        }
    }
    figures.append(own);
    for (pool, _) in &pools {
        close(pool).await?;
    }
    Ok(())
}

async fn window(
    side: &Side,
    pool: &Pool<PooledSession>,
    work: ClosedLoop,
    round: usize,
    warm_up: Duration,
    measured: Duration,
) -> Result<Window> {
    if work.operation == Operation::Mixed {
        return mixed::window(pool, &side.cluster, round, work.callers, warm_up, measured).await;
    }
    if work.operation == Operation::Create {
        return load::run(pool, &side.cluster, round, work.callers, create::repeat, warm_up, measured).await;
    }
    load::run(pool, &side.cluster, round, work.callers, |caller| repeat(caller, work), warm_up, measured).await
}

async fn repeat(mut caller: Caller<PooledSession>, work: ClosedLoop) -> Result<Caller<PooledSession>> {
    let mut session = PooledSession::clone(caller.connection()).lock_owned().await;
    let mut random = caller.random();
    let mut values = Values::new(&mut random);
    while caller.next_turn().is_some() {
        let path = path(random.random_range(0..work.nodes));
        let result = if work.operation == Operation::SetData {
            session.set(path, values.fresh()).await
        } else {
            session.get(path).await
        };
        if let Err(failure) = result {
            caller.failed(failure);
            sleep(FAILOVER_PAUSE).await;
        }
    }
    Ok(caller)
}

/// Grows the tree, reads all over it, and then reads the memory of the idle members.
async fn memory(sides: &mut [Side], plan: &Plan, figures: &mut Figures) -> Result<()> {
    progress(&format!("{MEMORY}, {} nodes", plan.nodes));
    for side in &mut *sides {
        side.fill(KEYS..plan.nodes).await?;
        side.cluster.wait_until_idle().await?;
    }
    rounds(sides, plan, ClosedLoop { name: GET_LARGE_TREE, nodes: plan.nodes, ..GET_64 }, figures).await?;
    for side in &*sides {
        side.cluster.wait_until_idle().await?;
        figures.add(MEMORY, Metric::Memory, side.subject, mb(side.cluster.resident_bytes()?));
    }
    // The garbage collection of this step may shrink the heap, so it comes after the resident size.
    for side in &*sides {
        match side.cluster.live_heap_bytes() {
            Ok(Some(bytes)) => figures.add(MEMORY, Metric::LiveHeap, side.subject, mb(bytes)),
            Ok(None) => {}
            Err(failure) => eprintln!("bench: the live heap is not measured: {failure}"),
        }
    }
    Ok(())
}

/// Kills the leader, and measures the time until a session at a follower has its next write acknowledged.
///
/// The write is sent after the leader's process has ended, so the old leader cannot have committed it.
async fn failover(side: &mut Side, plan: &Plan, round: usize, figures: &mut Figures) -> Result<()> {
    // The member that was killed before has a new JVM.
    let pool = side.open(PUT_64.callers).await?;
    let before = window(side, &pool, PUT_64, round, Duration::ZERO, plan.measured).await?;
    close(&pool).await?;
    let pool = side.open(1).await?;
    let (mut session, mut values) = (pool.connections[0].lock().await, Values::new(&mut random(round, 0)));
    let leader = side.cluster.wait_for_leader().await?;
    let killed = Instant::now();
    side.cluster.kill(leader)?;
    session.repeat(async |session| session.set(path(0), values.fresh()).await).await?;
    figures.add(FAILOVER, Metric::NextWrite, side.subject, ms(killed.elapsed()));
    figures.add_errors(FAILOVER, side.subject, &before);
    with_timeout(session.close()).await?;
    side.cluster.run(leader)?;
    side.cluster.wait_for_leader().await?;
    side.cluster.wait_until_idle().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparison::Comparison;

    #[test]
    fn only_measured_requests_are_warmed_up() {
        for (name, expected) in [("put-1", "put-64"), (MEMORY, "get-64"), ("mixed-4x16", "put-64 get-64")] {
            let selection = Selection::new(&[Comparison::ZooKeeper], &[name.to_owned()], Vec::new()).unwrap();
            let warmed: Vec<_> = warm_up_works(&selection).iter().map(|work| work.name).collect();
            assert_eq!(warmed.join(" "), expected);
        }
    }
}
