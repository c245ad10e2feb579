//! Numbers with units, as people write durations and sizes: `5s`, `1h30m`, `64 MiB`. Also times and revisions.
//!
//! Invariants:
//! - A number without a unit has the unit of its setting.

use std::time::Duration;

use prost_types::Timestamp;
use quorate_proto::Revision;
use quorate_proto::units::{is_in_number, sum};

const SECOND_NS: u64 = 1_000_000_000;
/// Units in nanoseconds.
const DURATIONS: &[(&str, u64)] = &[
    ("ms", SECOND_NS / 1_000),
    ("s", SECOND_NS),
    ("m", 60 * SECOND_NS),
    ("h", 3_600 * SECOND_NS),
    ("d", 86_400 * SECOND_NS),
];
const BYTES: &[(&str, u64)] = &[
    ("b", 1),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("k", 1 << 10),
    ("m", 1 << 20),
    ("g", 1 << 30),
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
];

/// Parses a number. `unit` is what the help text writes for the value: `MS`, `SECONDS`, `BYTES` or something else.
pub fn parse(text: &str, unit: &str) -> Option<u64> {
    let text = compact(text);
    if let Ok(number) = text.parse() {
        return Some(number);
    }
    let total = match unit {
        "MS" => duration(&text)?.as_millis(),
        "SECONDS" => Some(duration(&text)?.as_millis()).filter(|ms| ms % 1_000 == 0)? / 1_000,
        "BYTES" => sum(&text, BYTES)?,
        _ => return None,
    };
    total.try_into().ok()
}

/// Parses `250ms`, `1.5s`, or a sum such as `1h30m`. Each number needs a unit.
pub fn duration(text: &str) -> Option<Duration> {
    let total_ns = sum(&compact(text), DURATIONS)?;
    (total_ns <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(total_ns))
}

/// Removes `_` and blanks. A blank stays within a unit, and within a number unless it groups thousands: `1 5s` is not 15 s.
fn compact(text: &str) -> String {
    let mut joined = String::new();
    for word in text.split_whitespace() {
        let digits = word.bytes().take_while(u8::is_ascii_digit).count();
        if !joined.is_empty() && joined.ends_with(is_in_number) == word.starts_with(is_in_number) && digits != 3 {
            joined.push(' ');
        }
        joined.push_str(word);
    }
    joined.replace('_', "").to_ascii_lowercase()
}

/// Parses a time. Without a zone, the user and the program might mean different hours.
pub fn unix_ms(text: &str) -> Result<i64, String> {
    let text = text.trim().to_ascii_uppercase().replace(" UTC", "Z");
    let has_zone = text.get("2027-01-31T".len()..).is_some_and(|time| time.contains(['Z', '+', '-']));
    let time = Some(text).filter(|text| has_zone && text.is_ascii()).and_then(|text| text.parse::<Timestamp>().ok());
    let time = time.ok_or("write a date, a time with seconds and a zone, such as 2027-01-31T12:00:00Z")?;
    Ok(time.seconds.saturating_mul(1_000).saturating_add(i64::from(time.nanos / 1_000_000)))
}

/// Parses `--revision-above`. ZooKeeper shows its zxids in hexadecimal. Readers of JSON lose digits from 2⁵³ on,
/// and the bound leaves the new cluster 7 × 10¹² revisions below that.
pub fn revision_floor(text: &str) -> Result<Revision, String> {
    const FLOOR_MAX: i64 = 9_000_000_000_000_000;
    let text = text.trim().to_ascii_lowercase();
    let floor = text.strip_prefix("0x").map_or_else(|| text.parse(), |digits| i64::from_str_radix(digits, 16));
    let floor = floor.ok().filter(|floor| (0..=FLOOR_MAX).contains(floor));
    floor.map(Revision).ok_or_else(|| format!("write a number from 0 to {FLOOR_MAX}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_floor_leaves_room_below_the_numbers_that_json_rounds() {
        assert_eq!(revision_floor("9000000000000000"), Ok(Revision(9_000_000_000_000_000)));
        assert!(revision_floor("0x20000000000000").is_err());
    }

    #[test]
    fn numbers_may_have_units() {
        for (text, unit, number) in [
            ("75", "MS", 75),
            ("1_000", "MS", 1_000),
            ("1 000 000 ms", "MS", 1_000_000),
            ("1h 5m", "SECONDS", 3_900),
            ("100ms", "MS", 100),
            ("0.1 s", "MS", 100),
            ("24h", "SECONDS", 86_400),
            ("1h30m", "SECONDS", 5_400),
            ("64 MiB", "BYTES", 64 << 20),
            ("64M", "BYTES", 64 << 20),
            ("64Mi", "BYTES", 64 << 20),
            ("64 MB", "BYTES", 64_000_000),
            ("1.5GiB", "BYTES", 3 << 29),
            ("128", "COUNT", 128),
        ] {
            assert_eq!(parse(text, unit), Some(number), "{text} {unit}");
        }
        for (text, unit) in [
            ("", "MS"),
            ("s", "MS"),
            ("5w", "MS"),
            ("1 5s", "MS"),
            ("1 .5s", "MS"),
            ("1m s", "MS"),
            ("1 30", "SECONDS"),
            ("1h30", "SECONDS"),
            ("500ms", "SECONDS"),
            ("1.2.3s", "MS"),
            ("-5s", "MS"),
            ("5s", "BYTES"),
            ("5s", "COUNT"),
            ("99999999999999999999d", "MS"),
            ("9999999999999999999d", "MS"),
        ] {
            assert_eq!(parse(text, unit), None, "{text} {unit}");
        }
    }
}
