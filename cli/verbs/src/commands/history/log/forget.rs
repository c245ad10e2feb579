//! `quorate log --forget`: removes the changes of a path from the history that rules keep.
//!
//! Invariants:
//! - The command names each rule that still keeps the path.

use quorate::rules::{Rule, RuleList};
use quorate::{Access, Client, Grant, KeySet};
use quorate_state::rules::overlap;
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::shared::authors::name_of;
use crate::{floor, input};

pub async fn run(key: &[u8], client: &Client, output: Output) -> Result<(), Failure> {
    let path = str::from_utf8(key).map_err(|error| error.to_string()).and_then(input::directory);
    let path = path.map_err(|cause| Failure::Usage(format!("--forget needs a path: {cause}")))?;
    let shown = printable(path.as_bytes());
    // An older cluster would also remove the history of other paths.
    floor::require(client).await?;
    let RuleList { rules: mut keeping, caller_is_team, .. } = client.rule_list().await?;
    keeping.retain(|rule| rule.limits.as_ref().is_some_and(|limits| limits.keep() > 0));
    keeping.retain(|rule| overlap(rule.path.as_bytes(), path.as_bytes()));
    client.forget(&path).await?;
    let mut others = Vec::new();
    for rule in keeping.iter().filter(|_| caller_is_team) {
        if !may_change(rule, client).await {
            note(&format!("{} still keeps changes of {shown}; ask the operator to run this command", name_of(rule)));
            others.push(json!({"path": rule.path, "team": rule.team}));
        }
    }
    note("a rule keeps a present value when it is replaced, so delete or overwrite a secret before --forget");
    note("change a leaked secret: the history until the next compaction, the Raft log and backups have it in clear");
    let whose = if others.is_empty() { "" } else { " of yours" };
    output.either(
        || format!("no rule{whose} keeps changes of {shown} now"),
        || json!({"path": path, "forgotten": true, "still_kept_by": Json::from(others)}),
    )
}

/// Whether a team may change the rule. If the member does not answer, a needless warning does less harm than none.
async fn may_change(rule: &Rule, client: &Client) -> bool {
    let keys = if rule.path == "/" { KeySet::prefix("/") } else { KeySet::subtree(rule.path.clone()) };
    rule.team && client.auth().can("", Grant::keys(Access::ReadWrite, keys)).await.is_ok_and(|it| it.allowed)
}
