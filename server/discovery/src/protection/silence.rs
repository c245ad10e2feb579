//! Reads from the document of an instance whether its checks or its host have fallen silent.

use std::time::Duration;

use quorate_services::{Document, Health};

#[derive(Debug, Clone, Copy)]
pub(super) struct Silence {
    /// The longest interval or TTL among the silent checks. A host has none, like a lease.
    pub period: Duration,
    /// A protection keeps a check or the host from making the instance critical.
    pub is_kept: bool,
}

impl Silence {
    pub fn of(Document { checks, on_host, .. }: &Document) -> Option<Self> {
        let lost_host = on_host.as_ref().filter(|on_host| on_host.loss.is_some());
        let silent = || checks.iter().filter(|check| check.silent);
        let periods = silent().map(|check| check.ttl_ms.unwrap_or(check.interval_ms));
        let period = Duration::from_millis(periods.chain(lost_host.map(|_| 0)).max()?);
        let is_kept =
            silent().any(|check| check.status != Health::Critical) || lost_host.is_some_and(|it| !it.is_down());
        Some(Self { period, is_kept })
    }
}
