//! What a move owes to the instances of its subtree. They register again at the destination.
//!
//! Invariants:
//! - The maintenance of an instance is at the destination before the subtree opens. So the instance gets no calls there.
//! - Only the source can decrypt the query of a check. No program registers a permanent instance again, so the operator
//!   must accept the loss of such a query before the first change.

use std::time::Duration;

use quorate::KeyValue;
use quorate_services::maintenance::AWAY_MAX_MS;
use quorate_services::names::{MAINTENANCE_PREFIX, ROOT};
use quorate_state::rules::{covers, overlap};

use super::SubtreeMove;
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::shared::writer::subtree::counted;

/// A refusal names this many instances.
const NAMED_MAX: usize = 20;

impl SubtreeMove {
    pub(super) async fn check_queries(&self) -> Result<(), Failure> {
        let path = self.args.path.as_bytes();
        let prefix = if covers(path, ROOT.as_bytes()) { ROOT } else { &self.args.path };
        let mut found = self.of_discovery(prefix).await?;
        found.retain(|kv| {
            let is_instance = covers(path, &kv.key) && covers(ROOT.as_bytes(), &kv.key);
            is_instance
                && kv.lease.is_none()
                && serde_json::from_slice(&kv.value).is_ok_and(|it| has_encrypted_query(&it))
        });
        if found.is_empty() {
            return Ok(());
        }
        let names: Vec<String> = found.iter().take(NAMED_MAX).map(|kv| printable(&kv.key)).collect();
        let (from, count) = (&self.source.cluster.name, counted(found.len(), "permanent instance"));
        let fault = format!("only {from} can read the query in the URL of a check of {count}: {}", names.join(", "));
        if self.args.accept_loss {
            note(&format!("{fault}; register each here again with its whole URL"));
            return Ok(());
        }
        Err(Failure::Precondition(format!(
            "{fault}. This cluster could not probe such an instance. Find the whole URLs, add --accept-loss, and register each \
             here again after the move"
        )))
    }

    /// The records of the source for the instances of the subtree that are in maintenance.
    pub(super) async fn maintenance(&self) -> Result<Vec<KeyValue>, Failure> {
        let mut records = self.of_discovery(MAINTENANCE_PREFIX).await?;
        records.retain(|record| {
            let name = record.key.strip_prefix(MAINTENANCE_PREFIX.as_bytes()).unwrap_or_default();
            covers(self.args.path.as_bytes(), &[ROOT.as_bytes(), b"/", name].concat())
        });
        Ok(records)
    }

    pub(super) async fn copy_maintenance(&self) -> Result<usize, Failure> {
        let records = self.maintenance().await?;
        for KeyValue { key, value, .. } in &records {
            let put = self.here.client.put(key.clone(), value.clone()).ttl(Duration::from_millis(AWAY_MAX_MS));
            put.await.map_err(|error| self.here.failure(error))?;
        }
        Ok(records.len())
    }

    /// The keys of the source with a prefix, or none if the subtree has no services.
    async fn of_discovery(&self, prefix: &str) -> Result<Vec<KeyValue>, Failure> {
        if !overlap(self.args.path.as_bytes(), ROOT.as_bytes()) {
            return Ok(Vec::new());
        }
        Ok(self.source.client.prefix(prefix).await.map_err(|error| self.source.failure(error))?.kvs)
    }
}

fn has_encrypted_query(document: &serde_json::Value) -> bool {
    let mut checks = document["checks"].as_array().into_iter().flatten();
    checks.any(|check| check["encrypted_query"].as_str().is_some_and(|query| !query.is_empty()))
}
