//! The steady work of all comparisons: minutes of puts, through flushes, merges and compactions of history.
//!
//! Invariants:
//! - The cluster is new, and no other cluster runs. So the background work of one system cannot slow the other.
//! - By default, neither etcd nor Quorate compacts history this young. Both get the same requests to compact, through
//!   etcd's API, whichever API the puts use.
//! - A failed put or compaction is counted as an error, and the load goes on.

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::Cluster;
use crate::failure::Result;
use crate::figures::{Figures, Metric, float, mb, ms, rate};
use crate::keys::own_key;
use crate::load::{self, Caller, Series, with_timeout};
use crate::plan::{Plan, STEADY_COMPACTION_WINDOWS, STEADY_STRETCH_WINDOWS};
use crate::stage::{Pool, Subject};
use crate::wire::Connection;
use crate::works::{Selection, order, progress};

pub const STEADY: &str = "steady";
/// Rows with one value for each window, run after run, where other rows have one for each round.
pub const STEADY_WINDOWS: &str = "windows of steady";

/// The subject of each run. The order is A B B A, so that a drift of the machine affects both systems equally.
pub fn subjects(plan: &Plan, selection: &Selection) -> Vec<Subject> {
    let selected = selection.among(&Subject::SAME_CLIENT);
    (0..plan.steady_runs).flat_map(|round| order(&selected, round)).copied().collect()
}

pub async fn run<C: Clone + Send + Sync + 'static, F: Future<Output = Result<Caller<C>>> + Send + 'static>(
    pool: &Pool<C>,
    cluster: &Cluster,
    callers: usize,
    put: impl Fn(Caller<C>) -> F,
    plan: &Plan,
    figures: &mut Figures,
) -> Result<()> {
    let subject = pool.subject;
    progress(&format!("{STEADY}, {subject:?}"));
    let lengths = vec![plan.steady_window; plan.steady_windows as usize];
    let puts = load::series(pool, cluster, 0, callers, put, plan.warm_up, &lengths);
    let (series, compactions) = tokio::join!(puts, Box::pin(compact_regularly(cluster, plan)));
    let (mut series, resident) = (series?, cluster.resident_bytes()?);
    let compacted = compactions.iter().filter(|result| result.is_ok()).count();
    series.whole.errors.extend(compactions.into_iter().filter_map(Result::err));
    add_whole(subject, &mut series, figures);
    figures.add(STEADY, Metric::Compactions, subject, float(compacted as u64));
    figures.add(STEADY, Metric::Memory, subject, mb(resident));
    for window in &mut series.windows {
        figures.add_window(STEADY_WINDOWS, subject, window);
    }
    Ok(())
}

fn add_whole(subject: Subject, series: &mut Series, figures: &mut Figures) {
    figures.add_window(STEADY, subject, &mut series.whole);
    let worst = series.windows.iter().map(rate).fold(f64::INFINITY, f64::min);
    figures.add(STEADY, Metric::WorstRate, subject, worst);
    let stretches: Vec<f64> =
        series.windows.windows(STEADY_STRETCH_WINDOWS).map(|it| it.iter().map(rate).sum()).collect();
    if let Some(first) = stretches.first().filter(|first| **first > 0.0) {
        figures.add(STEADY, Metric::WorstStretch, subject, stretches.iter().copied().fold(*first, f64::min) / first);
    }
    figures.add(STEADY, Metric::Longest, subject, ms(series.longest));
    figures.add_errors(STEADY, subject, &series.whole);
}

/// Returns the result of each compaction. Each keeps the history of the last window.
async fn compact_regularly(cluster: &Cluster, plan: &Plan) -> Vec<Result<()>> {
    let (begun, mut results) = (Instant::now() + plan.warm_up, Vec::new());
    if !cluster.has_history() {
        return results;
    }
    for window in (1..plan.steady_windows).filter(|window| window.is_multiple_of(STEADY_COMPACTION_WINDOWS)) {
        sleep_until(begun + plan.steady_window * (window - 1)).await;
        results.push(with_timeout(Box::pin(compact_after_a_window(cluster, plan))).await);
    }
    results
}

async fn compact_after_a_window(cluster: &Cluster, plan: &Plan) -> Result<()> {
    let address = cluster.members()[0].client_address();
    let connection = Connection::open(Subject::Peer, address, cluster.tls.as_ref()).await?;
    let revision = connection.put(own_key(STEADY, 0), Bytes::new(), 0).await?;
    sleep(plan.steady_window).await;
    connection.compact(revision).await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::load::Window;
    use crate::plan::{FULL, QUICK};

    #[test]
    fn a_full_run_has_both_orders() {
        let selection = Selection::new(&[], &[], Vec::new()).unwrap();
        let [peer, own] = Subject::SAME_CLIENT;
        for plan in [FULL, FULL.with_rounds(3)] {
            assert_eq!(subjects(&plan, &selection), [peer, own, own, peer]);
        }
        for plan in [FULL.with_rounds(1), QUICK, QUICK.with_rounds(3)] {
            assert_eq!(subjects(&plan, &selection), [peer, own]);
        }
    }

    #[test]
    fn the_length_is_rounded_up_to_whole_windows() {
        assert_eq!([1, 60, 61].map(|seconds| FULL.with_steady_seconds(seconds).steady_windows), [1, 6, 7]);
        assert_eq!(QUICK.with_steady_seconds(2).steady_windows, 5);
    }

    #[test]
    fn a_stall_shows_beside_a_good_mean() {
        let window =
            |operations, seconds| Window { operations, elapsed: Duration::from_secs(seconds), ..Window::default() };
        let windows = vec![window(500, 10), window(0, 10), window(400, 10), window(50, 10), window(550, 10)];
        let mut series = Series { whole: window(1_500, 50), windows, longest: Duration::from_secs(12) };
        let mut figures = Figures::default();
        add_whole(Subject::Peer, &mut series, &mut figures);
        for (metric, expected) in
            [(Metric::Rate, 30.0), (Metric::WorstRate, 0.0), (Metric::WorstStretch, 0.5), (Metric::Longest, 12_000.0)]
        {
            assert_eq!(figures.row(STEADY, metric).unwrap().summary(Subject::Peer), Some(expected));
        }
    }
}
