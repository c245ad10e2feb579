//! Calls for the operators of configuration: rules for subtrees, the list of readers, and the steps of a rollout.
//!
//! The types are the messages of the API. Later versions may add fields, so fill them in with `..Default::default()`.

use std::time::Duration;

pub use quorate_proto::v1::log_response::Event as LogEvent;
pub use quorate_proto::v1::log_response::event::Kind as LogEventKind;
pub use quorate_proto::v1::reader::Presence;
pub use quorate_proto::v1::{
    Budget, Limits, OtherCluster, ReadRequest as ReaderState, Reader as ListedReader, ReadersResponse as Readers,
    Rollout, RolloutChange, Rule, RuleArrival, RuleClose, RuleViolation, Watcher,
};
use quorate_proto::{LeaseId, Revision, v1};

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

/// How a rule is changed, for [`Client::set_rule_with`], [`Client::try_rule`] and [`Client::delete_rule_with`].
#[derive(Debug, Clone, Default)]
pub struct RuleOptions {
    /// Means the rule of a team, even if the caller has the right `cluster`. Members older than 0.6.0 ignore it.
    pub team: bool,
    /// Why the rule is changed, in at most 256 bytes. Members older than 0.6.0 ignore it.
    pub note: String,
    /// A delete fails with [`Reason::Precondition`](crate::Reason::Precondition) if the rule has a freeze. Members older
    /// than 0.6.0 ignore it.
    pub unless_frozen: bool,
}

/// The answer of [`Client::rule_list`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RuleList {
    /// In byte order of their paths. The operator's rule of a path comes before the team's.
    pub rules: Vec<Rule>,
    /// The caller lacks the right `cluster`, so it can change only the rules of teams.
    pub caller_is_team: bool,
    /// The id with which the cluster was founded. A recovery keeps it.
    pub origin_id: u64,
    /// The revision of the store when the last rule was read.
    pub revision: Revision,
}

impl Client {
    /// Creates the rule of a path, or changes the limits that are given. Returns the rule, and how the stored keys violate
    /// a new schema.
    ///
    /// A caller with the right `cluster` changes the operator's rule. Any other caller changes the team's rule. It needs
    /// [`Grant::Rules`](crate::Grant::Rules), and the rights to read and write the subtree.
    pub async fn set_rule(&self, path: impl Into<String>, limits: Limits) -> Result<(Rule, Vec<String>)> {
        self.set_rule_with(path, limits, RuleOptions::default()).await
    }

    /// The same with a note, or for the rule of a team.
    pub async fn set_rule_with(
        &self,
        path: impl Into<String>,
        limits: Limits,
        options: RuleOptions,
    ) -> Result<(Rule, Vec<String>)> {
        let RuleOptions { team, note, .. } = options;
        self.check_quorum().await?;
        let request = v1::SetRuleRequest { id: None, path: path.into(), limits: Some(limits), team, note };
        let answer = self.run(request, self.long_call()).await?;
        Ok((answer.rule.unwrap_or_default(), answer.violations))
    }

    /// Fails as [`Client::set_rule_with`] would, and changes nothing. Returns how the stored keys violate the schema.
    pub async fn try_rule(&self, path: impl Into<String>, limits: Limits, options: RuleOptions) -> Result<Vec<String>> {
        self.check_quorum().await?;
        let request = v1::TryRuleRequest { path: path.into(), limits: Some(limits), team: options.team };
        Ok(self.run(request, self.long_call()).await?.violations)
    }

    /// Deletes the caller's kind of rule of a path, with its kept history. It needs the same rights as [`Client::set_rule`].
    pub async fn delete_rule(&self, path: impl Into<String>) -> Result<()> {
        self.delete_rule_with(path, RuleOptions::default()).await
    }

    /// The same with a note, for the rule of a team, or only without a freeze.
    pub async fn delete_rule_with(&self, path: impl Into<String>, options: RuleOptions) -> Result<()> {
        let RuleOptions { team, note, unless_frozen } = options;
        let request = v1::DeleteRuleRequest { id: None, path: path.into(), team, note, unless_frozen };
        self.run(request, CallOptions::default()).await.map(drop)
    }

    /// Refuses each change and each new holder in a subtree, until [`Client::open_subtree`]. Reads, renewals and releases go
    /// on. Each refusal shows the note. It needs the right `cluster`.
    pub async fn close_subtree(&self, path: impl Into<String>, note: impl Into<String>) -> Result<Rule> {
        self.check_quorum().await?;
        let request = v1::CloseSubtreeRequest { id: None, path: path.into(), note: note.into() };
        Ok(self.run(request, self.long_call()).await?.rule.unwrap_or_default())
    }

    /// Ends the close of a path. Without `accept_loss`, it fails with [`Reason::Precondition`](crate::Reason::Precondition) if
    /// the subtree has moved to another cluster, or if its import is incomplete.
    pub async fn open_subtree(
        &self,
        path: impl Into<String>,
        accept_loss: bool,
        note: impl Into<String>,
    ) -> Result<()> {
        let request = v1::OpenSubtreeRequest { id: None, path: path.into(), accept_loss, note: note.into() };
        self.run(request, CallOptions::default()).await.map(drop)
    }

    /// A quick read before a long call, so that an outage does not take the long deadline.
    async fn check_quorum(&self) -> Result<()> {
        // No path sorts after `0`.
        self.run(v1::ListRulesRequest { after: "0".to_owned(), read: None }, CallOptions::default()).await.map(drop)
    }

    fn long_call(&self) -> CallOptions {
        CallOptions { deadline: Some(self.state().config.deadline.max(COUNT_WITHIN)), write_id: None }
    }

    /// The rules of the subtrees that the caller may read, or in which it may write a key. The right `cluster` shows all.
    /// A path can have two rules, and a rule with `usage_hidden` lacks its usage.
    pub async fn rules(&self) -> Result<Vec<Rule>> {
        Ok(self.list_rules(false).await?.rules)
    }

    /// The same from the state of one member, which may be behind. It needs no quorum.
    pub async fn serializable_rules(&self) -> Result<Vec<Rule>> {
        Ok(self.list_rules(true).await?.rules)
    }

    /// Like [`Client::rules`], and also says which kind of rule the caller changes.
    pub async fn rule_list(&self) -> Result<RuleList> {
        self.list_rules(false).await
    }

    async fn list_rules(&self, serializable: bool) -> Result<RuleList> {
        let (mut rules, read) = (Vec::<Rule>::new(), Some(v1::ReadOptions { serializable, min_revision: 0 }));
        loop {
            let after = rules.last().map(|last| last.path.clone()).unwrap_or_default();
            let page = self.run(v1::ListRulesRequest { after, read }, CallOptions::default()).await?;
            rules.extend(page.rules);
            if !page.more {
                let v1::ListRulesResponse { caller_is_team, origin_id, header, .. } = page;
                let revision = Revision(header.map_or(0, |header| header.revision));
                return Ok(RuleList { rules, caller_is_team, origin_id, revision });
            }
        }
    }

    /// Removes the kept changes of a subtree: with the right `cluster` from all rules, and for a team from its own. Members
    /// older than 0.6.0 also remove all changes that were kept before them.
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
    /// not read.
    pub async fn rollouts(&self, path: impl Into<String>) -> Result<Vec<Rollout>> {
        Ok(self.run(v1::ListRolloutsRequest { path: path.into() }, CallOptions::default()).await?.rollouts)
    }

    /// Ends a rollout, whose readers then go back. The id 0 means the one that runs at the path. It fails with
    /// [`Reason::Precondition`](crate::Reason::Precondition) if the rollout has ended.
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
