//! The checklist of `docs/operate/production.md`. Each member judges its own settings, and this file the cluster as a whole.
//!
//! Invariants:
//! - A member that cannot be asked is a finding. So success means that each item was checked.

use std::collections::{BTreeMap, BTreeSet};

use quorate::{Client, Status};

use super::findings::Finding;
use crate::commands::operators::status::Row;
use crate::commands::operators::upgrade;

/// The section that explains each item.
const CHECKLIST: &str = "docs/operate/production.md#going-to-production";

/// The open items, except those in `skipped`. For people, members with the same item share a line, which ends with its name.
pub async fn gaps(client: &Client, rows: &[Row], skipped: &[String], for_people: bool) -> Vec<Finding> {
    let statuses: Vec<&Status> = rows.iter().filter_map(|row| row.status.as_ref().ok()).collect();
    let of_cluster = of_cluster(&statuses, rows.len()).into_iter().map(|(kind, text)| (kind, text.to_owned()));
    let unfinished = upgrade::reminder(rows).map(|text| ("unfinished_upgrade", text));
    let mut findings: Vec<_> =
        of_cluster.chain(unfinished).map(|(kind, text)| Finding::new(kind, text, CHECKLIST)).collect();
    let mut members_by_gap = BTreeMap::<(String, String), Vec<String>>::new();
    for row in rows.iter().filter(|row| row.status.is_ok()) {
        let unchecked = |error| [("unchecked".to_owned(), format!("the settings were not checked: {error}"))].into();
        for gap in client.checklist_of(&row.endpoint).await.unwrap_or_else(unchecked) {
            members_by_gap.entry(gap).or_default().push(row.label());
        }
    }
    for ((kind, problem), members) in members_by_gap {
        let members = if for_people { vec![members.join(", ")] } else { members };
        let of = |member| Finding { member: Some(member), ..Finding::new(&kind, problem.clone(), CHECKLIST) };
        findings.extend(members.into_iter().map(of));
    }
    findings.retain(|finding| skipped.iter().all(|kind| kind.trim().replace('-', "_") != finding.kind));
    for finding in findings.iter_mut().filter(|_| for_people) {
        finding.problem = format!("{} [{}]", finding.problem, finding.kind);
    }
    findings
}

fn of_cluster(statuses: &[&Status], members: usize) -> Vec<(&'static str, &'static str)> {
    let voters: Vec<_> = statuses.iter().filter(|status| !status.learner).collect();
    let hosts: BTreeSet<&str> = voters.iter().map(|voter| host_of(&voter.member.peer_address)).collect();
    let items = [
        (
            "few_voters",
            statuses.iter().any(|it| it.voters < 3),
            "the cluster survives no failure; run three or five voters",
        ),
        ("shared_machine", hosts.len() < voters.len(), "voters have the same host; give each a machine of its own"),
        (
            "no_standby",
            // A member that does not answer may be the standby, and is a finding already.
            statuses.len() == members && statuses.iter().all(|status| !status.observer),
            "there is no observer; run one in another region, as the standby",
        ),
    ];
    items.into_iter().filter(|(_, is_open, _)| *is_open).map(|(kind, _, text)| (kind, text)).collect()
}

/// All loopback addresses are one host.
fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    if host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback()) { "localhost" } else { host }
}
