//! `quorate upgrade finish`: raises the state version, which ends the way back to the previous release.

use clap::Subcommand;
use quorate::{Client, Upgraded};
use quorate_state::versions::first_release;
use serde_json::json;

use super::status::Row;
use crate::failure::Failure;
use crate::output::Output;

pub const EXAMPLES: &str = "\
Restart the members one by one with the new program, and try it. Until the state version rises, the previous release can \
come back in the same way. Exit code 1 if a member holds the version back; nothing changes then. Needs the right `cluster`.

Examples:
  quorate snapshot save before-upgrade.qsnap
  quorate upgrade finish";

#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Raise the state version to that of the new program; older releases cannot come back afterwards
    #[command(after_help = EXAMPLES)]
    Finish,
}

pub async fn run(UpgradeCommand::Finish: UpgradeCommand, client: &Client, output: Output) -> Result<(), Failure> {
    let Upgraded { previous_state_version: before, state_version: now, held_back_by, .. } =
        client.finish_upgrade().await?;
    let obstacles: Vec<_> =
        held_back_by.iter().map(|(member, reason)| json!({"member": member.name, "reason": reason})).collect();
    output.either(
        || match (now > before, held_back_by.is_empty()) {
            (true, _) => format!("the state version has risen from {before} to {now}"),
            (false, true) => format!("the state version is {now} already, the newest that the members know"),
            (false, false) => format!("the state version stays at {now}"),
        },
        || json!({"previous_state_version": before, "state_version": now, "held_back_by": obstacles}),
    )?;
    if held_back_by.is_empty() {
        return Ok(());
    }
    let reasons: Vec<_> = held_back_by.iter().map(|(member, reason)| format!("{} {reason}", member.name)).collect();
    Err(Failure::Failed(format!("the upgrade is not finished:\n  {}", reasons.join("\n  "))))
}

/// A reminder for `status` and `doctor`, if all members know a higher state version than the one in force.
pub fn reminder(rows: &[Row]) -> Option<String> {
    let answers: Vec<_> = rows.iter().filter_map(|row| row.status.as_ref().ok()).collect();
    let in_force = answers.iter().map(|status| status.state_version).max()?;
    let newest = answers.iter().map(|status| status.newest_state_version).min()?;
    (in_force < newest).then(|| {
        format!(
            "the cluster is at state version {in_force}, so release {} can still come back; `quorate upgrade \
             finish` raises it to {newest}, for good",
            first_release(in_force)
        )
    })
}
