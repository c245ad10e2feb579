//! Names the caller and the key of a request, for `quorate top` and for the log of slow requests.
//!
//! Invariants:
//! - The bytes and the watches of a connection count for the last user who has sent a request on it.

use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::v1::LoadRow;
use quorate_state::command::{Command, Span, Txn, TxnOp};
use quorate_state::nodes::Step;

use super::{ClientLink, Meter};
use crate::access::KeyNames;
use crate::load::recording::LoadCounts;

impl ClientLink {
    /// The user of these bytes is not known yet. So they count when the member answers.
    pub fn count_received(&self, bytes: usize) {
        if self.meters.recordings.is_on() {
            self.uncounted_bytes.fetch_add(bytes as u64, Relaxed);
        }
    }

    pub fn count_sent(&self, bytes: usize) {
        if self.meters.recordings.is_on() {
            let received_bytes = self.uncounted_bytes.swap(0, Relaxed);
            let more = LoadRow { received_bytes, sent_bytes: bytes as u64, ..LoadRow::default() };
            let user = self.last_user.lock().clone();
            self.meters.recordings.count(|counts| counts.add_caller(user.as_deref(), self.ip(), &more));
        }
    }

    pub fn count_open(&self, counts: &mut LoadCounts) {
        let (received_bytes, watches) = (self.uncounted_bytes.swap(0, Relaxed), self.usage.watches());
        let more = LoadRow { received_bytes, watches, connections: 1, ..LoadRow::default() };
        counts.add_caller(self.last_user.lock().as_deref(), self.ip(), &more);
    }

    fn ip(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip())
    }
}

impl Meter {
    /// Notes the keys of the call. Only the first ones count.
    pub(crate) fn concerns(&self, keys: impl FnOnce() -> Option<Span>) {
        if self.first_keys.get().is_none()
            && let Some(span) = keys()
        {
            self.first_keys.get_or_init(|| span);
        }
    }

    pub(crate) fn count_written(&self, bytes: usize) {
        self.count_for_keys(|row| row.received_bytes = bytes as u64);
    }

    pub(crate) fn count_read(&self, bytes: usize) {
        self.count_for_keys(|row| row.sent_bytes = bytes as u64);
    }

    fn count_for_keys(&self, set: impl Fn(&mut LoadRow)) {
        self.client.meters.recordings.count(|counts| {
            let (Some(span), mut more) = (self.first_keys.get(), LoadRow::default()) else { return };
            set(&mut more);
            counts.add_span(span, self.client.ip(), &more);
        });
    }

    /// The call has ended.
    pub(super) fn count_request(&mut self) {
        let (Some(measurement), who) = (self.measurement.get_mut(), self.who.get().map(|who| &**who)) else { return };
        measurement.name_if_slow(|| (who.map(ToString::to_string), self.first_keys.get().map(KeyNames::one)));
        self.client.meters.recordings.count(|counts| {
            counts.add_caller(who, self.client.ip(), &LoadRow { requests: 1, ..LoadRow::default() });
        });
        self.count_for_keys(|row| row.requests = 1);
    }
}

/// The first keys that a command writes or reads.
pub fn first_keys(command: &Command) -> Option<Span> {
    match command {
        Command::Put(put) => Some(Span::Key(put.key.clone())),
        Command::Delete(delete) => Some(delete.span.clone()),
        Command::Txn(txn) => first_of_txn(txn).or_else(|| Some(txn.compares.first()?.span.clone())),
        Command::CopyTree(copy) => Some(Span::Subtree(copy.to.clone())),
        Command::Edit(edits) => edits.first().map(|edit| Span::Key(edit.key.clone())),
        Command::Nodes(nodes) => nodes.steps.iter().find_map(Step::path).cloned().map(Span::Key),
        _ => None,
    }
}

fn first_of_txn(txn: &Txn) -> Option<Span> {
    txn.then.iter().chain(&txn.otherwise).find_map(|op| match op {
        TxnOp::Range(query) => Some(query.span.clone()),
        TxnOp::Put(put) => Some(Span::Key(put.key.clone())),
        TxnOp::Delete(delete) => Some(delete.span.clone()),
        TxnOp::Txn(txn) => first_of_txn(txn),
    })
}
