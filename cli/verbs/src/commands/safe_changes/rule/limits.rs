//! How people write limits, in flags and in the file of rules.
//!
//! Invariants:
//! - A limit is spelled exactly, so reading it gives the same limit.
//! - The value `none` gives 0, or an empty budget, with which the API removes a limit.

use quorate::rules::{Budget, Limits};
use quorate_base::config::quantity;

use super::schema;
use crate::input;

const BYTE_UNITS: &[(&str, u64)] =
    &[("GiB", 1 << 30), ("GB", 1_000_000_000), ("MiB", 1 << 20), ("MB", 1_000_000), ("KiB", 1 << 10)];
const TIME_UNITS: &[(&str, u64)] = &[("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

fn amount(text: &str, unit: &str) -> Result<u64, String> {
    let example = if unit == "BYTES" { "a size, as in 64KiB" } else { "a whole number" };
    quantity::parse(text, unit).ok_or_else(|| format!("write {example}, or none"))
}

pub fn limit(text: &str, unit: &str) -> Result<u64, String> {
    match text.trim() {
        "none" => Ok(0),
        text => Some(amount(text, unit)?).filter(|it| *it > 0).ok_or_else(|| "write at least 1, or none".to_owned()),
    }
}

pub fn budget(text: &str, unit: &str) -> Result<Budget, String> {
    if text.trim() == "none" {
        return Ok(Budget::default());
    }
    let (count, period) = text.split_once('/').ok_or("write an amount and a time, as in 20/10m or 200MiB/h")?;
    let period = quantity::duration(&format!("1{period}"))
        .filter(|_| period.trim().starts_with(char::is_alphabetic))
        .map_or_else(|| input::duration(period), Ok)?;
    let period_ms = u64::try_from(period.as_millis()).ok().filter(|ms| *ms > 0).ok_or("the time is at least 1ms")?;
    Ok(Budget { amount: amount(count, unit)?, period_ms })
}

/// Each limit but the schema, by the name of its flag. `None`: the rule lacks it.
pub fn spelled(limits: &Limits) -> [(&'static str, Option<String>); 7] {
    let count = |count: u64| count.to_string();
    let size = |bytes: u64| in_units(bytes, BYTE_UNITS);
    let rate = |budget: Option<Budget>, shown: &dyn Fn(u64) -> String| {
        let Budget { amount, period_ms } = budget.filter(|it| it.period_ms > 0)?;
        let unit = TIME_UNITS.iter().find(|(_, ms)| *ms == period_ms).map(|(unit, _)| (*unit).to_owned());
        Some(format!("{}/{}", shown(amount), unit.unwrap_or_else(|| in_units(period_ms, TIME_UNITS))))
    };
    let set = |limit: Option<u64>| limit.filter(|it| *it > 0);
    [
        ("keys", set(limits.keys).map(count)),
        ("bytes", set(limits.bytes).map(size)),
        ("value-bytes", set(limits.value_bytes).map(size)),
        ("writes", rate(limits.writes, &size)),
        ("deletes", rate(limits.deletes, &count)),
        ("keep", set(limits.keep).map(count)),
        ("warn", limits.warn().then(|| "true".to_owned())),
    ]
}

/// Uses the largest unit that divides the amount.
fn in_units(amount: u64, units: &[(&str, u64)]) -> String {
    let unit = units.iter().find(|(_, size)| amount > 0 && amount.is_multiple_of(*size));
    unit.map_or_else(|| amount.to_string(), |(name, size)| format!("{}{name}", amount / size))
}

/// The request that turns the limits `old` into `new`. It never touches a freeze.
pub fn difference(old: &Limits, new: &Limits) -> Limits {
    fn changed<T: Default + PartialEq>(old: Option<T>, new: Option<T>) -> Option<T> {
        Some(new.unwrap_or_default()).filter(|new| *new != old.unwrap_or_default())
    }
    Limits {
        keys: changed(old.keys, new.keys),
        bytes: changed(old.bytes, new.bytes),
        value_bytes: changed(old.value_bytes, new.value_bytes),
        writes: changed(old.writes, new.writes),
        deletes: changed(old.deletes, new.deletes),
        keep: changed(old.keep, new.keep),
        schema: (!schema::same(old.schema(), new.schema())).then(|| new.schema().to_owned()),
        warn: changed(old.warn, new.warn),
        ..Limits::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_as_people_write_them() {
        assert_eq!(budget("200MiB/h", "BYTES"), Ok(Budget { amount: 200 << 20, period_ms: 3_600_000 }));
        assert_eq!(budget("20 / 10m", "COUNT"), Ok(Budget { amount: 20, period_ms: 600_000 }));
        assert_eq!(budget("0/1d", "COUNT"), Ok(Budget { amount: 0, period_ms: 86_400_000 }));
        assert_eq!((limit("100_000", "COUNT"), limit("none", "BYTES")), (Ok(100_000), Ok(0)));
        for wrong in ["20", "20/10", "20/0s", "-1/h", "1KiB/h"] {
            assert!(budget(wrong, "COUNT").is_err(), "{wrong}");
        }
        assert!(limit("0", "COUNT").is_err(), "the API would read it as no limit");
    }

    #[test]
    fn a_budget_is_spelled_as_it_was_typed() {
        for typed in ["200MiB/h", "1GB/d", "1537/10m", "0/1500ms", "3KiB/ms", "18446744073709551615/90s"] {
            let limits = Limits { writes: Some(budget(typed, "BYTES").unwrap()), ..Limits::default() };
            assert_eq!(spelled(&limits)[3], ("writes", Some(typed.to_owned())));
        }
    }

    #[test]
    fn a_difference_removes_missing_limits_and_leaves_the_freeze() {
        let schema = |text: &str| Some(text.to_owned());
        let frozen = Limits { frozen: Some(true), ..Limits::default() };
        let old = Limits { keys: Some(5), keep: Some(7), schema: schema(r#"{"a": 1, "b": 2}"#), ..frozen };
        let new = Limits { keep: Some(7), bytes: Some(9), schema: schema(r#"{"b":2,"a":1}"#), ..Limits::default() };
        assert_eq!(difference(&old, &new), Limits { keys: Some(0), bytes: Some(9), ..Limits::default() });
    }
}
