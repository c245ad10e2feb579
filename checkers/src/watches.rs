//! Guarantees of watches: ordered, unique, atomic, reliable and resumable; correct progress and previous values.
//!
//! Invariants:
//! - A watch must receive every change that the [`Order`] has. Changes that only this watch shows cannot be missed by
//!   it.

use std::collections::{HashMap, HashSet};

use super::history::{Change, Event, History, Kv, Octets, Watch, WatchMessage};
use super::order::{Order, Source};
use super::{Verdict, Violation};

pub(crate) const ORDERED: &str = "watches are ordered, unique and atomic";
pub(crate) const RELIABLE: &str = "watches miss nothing";
pub(crate) const RESUMABLE: &str = "watches are resumable";
pub(crate) const FILTERED: &str = "watches receive only what they asked for";
pub(crate) const PREVIOUS: &str = "previous values are correct";
pub(crate) const PROGRESS: &str = "progress is correct";

pub(crate) fn check(history: &History) -> Verdict {
    if history.watches.is_empty() {
        return Ok(());
    }
    let order = Order::of(history)?;
    let past = Past::of(&order);
    history.watches.iter().try_for_each(|watch| Replay::new(watch, &order, &past, history.compacted).run())
}

/// Every state of each key, with its revision.
struct Past<'a> {
    by_key: HashMap<&'a Octets, Vec<(i64, Option<&'a Kv>)>>,
}

impl<'a> Past<'a> {
    fn of(order: &'a Order) -> Self {
        let mut by_key: HashMap<_, Vec<_>> = HashMap::new();
        for kv in &order.start.keys {
            by_key.entry(&kv.key).or_default().push((order.start.revision, Some(kv)));
        }
        for (revision, entry) in &order.entries {
            for change in &entry.changes {
                let kv = match change {
                    Change::Put(kv) => Some(kv),
                    Change::Delete { .. } => None,
                };
                by_key.entry(change.key()).or_default().push((*revision, kv));
            }
        }
        Self { by_key }
    }

    /// The key just before this revision.
    fn before(&self, key: &Octets, revision: i64) -> Option<&'a Kv> {
        let states = self.by_key.get(key)?;
        let later = states.partition_point(|(at, _)| *at < revision);
        states[..later].last().and_then(|(_, kv)| *kv)
    }
}

/// Replays the messages of one watch.
struct Replay<'a> {
    watch: &'a Watch,
    order: &'a Order,
    past: &'a Past<'a>,
    compacted: i64,
    /// The first incomplete revision of the order.
    incomplete: i64,
    /// The watch has received every revision before this one.
    next: i64,
    /// The revision in progress, and its keys so far.
    open: Option<(i64, HashSet<&'a Octets>)>,
    /// The next message continues the last revision.
    fragment: bool,
}

impl<'a> Replay<'a> {
    fn new(watch: &'a Watch, order: &'a Order, past: &'a Past<'a>, compacted: i64) -> Self {
        let incomplete = order.first_incomplete().unwrap_or(i64::MAX);
        Self { watch, order, past, compacted, incomplete, next: watch.start, open: None, fragment: false }
    }

    fn run(&mut self) -> Verdict {
        for message in &self.watch.messages {
            match message {
                WatchMessage::Created(revision) if self.next == 0 => self.next = revision + 1,
                WatchMessage::Events { revision, events, fragment } => self.events(*revision, events, *fragment)?,
                WatchMessage::Progress(revision) => self.progress(*revision)?,
                // The client drops the incomplete revision and asks for all of it again.
                WatchMessage::Resumed => (self.open, self.fragment) = (None, false),
                WatchMessage::Compacted(revision) if self.next > 0 && self.next >= *revision => {
                    let text = format!("the watch ended as compacted at {revision}, but {} was next", self.next);
                    return Err(self.violation(RESUMABLE, &text));
                }
                WatchMessage::Created(_) | WatchMessage::Compacted(_) => {}
            }
        }
        Ok(())
    }

    fn events(&mut self, header: i64, events: &'a [Event], fragment: bool) -> Verdict {
        for event in events {
            let revision = event.change.revision();
            if header != 0 && revision > header {
                return Err(self.violation(ORDERED, &format!("{event:?} in a message of revision {header}")));
            }
            if self.open.as_ref().is_none_or(|(open, _)| *open != revision) {
                self.begin(revision, event)?;
            }
            self.event(event, revision)?;
        }
        self.fragment = fragment;
        if fragment { Ok(()) } else { self.finish() }
    }

    /// A new revision must be later than all before, and nothing between them may be missing.
    fn begin(&mut self, revision: i64, event: &Event) -> Verdict {
        if let Some((open, _)) = &self.open
            && revision > *open
        {
            self.finish()?;
        }
        let started = self.watch.start.max(self.order.start.revision);
        if revision < self.next || self.next == 0 {
            let has_events = self.open.is_some() || self.next > started;
            let rule = if has_events { ORDERED } else { RESUMABLE };
            return Err(self.violation(rule, &format!("revision {} or later was next, not {event:?}", self.next)));
        }
        self.nothing_missed(revision)?;
        self.open = Some((revision, HashSet::new()));
        Ok(())
    }

    fn event(&mut self, event: &'a Event, revision: i64) -> Verdict {
        if !self.is_wanted(&event.change) {
            return Err(self.violation(FILTERED, &format!("{event:?}")));
        }
        let is_repeated = self.open.as_mut().is_some_and(|(_, keys)| !keys.insert(event.change.key()));
        if is_repeated {
            return Err(self.violation(ORDERED, &format!("received twice: {event:?}")));
        }
        let known = self.order.entries.get(&revision);
        let is_exact = revision < self.incomplete || known.is_some_and(|entry| entry.source == Source::Log);
        if is_exact && !known.is_some_and(|entry| entry.changes.contains(&event.change)) {
            let text = format!("the watch received {event:?}, but the revision has {known:?}");
            return Err(self.violation(RELIABLE, &text));
        }
        self.previous(event, revision)
    }

    fn previous(&self, event: &Event, revision: i64) -> Verdict {
        let expected = self.past.before(event.change.key(), revision);
        let is_correct = match (&event.previous, expected) {
            _ if revision > self.incomplete => true,
            (Some(previous), Some(expected)) => self.watch.previous && previous == expected,
            (Some(_), None) => false,
            (None, None) => true,
            (None, Some(_)) => !self.watch.previous || revision <= self.compacted,
        };
        if is_correct {
            return Ok(());
        }
        Err(self.violation(PREVIOUS, &format!("the key was {expected:?} before {event:?}")))
    }

    /// The revision in progress is over. The watch must have received all of its wanted changes.
    fn finish(&mut self) -> Verdict {
        let Some((revision, keys)) = self.open.take() else { return Ok(()) };
        self.next = revision + 1;
        let Some(entry) = self.order.entries.get(&revision) else { return Ok(()) };
        let mut missing = entry.changes.iter().filter(|change| self.is_wanted(change) && !keys.contains(change.key()));
        match missing.next() {
            None => Ok(()),
            Some(missing) => Err(self.violation(ORDERED, &format!("revision {revision} came without {missing:?}"))),
        }
    }

    fn progress(&mut self, revision: i64) -> Verdict {
        if self.fragment {
            return Err(self.violation(PROGRESS, &format!("progress {revision} came inside a revision")));
        }
        self.finish()?;
        if self.next > 0 && revision + 1 < self.next {
            let text = format!("progress {revision} came although {} was next", self.next);
            return Err(self.violation(PROGRESS, &text));
        }
        self.nothing_missed(revision + 1).map_err(|missed| Violation::new(PROGRESS, missed.text))?;
        self.next = revision + 1;
        Ok(())
    }

    /// No wanted change lies between the received revisions and this one.
    fn nothing_missed(&self, before: i64) -> Verdict {
        let from = self.next.max(self.order.start.revision + 1);
        if from >= before {
            return Ok(());
        }
        let between = self.order.entries.range(from..before).flat_map(|(_, entry)| &entry.changes);
        match between.into_iter().find(|change| self.is_wanted(change)) {
            None => Ok(()),
            Some(missed) => Err(self.violation(RELIABLE, &format!("missing before revision {before}: {missed:?}"))),
        }
    }

    fn is_wanted(&self, change: &Change) -> bool {
        let is_filtered = match change {
            Change::Put(_) => self.watch.no_puts,
            Change::Delete { .. } => self.watch.no_deletes,
        };
        !is_filtered && self.watch.span.contains(change.key())
    }

    fn violation(&self, rule: &'static str, text: &str) -> Violation {
        Violation::new(rule, format!("watch {} of {:?}: {text}", self.watch.name, self.watch.span))
    }
}

#[cfg(test)]
mod tests;
