//! Sums of numbers with units, such as `1h30m` or `1.5gib`.
//!
//! The settings of a member, Consul's API and typed configurations share this grammar. Each has its own units, signs and bounds.

/// Further digits of a fraction are less than a nanosecond, also of a day.
const FRACTION_DIGITS_MAX: usize = 18;

/// Adds one or more numbers, each times the factor of its unit and rounded down.
/// `None`: the text has another form, or the sum is too large.
pub fn sum(mut text: &str, units: &[(&str, u64)]) -> Option<u128> {
    let mut total = 0_u128;
    loop {
        let (number, rest) = text.split_at(text.find(|letter| !is_in_number(letter))?);
        let (unit, rest) = rest.split_at(rest.find(is_in_number).unwrap_or(rest.len()));
        let (_, factor) = units.iter().find(|(name, _)| *name == unit)?;
        total = total.checked_add(product(number, *factor)?)?;
        if rest.is_empty() {
            return Some(total);
        }
        text = rest;
    }
}

/// Whether the letter is a digit or a decimal point.
pub fn is_in_number(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

/// `number` has only digits and dots.
fn product(number: &str, factor: u64) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return None;
    }
    let fraction = fraction.get(..FRACTION_DIGITS_MAX).unwrap_or(fraction);
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    Some(digits.checked_mul(factor.into())? / 10_u128.pow(fraction.len().try_into().ok()?))
}
