//! Numbers, in the grammar of the libraries: see `sdk/conformance/tables/README.md`.
//!
//! Invariants:
//! - A number is finite. An integer of 64 bits is never rounded.

use std::cmp::Ordering;
use std::fmt;

use serde_json::Value as Json;

use super::value::JsonTypes;

/// Larger integers are compared as floats, as the parser of a schema reads them.
const EXACT_MAX: i128 = u64::MAX as i128;

#[derive(Debug, Clone, Copy)]
pub(super) struct Number {
    exact: Option<i128>,
    float: f64,
    pub kind: JsonTypes,
}

impl Number {
    /// Also reads `+4`, `010`, `.5` and `1_000`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        // Such an integer is also exact as a float.
        if let Ok(small) = text.parse::<u32>() {
            return Some(Self { exact: Some(small.into()), float: small.into(), kind: JsonTypes::INTEGER });
        }
        let is_digit = |letter: char| letter.is_ascii_digit();
        let is_between = |at: usize| text[..at].ends_with(is_digit) && text[at + 1..].starts_with(is_digit);
        if !text.match_indices('_').all(|(at, _)| is_between(at)) {
            return None;
        }
        let text = text.replace('_', "");
        let float = text.parse::<f64>().ok().filter(|float| float.is_finite())?;
        // The limits of a schema come from this parser, which may round the last bit in its own way.
        let float = serde_json::from_str(&text).unwrap_or(float);
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((&text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let digits = all.trim_end_matches('0');
        let zeros = exponent.parse().ok().and_then(|by| whole.len().checked_add_signed(by)?.checked_sub(digits.len()));
        let is_zero = matches!(digits, "" | "+" | "-");
        let scaled =
            |zeros: usize| digits.parse::<i128>().ok()?.checked_mul(10_i128.checked_pow(zeros.try_into().ok()?)?);
        let exact = if is_zero { Some(0) } else { zeros.and_then(scaled) };
        let exact = exact.filter(|exact| (-EXACT_MAX..=EXACT_MAX).contains(exact));
        // Programs write an integer beyond 64 bits with an exponent.
        let kind = match is_zero || zeros.is_some() {
            true if whole.len() == text.len() || exact.is_none() => JsonTypes::INTEGER,
            true => JsonTypes::WHOLE_FLOAT,
            false => JsonTypes::FRACTION,
        };
        Some(Self { exact, float, kind })
    }

    /// For the libraries, `4.0` is an integer like `4`.
    pub(super) fn parse_as_libraries(text: &str) -> Option<Self> {
        let number = Self::parse(text.trim())?;
        Some(if number.kind == JsonTypes::WHOLE_FLOAT { Self { kind: JsonTypes::INTEGER, ..number } } else { number })
    }

    pub(super) fn of_json(json: &Json) -> Option<Self> {
        Self::parse(&json.as_number()?.to_string())
    }

    pub(super) fn compare(self, other: Self) -> Ordering {
        match (self.exact, other.exact) {
            (Some(this), Some(other)) => this.cmp(&other),
            _ => self.float.partial_cmp(&other.float).unwrap_or(Ordering::Equal),
        }
    }

    /// Divides the decimal digits, because 0.3 is no multiple of 0.1 in binary.
    pub(super) fn is_multiple_of(self, divisor: Self) -> bool {
        let (Some((digits, exponent)), Some((unit, unit_exponent))) = (self.decimal(), divisor.decimal()) else {
            return false;
        };
        let shift = exponent.abs_diff(unit_exponent);
        if exponent < unit_exponent {
            let unit = 10_u128.checked_pow(shift).and_then(|scale| unit.checked_mul(scale));
            return digits == 0 || unit.is_some_and(|unit| digits.is_multiple_of(unit));
        }
        // The unit has 64 bits, so further zeros supply no factor that it lacks.
        (0..shift.min(64))
            .try_fold(digits, |rest, _| (rest * 10).checked_rem(unit))
            .is_some_and(|it| it.is_multiple_of(unit))
    }

    /// The magnitude as digits and a power of ten.
    fn decimal(self) -> Option<(u128, i32)> {
        if let Some(exact) = self.exact {
            return Some((exact.unsigned_abs(), 0));
        }
        let text = format!("{:e}", self.float.abs());
        let (mantissa, exponent) = text.split_once('e')?;
        let digits = mantissa.replace('.', "");
        Some((digits.parse().ok()?, exponent.parse::<i32>().ok()? + 1 - i32::try_from(digits.len()).ok()?))
    }

    pub(super) fn to_count(self) -> Option<usize> {
        let is_count = self.kind != JsonTypes::FRACTION && self.float >= 0.0;
        is_count.then(|| self.exact.and_then(|exact| exact.try_into().ok()).unwrap_or(usize::MAX))
    }
}

/// Equal numbers have the same text.
impl fmt::Display for Number {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.exact {
            Some(exact) => write!(formatter, "{exact}"),
            None => write!(formatter, "{:?}", self.float),
        }
    }
}
