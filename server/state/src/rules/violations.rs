//! The last commands that each rule has refused, or would have refused if it did not only warn.
//!
//! Invariants:
//! - A rule has at most [`SLOTS`] of them, and each new one replaces the oldest. None has a value of a key.
//! - Below state version 9, they are only counted.

use std::cmp::Reverse;

use super::{Breach, Pass, RuleName, Usage};
use crate::change_log::Authorship;
use crate::codec::keys;
use crate::draft::Draft;
use crate::outcome::Fault;
use crate::store::{Read, visit_prefix};
use crate::versions;
use crate::view::View;

const SLOTS: u64 = 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// [`Usage::refusals`] with this one.
    pub number: u64,
    pub authorship: Authorship,
    pub breach: Breach,
    /// False: the rule has only warned.
    pub was_refused: bool,
}

impl<R: Read> View<R> {
    /// The newest first.
    pub fn violations(&self, name: &RuleName) -> Result<Vec<Violation>, Fault> {
        let mut found = stored(&self.read, name)?;
        found.sort_unstable_by_key(|violation| Reverse(violation.number));
        Ok(found)
    }
}

impl<S: Read> Draft<'_, S> {
    /// The caller stores the usage.
    pub(super) fn note_violation(&mut self, usage: &mut Usage, breach: Breach, was_refused: bool, pass: Pass<'_>) {
        usage.note_refusal(breach.cause, self.head.stamp_ms);
        if self.head.state_version >= versions::TEAM_RULES {
            let authorship = Authorship { author: pass.author(), stamp_ms: self.head.stamp_ms };
            let violation = Violation { number: usage.refusals, authorship, breach, was_refused };
            self.set_record(key(&violation.breach.rule, violation.number), Some(violation.encode()));
        }
    }

    pub(super) fn drop_violations(&mut self, name: &RuleName) -> Result<(), Fault> {
        for violation in stored(&self.store, name)? {
            self.set_record(key(name, violation.number), None);
        }
        Ok(())
    }
}

fn key(name: &RuleName, number: u64) -> Vec<u8> {
    keys::violation(&name.stored(), u8::try_from(number % SLOTS).unwrap_or_default())
}

fn stored<R: Read>(read: &R, name: &RuleName) -> Result<Vec<Violation>, Fault> {
    let (first, mut found) = (key(name, 0), Vec::new());
    visit_prefix(read, &first, &first[..first.len() - 1], |_, value| {
        found.push(Violation::decode(value)?);
        Ok(true)
    })?;
    Ok(found)
}
