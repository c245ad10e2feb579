//! The rule for the names of new users and roles, in both APIs. Names appear in sessions, in logs and on terminals.

use super::limits::ACCOUNT_NAME_BYTES_MAX;
use crate::answers::errors::{Refusal, Result};

pub fn new_name(name: String) -> Result<String> {
    if name.is_empty() || name.len() > ACCOUNT_NAME_BYTES_MAX || name.chars().any(char::is_control) {
        let rule = format!("a name has 1 to {ACCOUNT_NAME_BYTES_MAX} bytes, and no control characters");
        return Err(Refusal::invalid(rule));
    }
    Ok(name)
}
