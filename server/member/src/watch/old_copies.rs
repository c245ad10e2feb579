//! The subtrees that have moved to another cluster. Their keys here are outdated, so clients must not read or watch them.
//!
//! After the move of `/k`, the key `/k/a` and the prefix `/k/` are refused. So is the prefix `/k`, unless a key such as `/kk`
//! exists. The prefix `/` passes, because it has the keys of other tenants.
//!
//! Invariants:
//! - A subtree is listed before the store has the end of its move. So a check that follows a view, or an event, never misses
//!   a move whose old copy is deleted in it.
//! - Without a moved subtree, a check reads one number.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_proto::Key;
use quorate_state::command::{RangeQuery, Span};
use quorate_state::outcome::Rejection;
use quorate_state::rules::{Breach, Budget, Cause, Rule, RuleName, Rules, covers};
use quorate_state::store::Read;
use quorate_state::view::{ReadError, View};

#[derive(Default)]
pub(crate) struct OldCopies {
    /// The revision of the rules at which the list has changed last, or 0 while it is empty.
    version: AtomicU64,
    refusals: RwLock<Vec<Breach>>,
}

impl OldCopies {
    /// Returns whether the list has changed.
    pub(super) fn update(&self, rules: &Rules) -> bool {
        let new: Vec<Breach> = rules.all().into_iter().filter_map(|(name, rule)| refusal(name, rule)).collect();
        let mut refusals = self.refusals.write();
        if *refusals == new {
            return false;
        }
        self.version.store(if new.is_empty() { 0 } else { rules.revision }, Ordering::SeqCst);
        *refusals = new;
        true
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    pub(crate) fn exist(&self) -> bool {
        self.version() != 0
    }

    /// Refuses a read if one of its spans has only keys of an old copy.
    pub(crate) fn check<R: Read>(&self, view: &View<R>, spans: &[Span]) -> Result<Result<(), Rejection>, ReadError> {
        for span in spans {
            let found = self.refusals.read().iter().find(|it| is_within_prefix(span, it.key.as_bytes())).cloned();
            if let Some(refusal) = found
                && !has_neighbour(view, span, refusal.key.as_bytes())?
            {
                return Ok(Err(Rejection::Rule(Box::new(refusal))));
            }
        }
        Ok(Ok(()))
    }
}

fn refusal(name: RuleName, rule: &Rule) -> Option<Breach> {
    let close = rule.close.as_ref().filter(|close| close.is_confirmed)?;
    let note = if close.note.is_empty() { String::new() } else { format!(" ({})", close.note) };
    let detail = format!("the subtree is closed{note}, and has moved to {}", close.destination.as_ref()?);
    let key = Key::new(name.path.clone()).ok()?;
    Some(Breach { rule: name, key, cause: Cause::Moved, limit: Budget::default(), detail })
}

/// Whether a span begins in a subtree, and has only keys that begin with the bytes of its path.
fn is_within_prefix(span: &Span, path: &[u8]) -> bool {
    match span {
        Span::Key(key) => covers(path, key.as_bytes()),
        Span::Subtree(top) => covers(path, top.as_bytes()),
        Span::Range { start, end } => {
            covers(path, start)
                && end.as_ref().is_some_and(|end| Key::prefix_end(path).is_some_and(|last| *end <= last))
        }
    }
}

/// Whether such a span has a key beside the subtree. For `/k`, these lie before `/k/` and from `/k0` on.
fn has_neighbour<R: Read>(view: &View<R>, span: &Span, path: &[u8]) -> Result<bool, ReadError> {
    let Span::Range { start, end: Some(end) } = span else { return Ok(false) };
    if path == b"/" {
        return Ok(false);
    }
    let with = |byte: u8| Bytes::from([path, &[byte]].concat());
    for (start, end) in [(with(0).max(start.clone()), with(b'/').min(end.clone())), (with(b'0'), end.clone())] {
        if start < end {
            let all = RangeQuery::all(Span::Range { start, end: Some(end) });
            if !view.range(&RangeQuery { limit: Some(1), keys_only: true, count_all: false, ..all })?.kvs.is_empty() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
