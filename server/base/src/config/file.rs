//! The TOML file of settings.
//!
//! Invariants:
//! - Every refusal names the file, and what to write instead.
//! - A list stands for its values separated by commas, a table for `NAME=VALUE` pairs separated by commas.

use std::path::Path;

use quorate_formats::{Content, Field, Format, Node};

use super::{ConfigError, Settings, Source, table};
use crate::files::read_named;

/// Reads all values of the file.
pub fn read(settings: &mut Settings, path: &Path) -> Result<(), ConfigError> {
    let bytes = read_named(&super::with_home(path)).map_err(|error| refused(path, error.to_string()))?;
    read_bytes(settings, &bytes, path)
}

pub(super) fn read_bytes(settings: &mut Settings, bytes: &[u8], path: &Path) -> Result<(), ConfigError> {
    let document = Format::Toml.read_one(bytes).map_err(|fault| refused(path, fault.to_string()))?;
    let mut seen = Vec::new();
    for Field { name, value, .. } in document.content.fields().unwrap_or_default() {
        let setting = table::find(name);
        if value.content.fields().is_some() && setting.is_none() {
            return Err(refused(
                path,
                format!("there are no sections; remove [{name}] and write its settings without it"),
            ));
        }
        let nested = || refused(path, format!("{name} has a nested value; write a string, a number or a list of them"));
        let value = text_of(value).ok_or_else(nested)?;
        if let Some(setting) = setting {
            if seen.contains(&setting.name) {
                return Err(refused(path, format!("{} is set twice", setting.name)));
            }
            seen.push(setting.name);
        }
        settings.set(name, value, Source::File(path.to_owned()))?;
    }
    Ok(())
}

fn text_of(value: &Node) -> Option<String> {
    let parts: Option<Vec<String>> = match &value.content {
        Content::List(items) => items.iter().map(|item| scalar(item)).collect(),
        Content::Mapping(fields) => {
            fields.iter().map(|field| Some(format!("{}={}", field.name, scalar(&field.value)?))).collect()
        }
        _ => return scalar(value),
    };
    Some(parts?.join(","))
}

/// A float such as `7.0` or `1e6` may stand for a whole number.
fn scalar(value: &Node) -> Option<String> {
    match &value.content {
        Content::Literal(number)
            if number.contains(['.', 'e', 'E'])
                && let Ok(float) = number.parse::<f64>() =>
        {
            Some(float.to_string())
        }
        content => content.scalar().map(str::to_owned),
    }
}

fn refused(path: &Path, reason: String) -> ConfigError {
    ConfigError::File { path: path.to_owned(), reason }
}
