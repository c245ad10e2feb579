//! Keeps names that differ only in their slashes from being two locks: `backup` and `/backup`, or `/a/b` and `/a//b`.
//! Their keys differ, so the native API refuses the one that comes later.
//!
//! Example: `backup/2f-1c` is created at revision 10, and `/backup/30-7` at 11. The member of the second looks at revision 10
//! or later, finds the first, and withdraws its own contender. The member of the first finds no older one.
//!
//! Invariants:
//! - Each contender looks after its write, so of two at the same time the later one sees the earlier.
//! - The look reads only this member's store, with the member's rights. It sends no message.
//! - Of two jobs that both have a record, the one with the newer slot goes on. So an old record stops no job.

use quorate_base::error::{ConsensusError, RequestError};
use quorate_base::runtime::due;
use quorate_proto::{Key, Revision};
use quorate_state::command::{RangeQuery, Span};
use quorate_state::view::ReadError;

use super::error::LockError;
use super::handle::LockHandle;
use crate::{Needs, StoreView, Weight, in_use};

impl LockHandle {
    /// Refuses the contender that was written at `written`, if another spelling has an older contender or a job.
    pub(super) async fn refuse_second_spelling(&self, key: &Key, written: Revision) -> Result<(), LockError> {
        let member = &self.call.member;
        // The caller ends this wait.
        while let Err(error) = member.consensus.wait_revision(Revision(written.get() - 1), due::default()).await {
            if !matches!(error, ConsensusError::Deadline { .. }) {
                return Err(error.into());
            }
        }
        let (name, key) = (self.name.clone(), key.clone());
        let refusal = member.read_unchecked(Weight::Light, move |view| {
            let (name, mut jobs) = (name.as_bytes(), Vec::new());
            for other in other_spellings(view, name)? {
                if in_use::find_contender(view, &other, None, |_| true)?.is_some() {
                    // A repeated call has the place of its first attempt.
                    let created = view.get(&key, None)?.map_or(written, |kv| kv.meta.create_revision);
                    if in_use::find_contender(view, &other, None, |kv| kv.meta.create_revision <= created)?.is_some() {
                        return Ok(Some(is_held(name, &other)));
                    }
                }
                jobs.extend(in_use::last_slot_of(view, &other)?.map(|slot| (slot, other)));
            }
            let Some((other_slot, other)) = jobs.into_iter().max() else { return Ok(None) };
            // This contender may not be in the view yet, so a slot without a trace must count too.
            let own_slot = in_use::record(view, name, in_use::SLOT, None)?;
            Ok(own_slot.is_none_or(|kv| kv.meta.mod_revision < other_slot).then(|| is_job(name, &other)))
        });
        refusal.await?.map_or(Ok(()), Err)
    }

    /// Refuses to call this lock free while another spelling has contenders that the caller may see.
    pub async fn refuse_free_spelling(&self) -> Result<(), LockError> {
        let (name, sender) = (self.name.clone(), self.call.sender());
        let refusal: Result<_, RequestError> = (self.call.member)
            .read_unchecked(Weight::Light, move |view| {
                for other in other_spellings(view, name.as_bytes())? {
                    if in_use::find_contender(view, &other, None, |_| true)?.is_some()
                        && sender.has(view, &Needs::Keys(super::Name::new(&other).span()))?
                    {
                        return Ok(Some(is_held(name.as_bytes(), &other)));
                    }
                }
                Ok(None)
            })
            .await;
        refusal?.map_or(Ok(()), Err)
    }
}

/// The other names with the same segments with which a key begins. Most names have none.
fn other_spellings(view: &StoreView<'_>, name: &[u8]) -> Result<Vec<Vec<u8>>, ReadError> {
    let mut spellings = vec![Vec::new()];
    for segment in name.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty()) {
        for mut start in std::mem::take(&mut spellings) {
            if !start.is_empty() {
                start.push(b'/');
            }
            loop {
                let spelling = [&start, segment].concat();
                if name.starts_with(&spelling) || begins_a_key(view, &spelling)? {
                    spellings.push(spelling);
                }
                start.push(b'/');
                if start != b"/" && !begins_a_key(view, &start)? {
                    break;
                }
            }
        }
    }
    spellings.retain(|other| !other.is_empty() && other != name);
    Ok(spellings)
}

fn begins_a_key(view: &StoreView<'_>, prefix: &[u8]) -> Result<bool, ReadError> {
    let span = Span::Range { start: prefix.to_vec().into(), end: Key::prefix_end(prefix) };
    Ok(!view.range(&RangeQuery { limit: Some(1), keys_only: true, ..RangeQuery::all(span) })?.kvs.is_empty())
}

fn is_held(name: &[u8], other: &[u8]) -> LockError {
    let (name, other) = (String::from_utf8_lossy(name), String::from_utf8_lossy(other));
    LockError::Conflict(format!("another program uses {name} with the spelling {other}; write {other} in all programs"))
}

fn is_job(name: &[u8], other: &[u8]) -> LockError {
    let (name, other) = (String::from_utf8_lossy(name), String::from_utf8_lossy(other));
    LockError::Conflict(format!(
        "the job {name} has its record with the spelling {other}; write {other} in all programs. To rename the job, \
         copy the value of {other}.slot to {name}.slot"
    ))
}
