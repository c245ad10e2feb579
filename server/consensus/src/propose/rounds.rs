//! The rounds to a quorum that are in flight: batches of writes, or read barriers.
//!
//! One rule says when the next round may start. Without a round in flight, it starts at once. Otherwise it starts a
//! gap after the newest one. The gap is a sixteenth of the time over which the rounds in flight have started, and
//! [`GAP_MIN`] at least.
//!
//! In one data centre, a round mostly ends within the gap. So one round is in flight, and the next one fills meanwhile.
//! Between members that are 100 ms apart, a round starts every 6 ms, and a caller waits for one round trip instead of
//! two.
//!
//! Invariants:
//! - Rounds make progress only while a function of [`Rounds`] is awaited. So its owner waits for nothing else.
//! - No round starts while the rounds in flight weigh [`WEIGHT_MAX`] or more.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quorate_base::runtime::due;
use tokio::time::Instant;

/// A batch costs three members about 1 ms of CPU, whatever its size. More batches would leave no time for their commands.
const GAP_MIN: Duration = Duration::from_millis(2);
/// About this many rounds share one slow round trip.
const GAPS: u32 = 16;
/// Twice [`GAPS`], because the first gaps after an idle time are short. An ordinary round weighs 1.
pub(crate) const WEIGHT_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct Rounds<'a> {
    /// Oldest first.
    in_flight: Vec<RoundInFlight<'a>>,
}

struct RoundInFlight<'a> {
    began: Instant,
    weight: usize,
    work: BoxFuture<'a, ()>,
}

impl<'a> Rounds<'a> {
    /// Waits until the next round may start.
    pub(crate) async fn wait_for_turn(&mut self) {
        while let (Some(oldest), Some(newest)) = (self.in_flight.first(), self.in_flight.last()) {
            let gap = GAP_MIN.max((newest.began - oldest.began) / GAPS);
            let has_room = self.in_flight.iter().map(|round| round.weight).sum::<usize>() < WEIGHT_MAX;
            let turn = has_room.then_some(newest.began + gap);
            // A timer would wait for the next full millisecond.
            if turn.is_some_and(|turn| turn <= Instant::now()) {
                return;
            }
            tokio::select! {
                biased;
                () = poll_fn(|context| self.poll_one_ends(context)) => {}
                () = due::at(turn) => return,
            }
        }
    }

    /// Adds a round. `work` ends when it has answered its callers.
    pub(crate) fn start(&mut self, weight: usize, work: impl Future<Output = ()> + Send + 'a) {
        self.in_flight.push(RoundInFlight { began: Instant::now(), weight, work: work.boxed() });
    }

    /// Waits for `other`, while the rounds go on.
    pub(crate) async fn during<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        poll_fn(|context| {
            let _ = self.poll_one_ends(context);
            other.as_mut().poll(context)
        })
        .await
    }

    /// Waits until all rounds have ended.
    pub(crate) async fn finish(&mut self) {
        while !self.in_flight.is_empty() {
            poll_fn(|context| self.poll_one_ends(context)).await;
        }
    }

    fn poll_one_ends(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let before = self.in_flight.len();
        self.in_flight.retain_mut(|round| round.work.poll_unpin(context).is_pending());
        if self.in_flight.len() < before { Poll::Ready(()) } else { Poll::Pending }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Starts rounds of this weight and length as often as the rule allows. Returns the ms between their starts.
    async fn gaps(count: usize, weight: usize, round_ms: u64) -> Vec<u128> {
        let (mut rounds, mut starts) = (Rounds::default(), Vec::new());
        for _ in 0..=count {
            rounds.wait_for_turn().await;
            starts.push(Instant::now());
            rounds.start(weight, sleep(Duration::from_millis(round_ms)));
        }
        starts.windows(2).map(|two| (two[1] - two[0]).as_millis()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_round_ends_before_the_next_starts() {
        assert_eq!(gaps(4, 1, 1).await, [1; 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_rounds_overlap_and_spread_over_the_round_trip() {
        assert_eq!(gaps(40, 1, 30).await, [2; 40]);
        let far = gaps(200, 1, 100).await;
        assert_eq!(far.iter().max(), Some(&9), "the first round trip reaches the bound: {far:?}");
        assert_eq!(far[50..80], [6; 30]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_weight_in_flight_is_bounded() {
        assert_eq!(gaps(3, WEIGHT_MAX / 2, 100).await, [2, 98, 2]);
        let stuck = gaps(WEIGHT_MAX, 1, 60_000).await;
        assert_eq!(stuck.iter().sum::<u128>(), 60_000, "the last one waits for the end of the first");
    }
}
