//! Numbers and durations, as the libraries of all languages read them: `sdk/conformance/tables/README.md`.

use std::str::FromStr;
use std::time::Duration;

use quorate_proto::units;

/// No integer of 128 bits has more digits.
const DIGITS_MAX: usize = 39;
const SECOND_NS: u64 = 1_000_000_000;
const UNITS: [(&str, u64); 7] = [
    ("h", 3_600 * SECOND_NS),
    ("m", 60 * SECOND_NS),
    ("s", SECOND_NS),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("µs", 1_000),
    ("ns", 1),
];

/// Removes underscores, each of which must stand between two digits.
fn plain(text: &str) -> Option<String> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let is_between = |at: usize| text[..at].ends_with(is_digit) && text[at + 1..].starts_with(is_digit);
    text.match_indices('_').all(|(at, _)| is_between(at)).then(|| text.replace('_', ""))
}

pub(super) fn float(text: &str) -> Option<f64> {
    plain(text)?.parse().ok().filter(|number: &f64| number.is_finite())
}

pub(super) fn short_float(text: &str) -> Option<f32> {
    plain(text)?.parse().ok().filter(|number: &f32| number.is_finite())
}

/// Also reads `4.0` and `1e3`, without rounding.
pub(super) fn integer<T: FromStr>(text: &str) -> Option<T> {
    // This checks the grammar.
    float(text)?;
    let text = plain(text)?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((&text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole, fraction].concat();
    let digits = all.trim_end_matches('0');
    if matches!(digits, "" | "+" | "-") {
        return "0".parse().ok();
    }
    let zeros = whole.len().checked_add_signed(exponent.parse().ok()?)?.checked_sub(digits.len())?;
    format!("{digits}{}", "0".repeat(zeros.min(DIGITS_MAX))).parse().ok()
}

/// Reads `1h30m`, `1.5s` or `PT1M30S`.
pub(super) fn duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let text = text.strip_prefix("PT").map_or_else(|| text.to_owned(), str::to_ascii_lowercase);
    let total_ns = units::sum(text.strip_prefix('+').unwrap_or(&text), &UNITS)?;
    (total_ns <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(total_ns))
}
