//! Assembles whole transactions from the messages of a watch.
//!
//! Invariants:
//! - Revisions are delivered once, in growing order. An event of an older revision is an error.
//! - A transaction is delivered when its last fragment has arrived. An incomplete transaction is never delivered.
//!
//! Example: the messages `[7 7 8](fragment)` and `[8 8 9]` become revision 7 with two events, 8 with three and 9 with
//! one. If the stream breaks between the messages, 7 was delivered and the watch resumes at 8.

use quorate_proto::{Revision, v1};

use super::WatchEvents;

/// Collects the events of the current transaction.
#[derive(Debug, Default)]
pub(super) struct Assembler {
    /// The first revision that was not delivered; 0 while it is unknown.
    next: i64,
    /// The transaction for which more events may come.
    open: Option<WatchEvents>,
}

impl Assembler {
    pub(super) fn new(next: i64) -> Self {
        Self { next, open: None }
    }

    pub(super) fn next(&self) -> i64 {
        self.next
    }

    /// Skips everything up to `revision`: it was delivered, or the watch does not need it.
    pub(super) fn begin_after(&mut self, revision: i64) {
        self.next = self.next.max(revision.saturating_add(1));
    }

    /// The stream broke. The incomplete transaction will be sent again.
    pub(super) fn broke(&mut self) {
        self.open = None;
    }

    /// Returns the transactions that these events complete, or a description of the protocol error.
    pub(super) fn events(&mut self, events: Vec<v1::Event>, fragment: bool) -> Result<Vec<WatchEvents>, String> {
        let mut whole = Vec::new();
        for event in events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            match &mut self.open {
                Some(open) if open.revision.get() == revision => open.events.push(event.into()),
                _ => {
                    whole.extend(self.close());
                    if revision < self.next.max(1) {
                        return Err(format!("an event of revision {revision} came after revision {}", self.next - 1));
                    }
                    self.open = Some(WatchEvents { revision: Revision(revision), events: vec![event.into()] });
                }
            }
        }
        if !fragment {
            whole.extend(self.close());
        }
        Ok(whole)
    }

    /// Takes a progress mark: the member has sent everything up to `revision`.
    pub(super) fn progress(&mut self, revision: i64) -> Result<Option<WatchEvents>, String> {
        if let Some(open) = &self.open {
            return Err(format!("progress to {revision} came within the transaction of revision {}", open.revision));
        }
        if revision < self.next - 1 {
            // A member that lags behind sends such a mark after a resume.
            return Ok(None);
        }
        self.begin_after(revision);
        Ok(Some(WatchEvents { revision: Revision(revision), events: Vec::new() }))
    }

    fn close(&mut self) -> Option<WatchEvents> {
        let open = self.open.take()?;
        self.begin_after(open.revision.get());
        Some(open)
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: i64) -> v1::Event {
        v1::Event { kv: Some(v1::KeyValue { mod_revision: revision, ..Default::default() }), ..Default::default() }
    }

    fn events(revisions: &[i64]) -> Vec<v1::Event> {
        revisions.iter().map(|revision| event(*revision)).collect()
    }

    fn shape(whole: &[WatchEvents]) -> Vec<(i64, usize)> {
        whole.iter().map(|each| (each.revision.get(), each.events.len())).collect()
    }

    #[test]
    fn fragments_are_put_together() {
        let mut assembler = Assembler::new(7);
        assert_eq!(shape(&assembler.events(events(&[7, 7, 8]), true).unwrap()), [(7, 2)]);
        assert_eq!(assembler.next(), 8);
        assert_eq!(shape(&assembler.events(events(&[8, 8, 9]), false).unwrap()), [(8, 3), (9, 1)]);
        assert_eq!(assembler.next(), 10);
    }

    #[test]
    fn of_a_transaction_that_broke_off_nothing_is_delivered() {
        let mut assembler = Assembler::new(7);
        assert!(assembler.events(events(&[7]), true).unwrap().is_empty());
        assembler.broke();
        assert_eq!(assembler.next(), 7, "it is asked for again");
        assert_eq!(shape(&assembler.events(events(&[7, 7]), false).unwrap()), [(7, 2)]);
    }

    #[test]
    fn what_goes_back_or_comes_twice_is_refused() {
        let mut assembler = Assembler::new(7);
        assembler.events(events(&[9]), false).unwrap();
        assert!(assembler.events(events(&[9]), false).unwrap_err().contains("revision 9"));
        assert!(assembler.events(events(&[11, 10]), false).is_err());
    }

    #[test]
    fn progress_moves_on_but_never_back() {
        let mut assembler = Assembler::new(7);
        assert_eq!(assembler.progress(9).unwrap().map(|mark| mark.revision.get()), Some(9));
        assert_eq!(assembler.next(), 10);
        assert_eq!(assembler.progress(5).unwrap(), None);
        assert_eq!(assembler.next(), 10);
        assembler.events(events(&[10]), true).unwrap();
        assert!(assembler.progress(12).is_err(), "not within a transaction");
    }
}
