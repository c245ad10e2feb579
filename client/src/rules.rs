//! Calls for the operators of configuration: rules for subtrees, the list of readers, and the steps of a rollout.
//!
//! The types are the messages of the API. Later versions may add fields, so fill them in with `..Default::default()`.

use std::time::Duration;

pub use quorate_proto::v1::log_response::Event as LogEvent;
pub use quorate_proto::v1::log_response::event::Kind as LogEventKind;
pub use quorate_proto::v1::reader::Presence;
pub use quorate_proto::v1::{
    Budget, Limits, ReadRequest as ReaderState, Reader as ListedReader, ReadersResponse as Readers, Rollout,
    RolloutChange, Rule, Watcher,
};
use quorate_proto::{LeaseId, v1};

use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::kv::KeyEdit;
use crate::types::Header;

/// A new rule counts its keys before the member answers. This is enough for millions of them.
const COUNT_WITHIN: Duration = Duration::from_mins(2);

/// A step of a rollout, for [`Client::offer`].
#[derive(Debug, Clone, Default)]
pub struct Offer {
    /// The edits begin a rollout. A later step has none.
    pub edits: Vec<KeyEdit>,
    /// The names of all readers that get the candidate.
    pub readers: Vec<String>,
    /// A text for people, such as `2 of 3`.
    pub step: String,
    /// Why the rollout is made.
    pub note: String,
}

impl Client {
    /// Creates the rule of a path, or changes the limits that are given. It needs the right `cluster`. Returns the rule,
    /// and how the stored keys violate a new schema.
    pub async fn set_rule(&self, path: impl Into<String>, limits: Limits) -> Result<(Rule, Vec<String>)> {
        // A quick call first, so that an outage does not take the long deadline.
        self.run(v1::ListRulesRequest { after: "0".to_owned(), read: None }, CallOptions::default()).await?;
        let request = v1::SetRuleRequest { id: None, path: path.into(), limits: Some(limits) };
        let deadline = Some(self.state().config.deadline.max(COUNT_WITHIN));
        let answer = self.run(request, CallOptions { deadline, write_id: None }).await?;
        Ok((answer.rule.unwrap_or_default(), answer.violations))
    }

    /// Deletes the rule of a path, with its kept history. It needs the right `cluster`.
    pub async fn delete_rule(&self, path: impl Into<String>) -> Result<()> {
        self.run(v1::DeleteRuleRequest { id: None, path: path.into() }, CallOptions::default()).await.map(drop)
    }

    /// The rules of the subtrees that the caller may read, with their usage. The right `cluster` shows all.
    pub async fn rules(&self) -> Result<Vec<Rule>> {
        self.list_rules(false).await
    }

    /// The same from the state of one member, which may be behind. It needs no quorum.
    pub async fn serializable_rules(&self) -> Result<Vec<Rule>> {
        self.list_rules(true).await
    }

    async fn list_rules(&self, serializable: bool) -> Result<Vec<Rule>> {
        let (mut rules, read) = (Vec::<Rule>::new(), Some(v1::ReadOptions { serializable, min_revision: 0 }));
        loop {
            let after = rules.last().map(|last| last.path.clone()).unwrap_or_default();
            let page = self.run(v1::ListRulesRequest { after, read }, CallOptions::default()).await?;
            rules.extend(page.rules);
            if !page.more {
                return Ok(rules);
            }
        }
    }

    /// Removes the kept changes of a subtree, and all that were kept before them. It needs the right `cluster`.
    pub async fn forget(&self, path: impl Into<String>) -> Result<()> {
        self.run(v1::ForgetRequest { id: None, path: path.into() }, CallOptions::default()).await.map(drop)
    }

    /// The readers, the watchers and the rollouts of a subtree, at all members.
    pub async fn readers(&self, path: impl Into<String>) -> Result<Readers> {
        self.run(v1::ReadersRequest { path: path.into() }, CallOptions::default()).await
    }

    /// Begins a rollout or takes its next step, and returns the id of its candidate. The end of the lease is the rollback.
    pub async fn offer(&self, path: impl Into<String>, lease: LeaseId, offer: Offer) -> Result<u64> {
        let Offer { edits, readers, step, note } = offer;
        let edits = edits.into_iter().map(|edit| edit.0).collect();
        let request =
            v1::OfferRequest { id: None, path: path.into(), lease_id: lease.get(), edits, readers, step, note };
        Ok(self.run(request, CallOptions::default()).await?.candidate_id)
    }

    /// Writes the edits of a rollout. It fails with [`Reason::Precondition`](crate::Reason::Precondition) if that has ended.
    pub async fn finish_rollout(
        &self,
        path: impl Into<String>,
        lease: LeaseId,
        note: impl Into<String>,
    ) -> Result<Header> {
        let request = v1::FinishRequest { id: None, path: path.into(), lease_id: lease.get(), note: note.into() };
        Ok(self.run(request, CallOptions::default()).await?.header.into())
    }

    /// The running rollouts at, below and above a path, with their changes. It leaves out those whose subtree the caller may
    /// not read. Members older than 0.6.0 refuse this call.
    pub async fn rollouts(&self, path: impl Into<String>) -> Result<Vec<Rollout>> {
        Ok(self.run(v1::ListRolloutsRequest { path: path.into() }, CallOptions::default()).await?.rollouts)
    }

    /// Ends a rollout, whose readers then go back. The id 0 means the one that runs at the path. It needs state version 9, and
    /// fails with [`Reason::Precondition`](crate::Reason::Precondition) if the rollout has ended.
    pub async fn abort_rollout(
        &self,
        path: impl Into<String>,
        candidate_id: u64,
        note: impl Into<String>,
    ) -> Result<()> {
        let request = v1::AbortRequest { id: None, path: path.into(), candidate_id, note: note.into(), failed: false };
        self.run(request, CallOptions::default()).await.map(drop)
    }

    /// The same for the program that runs the rollout, after a failed step. The log shows the note as the reason.
    pub async fn fail_rollout(
        &self,
        path: impl Into<String>,
        candidate_id: u64,
        note: impl Into<String>,
    ) -> Result<()> {
        let request = v1::AbortRequest { id: None, path: path.into(), candidate_id, note: note.into(), failed: true };
        self.run(request, CallOptions::default()).await.map(drop)
    }
}
