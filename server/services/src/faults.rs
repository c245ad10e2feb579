//! Reports documents of services and instances that cannot be read, or only in part.
//!
//! Invariants:
//! - A fault is logged once, however often the same document is written.

use std::collections::BTreeMap;

use quorate_proto::Key;

use super::document::Document;
use super::hosts;
use super::names::{ServiceKey, check_id, misnamed, parse_key};
use super::settings::ServiceSettings;

/// The faults that are remembered. After more, some are logged again.
const KEYS_MAX: usize = 1_000;

/// What is wrong with the document at this key. `None`: nothing, or the key does not belong to discovery.
pub fn fault(key: &Key, value: &[u8]) -> Option<String> {
    if hosts::is_of_hosts(key) {
        return hosts::fault(key, value);
    }
    let reason = match parse_key(key) {
        Some(ServiceKey::Settings(_)) => {
            let (_, faults) = ServiceSettings::read(value);
            return (!faults.is_empty()).then(|| format!("not all settings are in force: {}", faults.join("; ")));
        }
        Some(ServiceKey::Instance(_, id)) => check_id(id).and_then(|()| Document::read(value).map(drop)).err(),
        None => misnamed(key),
    };
    reason.map(|reason| format!("no caller sees this instance: {reason}"))
}

#[derive(Debug, Default)]
pub struct LoggedFaults(BTreeMap<Key, String>);

impl LoggedFaults {
    /// Logs the fault of a document that was put, if it has one. `None`: it is known to have none, or the key was deleted.
    pub fn check(&mut self, key: &Key, value: Option<&[u8]>) {
        let Some(fault) = value.and_then(|value| fault(key, value)) else {
            self.0.remove(key);
            return;
        };
        if self.0.get(key) == Some(&fault) {
            return;
        }
        // The reason may quote the document, and values must not get into the log.
        tracing::warn!(%key, "discovery ignores this document or a part of it; `quorate service list` says why");
        if self.0.len() >= KEYS_MAX {
            self.0.clear();
        }
        self.0.insert(key.clone(), fault);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_says_why_an_instance_is_not_shown() {
        let good = r#"{"address":"h","port":1}"#;
        for (key, value, says) in [
            ("/services/web/a", "{", Some("EOF")),
            ("/services/web/a b", good, Some("the id")),
            ("/services/Web/a", good, Some("lower-case")),
            ("/services/web", r#"{"dns_ttl":1}"#, Some("dns_ttl is no setting")),
            ("/services/web/a", good, None),
            ("/services/web/a/b", "{", None),
            ("/services/@hosts", r#"{"proxies":["lb"]}"#, Some("no proxies")),
            ("/services/@hosts/a", "{", Some("this host")),
            ("/services/@hosts/A", "{}", Some("lower case")),
            ("/services/@hosts/a", "{}", None),
            ("/services/@hosts/a/alive", "", None),
            ("/elsewhere", "{", None),
        ] {
            let found = fault(&Key::new(key.to_owned()).unwrap(), value.as_bytes());
            assert_eq!(found.is_some(), says.is_some(), "{key}: {found:?}");
            assert!(found.unwrap_or_default().contains(says.unwrap_or_default()), "{key}");
        }
    }
}
