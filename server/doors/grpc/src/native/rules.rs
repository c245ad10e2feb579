//! The calls of `Config` for rules.
//!
//! Invariants:
//! - A caller sees the limits that bind it. It sees usage and violations only as far as it may read the keys.

use prost::Message as _;
use quorate_member::{Call, Freshness, Needs, SenderRights, StoreView, Weight};
use quorate_proto::{Revision, v1};
use quorate_state::command::{Command, Span};
use quorate_state::outcome::{Fault, Rejection};
use quorate_state::rules::{
    Breach, Budget, Cause, Limits, LimitsChange, Rule, RuleChange, RuleName, RuleOwner, Usage, Violation, span_of,
};

use super::config::{submit, subtree, text_of};
use super::moves::{arrival, close};
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result};
use crate::requests::validate;

/// With two more schemas, a page stays below the 4 MiB that gRPC accepts by default.
const PAGE_BYTES_MAX: usize = 2 << 20;

pub(super) async fn set_rule(call: Call, mut request: v1::SetRuleRequest) -> Result<v1::SetRuleResponse> {
    let (id, path) = (validate::request_id(request.id.as_ref())?, subtree(&request.path)?);
    let (call, change) =
        (call.with_note(validate::note(&mut request.note)?), limits_change(request.limits.unwrap_or_default())?);
    let owner = owner(&call, request.team).await?;
    let set = call.set_rule(id, path.clone(), owner, change).await?;
    Ok(v1::SetRuleResponse {
        header: Some(set.written.header),
        log_index: set.written.log_index,
        rule: set.rule.map(|it| rule(&owner.at(path.into_bytes()), it)),
        violations: set.violations,
    })
}

pub(super) async fn try_rule(call: Call, request: v1::TryRuleRequest) -> Result<v1::TryRuleResponse> {
    let (path, change) = (subtree(&request.path)?, limits_change(request.limits.unwrap_or_default())?);
    let violations = call.try_rule(path, owner(&call, request.team).await?, change).await?;
    Ok(v1::TryRuleResponse { header: Some(call.header(call.member().revision())), violations })
}

pub(super) async fn delete_rule(call: Call, mut request: v1::DeleteRuleRequest) -> Result<v1::DeleteRuleResponse> {
    let (call, path) = (call.with_note(validate::note(&mut request.note)?), subtree(&request.path)?);
    let owner = owner(&call, request.team).await?;
    let change = if request.unless_frozen { RuleChange::DeleteUnlessFrozen } else { RuleChange::Delete };
    let command = Command::Rules { path: path.clone(), owner, change };
    let written = submit(&call, request.id.as_ref(), command).await.map_err(|refusal| {
        let is_missing = refusal == Refusal::from(Rejection::KeyNotFound { key: path.clone() });
        let whose = if owner == RuleOwner::Team { " of a team" } else { "" };
        if is_missing { Refusal { message: format!("{path} has no rule{whose}"), ..refusal } } else { refusal }
    })?;
    Ok(v1::DeleteRuleResponse { header: Some(written.header), log_index: written.log_index })
}

pub(super) async fn forget(call: Call, request: v1::ForgetRequest) -> Result<v1::ForgetResponse> {
    let (path, owner) = (subtree(&request.path)?, owner(&call, false).await?);
    let written =
        submit(&call, request.id.as_ref(), Command::Rules { path, owner, change: RuleChange::Forget }).await?;
    Ok(v1::ForgetResponse { header: Some(written.header), log_index: written.log_index })
}

/// Whose rule a request means.
async fn owner(call: &Call, asks_for_team: bool) -> Result<RuleOwner> {
    Ok(if asks_for_team { RuleOwner::Team } else { call.rule_owner().await? })
}

pub(super) async fn list_rules(call: Call, request: v1::ListRulesRequest) -> Result<v1::ListRulesResponse> {
    let (sender, cluster_id) = (call.sender(), call.header(Revision::ZERO).cluster_id);
    let read = move |view: &StoreView<'_>| {
        let caller_is_team = !sender.has(view, &Needs::CLUSTER)?;
        let origin_id = view.origin()?.unwrap_or(cluster_id);
        // Without `team_rules`, the Rust library of 0.6.0 refuses to change the rule of a team.
        let mut page = v1::ListRulesResponse { team_rules: true, caller_is_team, origin_id, ..Default::default() };
        let mut bytes = 0;
        let rules = view.rules()?;
        for (name, known) in rules.all().into_iter().filter(|(name, _)| &name.path[..] > request.after.as_bytes()) {
            let Some(listed) = listed(view, &sender, &name, known)? else { continue };
            page.more = bytes > PAGE_BYTES_MAX && page.rules.last().is_some_and(|last| last.path != listed.path);
            if page.more {
                break;
            }
            bytes += listed.encoded_len();
            page.rules.push(listed);
        }
        Ok((page, view.revision()))
    };
    let read = call
        .read_answer(Freshness::from(request.read), Needs::Login, Weight::Heavy, read, |(page, _)| page.encoded_len());
    let (page, revision) = read.await?;
    Ok(v1::ListRulesResponse { header: Some(call.header(revision)), ..page })
}

/// A rule as far as the sender may see it.
fn listed(
    view: &StoreView<'_>,
    sender: &SenderRights,
    name: &RuleName,
    known: &Rule,
) -> Result<Option<v1::Rule>, Fault> {
    let reads_all = sender.has(view, &Needs::Keys(span_of(&name.path)))?;
    let mut listed = if reads_all || sender.has(view, &Needs::CLUSTER)? {
        rule(name, (known.clone(), view.usage(name, &known.limits)?))
    } else if sender.writes_below(view, &name.path)? {
        v1::Rule { usage_hidden: true, ..rule(name, (Rule { role: None, ..known.clone() }, Usage::default())) }
    } else {
        return Ok(None);
    };
    for Violation { authorship, breach, was_refused: refused, .. } in view.violations(name)? {
        // The violation of a schema can name another key than the written one.
        let names_only_key = breach.cause != Cause::Schema || Breach::is_about(&breach.detail, &breach.key);
        if reads_all || names_only_key && sender.has(view, &Needs::Keys(Span::Key(breach.key.clone())))? {
            let (limit, author) = (breach.cause.name().to_owned(), Some(convert::author(authorship)));
            let (key, text) = (breach.key.to_bytes(), breach.fault());
            listed.violations.push(v1::RuleViolation { key, limit, text, author, refused });
        }
    }
    convert::name_tokens(view, listed.violations.iter_mut().map(|violation| &mut violation.author))?;
    Ok(Some(listed))
}

pub(super) fn limits_change(limits: v1::Limits) -> Result<LimitsChange> {
    let v1::Limits { keys, bytes, value_bytes, writes, deletes, keep, schema, warn, frozen, freeze_note } = limits;
    if freeze_note.is_some() && frozen != Some(true) {
        return Err(Refusal::invalid("freeze_note needs frozen; set both"));
    }
    let note = validate::note(&mut freeze_note.unwrap_or_default())?;
    let [writes, deletes] =
        [writes, deletes].map(|it| it.map(|v1::Budget { amount, period_ms }| Budget { amount, period_ms }));
    let freeze = frozen.map(|is_frozen| is_frozen.then_some(note));
    Ok(LimitsChange { keys, bytes, value_bytes, writes, deletes, keep, schema, warn, freeze })
}

pub(super) fn rule(name: &RuleName, (rule, usage): (Rule, Usage)) -> v1::Rule {
    let Limits { keys, bytes, value_bytes, writes, deletes, keep, schema, warn, freeze } = rule.limits;
    let [keys, bytes, value_bytes, keep] = [keys, bytes, value_bytes, keep].map(|it| (it > 0).then_some(it));
    let [writes, deletes] = [writes, deletes]
        .map(|Budget { amount, period_ms }| (period_ms > 0).then_some(v1::Budget { amount, period_ms }));
    let (schema, warn) = ((!schema.is_empty()).then_some(schema), warn.then_some(true));
    let (frozen, freeze_note) = (freeze.is_some().then_some(true), freeze);
    v1::Rule {
        path: text_of(&name.path),
        team: name.owner == RuleOwner::Team,
        role: rule.role.unwrap_or_default(),
        limits: Some(v1::Limits { keys, bytes, value_bytes, writes, deletes, keep, schema, warn, frozen, freeze_note }),
        uncounted: usage.uncounted.is_some(),
        keys: usage.keys.try_into().unwrap_or(0),
        bytes: usage.bytes.try_into().unwrap_or(0),
        writes_spent: usage.writes.amount,
        deletes_spent: usage.deletes.amount,
        kept_revisions: usage.kept_revisions,
        refusals: usage.refusals,
        last_refusal: usage.last_refusal.map(|(cause, _)| cause.name().to_owned()).unwrap_or_default(),
        last_refusal_unix_ms: usage.last_refusal.map_or(0, |(_, at_ms)| at_ms),
        usage_hidden: false,
        violations: Vec::new(),
        close: rule.close.map(close),
        arrival: rule.arrival.map(arrival),
    }
}
