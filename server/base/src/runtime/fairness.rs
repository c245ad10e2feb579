//! Polls the many calls of one stream in the order in which they became ready.
//!
//! A task of tokio has a budget of 128 steps. Once that is spent, tokio wakes the other futures of the task in reverse order.
//! New calls then pass the old ones, which starve for as long as the stream is busy.

use futures::{Stream, StreamExt as _};
use tokio::task::coop::{cooperative, unconstrained};

/// The next result of a set of calls, such as `FuturesUnordered`. Only results count against the task's budget. So a call
/// must not loop over a source that is always ready.
pub fn next_finished<S: Stream + Unpin>(calls: &mut S) -> impl Future<Output = Option<S::Item>> {
    cooperative(unconstrained(calls.next()))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::stream::FuturesUnordered;
    use tokio::task::coop::consume_budget;

    use super::*;

    #[tokio::test]
    async fn calls_finish_in_their_order_and_other_tasks_run() {
        let call = |number: usize| consume_budget().map(move |()| number);
        let mut calls: FuturesUnordered<_> = (0..1000).map(call).collect();
        let neighbour = tokio::spawn(async {});
        for number in 0..5000 {
            assert_eq!(next_finished(&mut calls).await, Some(number));
            calls.push(call(number + 1000));
        }
        assert!(neighbour.is_finished());
    }
}
