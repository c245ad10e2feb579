//! Why one pass over a tree has failed, and how the next pass can do better.
//!
//! Invariants:
//! - An error names a key and what was expected, but never a value.

use std::fmt::Display;

use serde::de::{self, Expected, Unexpected};

/// How the next pass reads a field. Serde names the type of a field only when it is too late to leave the field out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Hint {
    /// The key is only a directory.
    Absent,
    /// The type refuses null. A struct or a map leaves the field out, but a list cannot.
    Unset,
    /// The option is `None`.
    Null,
    /// The struct takes only its declared names, because another spelling has met an alias of the same field.
    ExactNames,
}

#[derive(Debug, Default, thiserror::Error)]
#[error("{what}")]
pub(super) struct Fault {
    pub(super) what: String,
    pub(super) key: Option<String>,
    pub(super) missing: Option<&'static str>,
    pub(super) is_duplicate: bool,
    /// A hint, and the class of fields that it applies to.
    pub(super) hint: Option<(Hint, u64)>,
}

impl Fault {
    pub(super) fn new(what: impl Into<String>) -> Self {
        Self { what: what.into(), ..Self::default() }
    }
}

impl de::Error for Fault {
    /// The message may quote the value.
    fn custom<T: Display>(_: T) -> Self {
        Self::new("the type does not accept the value")
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format!("expected {expected}"))
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format!("expected {expected}"))
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self::new(format!("expected one of {}", expected.join(", ")))
    }

    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        Self::new(format!("unknown field `{field}`"))
    }

    fn missing_field(field: &'static str) -> Self {
        Self { missing: Some(field), ..Self::new(format!("missing field `{field}`")) }
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self { is_duplicate: true, ..Self::new(format!("duplicate field `{field}`")) }
    }
}

impl From<serde_json::Error> for Fault {
    fn from(error: serde_json::Error) -> Self {
        // Errors of syntax have only a position. Most others quote the value.
        let text = error.to_string();
        let is_safe = !error.is_data() || text.starts_with("missing field");
        Self::new(if is_safe { format!("wrong JSON: {text}") } else { "the JSON does not fit the type".to_owned() })
    }
}
