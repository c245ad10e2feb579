//! `quorate at`: lists the named clusters, or shows their health.
//!
//! Invariants:
//! - Without `--status`, it needs no cluster, and sends nothing.

mod moves;
mod overview;
pub mod records;

use serde_json::{Value as Json, json};

use crate::clusters::Clusters;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Output, note};
use crate::shared::running::{block_on, until_interrupted};
use crate::target::{Values, has_tls};

pub const EXAMPLES: &str = "\
The names are in ~/.config/quorate/config.toml. Each cluster has the options of the command line:

  [clusters.prod]
  endpoints = [\"10.0.0.1:2379\", \"10.0.0.2:2379\", \"10.0.0.3:2379\"]
  tls-dir = \"prod\"          # ~/.config/quorate/prod has ca.crt, client.crt and client.key

With --status, the exit code is 5 if a cluster has no leader, or does not answer in time. It is 1 if a subtree has moved, and is open in two clusters.

Examples:
  quorate at
  quorate at --status
  quorate --at prod get /config/db/url
  export QUORATE_AT=prod      for all commands of this shell";

#[derive(Debug, clap::Args)]
pub struct AtArgs {
    /// Ask each cluster for its leader, size, alarms and closed subtrees
    #[arg(long)]
    status: bool,
}

pub fn run(args: &AtArgs, global: &Global, output: Output) -> Result<(), Failure> {
    let clusters = Clusters::read()?;
    if args.status && (output.is_json() || !clusters.all.is_empty()) {
        return block_on(until_interrupted(overview::run(&clusters, global.timeout, output)));
    }
    let is_current = |name: &String| global.target.cluster_name() == Some(name);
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
