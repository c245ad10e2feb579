//! A run: a write, and the writes and plain reads that have arrived behind it. The writes share one log entry.
//!
//! Invariants:
//! - A read shows the state that this member's apply has noted before the next write of the run.
//! - A read without such a note shows the present state, but only if no later write can have taken effect. Otherwise the
//!   connection closes.

use std::pin::pin;
use std::sync::Arc;

use quorate_member::{Call, Position, RunResult, write_around_reads};
use quorate_state::command::Command;
use quorate_state::nodes::{Nodes, PlacedNode, PlacedRead, Placement};
use quorate_zookeeper_wire::{ErrorCode, Request, Response};

use super::local::as_query;
use super::{PendingRequest, STALL_MAX, SessionConnection, Ticket};
use crate::hangup::Hangup;
use crate::paths::NodeTarget;
use crate::reads::Query;
use crate::socket::Stream;
use crate::writes::{Translator, is_write};

/// A run has at most this many requests, so that their replies do not wait for many more.
const RUN_REQUESTS_MAX: usize = 512;
/// A run takes no more bytes from the socket once it fills a log entry.
const RUN_BYTES_MAX: usize = 1 << 20;

/// A request that has passed the limits.
pub(super) struct RunRequest<'d> {
    pub ticket: Ticket<'d>,
    pub call: Call,
    pub request: Request,
}

/// A write whose reply waits for its turn.
struct WriteReply<'d> {
    ticket: Ticket<'d>,
    result: Result<Result<Response, ErrorCode>, Hangup>,
    at: Position,
    may_have_happened: bool,
}

impl<'d, S: Stream> SessionConnection<'_, 'd, S> {
    /// Submits a write of `bytes` together with the requests that have arrived behind it, and answers all.
    pub(super) async fn serve_run(&mut self, first: RunRequest<'d>, mut bytes: usize) -> Result<(), Hangup> {
        let (reader, session) = (Arc::clone(&self.reader), Some(self.session.claim()));
        let translator = Translator { root: &reader.root, identities: &reader.identities };
        let (mut writes, mut waiting) = (Vec::with_capacity(1), Vec::with_capacity(1));
        let (mut reads, mut places, mut next) = (Vec::new(), Vec::new(), Some((first, None::<NodeTarget>)));
        while let Some((asked, target)) = next {
            if let Some(target) = target {
                places.push(PlacedRead { before: writes.len(), path: target.key });
                reads.push((writes.len(), asked));
            } else {
                let (steps, form) = translator.steps(asked.request);
                let (root, identities) = (reader.root.key().clone(), reader.encoded.clone());
                writes.push((asked.call.clone(), Command::Nodes(Nodes { root, session, identities, steps })));
                waiting.push((asked.ticket, asked.call, form));
            }
            next = if writes.len() + reads.len() < RUN_REQUESTS_MAX { self.next_in_run(&mut bytes) } else { None };
        }
        places.retain(|read| read.before < writes.len());
        self.flush().await?;
        let (results, placement) = self.alive_during(pin!(write_around_reads(writes, places, STALL_MAX))).await?;
        // Each call gets its result for the audit log, also if the connection closes before its reply.
        let mut replies = Vec::with_capacity(results.len());
        for ((ticket, call, form), RunResult { result, at }) in waiting.into_iter().zip(results) {
            let has_happened = result.is_ok();
            let result = form.reply(&call, &reader.root, result);
            replies.push(WriteReply { may_have_happened: has_happened || result.is_err(), ticket, result, at });
        }
        self.answer_run(replies, reads, placement).await
    }

    /// Each read comes with the number of writes before it.
    async fn answer_run(
        &mut self,
        writes: Vec<WriteReply<'d>>,
        reads: Vec<(usize, RunRequest<'d>)>,
        placement: Option<Placement>,
    ) -> Result<(), Hangup> {
        if !reads.is_empty() {
            let end = writes.last().map(|write| write.at).unwrap_or_default();
            self.until_published(end.or_later(self.session.fresh_state())).await?;
        }
        let last_effect = writes.iter().rposition(|write| write.may_have_happened).unwrap_or(0);
        let mut noted = placement.map(Placement::into_answers).unwrap_or_default().into_iter();
        let mut reads = reads.into_iter().peekable();
        for (offset, WriteReply { ticket, result, at, .. }) in writes.into_iter().enumerate() {
            let result = result?;
            self.catch_up(at).await?;
            self.reply(&ticket, result);
            while let Some((_, read)) = reads.next_if(|(earlier, _)| *earlier == offset + 1) {
                let placed = noted.next().filter(|placed| placed.revision.get() >= self.zxid);
                if placed.is_none() && offset < last_effect {
                    return Err(Hangup::Because("the state between two writes is not known"));
                }
                self.answer_in_run(read, placed).await?;
            }
        }
        Ok(())
    }

    async fn answer_in_run(&mut self, read: RunRequest<'d>, placed: Option<PlacedNode>) -> Result<(), Hangup> {
        let Some(asked) = as_query(&read.request) else { unreachable!("only a query joins a run as a read") };
        self.read(&read.ticket, &read.call, asked, placed).await?;
        if self.socket.is_full() { self.flush().await } else { Ok(()) }
    }

    /// The next request, if it has arrived, can join a run, and passes the limits now. A read comes with its node.
    fn next_in_run(&mut self, run_bytes: &mut usize) -> Option<(RunRequest<'d>, Option<NodeTarget>)> {
        let next = self.next_arrived(*run_bytes < RUN_BYTES_MAX).transpose()?;
        let request = next.as_ref().ok().and_then(|asked| asked.request.as_ref());
        let target = request.and_then(|request| self.target_of_plain_read(request));
        let joins = target.is_some() || request.is_some_and(is_write);
        let joining = next.as_ref().ok().filter(|_| joins);
        let call = joining.and_then(|asked| self.logins.call().admit(self.door.method(asked.op), asked.bytes).ok());
        match (call, next) {
            (Some(call), Ok(PendingRequest { ticket, bytes, request: Some(request), .. })) => {
                *run_bytes += bytes;
                Some((RunRequest { ticket, call, request }, target))
            }
            (_, next) => {
                self.held = Some(next);
                None
            }
        }
    }

    /// The next request, also if it did not fit into the buffer. It would otherwise wait for a whole run.
    fn next_arrived(&mut self, may_fill: bool) -> Result<Option<PendingRequest<'d>>, Hangup> {
        loop {
            let next = self.next()?;
            if next.is_some() || !may_fill || !self.socket.fill_rest()? {
                return Ok(next);
            }
        }
    }

    /// A plain read sets no watch, and needs only the records of one stored node.
    fn target_of_plain_read(&self, request: &Request) -> Option<NodeTarget> {
        let (path, Query::Data | Query::Presence | Query::Acl, 0) = as_query(request)? else { return None };
        self.door.root.target(path).filter(|target| target.built_in.is_none())
    }
}
