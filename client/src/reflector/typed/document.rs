//! JSON whose numbers keep their spelling, so that `1.10` is not `1.1` for a string, and no integer is rounded.

use std::collections::HashMap;

use serde_json::Value;

#[derive(Debug, Clone, Default)]
pub(super) enum Document {
    #[default]
    Null,
    /// A string, a number or a boolean, with its text.
    Scalar(Value, String),
    Array(Vec<Self>),
    /// The members are in the order of `serde_json`, which a program can choose by a feature.
    Object(Vec<(String, Self)>),
}

impl Document {
    pub(super) fn parse(json: &str) -> serde_json::Result<Self> {
        Ok(Self::of(serde_json::from_str(json)?, serde_json::from_str(&quote_numbers(json))?))
    }

    pub(super) fn text(text: &str) -> Self {
        Self::Scalar(text.into(), text.to_owned())
    }

    /// Both values have the same structure.
    fn of(plain: Value, quoted: Value) -> Self {
        match (plain, quoted) {
            (Value::Null, _) => Self::Null,
            (Value::Array(plain), Value::Array(quoted)) => {
                Self::Array(plain.into_iter().zip(quoted).map(|(plain, quoted)| Self::of(plain, quoted)).collect())
            }
            (Value::Object(plain), Value::Object(quoted)) => {
                let members = plain.into_iter().zip(quoted);
                Self::Object(members.map(|((name, plain), (_, quoted))| (name, Self::of(plain, quoted))).collect())
            }
            (plain, Value::String(text)) => Self::Scalar(plain, text),
            (plain, boolean) => Self::Scalar(plain, boolean.to_string()),
        }
    }

    pub(super) fn into_value(self) -> Value {
        match self {
            Self::Null => Value::Null,
            Self::Scalar(value, _) => value,
            Self::Array(items) => items.into_iter().map(Self::into_value).collect(),
            Self::Object(members) => members.into_iter().map(|(name, member)| (name, member.into_value())).collect(),
        }
    }

    pub(super) fn merge(&mut self, over: Self) {
        match (self, over) {
            (Self::Object(base), Self::Object(over)) => {
                let places: HashMap<String, usize> = base.iter().map(|(name, _)| name.clone()).zip(0..).collect();
                for (name, member) in over {
                    match places.get(&name) {
                        Some(at) => base[*at].1.merge(member),
                        None => base.push((name, member)),
                    }
                }
            }
            (base, over) => *base = over,
        }
    }
}

/// Turns each number of valid JSON into a string.
fn quote_numbers(json: &str) -> String {
    let mut quoted = String::with_capacity(json.len());
    let (mut in_string, mut is_escaped, mut in_number) = (false, false, false);
    for letter in json.chars().chain([' ']) {
        if in_string {
            in_string = is_escaped || letter != '"';
            is_escaped = !is_escaped && letter == '\\';
        } else {
            let is_numeric = matches!(letter, '0'..='9' | '-') || in_number && matches!(letter, '.' | 'e' | 'E' | '+');
            if is_numeric != in_number {
                quoted.push('"');
            }
            (in_string, in_number) = (letter == '"', is_numeric);
        }
        quoted.push(letter);
    }
    quoted
}
