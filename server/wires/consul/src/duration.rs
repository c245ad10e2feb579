//! Durations as Go writes them, such as `1m30s`, `15.0s` or `120000ms`.

use std::fmt;
use std::time::Duration;

use quorate_proto::units;
use serde::de::{self, Deserialize, Deserializer, Visitor};
use serde::{Serialize, Serializer};

const SECOND_NS: u64 = 1_000_000_000;
/// Go has two spellings with the Greek letter.
const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", SECOND_NS),
    ("m", 60 * SECOND_NS),
    ("h", 3_600 * SECOND_NS),
];
/// Go's longest duration, about 292 years.
const NS_MAX: u64 = i64::MAX.unsigned_abs();

/// A duration in JSON: a text, or nanoseconds as a number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GoDuration {
    pub duration: Duration,
    /// `None` if the client has sent a number.
    pub text: Option<String>,
}

struct DurationVisitor;

impl GoDuration {
    pub fn parse(text: &str) -> Result<Duration, String> {
        let (is_negative, parts) = match text.strip_prefix('-') {
            Some(parts) => (true, parts),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        match sum_ns(parts) {
            None => Err(format!("{text:?} is no duration; write numbers with units, such as 10s, 1m30s or 500ms")),
            Some(1..) if is_negative => Err(format!("the duration {text:?} is negative")),
            Some(ns) => Ok(Duration::from_nanos(ns)),
        }
    }

    pub fn format(duration: Duration) -> String {
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let (hours, minutes, seconds) =
            (duration.as_secs() / 3_600, duration.as_secs() / 60 % 60, ns % (60 * SECOND_NS));
        match ns {
            1..1_000 => format!("{ns}ns"),
            1_000..1_000_000 => format!("{}\u{b5}s", decimal(ns, 3)),
            1_000_000..SECOND_NS => format!("{}ms", decimal(ns, 6)),
            _ if hours > 0 => format!("{hours}h{minutes}m{}s", decimal(seconds, 9)),
            _ if minutes > 0 => format!("{minutes}m{}s", decimal(seconds, 9)),
            _ => format!("{}s", decimal(seconds, 9)),
        }
    }
}

/// The sum of numbers with units. `None`: the text has another form, or the sum is too large.
fn sum_ns(text: &str) -> Option<u64> {
    let sum = if text == "0" { 0 } else { units::sum(text, &UNITS)? };
    u64::try_from(sum).ok().filter(|sum| *sum <= NS_MAX)
}

/// The number with its last digits behind a dot, without zeros at the end.
fn decimal(number: u64, digits: u8) -> String {
    let (one, width) = (10_u64.pow(digits.into()), usize::from(digits));
    format!("{}.{:0width$}", number / one, number % one).trim_end_matches('0').trim_end_matches('.').to_owned()
}

impl Serialize for GoDuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.text {
            Some(text) => serializer.serialize_str(text),
            None => serializer.serialize_u64(u64::try_from(self.duration.as_nanos()).unwrap_or(NS_MAX)),
        }
    }
}

impl<'de> Deserialize<'de> for GoDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DurationVisitor)
    }
}

impl Visitor<'_> for DurationVisitor {
    type Value = GoDuration;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a duration such as \"10s\", or nanoseconds as a number that is not negative")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<GoDuration, E> {
        let duration = if text.is_empty() { Duration::ZERO } else { GoDuration::parse(text).map_err(E::custom)? };
        Ok(GoDuration { duration, text: Some(text.to_owned()) })
    }

    fn visit_u64<E: de::Error>(self, ns: u64) -> Result<GoDuration, E> {
        if ns > NS_MAX {
            return Err(E::custom(format!("the duration of {ns} ns is longer than 292 years")));
        }
        Ok(GoDuration { duration: Duration::from_nanos(ns), text: None })
    }

    /// Python and JavaScript write `15e9` or `15000000000.0`.
    fn visit_f64<E: de::Error>(self, ns: f64) -> Result<GoDuration, E> {
        match format!("{ns:.0}").parse() {
            Ok(whole) => self.visit_u64(whole),
            Err(_) => Err(E::invalid_value(de::Unexpected::Float(ns), &self)),
        }
    }
}

#[cfg(test)]
mod fuzz;
