//! The settings for balancing and retries.
//!
//! Invariants:
//! - The defaults suit calls that take from milliseconds to a second, with up to some hundreds of instances.

use std::time::Duration;

/// How a [`ServiceChannel`](crate::ServiceChannel) treats failing instances, and when it retries.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let mut policy = quorate::BalancePolicy::default();
/// policy.attempts = 5;
/// let channel = client.service("orders").policy(policy).channel().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct BalancePolicy {
    /// The breaker opens after this many failures in a row. Default: 5.
    pub failures_in_a_row: u32,
    /// The breaker also opens at this rate of failures, if [`breaker_window`](Self::breaker_window) has enough calls.
    /// Default: 0.5.
    pub failure_rate: f64,
    /// The number of calls in the window from which on the rate counts. Default: 20.
    pub failure_rate_calls: u32,
    /// The length of the window for the rate of failures. Default: 10 s.
    pub breaker_window: Duration,
    /// How long the breaker first stays open. The time doubles with each repetition, up to `open_max`. Default: 500 ms.
    pub open_min: Duration,
    /// The longest time that the breaker stays open. Default: 30 s.
    pub open_max: Duration,
    /// At most this share of the instances is ejected as outliers. Default: 0.5; 0 turns ejection off.
    pub ejected_share_max: f64,
    /// An instance can be an outlier only after this many calls within 5 s. Default: 20.
    pub ejection_calls: u32,
    /// How long an outlier gets no calls. Each repeated ejection adds this time, up to `ejection_time_max`. Default: 10
    /// s.
    pub ejection_time: Duration,
    /// The longest time of an ejection. Default: 5 min.
    pub ejection_time_max: Duration,
    /// The number of attempts of an idempotent call, including the first. Default: 4.
    pub attempts: u32,
    /// A retry waits a random time below this, which doubles with each attempt, up to `backoff_max`. Default: 10 ms.
    pub backoff_min: Duration,
    /// The longest pause before a retry. Default: 250 ms.
    pub backoff_max: Duration,
    /// The retry budget grows by this much with each successful call. Default: 0.2, which is one retry for five calls.
    pub retry_share: f32,
    /// The retry budget also allows this many retries a second. Default: 10. It saves at most 100 retries, or those of
    /// 10 s if they are more.
    pub retries_per_second: u32,
    /// A longer request is not recorded, so it cannot be repeated. Default: 64 KiB.
    pub replay_bytes_max: usize,
    /// The longest wait for a connection to an instance. Default: 1 s.
    pub connect_timeout: Duration,
}

impl Default for BalancePolicy {
    fn default() -> Self {
        Self {
            failures_in_a_row: 5,
            failure_rate: 0.5,
            failure_rate_calls: 20,
            breaker_window: Duration::from_secs(10),
            open_min: Duration::from_millis(500),
            open_max: Duration::from_secs(30),
            ejected_share_max: 0.5,
            ejection_calls: 20,
            ejection_time: Duration::from_secs(10),
            ejection_time_max: Duration::from_mins(5),
            attempts: 4,
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(250),
            retry_share: 0.2,
            retries_per_second: 10,
            replay_bytes_max: 64 << 10,
            connect_timeout: Duration::from_secs(1),
        }
    }
}
