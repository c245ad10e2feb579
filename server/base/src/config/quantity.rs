//! Numbers with units, as people write durations and sizes: `5s`, `1h30m`, `64 MiB`.
//!
//! Invariants:
//! - A number without a unit has the unit of its setting.

/// Units in milliseconds.
const DURATIONS: &[(&str, u64)] = &[("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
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
    let text: String = text.chars().filter(|c| !c.is_whitespace() && *c != '_').collect();
    if let Ok(number) = text.parse() {
        return Some(number);
    }
    let (units, divisor) = match unit {
        _ if text.is_empty() => return None,
        "MS" => (DURATIONS, 1),
        "SECONDS" => (DURATIONS, 1_000),
        "BYTES" => (BYTES, 1),
        _ => return None,
    };
    let text = text.to_ascii_lowercase();
    let (mut rest, mut total) = (text.as_str(), 0_u64);
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let (name, after) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let (_, factor) = units.iter().find(|(unit, _)| *unit == name)?;
        total = total.checked_add(times(number, *factor)?)?;
        rest = after;
    }
    (total % divisor == 0).then_some(total / divisor)
}

/// Multiplies a number, which may have a fraction.
fn times(number: &str, factor: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scale = 10_u64.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
    Some(digits.checked_mul(factor)? / scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_may_have_units() {
        for (text, unit, number) in [
            ("75", "MS", 75),
            ("1_000", "MS", 1_000),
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
