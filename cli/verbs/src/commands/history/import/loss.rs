//! Stops an import that would undo changes of this cluster, or whose source is empty or older.
//!
//! Invariants:
//! - Only keys that the import changes count, so a repetition without differences is never refused.
//! - The writes of a trial look like those after the switch. Only the operator can tell them apart, with `--accept-loss`.

use bytes::Bytes;
use quorate_base::runtime::wall_clock::unix_ms;

use super::plan::Plan;
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::provenance::time_with_age;
use crate::shared::writer::subtree::counted;

/// Clocks differ, and the programs of a trial may stop a few minutes after those of the source.
const NEWER_MS_MIN: i64 = 300_000;

/// A key of this cluster with the time of its last write.
pub type WrittenKey<'k> = (&'k Bytes, i64);

/// Such as "3 keys; the newest is /a, written here at …". `None` without keys.
pub fn described<'k>(keys: impl Iterator<Item = WrittenKey<'k>> + Clone) -> Option<String> {
    let (newest, at_ms) = keys.clone().max_by_key(|(_, at_ms)| *at_ms)?;
    let (count, time) = (counted(keys.count(), "key"), time_with_age(at_ms, unix_ms()));
    Some(format!("{count}; the newest is {}, written here at {time}", printable(newest)))
}

impl Plan<'_> {
    /// `has_instances`: the source has something to import besides keys.
    pub fn refuse_empty_source(&self, has_keys: bool, has_instances: bool) -> Result<(), Failure> {
        if has_keys || self.args.accept_loss || has_instances && self.deleted() == 0 {
            return Ok(());
        }
        let effect = match self.deleted() {
            0 => String::new(),
            keys => format!(", so --overwrite would delete {}", counted(keys, "key")),
        };
        Err(Failure::Precondition(format!(
            "the source has no keys{effect}; nothing was changed. Check the source, and that its credentials may read \
             all keys. If it is rightly empty, add --accept-loss"
        )))
    }

    /// `undone` has a line for each change of this cluster that no import has made.
    pub fn refuse_undoing(&self, undone: &[String]) -> Result<(), Failure> {
        if undone.is_empty() || self.args.accept_loss {
            return Ok(());
        }
        Err(Failure::Precondition(format!(
            "the import would undo {} that no completed import has made; nothing was changed. If programs have switched \
             to this cluster, import into another directory with --to, and compare with `quorate diff`. If a trial or an \
             interrupted import has made them, add --accept-loss\n{}",
            counted(undone.len(), "change"),
            self.shortened(undone.iter().map(|line| format!("  {line}"))).join("\n")
        )))
    }

    /// `undone` has keys that the import changes. Without a time of the source, only the operator can judge them.
    pub fn refuse_newer<'k>(&self, undone: impl Iterator<Item = WrittenKey<'k>> + Clone) -> Result<(), Failure> {
        if !self.args.overwrite {
            return Ok(());
        }
        let since_ms = self.provenance.last_write_ms.map_or(i64::MIN, |at_ms| at_ms.saturating_add(NEWER_MS_MIN));
        let Some(keys) = described(undone.filter(|(_, at_ms)| *at_ms > since_ms)) else { return Ok(()) };
        if self.args.accept_loss || self.provenance.last_write_ms.is_none() {
            note(&format!("the import replaces or deletes {keys}"));
            return Ok(());
        }
        Err(Failure::Precondition(format!(
            "this cluster is newer than the source in {keys}. Nothing was changed. If programs have switched to this \
             cluster, import into another directory with --to, and compare with `quorate diff`. If these are the writes \
             of a trial, add --accept-loss"
        )))
    }
}
