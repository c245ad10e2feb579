//! Deletes, copies and moves more keys than one transaction may change, in several transactions.
//!
//! Invariants:
//! - During a move, each key exists at exactly one of its two paths: one transaction puts the new key and deletes the old.
//!   Only a parent with an ACL is at both for a time, because it protects its children at both.
//! - Attributes travel, and keys in use are treated as in the server's own copy and move.
//! - A move copies the records of a job, and leaves them. So the job repeats no slot, under either name.
//! - A copy or a move never overwrites a key at the destination.
//! - An interrupted run can be repeated: `delete` unchanged, `cp` and `mv` with `--resume`.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use quorate::{Apply, Client, Delete, Error, Fence, InspectedKey, Key, OpResult, Reason, Revision, Txn, TxnCall};

use super::changes::Change;
use super::held::{FORCE_DELETES, KeySpan, Look, unless_held};
use super::owners::{
    LeftOut, NEVER_COPIED, in_use, is_held, is_job_record, is_never_copied, is_never_moved, refuse_below_ephemeral,
};
use super::send::{Purpose, hidden_attributes, send};
use super::subtree::{Pages, ancestors, inspect_key, inspect_parent};
use super::wanted::Wanted;
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::progress::Progress;
use crate::shared::authors::NoteArgs;

/// Keys in one page of deletes: half of what a transaction may change, because other clients may add keys in between.
const DELETE_PAGE: u32 = 5_000;
const NOT_MOVED: &str = "it cannot move until that program has ended or released it";

/// The result of a command that changed many keys.
#[derive(Debug, Clone, Copy, Default)]
pub struct Changed {
    pub keys: u64,
    /// Revision of the last change.
    pub revision: Revision,
}

pub fn is_too_large(error: &Error) -> bool {
    error.reason() == Some(Reason::TooLarge)
}

/// A delete of any number of keys.
pub struct Deletion<'a> {
    pub client: &'a Client,
    /// Each write has the fences and the note.
    pub fences: &'a [Fence],
    pub why: &'a NoteArgs,
    /// Held keys are deleted too.
    pub force: bool,
}

impl Deletion<'_> {
    /// Runs `delete`, whose keys are in `spans`. While they are too many for one transaction, it deletes those of the last
    /// span in pages. Also returns the keys as they were before.
    pub async fn run(&self, delete: Delete, spans: &[KeySpan]) -> Result<(Changed, Look), Failure> {
        let first = Look::at(spans, self.client).await?;
        let (mut changed, mut later) = (Changed::default(), None);
        if !self.force {
            first.refuse_held(FORCE_DELETES)?;
        }
        loop {
            let look = later.as_ref().unwrap_or(&first);
            // The compares of a transaction would read all keys before the cluster finds it too large.
            if look.keys <= Apply::EDITS_MAX && self.send(delete.clone(), spans, look, &mut changed).await? {
                return Ok((changed, first));
            }
            if changed.keys == 0 {
                note("there are too many keys for one transaction: deleting them in pages, not all at once");
            }
            if let Some(span) = spans.last() {
                self.all_but_one_page(span, &mut changed).await?;
            }
            later = Some(Look::at(spans, self.client).await.map_err(|failure| after(&changed, failure))?);
        }
    }

    /// The pages go from the last key to the first, so that children never stay without the ACL of their parent.
    async fn all_but_one_page(&self, span: &KeySpan, changed: &mut Changed) -> Result<(), Failure> {
        let (mut progress, mut page_size) = (Progress::new(), DELETE_PAGE);
        loop {
            let range = self.client.range(&span.start, &span.end);
            let page = range.keys_only().descending().page_size(page_size).page().await?;
            let (Some(first), Some(last), true) = (page.kvs.last(), page.kvs.first(), page.more) else { return Ok(()) };
            let part = [KeySpan { start: first.key.clone(), end: Key::after(&last.key).into() }];
            let look = if self.force { Look::default() } else { Look::at(&part, self.client).await? };
            if !self.send(self.client.delete_range(&part[0].start, &part[0].end), &part, &look, changed).await? {
                if page_size == 1 {
                    return Err(after(changed, Failure::Failed("the cluster finds even one key too many".to_owned())));
                }
                page_size /= 2;
            }
            progress.show(|| format!("{} keys deleted", changed.keys));
        }
    }

    /// False if the keys are too many for one transaction.
    async fn send(
        &self,
        delete: Delete,
        spans: &[KeySpan],
        look: &Look,
        changed: &mut Changed,
    ) -> Result<bool, Failure> {
        let prepare = |call| {
            let call = self.fences.iter().cloned().fold(call, TxnCall::fence);
            call.note(self.why.text()).override_rules(self.why.overrides)
        };
        let txn = Txn::new().then(delete);
        let answer = if self.force {
            prepare(self.client.txn(txn)).await
        } else {
            unless_held(&txn, spans, look, prepare, self.client).await.map_err(|failure| after(changed, failure))?
        };
        let answer = match answer {
            Err(error) if is_too_large(&error) => return Ok(false),
            answer => answer.map_err(|error| after(changed, error.into()))?,
        };
        if let Some(OpResult::Delete(done)) = answer.results.first() {
            changed.keys += done.deleted;
        }
        changed.revision = answer.header.revision;
        Ok(true)
    }
}

/// Adds the keys that earlier pages have deleted to a refusal.
fn after(changed: &Changed, failure: Failure) -> Failure {
    let then = |text| format!("{} keys were deleted, and then {text}", changed.keys);
    match failure {
        failure if changed.keys == 0 => failure,
        Failure::Lost(text) => Failure::Lost(then(text)),
        Failure::Refused(text) => Failure::Refused(then(text)),
        Failure::Precondition(text) => Failure::Precondition(then(text)),
        failure => failure,
    }
}

/// A copy or a move of a path and everything below it.
#[derive(Debug, Clone, Copy)]
pub struct Transfer<'a> {
    pub client: &'a Client,
    pub from: &'a str,
    pub to: &'a str,
    pub keep_leases: bool,
    /// True for a move.
    pub remove_source: bool,
    /// The note of each write.
    pub why: &'a NoteArgs,
}

/// The keys of the source that need special care.
#[derive(Default)]
pub struct Survey {
    pub left_out: LeftOut,
    /// The keys that have an ACL and children. A move deletes them last.
    parents: BTreeMap<Bytes, InspectedKey>,
    /// The records of jobs, which a move copies and leaves.
    pub job_records: Vec<Bytes>,
    /// One key whose attributes the user may not read.
    hidden: Option<Bytes>,
}

impl Transfer<'_> {
    /// Reads the source without its values. Refuses the move of a key that is in use, before anything has changed.
    pub async fn survey(&self) -> Result<Survey, Failure> {
        let parent = inspect_parent(self.to.as_bytes(), self.client).await?;
        refuse_below_ephemeral([self.to.as_bytes()].into_iter(), parent.iter())?;
        let mut survey = Survey::default();
        let mut restricted: HashMap<Bytes, InspectedKey> = HashMap::new();
        let mut pages = Pages::of_path(self.from, None, self.client).await?.keys_only();
        while let Some(page) = pages.next().await? {
            for key in page {
                if self.is_refused(&key) {
                    return Err(in_use(&key, NOT_MOVED));
                }
                if self.remove_source && is_job_record(&key) {
                    survey.job_records.push(key.kv.key.clone());
                }
                if is_never_copied(&key) {
                    survey.left_out.add_owned(&key, NEVER_COPIED);
                    continue;
                }
                if key.attributes_hidden {
                    survey.hidden = Some(key.kv.key.clone());
                }
                survey.parents.extend(ancestors(&key.kv.key).filter_map(|path| restricted.remove_entry(path)));
                if key.restricted && self.remove_source {
                    restricted.insert(key.kv.key.clone(), key);
                }
            }
        }
        Ok(survey)
    }

    pub async fn run(self, survey: &Survey) -> Result<Changed, Failure> {
        let below = |path: &str, other: &str| format!("{path}/").starts_with(&format!("{other}/"));
        if below(self.from, self.to) || below(self.to, self.from) {
            return Err(Failure::Usage(format!("{} and {} overlap", self.from, self.to)));
        }
        if let Some(key) = &survey.hidden {
            return Err(hidden_attributes(key));
        }
        let mut progress = Progress::new();
        let mut changed = Changed::default();
        loop {
            let before = changed.keys;
            let mut pages = Pages::of_path(self.from, None, self.client).await?;
            changed.revision = changed.revision.max(pages.revision);
            while let Some(page) = pages.next().await? {
                let page = self.without_copied(page, survey).await?;
                self.transfer(page, survey, &mut changed).await?;
                progress.show(|| format!("{} keys at {}", changed.keys, self.to));
            }
            // A copy shows the source at one revision. A move repeats until no client has put more keys at the source.
            if !self.remove_source || changed.keys == before {
                break;
            }
        }
        let staying: HashSet<&[u8]> = survey.job_records.iter().flat_map(|record| ancestors(record)).collect();
        for (key, parent) in survey.parents.iter().rev().filter(|(key, _)| !staying.contains(&key[..])) {
            match send(&[Change::delete(parent)], Purpose::Write, self.why, self.client).await {
                Ok(revision) => changed.revision = revision,
                // The cluster itself deletes a container whose children are gone.
                Err(_) if self.client.get(key).await.is_ok_and(|found| found.kv.is_none()) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(changed)
    }

    /// Removes the keys that an earlier run has copied. Fails if another key is at the destination of one.
    async fn without_copied(&self, page: Vec<InspectedKey>, survey: &Survey) -> Result<Vec<InspectedKey>, Failure> {
        let mut missing: BTreeMap<Bytes, InspectedKey> =
            page.into_iter().map(|key| (self.destination(&key.kv.key), key)).collect();
        let targets: Vec<Bytes> = missing.keys().cloned().collect();
        // The path itself is read alone: the user may have no right on the keys between `/a` and `/a/`.
        for group in targets.chunk_by(|earlier, _| earlier.len() > self.to.len()) {
            let (Some(first), Some(last)) = (group.first(), group.last()) else { continue };
            let mut pages = Pages::of_range(first.clone(), Key::after(last).into(), None, self.client);
            while let Some(page) = pages.next().await? {
                for existing in page {
                    let Some(key) = missing.remove(&existing.kv.key) else { continue };
                    if self.deletes_at_once(&key, survey) || Wanted::like(&key).differs_from(&existing) {
                        let name = printable(&existing.kv.key);
                        let advice = if is_job_record(&existing) {
                            "; if its job has moved away, delete its .slot and its .last-run"
                        } else {
                            ""
                        };
                        return Err(Failure::Precondition(format!("{name} exists, and is not overwritten{advice}")));
                    }
                }
            }
        }
        Ok(missing.into_values().collect())
    }

    /// Transfers these keys in one revision. If the cluster refuses that because of some keys, smaller parts follow.
    async fn transfer(&self, keys: Vec<InspectedKey>, survey: &Survey, changed: &mut Changed) -> Result<(), Failure> {
        let mut left = vec![keys];
        while let Some(mut keys) = left.pop() {
            keys.retain(|key| self.remove_source || !is_never_copied(key));
            if keys.is_empty() {
                continue;
            }
            match send(&self.changes(&keys, survey)?, Purpose::Write, self.why, self.client).await {
                Ok(revision) => {
                    changed.keys += keys.len() as u64;
                    changed.revision = revision;
                }
                Err(error) if !may_accept_fewer_keys(&error) => return Err(error.into()),
                Err(error) if keys.len() == 1 => match inspect_key(&keys[0].kv.key, None, self.client).await? {
                    // Another client or the end of its lease has deleted it.
                    None => {}
                    Some(now) if now.kv.mod_revision != keys[0].kv.mod_revision => left.push(vec![now]),
                    Some(_) => return Err(error.into()),
                },
                Err(_) => {
                    let second = keys.split_off(keys.len() / 2);
                    left.extend([second, keys]);
                }
            }
        }
        Ok(())
    }

    /// Checks the keys again, because they may have changed since the survey.
    fn changes(&self, keys: &[InspectedKey], survey: &Survey) -> Result<Vec<Change>, Failure> {
        let mut changes = Vec::new();
        for key in keys {
            if self.is_refused(key) {
                return Err(in_use(key, &format!("{NOT_MOVED}. Then --resume moves the rest")));
            }
            if key.attributes_hidden {
                return Err(hidden_attributes(&key.kv.key));
            }
            changes.push(self.put(key));
            if self.deletes_at_once(key, survey) {
                changes.push(Change::delete(key));
            }
        }
        Ok(changes)
    }

    fn put(&self, key: &InspectedKey) -> Change {
        let wanted = Wanted { lease: key.kv.lease.filter(|_| self.keep_leases), ..Wanted::like(key) };
        Change { key: self.destination(&key.kv.key), before: None, after: Some(wanted) }
    }

    fn deletes_at_once(&self, key: &InspectedKey, survey: &Survey) -> bool {
        self.remove_source && !survey.parents.contains_key(&key.kv.key) && !is_job_record(key)
    }

    fn is_refused(&self, key: &InspectedKey) -> bool {
        self.remove_source && if is_job_record(key) { is_held(key) } else { is_never_moved(key) }
    }

    fn destination(&self, key: &[u8]) -> Bytes {
        [self.to.as_bytes(), &key[self.from.len()..]].concat().into()
    }
}

fn may_accept_fewer_keys(error: &Error) -> bool {
    matches!(
        error.reason(),
        Some(Reason::Precondition | Reason::LeaseNotFound | Reason::KeyNotFound | Reason::TooLarge)
    )
}
