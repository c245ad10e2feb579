//! Converts the library's types to the JSON of the protocol, and prints lines.

use std::fmt::{Display, Write as _};
use std::io::Write as _;

use quorate::{Error, EventKind, KeyValue, Leader, LeaseId, WatchEvents};
use serde_json::{Value, json};

/// Prints one line, which no other task can interrupt.
pub fn print(message: &Value) {
    let line = format!("{message}\n");
    // If the runner has gone, stdin ends too.
    let _ = std::io::stdout().lock().write_all(line.as_bytes());
}

/// The error for a request that fits no call of the library.
pub fn invalid(what: impl Display) -> Error {
    Error::Invalid { what: what.to_string() }
}

pub fn error(error: &Error) -> Value {
    json!({
        "kind": name(&error.kind()),
        "reason": error.reason().map(|reason| name(&reason).to_uppercase()),
        "happened": name(&error.happened()),
        "message": error.to_string(),
    })
}

/// The name of a variant in snake case.
pub fn name(variant: &impl std::fmt::Debug) -> String {
    let mut name = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

pub fn kv(kv: &KeyValue) -> Value {
    json!({
        "key": kv.key_text(),
        "value": hex(&kv.value),
        "create_revision": kv.create_revision.to_string(),
        "mod_revision": kv.mod_revision.to_string(),
        "version": kv.version.to_string(),
        "lease_id": LeaseId::wire(kv.lease).to_string(),
    })
}

pub fn leader(leader: Option<Leader>) -> Value {
    leader.map(|leader| json!({"term": leader.term.to_string(), "value": hex(&leader.value)})).into()
}

pub fn changes(changes: &WatchEvents) -> Value {
    let each = changes.events.iter().map(|event| {
        let kind = if event.kind == EventKind::Put { "put" } else { "delete" };
        json!({"kind": kind, "key": event.kv.key_text(), "value": hex(&event.kv.value)})
    });
    json!({"event": "changes", "revision": changes.revision.to_string(), "changes": each.collect::<Value>()})
}
