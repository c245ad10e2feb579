//! Says whether a key is in use. Each tool gets this answer through `Kv.Inspect`, or through `configuration_only`.
//!
//! | user of the key | held | configuration | a move |
//! |---|---|---|---|
//! | a contender or a companion | yes | no | refuses |
//! | an ephemeral node, or a key that a session of Consul holds | yes | yes | refuses |
//! | a job, in `NAME.slot` and `NAME.last-run` | while the lock `NAME` has contenders | no | leaves a copy |
//! | an instance | no | yes | refuses |
//! | a plain lease | no | yes | moves |
//!
//! Invariants:
//! - Apply never asks this file, so its rules may change without a state version. It adds the jobs to apply's [`KeyOwner`].
//! - A name alone makes no record of a job. `NAME.slot` needs a sign: the trace `NAME.last-run`, or a contender of `NAME`.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::flaw::ProcessFlaw;
use quorate_proto::{Key, Revision, v1};
use quorate_state::command::{RangeQuery, Span};
use quorate_state::holds::{HELD_PREFIX, SESSIONS_PREFIX};
use quorate_state::key::{KeyOwner, is_contender};
use quorate_state::outcome::{Change, ChangeKind, KeyValue, RangeDone};
use quorate_state::store::Read;
use quorate_state::view::{ReadError, View};
use serde::Deserialize;
use serde::de::IgnoredAny;

pub(crate) const SLOT: &[u8] = b".slot";
const LAST_RUN: &[u8] = b".last-run";
/// The search for a contender ends at a page of this many keys without one. Data below a name lets no new contender hold.
const QUEUE_PAGE_KEYS: usize = 32;

/// The fields that each library writes into `NAME.last-run`.
#[derive(Deserialize)]
struct LastRun {
    #[serde(rename = "slot")]
    _slot: IgnoredAny,
    #[serde(rename = "result")]
    _result: IgnoredAny,
}

/// The user of a key that was read at the revision `at`. `kv` needs no value.
pub fn user_of<R: Read>(
    view: &View<R>,
    kv: &KeyValue,
    at: Option<Revision>,
) -> Result<Option<v1::KeyOwner>, ReadError> {
    if let Some(owner) = view.owner(kv, at)? {
        return Ok(Some(described(&kv.key, &owner)));
    }
    let Some(job) = job_of(view, &kv.key, at)? else { return Ok(None) };
    Ok(Some(v1::KeyOwner {
        kind: v1::key_owner::Kind::JobRecord.into(),
        description: format!("the job {}", String::from_utf8_lossy(job)),
        never_copied: false,
        never_moved: true,
        no_configuration: true,
        held: find_contender(view, job, at, |_| true)?.is_some(),
    }))
}

/// The user of a key from kept history, which has neither records nor the keys around it.
pub fn user_of_kept(kv: &KeyValue) -> Option<v1::KeyOwner> {
    let owner = if is_queued(kv) { KeyOwner::Contender } else { KeyOwner::Lease(kv.meta.lease?) };
    Some(described(&kv.key, &owner))
}

fn described(key: &Key, owner: &KeyOwner) -> v1::KeyOwner {
    use v1::key_owner::Kind;
    let is_of_lock = || [HELD_PREFIX, SESSIONS_PREFIX].iter().any(|it| key.as_bytes().starts_with(it.as_bytes()));
    let (kind, held) = match owner {
        KeyOwner::Lease(_) => (Kind::Lease, false),
        KeyOwner::Session(_) => (Kind::ZookeeperSession, true),
        KeyOwner::ConsulLock(_) | KeyOwner::ConsulEphemeral(_) => (Kind::ConsulLock, true),
        KeyOwner::Contender => (Kind::LockContender, true),
        KeyOwner::Registration => (Kind::Registration, false),
        KeyOwner::Cluster => (Kind::Cluster, is_of_lock()),
    };
    v1::KeyOwner {
        kind: kind.into(),
        description: owner.to_string(),
        never_copied: !owner.is_copied(),
        never_moved: !owner.is_moved(),
        no_configuration: kind == Kind::LockContender,
        held,
    }
}

/// The keys that are configuration. The signs of a job count as of the revision `at`.
pub(crate) fn configuration_of<R: Read>(
    view: &View<R>,
    kvs: &[KeyValue],
    at: Option<Revision>,
) -> Result<Vec<KeyValue>, ReadError> {
    let mut kept = Vec::with_capacity(kvs.len());
    for kv in kvs {
        if is_configuration(view, kv, at)? {
            kept.push(kv.clone());
        }
    }
    Ok(kept)
}

/// For most keys, this reads nothing.
fn is_configuration<R: Read>(view: &View<R>, kv: &KeyValue, at: Option<Revision>) -> Result<bool, ReadError> {
    Ok(!is_queued(kv) && job_of(view, &kv.key, at)?.is_none())
}

/// A page of a range without the keys that are no configuration. It is empty only if no key follows.
pub fn configuration_page<R: Read>(view: &View<R>, mut query: RangeQuery) -> Result<RangeDone, ReadError> {
    loop {
        let RangeDone { kvs: all, more, .. } = view.range(&query)?;
        let kvs = configuration_of(view, &all, query.revision)?;
        let last = all.last().map(|last| last.key.clone());
        match (&mut query.span, last.filter(|_| more && kvs.is_empty())) {
            (Span::Range { end, .. }, Some(last)) if query.descending => *end = Some(last.into_bytes()),
            (Span::Range { start, .. }, Some(last)) => *start = Key::after(last.as_bytes()).into(),
            _ => return Ok(RangeDone { count: kvs.len() as u64, kvs, more }),
        }
    }
}

/// False only for a change that may be no configuration. It reads nothing, so a watch can ask it about each change.
pub(crate) fn is_plainly_configuration(change: &Change) -> bool {
    let key = change.key.as_bytes();
    let may_be_queued = match &change.kind {
        ChangeKind::Put { meta, .. } => meta.lease.is_some_and(|lease| is_contender(&change.key, lease)),
        ChangeKind::Delete { .. } => {
            key.iter().rev().take_while(|byte| **byte != b'/').all(|byte| byte.is_ascii_hexdigit() || *byte == b'-')
        }
    };
    !may_be_queued && !key.ends_with(SLOT) && !key.ends_with(LAST_RUN)
}

/// Whether a watch of configuration gets the change that was made at `revision`. In doubt it gets a delete, because its
/// client may have the key: a slot counts as configuration until its job has run.
pub(crate) fn changes_configuration<R: Read>(
    view: &View<R>,
    change: &Change,
    revision: Revision,
) -> Result<bool, ReadError> {
    match &change.kind {
        ChangeKind::Put { meta, value } => {
            let kv = KeyValue { key: change.key.clone(), value: value.clone(), meta: *meta };
            is_configuration(view, &kv, Some(revision))
        }
        ChangeKind::Delete { .. } => {
            let deleted = view.previous(&change.key, change.previous, revision)?;
            Ok(!deleted.is_some_and(|kv| is_queued(&kv) || is_trace(&kv)))
        }
    }
}

/// The revision at which the job with this name has last recorded a slot.
pub(crate) fn last_slot_of<R: Read>(view: &View<R>, job: &[u8]) -> Result<Option<Revision>, ReadError> {
    let Some(slot) = record(view, job, SLOT, None)? else { return Ok(None) };
    Ok(job_of(view, &slot.key, None)?.map(|_| slot.meta.mod_revision))
}

/// The first contender or companion of a lock for which `is_wanted` holds, without its value.
pub(crate) fn find_contender<R: Read>(
    view: &View<R>,
    lock: &[u8],
    at: Option<Revision>,
    is_wanted: impl Fn(&KeyValue) -> bool,
) -> Result<Option<KeyValue>, ReadError> {
    let (mut start, end): (Bytes, Bytes) = ([lock, b"/"].concat().into(), [lock, b"0"].concat().into());
    loop {
        let span = Span::Range { start, end: Some(end.clone()) };
        let query = RangeQuery { revision: at, limit: Some(QUEUE_PAGE_KEYS), keys_only: true, ..RangeQuery::all(span) };
        let page = view.range(&query)?;
        let is_of_lock = |kv: &&KeyValue| !kv.key.as_bytes()[lock.len() + 1..].contains(&b'/') && is_queued(kv);
        let mut contenders = page.kvs.iter().filter(is_of_lock).peekable();
        let goes_on = page.more && contenders.peek().is_some();
        match (contenders.find(|kv| is_wanted(kv)), page.kvs.last()) {
            (None, Some(last)) if goes_on => start = Key::after(last.key.as_bytes()).into(),
            (found, _) => return Ok(found.cloned()),
        }
    }
}

/// The name of the job whose record this key is.
fn job_of<'k, R: Read>(view: &View<R>, key: &'k Key, at: Option<Revision>) -> Result<Option<&'k [u8]>, ReadError> {
    if ProcessFlaw::ForgetsJobs.is_planted() {
        return Ok(None);
    }
    let has_trace = |job| Ok::<_, ReadError>(record(view, job, LAST_RUN, at)?.is_some_and(|kv| is_trace(&kv)));
    if let Some(job) = key.as_bytes().strip_suffix(LAST_RUN) {
        return Ok(has_trace(job)?.then_some(job));
    }
    let Some(job) = key.as_bytes().strip_suffix(SLOT) else { return Ok(None) };
    let Some(slot) = record(view, job, SLOT, at)? else { return Ok(None) };
    // A job that may not write its trace shows itself only while it runs.
    let is_number = str::from_utf8(&slot.value).is_ok_and(|text| text.trim().parse::<i64>().is_ok());
    let has_sign = has_trace(job)? || is_number && find_contender(view, job, at, |_| true)?.is_some();
    Ok(has_sign.then_some(job))
}

/// The key of a job with this suffix. No record has a lease.
pub(crate) fn record<R: Read>(
    view: &View<R>,
    job: &[u8],
    suffix: &[u8],
    at: Option<Revision>,
) -> Result<Option<KeyValue>, ReadError> {
    let Ok(key) = Key::new([job, suffix].concat()) else { return Ok(None) };
    Ok(view.get(&key, at)?.filter(|kv| kv.meta.lease.is_none()))
}

/// The records of the jobs whose trace is among these keys and values, which need not be stored.
pub(crate) fn job_records<'a>(values: impl Iterator<Item = (&'a Bytes, &'a Bytes)>) -> BTreeSet<Bytes> {
    let jobs = values.filter_map(|(key, value)| key.strip_suffix(LAST_RUN).filter(|_| is_last_run(value)));
    jobs.flat_map(|job| [SLOT, LAST_RUN].map(|suffix| [job, suffix].concat().into())).collect()
}

/// Whether a key and its value may be the record of a job, whatever the other keys are.
pub(crate) fn has_form_of_job_record(key: &[u8], value: &[u8]) -> bool {
    key.ends_with(LAST_RUN) && is_last_run(value)
        || key.ends_with(SLOT) && str::from_utf8(value).is_ok_and(|text| text.parse::<i64>().is_ok())
}

fn is_trace(kv: &KeyValue) -> bool {
    kv.key.as_bytes().ends_with(LAST_RUN) && kv.meta.lease.is_none() && is_last_run(&kv.value)
}

fn is_last_run(value: &[u8]) -> bool {
    value.trim_ascii_start().starts_with(b"{") && serde_json::from_slice::<LastRun>(value).is_ok()
}

fn is_queued(kv: &KeyValue) -> bool {
    kv.meta.lease.is_some_and(|lease| is_contender(&kv.key, lease))
}
