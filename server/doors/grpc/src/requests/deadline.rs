//! Deadlines of requests, from their `grpc-timeout` or the default.
//!
//! Invariants:
//! - Every answer and refusal leaves before the caller stops waiting, because a part of the timeout is reserved for the
//!   way back.

use std::time::Duration;

use quorate_base::runtime::due::{DEADLINE_DEFAULT, after, kept_back};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::answers::errors::{Refusal, Result};

/// The deadline of the request with this metadata.
pub fn of_request(metadata: &MetadataMap) -> Result<Instant> {
    Ok(after(timeout(metadata)?.unwrap_or(DEADLINE_DEFAULT)))
}

/// The deadline of a request that may wait as long as its caller does. `None`: the caller has no deadline.
pub fn of_wait(metadata: &MetadataMap) -> Result<Option<Instant>> {
    let timeout = timeout(metadata)?;
    Ok(timeout.and_then(|timeout| Instant::now().checked_add(timeout.saturating_sub(kept_back(timeout)))))
}

/// The timeout that the caller has set, if any.
pub fn timeout(metadata: &MetadataMap) -> Result<Option<Duration>> {
    let Some(text) = metadata.get("grpc-timeout") else { return Ok(None) };
    let timeout = text.to_str().ok().and_then(parse).ok_or_else(|| {
        Refusal::invalid("grpc-timeout is not 1 to 8 digits and one of H, M, S, m, u, n; see the gRPC protocol")
    })?;
    Ok(Some(timeout))
}

fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count * 3600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::runtime::due::DEADLINE_MAX;

    #[test]
    fn timeouts_are_parsed_as_the_protocol_defines_them() {
        assert_eq!(parse("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parse("99999999n"), Some(Duration::from_nanos(99_999_999)));
        assert_eq!(parse("2H"), Some(Duration::from_hours(2)));
        for wrong in ["", "S", "5", "5s", "-5S", "123456789S", "5é"] {
            assert_eq!(parse(wrong), None, "{wrong:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_of_the_timeout_is_reserved_and_the_longest_wait_is_bounded() {
        let left = |timeout| after(timeout) - Instant::now();
        assert_eq!(left(Duration::from_millis(100)), Duration::from_millis(90));
        assert_eq!(left(Duration::from_secs(10)), Duration::from_millis(9_950));
        assert!(left(Duration::from_secs(100_000)) < DEADLINE_MAX);
    }
}
