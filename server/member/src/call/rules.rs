//! Sets or closes a rule with its first count, and tries rules and edits.
//!
//! Invariants:
//! - A schema reaches the log only if this member can compile it.
//! - The first count reads pages at one revision, so it delays no write.

use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_proto::{Key, Revision};
use quorate_state::command::{Command, RangeQuery, RequestId, Span};
use quorate_state::key::KeyEdit;
use quorate_state::outcome::Rejection;
use quorate_state::rules::{
    Breach, LimitsChange, MoveStep, Rule, RuleChange, RuleName, RuleOwner, Usage, ranges_of, span_of,
};

use crate::schema::JsonSchema;
use crate::{Call, Freshness, Needs, Position, Weight, Written};

/// One step of a count reads this much, which takes some milliseconds.
const PAGE_KEYS: usize = 20_000;
const PAGE_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub struct RuleSet {
    pub written: Written,
    /// `None`: another caller has deleted the rule.
    pub rule: Option<(Rule, Usage)>,
    /// Empty unless a schema was set, and the sender may read the subtree.
    pub violations: Vec<String>,
}

impl Call {
    /// The kind of rule that the sender changes.
    pub async fn rule_owner(&self) -> Result<RuleOwner, RequestError> {
        self.barrier().await?;
        let sender = self.sender();
        let is_team = self.read_view(Weight::Light, move |view| Ok(!sender.has(view, &Needs::CLUSTER)?));
        Ok(if is_team.await? { RuleOwner::Team } else { RuleOwner::Operator })
    }

    pub async fn set_rule(
        &self,
        id: Option<RequestId>,
        path: Key,
        owner: RuleOwner,
        change: LimitsChange,
    ) -> Result<RuleSet, RequestError> {
        let schema = self.checked_schema(&path, owner, &change).await?;
        self.write_rule(id, path, owner, RuleChange::Set(Box::new(change)), schema).await
    }

    pub async fn close_subtree(&self, id: Option<RequestId>, path: Key, note: String) -> Result<RuleSet, RequestError> {
        self.write_rule(id, path, RuleOwner::Operator, RuleChange::Move(Box::new(MoveStep::Close { note })), None).await
    }

    async fn write_rule(
        &self,
        id: Option<RequestId>,
        path: Key,
        owner: RuleOwner,
        change: RuleChange,
        schema: Option<JsonSchema>,
    ) -> Result<RuleSet, RequestError> {
        let written = self.write(id, Command::Rules { path: path.clone(), owner, change }).await?;
        // The rule is set, so a later failure must not say that nothing has happened.
        let mut set = RuleSet { written, rule: None, violations: Vec::new() };
        self.complete(&path, owner, schema, &mut set).await.map_err(|error| unfinished(&error))?;
        Ok(set)
    }

    /// Fails as [`Self::set_rule`] would, and writes nothing. Returns its violations.
    pub async fn try_rule(
        &self,
        path: Key,
        owner: RuleOwner,
        change: LimitsChange,
    ) -> Result<Vec<String>, RequestError> {
        let schema = self.checked_schema(&path, owner, &change).await?;
        let (who, name) = (self.who.clone(), owner.at(path.to_bytes()));
        let tried = self.read(Freshness::LINEARIZABLE, to_change(&path, owner), Weight::Heavy, move |view| {
            Ok(view.try_rule(&who, &name, &change)?)
        });
        tried.await??;
        self.readable_violations(&path, schema).await
    }

    async fn checked_schema(
        &self,
        path: &Key,
        owner: RuleOwner,
        change: &LimitsChange,
    ) -> Result<Option<JsonSchema>, RequestError> {
        let Some(text) = change.schema.clone().filter(|text| !text.is_empty()) else { return Ok(None) };
        // The right comes first, because a compilation takes much time.
        self.read(Freshness::LINEARIZABLE, to_change(path, owner), Weight::Light, |_| Ok(())).await?;
        Ok(Some(self.compute(move || JsonSchema::compile(&text).map_err(Rejection::Invalid)).await??))
    }

    async fn complete(
        &self,
        path: &Key,
        owner: RuleOwner,
        schema: Option<JsonSchema>,
        set: &mut RuleSet,
    ) -> Result<(), RequestError> {
        let name = owner.at(path.to_bytes());
        set.rule = self.rule(name.clone()).await?;
        if let Some(at) = set.rule.as_ref().and_then(|(_, usage)| usage.uncounted) {
            let (keys, bytes) = self.count(path, at).await?;
            let change = RuleChange::Count { at, keys, bytes };
            self.write(None, Command::Rules { path: path.clone(), owner, change }).await?;
            set.rule = self.rule(name).await?;
        }
        set.violations = self.readable_violations(path, schema).await?;
        Ok(())
    }

    async fn readable_violations(&self, path: &Key, schema: Option<JsonSchema>) -> Result<Vec<String>, RequestError> {
        let (sender, needs) = (self.sender(), Needs::Keys(span_of(path.as_bytes())));
        if let Some(schema) = schema
            && self.read_view(Weight::Light, move |view| Ok(sender.has(view, &needs)?)).await?
        {
            return self.violations(path.to_bytes(), schema).await;
        }
        Ok(Vec::new())
    }

    async fn rule(&self, name: RuleName) -> Result<Option<(Rule, Usage)>, RequestError> {
        self.barrier().await?;
        self.read_view(Weight::Light, move |view| Ok(view.rule(&name)?)).await
    }

    /// The keys of a subtree at a revision, and their size.
    async fn count(&self, path: &Key, at: Revision) -> Result<(u64, u64), RequestError> {
        let (mut keys, mut bytes) = (0, 0);
        for (start, end) in ranges_of(path.as_bytes()) {
            let mut next = Some(start);
            while let Some(start) = next {
                let all = RangeQuery::all(Span::Range { start, end: end.clone() });
                let query =
                    RangeQuery { revision: Some(at), limit: Some(PAGE_KEYS), bytes_max: Some(PAGE_BYTES), ..all };
                let page = self.read_view(Weight::Heavy, move |view| view.range(&query)).await?;
                keys += page.kvs.len() as u64;
                bytes += page.kvs.iter().map(|kv| (kv.key.as_bytes().len() + kv.value.len()) as u64).sum::<u64>();
                next = page.kvs.last().filter(|_| page.more).map(|last| Bytes::from(Key::after(last.key.as_bytes())));
            }
        }
        Ok((keys, bytes))
    }

    /// Fails as the edits would, and writes nothing. Returns the state that they were tried on, and the warnings of rules.
    pub async fn try_edits(&self, edits: Vec<KeyEdit>) -> Result<(Position, Vec<String>), RequestError> {
        let mut envelope = self.envelope(None, Command::Edit(edits.clone()));
        self.check_sizes(&envelope.command)?;
        let overrides = envelope.author.as_ref().is_some_and(|author| author.overrides);
        let needs = Needs::Command(Box::new(envelope.command.clone()));
        let needs = if overrides { Needs::All(vec![needs, Needs::CLUSTER]) } else { needs };
        let steps = self.reading(Freshness::LINEARIZABLE, needs).await?;
        steps.check().await?;
        self.add_verdict(&mut envelope).await?;
        let tried = steps.read(Weight::Heavy, move |view| Ok((view.try_edits(&edits, &envelope)?, Position::of(view))));
        let (verdict, position) = tried.await?;
        Ok((position, verdict?.iter().map(Breach::warning).collect()))
    }
}

/// All changes of a rule need the same rights.
fn to_change(path: &Key, owner: RuleOwner) -> Needs {
    Needs::Command(Box::new(Command::Rules { path: path.clone(), owner, change: RuleChange::Delete }))
}

fn unfinished(error: &RequestError) -> RequestError {
    let reason = format!("the rule is set, but its keys are not counted or checked ({error}); set it again");
    quorate_base::error::ConsensusError::MemberFailed { reason, happened: quorate_base::error::Happened::Unknown }
        .into()
}
