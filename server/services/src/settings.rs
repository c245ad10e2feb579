//! The settings of one service: an optional JSON document at the service's own key.
//!
//! Invariants:
//! - A setting that cannot be read has its default. The others stay in force.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::written::{self, Fields, Form};

/// The field with the weights that operators have set, by the ids of the instances.
pub const WEIGHTS: &str = "weights";
const FIELDS: &Fields = &[
    ("protect_share", Form::Decimal),
    ("protect_for_s", Form::Number(u64::MAX)),
    ("dns_ttl_s", Form::Number(u32::MAX as u64)),
    (WEIGHTS, Form::Pairs),
];
/// One day.
const PROTECT_FOR_MAX_S: u64 = 86_400;
/// One hour.
const DNS_TTL_MAX_S: u32 = 3_600;

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSettings {
    /// The service is protected if more than this share of its instances expired at once. 1: never.
    pub protect_share: f64,
    /// The longest protection.
    pub protect_for_s: u64,
    /// The time to live of DNS answers.
    pub dns_ttl_s: u32,
}

impl Default for ServiceSettings {
    fn default() -> Self {
        Self { protect_share: 0.5, protect_for_s: 300, dns_ttl_s: 5 }
    }
}

impl ServiceSettings {
    /// The settings in force with this document, and its faults.
    pub fn read(bytes: &[u8]) -> (Self, Vec<String>) {
        let mut faults = Vec::new();
        let fields = match Self::fields(bytes, &mut faults) {
            Ok(fields) => fields,
            Err(reason) => return (Self::default(), vec![reason]),
        };
        let unknown = fields.keys().filter(|name| !FIELDS.iter().any(|(known, _)| known == name));
        let names = "protect_share, protect_for_s and dns_ttl_s";
        faults.extend(unknown.map(|name| format!("{name} is no setting; there are {names}")));
        let weights = fields.get(WEIGHTS).and_then(Value::as_object).into_iter().flatten();
        let wrong = weights.filter(|(_, weight)| weight_of(weight).is_none());
        faults.extend(wrong.map(|(id, _)| format!("the weight of {id} is not from 1 to 65535")));
        let given: Self = serde_json::from_value(fields.into()).unwrap_or_default();
        let settings = Self {
            protect_share: given.protect_share.clamp(0.0, 1.0),
            protect_for_s: given.protect_for_s.min(PROTECT_FOR_MAX_S),
            dns_ttl_s: given.dns_ttl_s.min(DNS_TTL_MAX_S),
        };
        if settings != given {
            faults.push(format!("{names} are at most 1, {PROTECT_FOR_MAX_S} and {DNS_TTL_MAX_S}"));
        }
        (settings, faults)
    }

    /// The weights that operators have set, by the ids of the instances.
    pub fn weights(bytes: &[u8]) -> BTreeMap<String, u16> {
        let weights = Self::fields(bytes, &mut Vec::new()).ok().and_then(|mut fields| fields.remove(WEIGHTS));
        let Some(Value::Object(weights)) = weights else { return BTreeMap::new() };
        weights.into_iter().filter_map(|(id, weight)| Some((id, weight_of(&weight)?))).collect()
    }

    /// The fields of a document under their proper names.
    pub fn fields(bytes: &[u8], faults: &mut Vec<String>) -> Result<Map<String, Value>, String> {
        // `quorate put /services/web ''` and tools for ZooKeeper or etcd make such a key as a directory.
        if bytes.trim_ascii().is_empty() {
            return Ok(Map::new());
        }
        Ok(written::normalize(written::object(bytes)?, FIELDS, faults))
    }
}

fn weight_of(value: &Value) -> Option<u16> {
    value.as_str()?.parse().ok().filter(|weight| *weight > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(document: &str) -> (ServiceSettings, String) {
        let (settings, faults) = ServiceSettings::read(document.as_bytes());
        (settings, faults.join("; "))
    }

    #[test]
    fn a_setting_that_cannot_be_read_leaves_the_others_in_force() {
        let (settings, faults) = read(r#"{"protect_share": "x", "dns_ttl_s": "1", "ProtectForS": 60}"#);
        assert_eq!(settings, ServiceSettings { protect_share: 0.5, protect_for_s: 60, dns_ttl_s: 1 });
        assert_eq!(faults, r#"protect_share is "x"; it must be a number"#);
        assert_eq!(read(r#"{"protect_share": 0.8}"#).1, "");
        let (settings, faults) = read("{");
        assert!(settings == ServiceSettings::default() && faults.contains("EOF"), "{faults}");
    }

    #[test]
    fn an_empty_key_has_no_settings_and_no_faults() {
        for empty in ["", "\n"] {
            assert_eq!(read(empty), (ServiceSettings::default(), String::new()));
        }
    }

    #[test]
    fn what_has_no_effect_is_named() {
        let (settings, faults) = read(r#"{"protect_share": 2, "dns_ttl_s": 1000000, "dns_ttl": 7}"#);
        assert_eq!(settings, ServiceSettings { protect_share: 1.0, protect_for_s: 300, dns_ttl_s: 3_600 });
        assert!(faults.contains("dns_ttl is no setting") && faults.contains("at most 1, 86400 and 3600"), "{faults}");
    }
}
