//! The failover work: the longest time without an acknowledged write when the leader is killed with kill -9.
//!
//! Six writers use all connections in turn, each with one put in flight. After a refusal, or 100 ms without an answer, a
//! writer tries the next connection, and avoids the failed one for a while. Otherwise all six would mostly wait for the
//! killed member. The measured pause is the longest time between two acknowledgements to any writer.
//!
//! Invariants:
//! - Before the next leader is killed, all three members run and know the same leader.
//! - The window after the kill lasts some seconds, and does not end during a pause, because each writer stops only after an
//!   acknowledged write. Other pauses, for example because of a slow sync, count only if they are longer than that of the
//!   failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::failure::{Result, call, wrong};
use crate::figures::{Figures, Metric, ms};
use crate::keys::{Values, own_key, random};
use crate::load::with_timeout;
use crate::plan::{
    FAILOVER_ATTEMPT, FAILOVER_AVOIDANCE, FAILOVER_MARGIN, FAILOVER_PAUSE, FAILOVER_WINDOW, FAILOVER_WRITERS, Plan,
};
use crate::stage::{Pool, Stage};

pub const NAME: &str = "failover";

/// Kills the leader several times, one after the other.
pub async fn run(stage: &mut Stage, pool: &Pool, plan: &Plan, figures: &mut Figures) -> Result<()> {
    for round in 0..plan.kills {
        let cluster = stage.cluster_mut(pool.subject);
        let leader = cluster.wait_for_leader().await?;
        let stop = Arc::new(AtomicBool::new(false));
        let mut writers = JoinSet::new();
        for writer in 0..FAILOVER_WRITERS {
            writers.spawn(write(pool.clone(), round, writer, Arc::clone(&stop)));
        }
        sleep(FAILOVER_MARGIN).await;
        let killed = Instant::now();
        cluster.kill(leader)?;
        sleep(FAILOVER_WINDOW).await;
        let over = Instant::now();
        stop.store(true, Ordering::Release);
        let mut acknowledged = Vec::new();
        let ended = async {
            while let Some(ended) = writers.join_next().await {
                acknowledged.extend(ended.map_err(call("running a writer"))?);
            }
            Ok(())
        };
        with_timeout(ended).await?;
        if acknowledged.iter().all(|at| *at > killed) {
            return wrong("no write was acknowledged before the leader was killed");
        }
        figures.add(NAME, Metric::Pause, pool.subject, ms(longest_pause(acknowledged, killed, over)));
        cluster.run(leader)?;
        cluster.wait_for_leader().await?;
        cluster.wait_until_idle().await?;
    }
    Ok(())
}

/// The longest time between two acknowledgements to any writer. The first one is the last before `from`, and the last one
/// is the first after `to`.
fn longest_pause(mut acknowledged: Vec<Instant>, from: Instant, to: Instant) -> Duration {
    acknowledged.sort_unstable();
    let first = acknowledged.partition_point(|at| *at <= from).saturating_sub(1);
    let last = acknowledged.partition_point(|at| *at <= to);
    let pairs = acknowledged[first..].windows(2).take(last - first);
    pairs.map(|pair| pair[1].duration_since(pair[0])).max().unwrap_or_default()
}

/// Writes until `stop` is set and the next write is acknowledged. Returns the time of each acknowledgement.
async fn write(pool: Pool, round: usize, writer: usize, stop: Arc<AtomicBool>) -> Vec<Instant> {
    let mut values = Values::new(&mut random(round, writer));
    let key = own_key("failover", writer);
    let mut avoid_until = vec![Instant::now(); pool.connections.len()];
    // The time differs for each writer. Otherwise all would try the killed member at the same moment, which causes a pause.
    let avoidance = FAILOVER_AVOIDANCE + FAILOVER_ATTEMPT * u32::try_from(writer).unwrap_or_default();
    let mut acknowledged = Vec::new();
    for turn in writer.. {
        let at = next(turn, &avoid_until, Instant::now());
        let answer = timeout(FAILOVER_ATTEMPT, pool.connections[at].put(key.clone(), values.fresh(), 0)).await;
        let now = Instant::now();
        avoid_until[at] = if matches!(answer, Ok(Ok(_))) { now } else { now + avoidance };
        match answer {
            Ok(Ok(_)) => {
                acknowledged.push(now);
                if stop.load(Ordering::Acquire) {
                    break;
                }
            }
            Ok(Err(_)) => sleep(FAILOVER_PAUSE).await,
            Err(_) => {}
        }
    }
    acknowledged
}

/// The next connection in turn that the writer does not avoid. If it avoids all of them, the next in turn.
fn next(turn: usize, avoid_until: &[Instant], now: Instant) -> usize {
    let count = avoid_until.len();
    let in_turn = (0..count).map(|step| (turn + step) % count);
    in_turn.into_iter().find(|at| avoid_until[*at] <= now).unwrap_or(turn % count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_avoided_connection_is_skipped_unless_all_are() {
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        assert_eq!(next(4, &[now, now, now], now), 1);
        assert_eq!(next(4, &[now, later, now], now), 2);
        assert_eq!(next(5, &[now, later, later], now), 0);
        assert_eq!(next(4, &[later, later, later], now), 1);
    }

    #[test]
    fn a_pause_at_the_end_of_the_window_counts_in_full() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let acknowledged = [4000, 10, 900, 990, 2600, 1720, 1730].map(at).to_vec();
        let pause = |to| longest_pause(acknowledged.clone(), at(1000), at(to));
        assert_eq!(pause(1725), Duration::from_millis(730), "the pause before 0.9 s does not count");
        assert_eq!(pause(2000), Duration::from_millis(870), "it began before the end, and ended after it");
    }
}
