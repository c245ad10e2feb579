//! Key-value pairs and times as text and as JSON.
//!
//! Invariants:
//! - Scripts rely on the names of JSON fields, so they never change.

use std::time::Duration;

use prost_types::Timestamp;
use quorate::{KeyValue, LeaseId};
use serde_json::{Value as Json, json};

use crate::output::{json_bytes, printable};
use crate::sealing::masked;

/// A key-value pair with all its metadata. `with_value` is false if only keys were read.
pub fn key_value(kv: &KeyValue, with_value: bool) -> Json {
    let metadata = json!({
        "create_revision": kv.create_revision.get(), "mod_revision": kv.mod_revision.get(), "version": kv.version,
        "lease": lease(kv.lease), "created_unix_ms": kv.created_unix_ms, "modified_unix_ms": kv.modified_unix_ms,
    });
    let value = with_value.then_some(("value", &kv.value[..]));
    with_bytes([("key", &kv.key[..])].into_iter().chain(value), metadata)
}

/// A lease id as text, or null.
pub fn lease(id: Option<LeaseId>) -> Json {
    id.map_or(Json::Null, |id| json!(id.to_string()))
}

/// Adds fields with bytes to a JSON object.
pub fn with_bytes<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>, mut object: Json) -> Json {
    if let Json::Object(object) = &mut object {
        fields.into_iter().for_each(|(name, bytes)| json_bytes(object, name, bytes));
    }
    object
}

/// An id or a token, or `-`.
pub fn id_text(id: Option<impl ToString>) -> String {
    id.map_or_else(|| "-".to_owned(), |id| id.to_string())
}

/// Formats a value for one line, and shortens it if it is long. A sealed text appears as `(sealed)`.
pub fn short_value(stored: &[u8]) -> String {
    const CHARS_MAX: usize = 80;
    let value = &*masked(stored);
    // A character has at most four bytes. The rest of a long value need not be escaped.
    let head = &value[..value.len().min(4 * CHARS_MAX)];
    let head = match std::str::from_utf8(head) {
        Err(error) if error.error_len().is_none() && head.len() < value.len() => &head[..error.valid_up_to()],
        _ => head,
    };
    let text = printable(head);
    if head.len() == value.len() && text.chars().count() <= CHARS_MAX {
        return text;
    }
    let cut: String = text.chars().take(CHARS_MAX).collect();
    format!("{cut}… ({} bytes)", stored.len())
}

/// Formats a time, as in `2026-11-21T08:35:49.120Z`.
pub fn time(unix_ms: i64) -> String {
    let second = Timestamp { seconds: unix_ms.div_euclid(1000), nanos: 0 }.to_string();
    format!("{}.{:03}Z", second.trim_end_matches('Z'), unix_ms.rem_euclid(1000))
}

/// The two largest units, as in `3h 5m`.
pub fn age(age: Duration) -> String {
    match age.as_secs() {
        s @ 0..60 => format!("{s}s"),
        s @ 60..3600 => format!("{}m {}s", s / 60, s % 60),
        s @ 3600..86_400 => format!("{}h {}m", s / 3600, s / 60 % 60),
        s => format!("{}d {}h", s / 86_400, s / 3600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate::Revision;

    use super::*;

    #[test]
    fn an_age_has_its_two_largest_units() {
        let ages = [0, 59, 60, 3599, 3660, 86_399, 90_000].map(|s| age(Duration::from_secs(s)));
        assert_eq!(ages, ["0s", "59s", "1m 0s", "59m 59s", "1h 1m", "23h 59m", "1d 1h"]);
    }

    #[test]
    fn a_pair_as_json() {
        let kv = KeyValue {
            key: Bytes::from("/a"),
            value: Bytes::from(vec![0xff]),
            create_revision: Revision(2),
            mod_revision: Revision(3),
            version: 2,
            lease: LeaseId::new(255),
            created_unix_ms: 1,
            modified_unix_ms: 2,
        };
        let expected = json!({
            "key": "/a", "value_base64": "/w==", "create_revision": 2, "mod_revision": 3, "version": 2,
            "lease": "00000000000000ff", "created_unix_ms": 1, "modified_unix_ms": 2,
        });
        assert_eq!(key_value(&kv, true), expected);
        assert!(key_value(&kv, false).get("value_base64").is_none());
    }

    #[test]
    fn times_are_utc() {
        assert_eq!(time(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(time(951_827_696_789), "2000-02-29T12:34:56.789Z");
        assert_eq!(time(1_709_251_199_999), "2024-02-29T23:59:59.999Z");
        assert_eq!(time(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
        assert_eq!(time(-1), "1969-12-31T23:59:59.999Z");
    }

    #[test]
    fn long_values_are_cut_between_characters() {
        assert_eq!(short_value(b"x"), "x");
        assert_eq!(short_value("ä".repeat(80).as_bytes()), "ä".repeat(80));
        assert_eq!(short_value("ä".repeat(5000).as_bytes()), format!("{}… (10000 bytes)", "ä".repeat(80)));
        assert!(short_value(&[0xff; 1000]).ends_with("… (1000 bytes)"));
    }
}
