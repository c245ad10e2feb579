//! Reads from the document of an instance whether its checks or its host have fallen silent.

use std::time::Duration;

use quorate_services::{Check, Document, Health};

use crate::follower::ParsedChange;

#[derive(Debug, Clone, Copy)]
pub(super) struct Silence {
    /// The longest interval or TTL among the silent checks. A host has none, like a lease.
    pub period: Duration,
    /// The time from the last answer or report until a check counts as silent. `None`: only the host is silent.
    pub delay_ms: Option<u64>,
    /// A protection keeps a check or the host from making the instance critical.
    pub is_kept: bool,
}

impl Silence {
    pub fn after(change: &ParsedChange) -> Option<Self> {
        let Document { checks, on_host, .. } = &change.instance.as_ref()?.document;
        let lost_host = on_host.as_ref().filter(|on_host| on_host.loss.is_some());
        let silent = || checks.iter().filter(|check| check.silent);
        let periods = silent().map(|check| check.ttl_ms.unwrap_or(check.interval_ms));
        let period = Duration::from_millis(periods.chain(lost_host.map(|_| 0)).max()?);
        let is_kept =
            silent().any(|check| check.status != Health::Critical) || lost_host.is_some_and(|it| !it.is_down());
        Some(Self { period, delay_ms: silent().map(delay_ms).min(), is_kept })
    }
}

fn delay_ms(check: &Check) -> u64 {
    // The last probe times out twice: at the checking member, and then at its witnesses.
    let probes = check.interval_ms.saturating_mul(check.failures.into());
    check.ttl_ms.unwrap_or(probes.saturating_add(check.timeout_ms.saturating_mul(2)))
}
