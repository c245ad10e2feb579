//! Prints stored keys and values for people.
//!
//! Invariants:
//! - Any bytes give a line. If they cannot be decoded, the line says why.
//!
//! Example: `d /a = DirectoryRecord { children: 1, children_revision: Revision(2), … }`.

use bytes::Bytes;

use super::keys::{self, table};
use super::{DecodeError, accounts, records};
use crate::key::past::PastNode;
use crate::nodes::records::NodeRecord;
use crate::rules::kept::KeptRevision;
use crate::rules::{EventCounts, Rollout, Rule, RuleEvent, Usage, Violation};

/// A stored key and its value, in one line.
pub fn describe(key: &[u8], value: &[u8]) -> String {
    let text = describe_key(key);
    match describe_value(key, value) {
        Ok(value) if value.is_empty() => text,
        Ok(value) => format!("{text} = {value}"),
        Err(error) => format!("{text} = unreadable ({error}): {}", value.escape_ascii()),
    }
}

/// A stored key, in one line.
pub fn describe_key(key: &[u8]) -> String {
    readable_key(key).unwrap_or_else(|error| format!("unreadable key ({error}): {}", key.escape_ascii()))
}

fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && !text.chars().any(|c| c.is_control() || c.is_whitespace() || c == '"') => {
            text.to_owned()
        }
        _ => format!("\"{}\"", bytes.escape_ascii()),
    }
}

fn readable_key(key: &[u8]) -> Result<String, DecodeError> {
    let (first, rest) = key.split_first().ok_or(DecodeError::Truncated)?;
    Ok(match *first {
        table::CURRENT => format!("c {}", text(rest)),
        table::HISTORY => {
            let (user, revision) = keys::split_history(key)?;
            format!("h {} @{revision}", text(&user))
        }
        table::RECORD => {
            let (revision, index) = keys::split_record(key)?;
            format!("r @{revision} index {index}")
        }
        table::DIRECTORY => format!("d {}", text(rest)),
        table::CHILD => {
            let (directory, name) = keys::split_child(key)?;
            format!("e {} {}", text(&directory), text(name))
        }
        table::NODE => format!("n {}", text(rest)),
        table::REMOVABLE => format!("x {}", text(rest)),
        table::PAST => keys::split_past(key).map(|(path, revision)| format!("p {} @{revision}", text(&path)))?,
        table::PAST_CHANGE => keys::split_past_change(key).map(|(at, path)| format!("q @{at} {}", text(path)))?,
        table::RULE | table::USAGE | table::ROLLOUT => format!("{} {}", char::from(*first), text(rest)),
        table::KEPT => keys::split_past(key).map(|(path, revision)| format!("y {} @{revision}", text(&path)))?,
        table::EVENT if key == keys::EVENT_COUNTS => "j".to_owned(),
        table::EVENT => format!("j {}", keys::split_event(key)?),
        table::VIOLATION => keys::split_violation(key).map(|(path, slot)| format!("v {} {slot}", text(&path)))?,
        table::LEASE => format!("l {}", keys::split_lease(key)?),
        table::ATTACHED => {
            let user = rest.get(8..).ok_or(DecodeError::Truncated)?;
            format!("a {} {}", keys::split_lease(key)?, text(user))
        }
        table::USER => format!("u {}", text(keys::split_name(key)?.as_bytes())),
        table::ROLE => format!("g {}", text(keys::split_name(key)?.as_bytes())),
        table::API_TOKEN => format!("t {}", keys::split_api_token(key)?),
        table::ISSUER => format!("i {}", text(keys::split_name(key)?.as_bytes())),
        table::BINDING => format!("m {}", keys::split_binding(key)?),
        table::SESSION_KEY => format!("k {}", keys::split_session_key(key)?),
        table::SINGLETON if key.starts_with(keys::DIGEST_PREFIX) => {
            format!("s digest {}", keys::split_mark(keys::DIGEST_PREFIX, key)?)
        }
        table::SINGLETON if key.starts_with(keys::SCRUB_PREFIX) => {
            format!("s scrub {}", keys::split_mark(keys::SCRUB_PREFIX, key)?)
        }
        table::SINGLETON => format!("s {}", text(rest)),
        found => return Err(DecodeError::UnknownKind { what: "a table", found }),
    })
}

fn describe_value(key: &[u8], value: &[u8]) -> Result<String, DecodeError> {
    Ok(match key.first() {
        Some(&table::CURRENT) => format!("{:?}", records::read_current(value)?),
        Some(&table::HISTORY) => match records::copy_version(value)? {
            Some((meta, value)) => format!("{value:?} {meta:?}"),
            None => "tombstone".into(),
        },
        Some(&table::RECORD) => format!("{:?}", records::ChangeRecord::decode(value)?),
        Some(&table::DIRECTORY) => format!("{:?}", records::DirectoryRecord::decode(value)?),
        Some(&table::CHILD) => format!("{:?}", records::ChildBits::decode(value)?),
        Some(&table::LEASE) => format!("{:?}", records::read_lease(value)?),
        Some(&table::NODE) => format!("{:?}", NodeRecord::decode(value)?),
        Some(&table::PAST) => format!("{:?}", PastNode::decode(value)?),
        Some(&(table::ATTACHED | table::REMOVABLE | table::PAST_CHANGE)) if value.is_empty() => String::new(),
        Some(&table::RULE) => format!("{:?}", Rule::decode(value)?),
        Some(&table::USAGE) => format!("{:?}", Usage::decode(value)?),
        Some(&table::KEPT) => format!("{:?}", KeptRevision::decode(value)?),
        Some(&table::ROLLOUT) => format!("{:?}", Rollout::decode(value)?),
        Some(&table::EVENT) if key == keys::EVENT_COUNTS => format!("{:?}", EventCounts::decode(value)?),
        Some(&table::EVENT) => format!("{:?}", RuleEvent::decode(value)?),
        Some(&table::VIOLATION) => format!("{:?}", Violation::decode(value)?),
        Some(&table::USER) => format!("{:?}", accounts::read_user(value)?),
        Some(&table::ROLE) => format!("{:?}", accounts::read_role(value)?),
        Some(&table::API_TOKEN) => format!("{:?}", accounts::read_api_token(value)?),
        Some(&table::ISSUER) => format!("{:?}", super::issuers::read_issuer(value)?),
        Some(&table::BINDING) => format!("{:?}", super::issuers::read_binding(value)?),
        Some(&table::SESSION_KEY) => accounts::read_session_key(value)?.escape_ascii().to_string(),
        Some(&table::SINGLETON) => match key {
            keys::HEAD => format!("{:?}", records::Head::decode(value)?),
            keys::MEMBERSHIP => format!("{:?}", records::read_membership(&Bytes::copy_from_slice(value))?),
            keys::RESTORED_OVER => format!("{:?}", crate::restore::Succession::decode(value)?),
            keys::SECRET => format!("{:?}", accounts::read_secret(value)?),
            keys::PURGED => format!("{:?}", records::Purged::decode(value)?),
            _ => records::read_number(value)?.to_string(),
        },
        _ => return Err(DecodeError::LeftOver { bytes: value.len() }),
    })
}
