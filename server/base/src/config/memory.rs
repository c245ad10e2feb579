//! The budget of memory.

use super::{Config, ConfigError, Settings};
use crate::platform::machine;

/// The most that store and log hold in tables in memory. The log has some only while it reads an older database. The caches get the rest of the budget.
pub const WRITE_BUFFER_BYTES: usize = 72 << 20;
/// A default budget has at least this much for caches.
const CACHE_BYTES_MIN: usize = 32 << 20;
/// The largest `cache-bytes` and the smallest `memory-bytes`. Derived sizes keep to them too, so they are valid settings.
pub(super) const CACHE_BYTES_MAX: usize = 64 << 30;
pub(super) const BUDGET_BYTES_MIN: usize = 80 << 20;
/// The default budget is a quarter. Connections, watches and the kernel's cache of the files need the rest.
const SHARES: usize = 4;

impl Config {
    /// The smallest budget that has room for the caches and the write buffers.
    pub fn memory_bytes(&self) -> usize {
        (self.cache_bytes + WRITE_BUFFER_BYTES).max(BUDGET_BYTES_MIN)
    }
}

pub(super) fn cache_bytes(settings: &Settings) -> Result<usize, ConfigError> {
    let given = |name: &str| (!settings.text(name).is_empty()).then(|| settings.size(name)).transpose();
    let of_budget = given("memory-bytes")?.map(|budget| budget.saturating_sub(WRITE_BUFFER_BYTES));
    match (given("cache-bytes")?, of_budget) {
        (Some(caches), Some(room)) if caches > room => {
            let reason = format!("memory-bytes leaves {room} bytes for caches; set only memory-bytes");
            Err(settings.refuse("cache-bytes", &reason))
        }
        (Some(caches), _) | (None, Some(caches)) => Ok(caches.min(CACHE_BYTES_MAX)),
        (None, None) => {
            let budget = machine().memory_bytes().unwrap_or(0) / SHARES;
            Ok(budget.saturating_sub(WRITE_BUFFER_BYTES).clamp(CACHE_BYTES_MIN, CACHE_BYTES_MAX))
        }
    }
}
