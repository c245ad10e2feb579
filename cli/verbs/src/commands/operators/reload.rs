//! `quorate reload`: makes members read their settings again.
//!
//! Invariants:
//! - A member that fails does not keep the others from their reload.

use clap::Args;
use serde_json::json;

use super::status;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::Output;

pub const EXAMPLES: &str = "\
Each member reads its own settings file, as after SIGHUP. It applies the settings of the log, traces, backups and the \
quota, and names the other changes, which need a restart. A file with an error changes nothing.

Examples:
  quorate reload
  quorate reload --only-endpoints --endpoints 10.0.0.7:2379";

#[derive(Debug, Args)]
pub struct ReloadArgs {
    /// Reload only the members in --endpoints
    #[arg(long)]
    pub only_endpoints: bool,
}

pub async fn run(args: ReloadArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    let (mut lines, mut members, mut failure) = (Vec::new(), Vec::new(), None);
    for row in status::of_members(&client, connection, args.only_endpoints).await {
        let name = row.label();
        let reloaded = match row.status {
            Ok(_) => client.reload(&row.endpoint).await.map_err(Failure::from),
            Err(silent) => Err(silent),
        };
        match reloaded {
            Ok(done) => {
                let list = |names: &[String]| if names.is_empty() { "nothing".to_owned() } else { names.join(", ") };
                let waiting = if done.need_restart.is_empty() {
                    String::new()
                } else {
                    format!("; restart it for {}", list(&done.need_restart))
                };
                lines.push(format!("{name}: changed {}{waiting}", list(&done.applied)));
                members.push(json!({"name": name, "applied": done.applied, "need_restart": done.need_restart}));
            }
            Err(error) => {
                lines.push(format!("{name}: not reloaded"));
                members.push(json!({"name": name, "error": error.to_string()}));
                if let Some(earlier) = failure.replace(error) {
                    crate::output::note(&earlier.to_string());
                }
            }
        }
    }
    output.either(|| lines.join("\n"), || json!({"members": members}))?;
    failure.map_or(Ok(()), Err)
}
