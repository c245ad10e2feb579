//! The TOML file of settings.
//!
//! Invariants:
//! - Every refusal names the file, and what to write instead.
//! - A list stands for its values separated by commas, a table for `NAME=VALUE` pairs separated by commas.

use std::path::Path;

use toml::Value;

use super::{ConfigError, Settings, Source, table};
use crate::files::read_named;

/// Reads all values of the file.
pub fn read(settings: &mut Settings, path: &Path) -> Result<(), ConfigError> {
    let bytes = read_named(&super::with_home(path)).map_err(|error| refused(path, error.to_string()))?;
    read_bytes(settings, &bytes, path)
}

pub(super) fn read_bytes(settings: &mut Settings, bytes: &[u8], path: &Path) -> Result<(), ConfigError> {
    // Text in UTF-16 has a zero byte beside each letter.
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| refused(path, "this is not text in UTF-8; save the file as UTF-8".to_owned()))?;
    let text = text.trim_start_matches('\u{feff}');
    let values: toml::Table = text.parse().map_err(|error| refused(path, crate::text::toml_fault(text, &error)))?;
    let mut seen = Vec::new();
    for (name, value) in values {
        let setting = table::find(&name);
        if value.is_table() && setting.is_none() {
            return Err(refused(
                path,
                format!("there are no sections; remove [{name}] and write its settings without it"),
            ));
        }
        let value = text_of(&value).ok_or_else(|| {
            refused(
                path,
                format!("{name} has a value of type {}; write a string, a number or a list of them", value.type_str()),
            )
        })?;
        if let Some(setting) = setting {
            if seen.contains(&setting.name) {
                return Err(refused(path, format!("{} is set twice", setting.name)));
            }
            seen.push(setting.name);
        }
        settings.set(&name, value, Source::File(path.to_owned()))?;
    }
    Ok(())
}

fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Array(items) => items.iter().map(scalar).collect::<Option<Vec<_>>>().map(|items| items.join(",")),
        Value::Table(items) => {
            let pairs = items.iter().map(|(name, value)| Some(format!("{name}={}", scalar(value)?)));
            pairs.collect::<Option<Vec<_>>>().map(|pairs| pairs.join(","))
        }
        value => scalar(value),
    }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(flag) => Some(flag.to_string()),
        Value::Datetime(time) => Some(time.to_string()),
        Value::Array(_) | Value::Table(_) => None,
    }
}

fn refused(path: &Path, reason: String) -> ConfigError {
    ConfigError::File { path: path.to_owned(), reason }
}
