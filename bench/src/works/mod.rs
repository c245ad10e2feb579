//! The works of the comparison with etcd: their names, and the order in which they run.
//!
//! Invariants:
//! - The rounds of a work alternate between etcd and Quorate, so that a disturbance of the machine affects both.
//! - The works with distant members, restarts, failovers, many leases or steady puts have their own clusters. All other
//!   works share one pair of clusters, whose memory is read at the end.
//! - Elections during these works are counted. There should be none.

mod compaction;
pub mod discovery;
mod failover;
mod fleet;
mod lease;
mod lock;
mod point;
mod range;
mod restart;
mod sessions;
mod watch;

use std::sync::LazyLock;
use std::time::Instant;

use futures::future::{BoxFuture, FutureExt as _};

use crate::cluster::Paths;
use crate::comparison::Comparison;
use crate::failure::{Result, wrong};
use crate::figures::{Figures, Metric, float, mb};
use crate::fill;
use crate::libraries::Interface;
use crate::load::{self, Caller, Window};
use crate::plan::{DISTANT_ROUND_TRIP, FILL_GROWTH, KEYS, LISTING_CALLERS, Plan, STEADY_CALLERS};
use crate::stage::{Pool, Stage, Subject};
use crate::steady::{self, STEADY};

pub const WATCH: &str = "watch-1000";
pub const WATCH_SERVICE: &str = "watch-service-1000";
pub const WATCH_DIRECTORY: &str = "watch-directory-1000";
pub const MEMORY: &str = "memory";
pub const DISTANT_PUT: &str = "put-distant-8";
pub const DISTANT_GET: &str = "get-distant-8";
/// A row of the table, but not a work.
pub const ELECTIONS: &str = "elections";
use compaction::NAME as COMPACTION;
pub use failover::NAME as FAILOVER;
use fleet::FLEET_RECOVERY;
pub use fleet::{FLEET, FLEET_IDLE};
use range::LIST_PAGES;
pub use restart::FILL;
use restart::NAME as RESTART;
use sessions::{EXPIRY, KEEP_ALIVES};

/// A work with callers in a closed loop.
struct ClosedLoop {
    name: &'static str,
    callers: usize,
    work: fn(Caller) -> BoxFuture<'static, Result<Caller>>,
}

const CLOSED_LOOPS: [ClosedLoop; 16] = [
    ClosedLoop { name: "put-1", callers: 1, work: |caller| point::put(caller).boxed() },
    ClosedLoop { name: "put-64", callers: 64, work: |caller| point::put(caller).boxed() },
    ClosedLoop { name: "put-512", callers: 512, work: |caller| point::put(caller).boxed() },
    ClosedLoop { name: "get-64", callers: 64, work: |caller| point::get(caller).boxed() },
    ClosedLoop { name: "get-512", callers: 512, work: |caller| point::get(caller).boxed() },
    ClosedLoop { name: "get-serializable-64", callers: 64, work: |caller| point::get_serializable(caller).boxed() },
    ClosedLoop { name: "compare-and-put-64", callers: 64, work: |caller| point::compare_and_put(caller).boxed() },
    ClosedLoop { name: "range-100-64", callers: 64, work: |caller| range::untouched(caller).boxed() },
    ClosedLoop { name: "range-100-overwritten-64", callers: 64, work: |caller| range::overwritten(caller).boxed() },
    ClosedLoop { name: "lease-put-64", callers: 64, work: |caller| lease::lease_put(caller).boxed() },
    ClosedLoop { name: "lock-1", callers: 1, work: |caller| lock::alone(caller).boxed() },
    ClosedLoop { name: "lock-once-1", callers: 1, work: |caller| lock::once(caller).boxed() },
    ClosedLoop { name: "lock-contended-64", callers: 64, work: |caller| lock::contended(caller).boxed() },
    ClosedLoop { name: "register-64", callers: 64, work: |caller| discovery::register(caller).boxed() },
    ClosedLoop { name: "resolve-64", callers: 64, work: |caller| discovery::resolve(caller).boxed() },
    ClosedLoop { name: "mixed-90-10-64", callers: 64, work: |caller| point::mixed(caller).boxed() },
];

/// The members are [`DISTANT_ROUND_TRIP`] apart.
const DISTANT: [ClosedLoop; 2] = [
    ClosedLoop { name: DISTANT_PUT, callers: 8, work: |caller| point::put(caller).boxed() },
    ClosedLoop { name: DISTANT_GET, callers: 8, work: |caller| point::get(caller).boxed() },
];

/// The names of all works, in the order in which they run.
pub fn names() -> Vec<&'static str> {
    CLOSED_LOOPS
        .iter()
        .map(|work| work.name)
        .chain([
            LIST_PAGES,
            WATCH,
            WATCH_DIRECTORY,
            WATCH_SERVICE,
            COMPACTION,
            MEMORY,
            DISTANT_PUT,
            DISTANT_GET,
            KEEP_ALIVES,
            EXPIRY,
            FAILOVER,
            RESTART,
            STEADY,
            FILL,
            FLEET,
            FLEET_RECOVERY,
        ])
        .collect()
}

/// The works that run, and the subjects that they measure.
pub struct Selection {
    works: Vec<String>,
    subjects: Vec<Subject>,
    /// The libraries that their comparison measures.
    pub interfaces: Vec<Interface>,
}

impl Selection {
    /// An empty list means all works but [`FILL`] and those of the fleet, or all subjects. Each named work must belong to
    /// one of the comparisons.
    pub fn new(comparisons: &[Comparison], named: &[String], subjects: Vec<Subject>) -> Result<Self> {
        let mut known = Vec::new();
        for name in comparisons.iter().flat_map(|comparison| comparison.works()) {
            if !known.contains(&name) {
                known.push(name);
            }
        }
        if let Some(unknown) = named.iter().find(|name| !known.contains(&name.as_str())) {
            return wrong(format!("there is no work {unknown:?}; there are {}", known.join(", ")));
        }
        let all = || {
            known
                .iter()
                .filter(|name| !matches!(**name, FILL | FLEET | FLEET_RECOVERY))
                .map(|name| (*name).to_owned())
                .collect()
        };
        Ok(Self { works: if named.is_empty() { all() } else { named.to_vec() }, subjects, interfaces: Vec::new() })
    }

    pub fn has(&self, name: &str) -> bool {
        self.works.iter().any(|one| one == name)
    }

    /// The selected subjects among those that a work has.
    pub fn among(&self, subjects: &[Subject]) -> Vec<Subject> {
        subjects.iter().copied().filter(|subject| self.subjects.is_empty() || self.subjects.contains(subject)).collect()
    }
}

/// Prints the step that begins, with the seconds since the first one.
pub fn progress(step: &str) {
    static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
    eprintln!("bench: {:>4} s  {step}", BEGUN.elapsed().as_secs());
}

/// Runs the selected works. If one fails, `figures` still has those of all earlier works.
pub async fn run(paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    let subjects = selection.among(&Subject::ALL);
    let own_stage =
        [DISTANT_PUT, DISTANT_GET, KEEP_ALIVES, EXPIRY, FAILOVER, RESTART, STEADY, FILL, FLEET, FLEET_RECOVERY];
    if names().iter().any(|name| selection.has(name) && !own_stage.contains(name)) {
        progress("run-in");
        let stage = Stage::usual(paths, &subjects, plan.run_in).await?;
        on_one_stage(&stage, plan, selection, figures).await?;
    }
    if selection.has(DISTANT_PUT) || selection.has(DISTANT_GET) {
        let stage = Stage::open(paths, &subjects, KEYS, 0, Some(DISTANT_ROUND_TRIP)).await?;
        closed_loops(&DISTANT, &stage, plan, selection, figures).await?;
    }
    if selection.has(KEEP_ALIVES) || selection.has(EXPIRY) {
        progress(&format!("{KEEP_ALIVES} and {EXPIRY}, {} leases", plan.leases));
        let (with_expiry, mut own) = (selection.has(EXPIRY), Figures::default());
        for subject in selection.among(&Subject::SAME_CLIENT) {
            let stage = Stage::usual(paths, &[subject], if with_expiry { plan.run_in } else { 0 }).await?;
            sessions::run(&stage.pools[0], stage.cluster(subject), plan, with_expiry, &mut own).await?;
        }
        figures.append(own);
    }
    if selection.has(FAILOVER) {
        progress(FAILOVER);
        let (mut stage, mut own) = (Stage::usual(paths, &subjects, 0).await?, Figures::default());
        for pool in stage.pools.clone() {
            failover::run(&mut stage, &pool, plan, &mut own).await?;
        }
        figures.append(own);
    }
    if selection.has(RESTART) {
        progress(&format!("{RESTART}, {} keys", plan.restart_keys));
        let (mut stage, mut own) =
            (Stage::open(paths, &subjects, plan.restart_keys, 0, None).await?, Figures::default());
        for subject in subjects {
            restart::run(&mut stage, subject, plan, &mut own).await?;
        }
        figures.append(own);
    }
    Box::pin(long_writes(paths, plan, selection, figures)).await?;
    if selection.has(FLEET) || selection.has(FLEET_RECOVERY) {
        Box::pin(fleet::run(paths, plan, selection, figures)).await?;
    }
    Ok(())
}

async fn long_writes(paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    if selection.has(STEADY) {
        let mut own = Figures::default();
        for subject in steady::subjects(plan, selection) {
            let stage = Stage::open(paths, &[subject], KEYS, 0, None).await?;
            let (pool, cluster) = (&stage.pools[0], stage.cluster(subject));
            steady::run(pool, cluster, STEADY_CALLERS, point::put_despite_errors, plan, &mut own).await?;
        }
        figures.append(own);
    }
    if selection.has(FILL) {
        progress(&format!("{FILL}, {} keys", plan.fill_keys * FILL_GROWTH));
        let mut own = Figures::default();
        restart::fill_and_kill(paths, plan, &mut own).await?;
        figures.append(own);
    }
    Ok(())
}

async fn on_one_stage(stage: &Stage, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    let terms = stage.terms().await?;
    closed_loops(&CLOSED_LOOPS, stage, plan, selection, figures).await?;
    if selection.has(LIST_PAGES) {
        for subject in [Subject::Peer, Subject::QuorateNative] {
            if let Some(pool) = stage.pools.iter().find(|pool| pool.subject.shares_cluster_with(subject)) {
                fill::fill(&pool.connections, range::LISTED).await?;
            }
        }
        rounds(&stage.pools, plan, LIST_PAGES, figures, async |pool, round| {
            let cluster = stage.cluster(pool.subject);
            load::run(pool, cluster, round, LISTING_CALLERS, range::list, plan.warm_up, plan.measured).await
        })
        .await?;
    }
    let watches = [
        (WATCH, watch::Watched::Key),
        (WATCH_DIRECTORY, watch::Watched::Directory),
        (WATCH_SERVICE, watch::Watched::Service),
    ];
    for (name, watched) in watches {
        if selection.has(name) {
            rounds(&stage.pools, plan, name, figures, async |pool, round| {
                watch::run(pool, stage.cluster(pool.subject), round, plan.warm_up, plan.measured, watched).await
            })
            .await?;
        }
    }
    if selection.has(COMPACTION) {
        progress(&format!("{COMPACTION}, {} revisions", plan.compacted_revisions));
        let mut own = Figures::default();
        for round in 0..plan.compactions {
            for pool in order(&stage.pools, round) {
                compaction::run(stage, pool, round, plan, &mut own).await?;
            }
        }
        figures.append(own);
    }
    let terms_after = stage.terms().await?;
    for (at, pool) in stage.pools.iter().enumerate() {
        let elections = terms_after[at].saturating_sub(terms[at]);
        figures.add(ELECTIONS, Metric::Elections, pool.subject, float(elections));
        if selection.has(MEMORY) {
            let bytes = stage.cluster(pool.subject).resident_bytes()?;
            figures.add(MEMORY, Metric::Memory, pool.subject, mb(bytes));
        }
    }
    Ok(())
}

async fn closed_loops(
    works: &[ClosedLoop],
    stage: &Stage,
    plan: &Plan,
    selection: &Selection,
    figures: &mut Figures,
) -> Result<()> {
    for &ClosedLoop { name, callers, work } in works.iter().filter(|closed| selection.has(closed.name)) {
        rounds(&stage.pools, plan, name, figures, async |pool, round| {
            let cluster = stage.cluster(pool.subject);
            load::run(pool, cluster, round, callers, work, plan.warm_up, plan.measured).await
        })
        .await?;
    }
    Ok(())
}

/// Runs all rounds of a work for all subjects. Errors get a row only if there are any.
pub async fn rounds<C>(
    pools: &[Pool<C>],
    plan: &Plan,
    name: &str,
    figures: &mut Figures,
    run: impl AsyncFn(&Pool<C>, usize) -> Result<Window>,
) -> Result<()> {
    progress(name);
    let mut own = Figures::default();
    for round in 0..plan.rounds {
        for pool in order(pools, round) {
            let mut window = run(pool, round).await?;
            own.add_window(name, pool.subject, &mut window);
            if !window.errors.is_empty() {
                own.add_errors(name, pool.subject, &window);
            }
        }
    }
    figures.append(own);
    Ok(())
}

/// The order of the subjects, which is reversed in odd rounds.
pub fn order<T>(subjects: &[T], round: usize) -> Vec<&T> {
    let forwards = subjects.iter();
    if round.is_multiple_of(2) { forwards.collect() } else { forwards.rev().collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(comparisons: &[Comparison], names: &[&str]) -> Result<Selection> {
        Selection::new(comparisons, &names.iter().map(ToString::to_string).collect::<Vec<_>>(), Vec::new())
    }

    #[test]
    fn a_work_must_belong_to_a_comparison_that_runs() {
        assert!(select(&[Comparison::Etcd, Comparison::ZooKeeper], &["lock-1", "get-1"]).is_ok());
        assert!(select(&[Comparison::ZooKeeper], &["lock-1"]).is_err());
    }

    #[test]
    fn works_are_selected_by_name() {
        let some = select(&[Comparison::Etcd], &["put-64", "restart"]).unwrap();
        assert!(some.has("put-64") && some.has(RESTART) && !some.has("get-64"));
        let usual = select(&[Comparison::Etcd], &[]).unwrap();
        assert!(usual.has(MEMORY) && usual.has(STEADY) && !usual.has(FILL) && !usual.has(FLEET));
        assert!(select(&[Comparison::Etcd], &[FILL]).unwrap().has(FILL));
        let refused = select(&[Comparison::Etcd], &["put-65"]).err().unwrap().to_string();
        assert!(refused.contains("put-65") && refused.contains("put-64"), "{refused}");
    }
}
