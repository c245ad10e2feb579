//! `quorate at`: lists the named clusters.
//!
//! Invariants:
//! - It needs no cluster, and sends nothing.

use serde_json::{Value as Json, json};

use crate::clusters::Clusters;
use crate::failure::Failure;
use crate::output::{Output, note};
use crate::target::{TargetArgs, Values, has_tls};

pub const EXAMPLES: &str = "\
The names are in ~/.config/quorate/config.toml. Each cluster has the options of the command line:

  [clusters.prod]
  endpoints = [\"10.0.0.1:2379\", \"10.0.0.2:2379\", \"10.0.0.3:2379\"]
  tls-dir = \"prod\"          # ~/.config/quorate/prod has ca.crt, client.crt and client.key

Examples:
  quorate at
  quorate --at prod get /config/db/url
  export QUORATE_AT=prod      for all commands of this shell";

pub fn run(target: &TargetArgs, output: Output) -> Result<(), Failure> {
    let clusters = Clusters::read()?;
    let is_current = |name: &String| target.cluster_name() == Some(name);
    if output.is_json() {
        let each = |(name, values): (&String, &Values)| -> Json {
            let endpoints: Vec<&str> = values["endpoints"].split(',').collect();
            json!({"name": name, "endpoints": endpoints, "tls": has_tls(values), "current": is_current(name)})
        };
        let all: Vec<Json> = clusters.all.iter().map(each).collect();
        return output.json(&json!({"file": clusters.file.display().to_string(), "clusters": all}));
    }
    if clusters.all.is_empty() {
        note(&format!("{} names no cluster yet; `quorate at --help` shows an example", clusters.file.display()));
        return Ok(());
    }
    let row = |(name, values): (&String, &Values)| {
        let text = |is_so| if is_so { "yes".to_owned() } else { "-".to_owned() };
        vec![name.clone(), text(is_current(name)), text(has_tls(values)), values["endpoints"].clone()]
    };
    let rows: Vec<Vec<String>> = clusters.all.iter().map(row).collect();
    output.table(&["NAME", "CURRENT", "TLS", "ENDPOINTS"], &rows)
}
