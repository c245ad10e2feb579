//! `quorate doctor`: examines all members, and says what is wrong and what to do.
//!
//! Invariants:
//! - It changes nothing. Without a quorum, it leaves out only the rules, the services and the issuers.
//! - The exit code is 0 only if nothing was found.

mod findings;
mod production;

use std::time::Duration;

use clap::Args;
use quorate::{Client, Issuer};
use quorate_base::runtime::wall_clock::unix_ms;
use quorate_state::restore::FIRST_LONG_REVISION;
use serde_json::{Value as Json, json};

use super::status::{self, Row};
use crate::commands::security::issuer;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::input;
use crate::output::{Output, note, printable};
use findings::{Answer, Examined, Facts};

pub const EXAMPLES: &str = "\
Checks the quorum, elections, disks, free space, clocks, versions, certificates, backups, watches and services. Exit code 0: nothing was \
found; 1: something needs attention; 5: the cluster has no quorum. The disks are measured only for a caller with the \
right `cluster`. A caller with the role root also sees the issuers of JWTs, and the age of their keys.

Examples:
  quorate doctor
  quorate doctor --quiet          for cron: prints nothing while all is well
  quorate doctor --production --skip no_standby    also the checklist for production, without one of its items";

/// The list of services needs a quorum, which a member that still knows a leader may just have lost.
const SERVICES_DEADLINE: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Print only problems
    #[arg(long, short)]
    pub quiet: bool,
    /// Also check the list in docs/operate/production.md; needs the right `cluster`
    #[arg(long)]
    pub production: bool,
    /// Leave out the items of that list with these names
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', requires = "production")]
    pub skip: Vec<String>,
    /// A disk is slow if it needs this long to write and sync one page
    #[arg(long, value_name = "DURATION", default_value = "25ms", value_parser = input::duration)]
    pub slow_disk: Duration,
    /// The clocks of two members may differ by this much
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = input::duration)]
    pub clock_difference: Duration,
}

pub async fn run(args: DoctorArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    let rows = status::of_members(&client, connection, false).await;
    let mut members = Vec::new();
    // One after the other, because members may share a disk.
    for row in &rows {
        members.push(Examined { name: row.label(), answer: examine(&client, row, args.quiet).await });
    }
    let mut findings = findings::of(&members, args.slow_disk, args.clock_difference);
    let mut issuers = None;
    // A login would wait for a leader. A missing right or an older member only hides the rules, services and issuers.
    if rows.iter().any(|row| row.status.as_ref().is_ok_and(|status| status.leader.is_some())) {
        findings.extend(findings::of_rules(&client.serializable_rules().await.unwrap_or_default()));
        let services = client.services().deadline(SERVICES_DEADLINE).await.unwrap_or_default();
        let protected = crate::commands::jobs::service::protected_among(&services, &client).await.unwrap_or_default();
        findings.extend(protected.iter().map(|service| findings::of_protection(service)));
        // A failing fetch is an alarm of the leader, so it is among the findings for each caller.
        issuers = tokio::time::timeout(SERVICES_DEADLINE, client.auth().issuers()).await.ok().and_then(Result::ok);
    }
    if args.production {
        findings.extend(production::gaps(&client, &rows, &args.skip, !output.is_json()).await);
    }
    if output.is_json() {
        let findings: Vec<_> = findings.iter().map(findings::Finding::json).collect();
        let issuers: Option<Json> = issuers.as_ref().map(|issuers| issuers.iter().map(issuer::json_of).collect());
        output.json(&json!({"members": members.len(), "findings": findings, "issuers": issuers}))?;
    } else if findings.is_empty() && !args.quiet {
        output.line(&findings::all_well(&members))?;
    } else {
        findings.iter().try_for_each(|finding| output.line(&finding.to_string()))?;
    }
    if !output.is_json() && !args.quiet {
        issuers.iter().flatten().try_for_each(|issuer| output.line(&issuer_line(issuer)))?;
        // This is no finding, because an operator may try a release for weeks.
        super::upgrade::reminder(&rows).inspect(|text| note(text));
        // Nor is this one, because the cluster may belong to that client alone.
        if rows.iter().any(|row| row.status.as_ref().is_ok_and(|status| status.compacted_by_client)) {
            note(
                "a client has compacted history within the last hour, which ends `history` and `revert` for all keys; a \
                 Kubernetes API server does so every five minutes. If others share this cluster, set history-age-min-s",
            );
        }
        // Nor is this one, because most programs are fine with it, and revisions never fall.
        if rows.iter().any(|row| row.status.as_ref().is_ok_and(|status| status.header.revision >= FIRST_LONG_REVISION))
        {
            note(&format!(
                "revisions have more than 14 digits, so programs in Lua, such as APISIX, miss changes; give them a new \
                 cluster. Set revision-above = {FIRST_LONG_REVISION} at these members, so that a restore of an older backup \
                 keeps the tokens growing"
            ));
        }
    }
    status::verdict(&rows)?;
    match findings.len() {
        0 => Ok(()),
        1 => Err(Failure::Failed("1 problem was found".to_owned())),
        count => Err(Failure::Failed(format!("{count} problems were found"))),
    }
}

fn issuer_line(issuer: &Issuer) -> String {
    format!("issuer {}: {}", printable(issuer.name.as_bytes()), issuer::keys_text(issuer))
}

async fn examine(client: &Client, row: &Row, quiet: bool) -> Answer {
    let first = row.status.as_ref().map_err(ToString::to_string)?;
    let facts = Facts::from(first.clone());
    let sync = client.measure_disk(&row.endpoint).await;
    let (sync, disk_error) = match sync {
        Ok(took) => (Some(took), None),
        Err(error) if findings::is_about_the_caller(&error, facts.has_leader) => {
            if !quiet {
                note(&format!("the disk of {} was not measured: {error}", row.label()));
            }
            (None, None)
        }
        Err(error) => (None, Some(error.to_string())),
    };
    // The connection is open now, so the round trip is short and says much about the member's clock.
    let sent_ms = unix_ms();
    let status = client.status_of(&row.endpoint).await.map_err(|error| error.to_string())?;
    let clock_ahead_ms = status.now_unix_ms.map(|clock| (clock - unix_ms(), clock - sent_ms));
    // A watch that has just reconnected reads history for a moment.
    let slow_watches = first.slow_watches.min(status.slow_watches);
    // All members gave their first status at the same time, so only these can be compared.
    Ok(Facts { slow_watches, sync, disk_error, clock_ahead_ms, ..facts })
}
