//! The revisions of a watch never fall, and the metadata of a key never contradicts itself. The checker of linearizability
//! ensures that the revisions of a client never fall.
//!
//! Invariants:
//! - The checker uses responses alone, without an order of changes or a model.

use std::collections::{BTreeMap, HashMap};

use super::history::{Change, History, Input, Kv, Octets, Watch, WatchMessage};
use super::{Verdict, Violation};

pub(crate) const FALL: &str = "the revisions of a watch never fall";
pub(crate) const METADATA: &str = "key metadata is consistent";

pub(crate) fn check(history: &History) -> Verdict {
    history.watches.iter().try_for_each(by_watch)?;
    let mut seen = Seen::default();
    for snapshot in history.start.iter().chain(&history.end) {
        snapshot.keys.iter().try_for_each(|kv| seen.add(kv, snapshot.revision))?;
    }
    for operation in &history.operations {
        let Some((revision, response)) = operation.outcome.done() else { continue };
        let at = match &operation.input {
            Input::Txn(txn) if txn.at > 0 => txn.at.min(revision),
            _ => revision,
        };
        response.kvs().try_for_each(|kv| seen.add(kv, at))?;
    }
    for message in history.watches.iter().flat_map(|watch| &watch.messages) {
        let WatchMessage::Events { revision, events, .. } = message else { continue };
        for event in events {
            let at = if *revision == 0 { event.change.revision() } else { *revision };
            if let Change::Put(kv) = &event.change {
                seen.add(kv, at)?;
            }
            event.previous.iter().try_for_each(|kv| seen.add(kv, event.change.revision() - 1))?;
        }
    }
    seen.judge()
}

/// Progress never goes back within one stream.
fn by_watch(watch: &Watch) -> Verdict {
    let mut before = 0;
    for message in &watch.messages {
        match message {
            WatchMessage::Created(revision) | WatchMessage::Progress(revision) => {
                if *revision < before {
                    let text = format!("watch {} got revision {revision} after {before}", watch.name);
                    return Err(Violation::new(FALL, text));
                }
                before = *revision;
            }
            WatchMessage::Resumed => before = 0,
            WatchMessage::Events { .. } | WatchMessage::Compacted(_) => {}
        }
    }
    Ok(())
}

/// Every state of each key that any response showed, by its mod revision.
#[derive(Debug, Default)]
struct Seen {
    by_key: HashMap<Octets, BTreeMap<i64, Kv>>,
}

impl Seen {
    /// Adds a key that was shown as of a revision.
    fn add(&mut self, kv: &Kv, at: i64) -> Verdict {
        let is_new = kv.version == 1;
        let is_valid = kv.create_revision >= 1 && kv.version >= 1 && kv.mod_revision <= at;
        if !is_valid || (kv.create_revision == kv.mod_revision) != is_new || kv.create_revision > kv.mod_revision {
            return Err(Violation::new(METADATA, format!("a key shown as of {at} contradicts itself: {kv:?}")));
        }
        let known = self.by_key.entry(kv.key.clone()).or_default().entry(kv.mod_revision).or_insert_with(|| kv.clone());
        if known == kv {
            return Ok(());
        }
        Err(Violation::new(METADATA, format!("one change was shown as {known:?} and as {kv:?}")))
    }

    /// Between two states, each change adds one to the version, or the key was created again.
    fn judge(&self) -> Verdict {
        for changes in self.by_key.values() {
            for (a, b) in changes.values().zip(changes.values().skip(1)) {
                let is_possible = if a.create_revision == b.create_revision {
                    b.version > a.version && b.version - a.version <= b.mod_revision - a.mod_revision
                } else {
                    b.create_revision > a.mod_revision
                };
                if !is_possible {
                    return Err(Violation::new(METADATA, format!("{a:?} cannot have become {b:?}")));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
