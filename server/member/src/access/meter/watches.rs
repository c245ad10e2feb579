//! Counts the watches of a stream for the limits, and notes them in the audit log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::error::LimitReached;
use quorate_state::command::Span;
use quorate_state::outcome::AccessError;

use super::Meter;
use crate::access::limits::Resource;

/// The open watches of one stream.
#[derive(Default)]
pub struct OpenWatches {
    call: Option<Arc<Meter>>,
    count: u64,
}

impl OpenWatches {
    /// The watches of the stream that this call opens.
    pub fn new(call: Option<Arc<Meter>>) -> Self {
        Self { call, count: 0 }
    }

    /// Counts a new watch, and notes in the audit log what it watches.
    pub fn add(&mut self, watched: impl FnOnce() -> Vec<Span>) -> Result<(), LimitReached> {
        let Some(call) = &self.call else { return Ok(()) };
        let request = call.request(None);
        if request.is_audited() {
            let mut reads = request.reads.lock();
            for span in &watched() {
                reads.add(span);
            }
        }
        let counted = request.begin_request(0).and_then(|()| call.sender.take(Resource::Watches, 0, 1));
        match &counted {
            Ok(()) => {
                self.count += 1;
                request.succeeded();
            }
            Err(reached) => request.refused(&reached.to_string()),
        }
        counted
    }

    /// Counts a new watch whose request has a call of its own, for its rate and for the audit log.
    pub fn add_unrecorded(&mut self) -> Result<(), LimitReached> {
        let Some(call) = &self.call else { return Ok(()) };
        call.sender.take(Resource::Watches, 0, 1)?;
        self.count += 1;
        Ok(())
    }

    /// A watch has ended.
    pub fn remove(&mut self) {
        if let Some(call) = self.call.as_ref().filter(|_| self.count > 0) {
            self.count -= 1;
            call.sender.give_back(Resource::Watches, 1);
        }
    }

    /// Notes that a watch was refused, or has ended, because a right is missing.
    pub fn refused(&self, error: &AccessError) {
        if let Some(call) = &self.call {
            call.request(None).refused(&error.to_string());
            // Such a refusal ends the stream too, which needs no second line.
            call.is_refused.fetch_or(error.asks_for_login(), Ordering::Relaxed);
        }
    }
}

impl Drop for OpenWatches {
    fn drop(&mut self) {
        if let Some(call) = &self.call {
            call.sender.give_back(Resource::Watches, self.count);
        }
    }
}
