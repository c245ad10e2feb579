//! `quorate service configure`: shows and changes the settings document at `/services/<service>`.
//!
//! Invariants:
//! - Fields without a flag stay unchanged, including fields that this version does not know.
//! - A concurrent change by another client is never overwritten.
//! - The output shows the settings in force. Other fields of the document are reported as faults.

use std::time::Duration;

use clap::Args;
use quorate::Client;
use quorate_services::{HOSTS_DIRECTORY, ServiceSettings};
use serde_json::{Map, Value as Json, json};

use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
Prints the settings in force. Fields of the document that have no effect are named on stderr.

Examples:
  quorate service configure orders
  quorate service configure orders --protect-share 0.7 --protect-for 10m
  quorate service configure orders --dns-ttl 1s";

#[derive(Debug, Args)]
pub struct ConfigureArgs {
    /// Name of the service
    #[arg(add = candidates::services())]
    pub service: String,
    /// If more than this share of the instances expires at once, keep them, marked as expired (1: never)
    #[arg(long, value_name = "SHARE", value_parser = share)]
    pub protect_share: Option<f64>,
    /// Keep expired instances at most this long
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub protect_for: Option<Duration>,
    /// Time that DNS clients may cache answers
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub dns_ttl: Option<Duration>,
}

pub async fn run(args: ConfigureArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let key = input::path(&format!("/services/{}", args.service)).map_err(Failure::Usage)?;
    if key == HOSTS_DIRECTORY {
        return Err(Failure::Usage(format!("{} is no service; use `quorate host configure`", args.service)));
    }
    let found = client.get(key.as_str()).await?.kv;
    let mut faults = Vec::new();
    let mut document = match &found {
        Some(kv) => ServiceSettings::fields(&kv.value, &mut faults).map_err(|reason| {
            Failure::Failed(format!(
                "{key} is not a settings document ({reason}); write a valid one, or delete the key"
            ))
        })?,
        None => Map::new(),
    };
    let changes = changes(&args);
    if !changes.is_empty() {
        document.extend(changes);
        let put = client.put(key.as_str(), Json::Object(document.clone()).to_string());
        let put = match &found {
            Some(kv) => put.expect_revision(kv.mod_revision),
            None => put.expect_absent(),
        };
        put.await?;
    }
    let text = Json::Object(document.clone()).to_string();
    let ((settings, others), weights) =
        (ServiceSettings::read(text.as_bytes()), ServiceSettings::weights(text.as_bytes()));
    faults.extend(others);
    if output.is_json() {
        let ServiceSettings { protect_share, protect_for_s, dns_ttl_s } = settings;
        return output.json(&json!({
            "protect_share": protect_share, "protect_for_s": protect_for_s, "dns_ttl_s": dns_ttl_s, "faults": faults,
            "weights": weights,
        }));
    }
    for fault in &faults {
        note(&printable(fault.as_bytes()));
    }
    let line = |name: &str, value: String| {
        let source = if document.contains_key(name) { "" } else { " (default)" };
        output.line(&format!("{name} = {value}{source}"))
    };
    line("protect_share", settings.protect_share.to_string())?;
    line("protect_for_s", settings.protect_for_s.to_string())?;
    line("dns_ttl_s", settings.dns_ttl_s.to_string())?;
    weights.iter().try_for_each(|(id, weight)| output.line(&format!("weights.{} = {weight}", printable(id.as_bytes()))))
}

fn changes(args: &ConfigureArgs) -> Map<String, Json> {
    let mut changes = Map::new();
    let mut set = |name: &str, value: Option<Json>| {
        if let Some(value) = value {
            changes.insert(name.to_owned(), value);
        }
    };
    set("protect_share", args.protect_share.map(Json::from));
    set("protect_for_s", args.protect_for.map(|time| time.as_secs().into()));
    set("dns_ttl_s", args.dns_ttl.map(|time| time.as_secs().into()));
    changes
}

/// Parses a duration of whole seconds.
fn seconds(text: &str) -> Result<Duration, String> {
    let duration = input::duration(text)?;
    if duration.subsec_nanos() == 0 { Ok(duration) } else { Err("the setting needs whole seconds".to_owned()) }
}

fn share(text: &str) -> Result<f64, String> {
    let share: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    if (0.0..=1.0).contains(&share) { Ok(share) } else { Err("a share is from 0 to 1".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_named_changes() {
        let args = ConfigureArgs {
            service: "orders".to_owned(),
            protect_share: Some(0.7),
            protect_for: None,
            dns_ttl: Some(Duration::from_secs(1)),
        };
        assert_eq!(Json::Object(changes(&args)), serde_json::json!({"protect_share": 0.7, "dns_ttl_s": 1}));
    }

    #[test]
    fn what_cannot_be_kept_is_refused() {
        assert_eq!(seconds("2m"), Ok(Duration::from_mins(2)));
        assert!(seconds("500ms").is_err() && seconds("1.5s").is_err());
    }

    #[test]
    fn a_share_is_from_0_to_1() {
        assert_eq!(share("0.7"), Ok(0.7));
        for wrong in ["2", "-0.1", "NaN", "x"] {
            assert!(share(wrong).is_err(), "{wrong}");
        }
    }
}
