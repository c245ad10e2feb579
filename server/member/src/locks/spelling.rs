//! Keeps `backup` and `/backup` from being two locks. Their keys differ, so the native API refuses the one that comes later.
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

use super::error::LockError;
use super::handle::LockHandle;
use crate::{Needs, Weight, in_use};

impl LockHandle {
    /// Refuses the contender that was written at `written`, if the other spelling has an older contender or a job.
    pub(super) async fn refuse_second_spelling(&self, key: &Key, written: Revision) -> Result<(), LockError> {
        let Some(other) = other_spelling(self.name.as_bytes()) else { return Ok(()) };
        let member = &self.call.member;
        // The caller ends this wait.
        while let Err(error) = member.consensus.wait_revision(Revision(written.get() - 1), due::default()).await {
            if !matches!(error, ConsensusError::Deadline { .. }) {
                return Err(error.into());
            }
        }
        let (name, key) = (self.name.clone(), key.clone());
        let refusal = member.read_unchecked(Weight::Light, move |view| {
            if in_use::find_contender(view, &other, None, |_| true)?.is_some() {
                // A repeated call has the place of its first attempt.
                let created = view.get(&key, None)?.map_or(written, |kv| kv.meta.create_revision);
                if in_use::find_contender(view, &other, None, |kv| kv.meta.create_revision <= created)?.is_some() {
                    return Ok(Some(is_held(name.as_bytes(), &other)));
                }
            }
            let Some(other_slot) = in_use::last_slot_of(view, &other)? else { return Ok(None) };
            // This contender may not be in the view yet, so a slot without a trace must count too.
            let own_key = Key::new([name.as_bytes(), b".slot"].concat()).ok();
            let own_slot = own_key.map(|key| view.get(&key, None)).transpose()?.flatten();
            Ok(own_slot.is_none_or(|kv| kv.meta.mod_revision < other_slot).then(|| is_job(name.as_bytes(), &other)))
        });
        refusal.await?.map_or(Ok(()), Err)
    }

    /// Refuses to call this lock free while its other spelling has contenders that the caller may see.
    pub async fn refuse_free_spelling(&self) -> Result<(), LockError> {
        let Some(other) = other_spelling(self.name.as_bytes()) else { return Ok(()) };
        let (name, sender) = (self.name.clone(), self.call.sender());
        let refusal: Result<_, RequestError> = (self.call.member)
            .read_unchecked(Weight::Light, move |view| {
                let is_seen = in_use::find_contender(view, &other, None, |_| true)?.is_some()
                    && sender.has(view, &Needs::Keys(super::Name::new(&other).span()))?;
                Ok(is_seen.then(|| is_held(name.as_bytes(), &other)))
            })
            .await;
        refusal?.map_or(Ok(()), Err)
    }
}

/// The name with a leading slash, or without it.
fn other_spelling(name: &[u8]) -> Option<Vec<u8>> {
    match name {
        [] | [b'/'] | [b'/', b'/', ..] => None,
        [b'/', rest @ ..] => Some(rest.to_vec()),
        _ => Some([b"/", name].concat()),
    }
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
