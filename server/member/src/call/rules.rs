//! Sets a rule with its first count, and tries edits against the rules.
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
use quorate_state::rules::{Limits, LimitsChange, RuleChange, Usage, ranges_of, span_of};

use crate::schema::JsonSchema;
use crate::{Call, Freshness, Needs, Position, Weight, Written};

/// One step of a count reads this much, which takes some milliseconds.
const PAGE_KEYS: usize = 20_000;
const PAGE_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub struct RuleSet {
    pub written: Written,
    /// `None`: another caller has deleted the rule.
    pub rule: Option<(Limits, Usage)>,
    /// Empty unless a schema was set, and the sender may read the subtree.
    pub violations: Vec<String>,
}

impl Call {
    pub async fn set_rule(
        &self,
        id: Option<RequestId>,
        path: Key,
        change: LimitsChange,
    ) -> Result<RuleSet, RequestError> {
        let mut schema = None;
        if let Some(text) = change.schema.clone().filter(|text| !text.is_empty()) {
            self.read(Freshness::LINEARIZABLE, Needs::CLUSTER, Weight::Light, |_| Ok(())).await?;
            schema = Some(self.compute(move || JsonSchema::compile(&text)).await?.map_err(Rejection::Invalid)?);
        }
        let written =
            self.write(id, Command::Rules { path: path.clone(), change: RuleChange::Set(Box::new(change)) }).await?;
        // The rule is set, so a later failure must not say that nothing has happened.
        let mut set = RuleSet { written, rule: None, violations: Vec::new() };
        self.complete(&path, schema, &mut set).await.map_err(|error| unfinished(&error))?;
        Ok(set)
    }

    async fn complete(&self, path: &Key, schema: Option<JsonSchema>, set: &mut RuleSet) -> Result<(), RequestError> {
        set.rule = self.rule(path).await?;
        if let Some(at) = set.rule.as_ref().and_then(|(_, usage)| usage.uncounted) {
            let (keys, bytes) = self.count(path, at).await?;
            self.write(None, Command::Rules { path: path.clone(), change: RuleChange::Count { at, keys, bytes } })
                .await?;
            set.rule = self.rule(path).await?;
        }
        let (sender, needs) = (self.sender(), Needs::Keys(span_of(path.as_bytes())));
        if let Some(schema) = schema
            && self.read_view(Weight::Light, move |view| Ok(sender.has(view, &needs)?)).await?
        {
            set.violations = self.violations(path.to_bytes(), schema).await?;
        }
        Ok(())
    }

    async fn rule(&self, path: &Key) -> Result<Option<(Limits, Usage)>, RequestError> {
        self.barrier().await?;
        let path = path.clone();
        self.read_view(Weight::Light, move |view| Ok(view.rule(path.as_bytes())?)).await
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

    /// Fails as the edits would, and writes nothing. Returns the state that they were tried on.
    pub async fn try_edits(&self, edits: Vec<KeyEdit>) -> Result<Position, RequestError> {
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
        Ok(verdict.map(|()| position)?)
    }
}

fn unfinished(error: &RequestError) -> RequestError {
    let reason = format!("the rule is set, but its keys are not counted or checked ({error}); set it again");
    quorate_base::error::ConsensusError::MemberFailed { reason, happened: quorate_base::error::Happened::Unknown }
        .into()
}
