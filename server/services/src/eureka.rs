//! The field `eureka` of an instance: what a client of Eureka's API has said, and the other fields cannot hold.
//!
//! Invariants:
//! - The field counts only at the key that follows from its application and id, like the field `consul`.
//! - Each value fits the types of Eureka's Java client. That client drops a whole list if it cannot read one value.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::document::{Document, Health, text};
use crate::names::InstanceName;
use crate::origin::native_name;

const NAME_BYTES_MAX: usize = 512;
const TEXT_BYTES_MAX: usize = 4_096;
const AMAZON_ENTRIES_MAX: usize = 64;
/// A year. Operators name huge durations for instances that send no heartbeats.
const LEASE_S_MAX: u64 = 365 * 24 * 3_600;

/// In the order of their names, which the hash of a list needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum EurekaStatus {
    Down,
    OutOfService,
    Starting,
    Unknown,
    Up,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EurekaOrigin {
    pub app: String,
    pub id: String,
    pub host_name: String,
    /// It follows from the next two fields, and from the order of their changes.
    pub status: EurekaStatus,
    pub own_status: EurekaStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overridden_status: Option<EurekaStatus>,
    /// The port of the document is the secure one, and `other_port` the plain one. Otherwise it is the reverse.
    pub secure_port_enabled: bool,
    pub plain_port_enabled: bool,
    pub other_port: u16,
    pub renewal_interval_s: i32,
    pub duration_s: i32,
    /// When the client last changed its instance, by its own clock, in ms since 1970. 0: it did not say.
    pub dirty_ms: i64,
    pub country_id: i32,
    /// The metadata of the data centre `Amazon`. `None`: the data centre is `MyOwn`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub amazon: Option<BTreeMap<String, String>>,
    /// Optional fields by their names in Eureka's API, such as `vipAddress`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub texts: BTreeMap<Box<str>, Box<str>>,
}

impl EurekaStatus {
    /// Ignores case.
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Down, Self::OutOfService, Self::Starting, Self::Unknown, Self::Up];
        all.into_iter().find(|status| status.name().eq_ignore_ascii_case(name))
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Down => "DOWN",
            Self::OutOfService => "OUT_OF_SERVICE",
            Self::Starting => "STARTING",
            Self::Unknown => "UNKNOWN",
            Self::Up => "UP",
        }
    }

    /// The status of an instance of any API. It is `Up` exactly if DNS lists the instance.
    pub fn of(document: &Document) -> Self {
        let stored = document.eureka.as_ref().map(|origin| origin.status);
        match document.health() {
            Health::Passing | Health::Warning => Self::Up,
            Health::Critical => stored.filter(|status| *status != Self::Up).unwrap_or(Self::Down),
            Health::Maintenance => Self::OutOfService,
        }
    }
}

impl Default for EurekaOrigin {
    /// The defaults of Eureka's server.
    fn default() -> Self {
        Self {
            app: String::new(),
            id: String::new(),
            host_name: String::new(),
            status: EurekaStatus::Up,
            own_status: EurekaStatus::Up,
            overridden_status: None,
            secure_port_enabled: false,
            plain_port_enabled: true,
            other_port: 7_002,
            renewal_interval_s: 30,
            duration_s: 90,
            dirty_ms: 0,
            country_id: 1,
            amazon: None,
            texts: BTreeMap::new(),
        }
    }
}

impl EurekaOrigin {
    /// `None`: the value is something else, and a rewrite must keep it whole.
    pub fn read(value: &Value) -> Option<Box<Self>> {
        let origin = value.is_object().then(|| Self::deserialize(value).ok())??;
        origin.check().is_ok().then(|| Box::new(origin))
    }

    /// Checks all bounds.
    pub fn check(&self) -> Result<(), String> {
        for (what, name) in [("app", &self.app), ("instanceId", &self.id), ("hostName", &self.host_name)] {
            text(what, name, NAME_BYTES_MAX)?;
            if name.is_empty() {
                return Err(format!("{what} is missing"));
            }
        }
        if self.amazon.as_ref().is_some_and(|entries| entries.len() > AMAZON_ENTRIES_MAX) {
            return Err(format!("dataCenterInfo has more than {AMAZON_ENTRIES_MAX} metadata"));
        }
        self.texts.iter().try_for_each(|(name, value)| text(name, value, TEXT_BYTES_MAX))
    }

    pub fn is_misplaced(&self, name: &InstanceName) -> bool {
        !native_name(&self.app, &self.id).is_ok_and(|own| own == *name)
    }

    /// Whether an override keeps callers away, whatever the instance reports through another API.
    pub fn is_taken_out(&self) -> bool {
        self.overridden_status.is_some_and(|status| status != EurekaStatus::Up)
    }

    /// Eureka's server waits twice the duration. Clients whose duration has no room for lost heartbeats rely on that.
    pub fn lease_ms(&self) -> u64 {
        let [duration, interval] =
            [self.duration_s, self.renewal_interval_s].map(|seconds| u64::try_from(seconds).unwrap_or(0));
        let seconds = if duration < 3 * interval { 2 * duration } else { duration };
        seconds.clamp(1, LEASE_S_MAX) * 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_bytes_do_not_change_and_other_values_stay_whole() {
        let golden = concat!(
            r#"{"app":"WEB","id":"h:web:80","host_name":"h","status":"DOWN","own_status":"DOWN","#,
            r#""overridden_status":"OUT_OF_SERVICE","secure_port_enabled":false,"plain_port_enabled":true,"#,
            r#""other_port":443,"renewal_interval_s":30,"duration_s":90,"dirty_ms":7,"country_id":1,"#,
            r#""amazon":{"instance-id":"i"},"texts":{"vipAddress":"web"}}"#
        );
        for value in [golden, "true", "{}", r#"["a","b","c"]"#, r#"{"app":"a","host_name":"h","id":"i","more":1}"#] {
            let stored = format!(r#"{{"address":"h","port":80,"weight":5,"eureka":{value}}}"#);
            let document = Document::read(stored.as_bytes()).unwrap();
            assert_eq!(document.eureka.is_some(), value == golden);
            assert_eq!(String::from_utf8(document.write().unwrap()).unwrap(), stored);
        }
    }
}
