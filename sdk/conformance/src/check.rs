//! Assertions that fail one case and not the whole run.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

/// The error says what the case expected.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// How long a case waits for an answer or a state. A slow machine is not a failure.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// Longer lines are cut in reports, because values have megabytes.
const SHOWN_CHARS_MAX: usize = 400;

/// Fails the case with the message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+).into());
        }
    };
}
pub(crate) use ensure;

/// Waits until `holds` is true.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> Outcome<bool>) -> Outcome {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await? {
        ensure!(Instant::now() < deadline, "expected within {PATIENCE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(40)).await;
    }
    Ok(())
}

/// Fails unless `actual` has all fields of `expected`.
pub fn same(what: &str, actual: &Value, expected: &Value) -> Outcome {
    let shown = |value: &Value| shorten(&value.to_string());
    ensure!(has(actual, expected), "{what}: expected {}, but got {}", shown(expected), shown(actual));
    Ok(())
}

/// Whether `actual` has all fields of `expected`, at each depth. Lists must have the same length.
pub fn has(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, field)| has(&actual[name], field)),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len() && actual.iter().zip(expected).all(|(a, e)| has(a, e))
        }
        _ => actual == expected,
    }
}

/// Fails unless the message of the error has this text, in upper or lower case.
pub fn names(error: &Value, cause: &str) -> Outcome {
    let message = error["message"].as_str().unwrap_or_default().to_lowercase();
    ensure!(message.contains(&cause.to_lowercase()), "expected an error that names {cause:?}, but got {error}");
    Ok(())
}

/// Reads a revision, a token or a lease id.
pub fn number(value: &Value) -> Outcome<i64> {
    let number = value.as_str().and_then(|text| text.parse().ok());
    Ok(number.ok_or_else(|| format!("expected a decimal string, but got {value}"))?)
}

pub fn text(value: &Value) -> Outcome<&str> {
    Ok(value.as_str().ok_or_else(|| format!("expected a string, but got {value}"))?)
}

pub fn hex(bytes: impl AsRef<[u8]>) -> String {
    let digits = bytes.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

pub fn shorten(line: &str) -> String {
    match line.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}… ({} bytes)", &line[..end], line.len()),
        None => line.to_owned(),
    }
}
