//! `quorate at --status`: the health of all named clusters, and the moves between them that are no longer safe.
//!
//! Invariants:
//! - All clusters are asked at once, each with its own credentials. One that does not answer has a row too.
//! - A cluster whose rules do not arrive counts as one that does not serve, because its moves are unknown.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use quorate::Status;
use quorate::rules::{Rule, RuleList};
use quorate_base::runbook::split_alarm;
use serde_json::{Value as Json, json};

use super::moves::{self, MoveFindings};
use super::records;
use crate::clusters::Clusters;
use crate::commands::operators::status::{self, PATIENCE, Row};
use crate::failure::Failure;
use crate::output::{Output, byte_count, note, printable, without_controls};

/// The answers of one cluster.
struct ClusterView<'a> {
    name: &'a str,
    rows: Vec<Row>,
    /// Why the cluster does not serve.
    failure: Option<Failure>,
    /// `None`: the cluster does not answer, or hides the rules of others.
    rules: Option<RuleList>,
}

pub async fn run(clusters: &Clusters, timeout: Duration, output: Output) -> Result<(), Failure> {
    let views = join_all(clusters.all.keys().map(|name| ClusterView::ask(name, timeout))).await;
    let answered: Vec<_> = views.iter().filter_map(|view| Some((view.name, view.rules.as_ref()?))).collect();
    let MoveFindings { dangers, mut notes } = moves::check(&answered);
    for view in &views {
        notes.extend(view.failure.iter().map(|failure| format!("{}: {failure}", view.name)));
        notes.extend(view.alarms().iter().map(|alarm| format!("{}: {alarm}", view.name)));
        if view.rules.is_none() && view.failure.is_none() {
            notes.push(format!(
                "{}: its moves were not checked; that needs a login with the right `cluster`",
                view.name
            ));
        }
    }
    if output.is_json() {
        let clusters: Json = views.iter().map(ClusterView::json).collect();
        output.json(&json!({"clusters": clusters, "unsafe_moves": dangers, "notes": notes}))?;
    } else {
        let headers = ["NAME", "LEADER", "MEMBERS", "KEYS", "SIZE", "ALARMS", "CLOSED"];
        output.table(&headers, &views.iter().map(ClusterView::cells).collect::<Vec<_>>())?;
        for text in &notes {
            note(&without_controls(text));
        }
    }
    let down: Vec<&str> = views.iter().filter(|view| view.failure.is_some()).map(|view| view.name).collect();
    match (&dangers[..], &down[..]) {
        ([], []) => Ok(()),
        ([], _) => Err(Failure::Unavailable(format!("these clusters do not serve: {}", down.join(", ")))),
        _ => Err(Failure::Failed(dangers.join("\n"))),
    }
}

impl<'a> ClusterView<'a> {
    async fn ask(name: &'a str, timeout: Duration) -> Self {
        // The rules need a quorum, so they get the whole time.
        let connected = records::connect(name, timeout).and_then(|whole| {
            let short = whole.within(timeout.min(PATIENCE));
            Ok((whole.client()?, short.client()?, short))
        });
        let (patient, client, connection) = match connected {
            Ok(connected) => connected,
            Err(failure) => return Self { name, rows: Vec::new(), failure: Some(failure), rules: None },
        };
        let rows = status::of_members(&client, &connection, false).await;
        let rules = match status::verdict(&rows) {
            Ok(()) => readable(patient.rule_list().await.map_err(Failure::from)),
            Err(failure) => Err(failure),
        };
        match rules {
            Ok(rules) => Self { name, rows, failure: None, rules },
            Err(failure) => Self { name, rows, failure: Some(failure), rules: None },
        }
    }

    fn answers(&self) -> impl Iterator<Item = &Status> {
        self.rows.iter().filter_map(|row| row.status.as_ref().ok())
    }

    /// The status of the member that has applied most.
    fn newest(&self) -> Option<&Status> {
        self.answers().max_by_key(|status| status.applied_index)
    }

    fn leader(&self) -> Option<String> {
        let id = self.answers().filter(|it| it.leader.is_some()).max_by_key(|it| it.header.raft_term)?.leader?;
        Some(
            self.answers()
                .find(|it| it.member.id == Some(id))
                .map_or_else(|| id.to_string(), |it| it.member.name.clone()),
        )
    }

    fn alarms(&self) -> BTreeSet<String> {
        self.answers().flat_map(|status| &status.alarms).map(|alarm| split_alarm(alarm).0.to_owned()).collect()
    }

    fn closed(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().flat_map(|list| &list.rules).filter(|rule| rule.close.is_some())
    }

    fn cells(&self) -> Vec<String> {
        let Some(status) = self.newest() else { return vec![self.name.to_owned(), "no answer".to_owned()] };
        let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
        let closed: Vec<String> = self.closed().map(|rule| printable(rule.path.as_bytes())).collect();
        vec![
            self.name.to_owned(),
            self.leader().map_or_else(|| "none".to_owned(), |name| printable(name.as_bytes())),
            format!("{} of {}", self.answers().count(), self.rows.len()),
            status.keys.to_string(),
            byte_count(status.store_bytes),
            or_dash(Some(self.alarms().len()).filter(|it| *it > 0).map(|it| it.to_string()).unwrap_or_default()),
            if self.rules.is_some() { or_dash(closed.join(", ")) } else { "?".to_owned() },
        ]
    }

    fn json(&self) -> Json {
        let closed = self.rules.as_ref().map(|_| self.closed().map(|rule| &rule.path).collect::<Vec<_>>());
        json!({
            "name": self.name, "leader": self.leader(), "members": self.rows.len(), "answering": self.answers().count(),
            "keys": self.newest().map(|it| it.keys), "store_bytes": self.newest().map(|it| it.store_bytes),
            "alarms": self.alarms(), "closed": closed, "error": self.failure.as_ref().map(ToString::to_string),
        })
    }
}

/// `None`: the login may not see all rules.
fn readable(answer: Result<RuleList, Failure>) -> Result<Option<RuleList>, Failure> {
    match answer {
        Ok(list) => Ok(Some(list).filter(|list| !list.caller_is_team)),
        Err(Failure::Denied(_)) => Ok(None),
        Err(failure) => Err(Failure::Unavailable(format!("its moves were not checked: {failure}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_right_excuses_missing_rules() {
        assert!(matches!(readable(Err(Failure::Denied("no login".to_owned()))), Ok(None)));
        let slow = readable(Err(Failure::Unavailable("no answer within 1 s".to_owned())));
        assert!(matches!(slow, Err(Failure::Unavailable(text)) if text.ends_with("no answer within 1 s")));
    }
}
