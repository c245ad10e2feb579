//! Members with the same content report the same digest.
//!
//! Invariants:
//! - Only digests of one index are compared. After healing, all members must have reported one and the same index.

use std::collections::BTreeMap;

use super::history::{Digest, History};
use super::{Verdict, Violation};

pub(crate) const DIFFERENT: &str = "members have equal digests";
pub(crate) const BEHIND: &str = "healed members reach one index";

pub(crate) fn check(history: &History) -> Verdict {
    let mut first: BTreeMap<u64, &Digest> = BTreeMap::new();
    for digest in &history.digests {
        let known = *first.entry(digest.index).or_insert(digest);
        if known.digest != digest.digest {
            return Err(Violation::new(DIFFERENT, format!("{known:?} and {digest:?}")));
        }
    }
    let mut healed: BTreeMap<&str, u64> = BTreeMap::new();
    for digest in history.digests.iter().filter(|digest| digest.healed) {
        let highest = healed.entry(&digest.member).or_default();
        *highest = digest.index.max(*highest);
    }
    let mut indexes = healed.values();
    let first = indexes.next();
    if indexes.all(|index| Some(index) == first) { Ok(()) } else { Err(Violation::new(BEHIND, format!("{healed:?}"))) }
}

#[cfg(test)]
mod tests;
