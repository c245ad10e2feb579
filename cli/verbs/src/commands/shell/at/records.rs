//! What the named clusters know of their moves.
//!
//! Invariants:
//! - A cluster that gives no answer is named, because its moves are missing from the result.

use std::time::Duration;

use futures::future::join_all;
use quorate::rules::{self, Rule, RuleList};
use quorate_state::rules::{Arrival, Close, MoveRecord, MoveRecords, OtherCluster};

use crate::clusters::Clusters;
use crate::commands::operators::status::PATIENCE;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::note;
use crate::shared::running::block_on;
use crate::target::{TargetArgs, Values};

/// The evidence for a restore. It never fails, because a restore must work while other clusters are down.
pub fn of_named_clusters() -> Vec<MoveRecords> {
    let ask_all = |clusters: Clusters| {
        block_on(async {
            let answers = join_all(clusters.all.keys().map(|name| ask(name))).await;
            let silent = clusters.all.keys().zip(&answers).filter(|(_, answer)| answer.is_err());
            let silent: Vec<&str> = silent.map(|(name, _)| name.as_str()).collect();
            if !silent.is_empty() {
                note(&format!(
                    "these named clusters gave no answer: {}. If a subtree has moved to one of them, run `quorate at \
                     --status` before programs connect",
                    silent.join(", ")
                ));
            }
            Ok(answers.into_iter().flatten().collect())
        })
    };
    Clusters::read().and_then(ask_all).unwrap_or_else(|failure| {
        note(&format!("the named clusters were not asked for their moves: {failure}"));
        Vec::new()
    })
}

async fn ask(name: &str) -> Result<MoveRecords, Failure> {
    Ok(of(name, &connect(name, PATIENCE)?.client()?.rule_list().await?))
}

pub(super) fn connect(name: &str, timeout: Duration) -> Result<Connection, Failure> {
    Connection::unattended(&TargetArgs { flags: [("at", name.to_owned())].into(), variables: Values::new() }, timeout)
}

pub fn of(name: &str, list: &RuleList) -> MoveRecords {
    let records = list.rules.iter().map(|rule| (rule.path.clone().into(), record(rule)));
    let paths = records.filter(|(_, record)| *record != MoveRecord::default()).collect();
    MoveRecords { cluster: OtherCluster { id: list.origin_id, name: name.to_owned() }, revision: list.revision, paths }
}

fn record(rule: &Rule) -> MoveRecord {
    let cluster = |other: &rules::OtherCluster| OtherCluster { id: other.id, name: other.name.clone() };
    let close = rule.close.as_ref().map(|close| Close {
        id: close.id,
        note: close.note.clone(),
        destination: close.destination.as_ref().map(cluster),
        is_confirmed: close.confirmed,
    });
    let arrival = rule.arrival.as_ref().and_then(|arrival| {
        Some(Arrival {
            source: cluster(arrival.source.as_ref()?),
            close_id: arrival.close_id,
            is_complete: arrival.complete,
        })
    });
    MoveRecord { close, arrival }
}
