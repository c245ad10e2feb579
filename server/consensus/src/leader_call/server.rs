//! The leader's end of a stream of calls: answers what one other member asks.
//!
//! Invariants:
//! - The calls of a stream run beside each other, and each is answered when it is decided. At most `RUNNING_MAX` run at
//!   a time. Above that, the stream is not read further.
//! - No call is passed on: a member that does not lead refuses.
//! - The stream of a member that was removed, or that is unknown, ends with an error that says so.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_base::runtime::fairness::next_finished;
use quorate_proto::MemberId;
use quorate_proto::peer::forward_request::Request;
use quorate_proto::peer::{ForwardRequest, ForwardResponse, Run};
use tokio::time::{Instant, Interval};
use tonic::{Status, Streaming};

use super::LeaderCall;
use super::codec::{decode_call, encode_answer};
use super::lane::UNANSWERED_MAX;
use super::stream::LeaderStream;
use crate::Consensus;
use crate::peers::links::{index, note_damage, removal};
use crate::shares::Party;

/// Calls of one stream that run at a time: two shares of clients, and that of the cluster.
const RUNNING_MAX: usize = 3 * UNANSWERED_MAX;
/// A call runs no longer than this, whatever deadline the sender asks for.
const TIMEOUT_MAX: Duration = Duration::from_mins(10);
/// How often the stream checks that the sender is still a member.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The stream of one member.
struct ForwardSession {
    consensus: Consensus,
    leader_stream: Arc<LeaderStream>,
    from: MemberId,
    /// The newest membership in which the sender was seen.
    membership_index: u64,
    requests: Streaming<ForwardRequest>,
    running: FuturesUnordered<BoxFuture<'static, ForwardResponse>>,
    check: Interval,
    /// No more requests are read. The running calls are still answered.
    ended: bool,
}

/// The answers to the requests of a member. `leader_stream` keeps the reports of its free disk space.
pub fn serve(
    consensus: Consensus,
    leader_stream: Arc<LeaderStream>,
    from: MemberId,
    requests: Streaming<ForwardRequest>,
) -> impl Stream<Item = Result<ForwardResponse, Status>> + Send + 'static {
    let session = ForwardSession {
        consensus,
        leader_stream,
        from,
        membership_index: 0,
        requests,
        running: FuturesUnordered::new(),
        check: tokio::time::interval(CHECK_INTERVAL),
        ended: false,
    };
    futures::stream::try_unfold(Box::new(session), async |mut session| {
        let answer = session.next_answer().await?;
        Ok::<_, Status>(answer.map(|answer| (answer, session)))
    })
}

async fn answer(consensus: Consensus, request: ForwardRequest) -> ForwardResponse {
    let deadline = Instant::now() + Duration::from_millis(request.timeout_ms).min(TIMEOUT_MAX);
    let answer = match decode_call(request.request) {
        Ok(mut call) => {
            if let LeaderCall::Write(command) = &mut call {
                command.may_wait = request.with_others;
                command.is_vital = request.vital;
            }
            if request.party != 0 {
                call.set_party(Party(request.party));
            }
            consensus.answer(&call, deadline).await
        }
        Err(error) => Err(error),
    };
    encode_answer(request.tag, answer)
}

impl ForwardSession {
    /// `None` when the stream is over.
    async fn next_answer(&mut self) -> Result<Option<ForwardResponse>, Status> {
        loop {
            if self.ended && self.running.is_empty() {
                return Ok(None);
            }
            let may_read = !self.ended && self.running.len() < RUNNING_MAX;
            tokio::select! {
                biased;
                Some(response) = next_finished(&mut self.running) => return Ok(Some(response)),
                request = self.requests.message(), if may_read => match request {
                    Ok(Some(ForwardRequest { request: Some(Request::FreeBytes(free_bytes)), .. })) => {
                        self.leader_stream.disks.record(self.from, free_bytes);
                    }
                    Ok(Some(request)) => {
                        // Both wait until the sender has applied an entry, so it must hear of commits at once.
                        if let Some(Request::Barrier(_) | Request::Run(Run { of_single_writes: false, .. })) = request.request {
                            self.consensus.contacts().asked_for_barrier(self.from.get());
                        }
                        self.running.push(Box::pin(answer(self.consensus.clone(), request)));
                    }
                    Ok(None) => self.ended = true,
                    // The sender is gone and needs no answers. Commands that are already in a batch are still decided.
                    Err(error) => {
                        note_damage(self.from.get(), &error);
                        return Ok(None);
                    }
                },
                _ = self.check.tick() => self.check_sender()?,
                () = self.consensus.parts.tasks.stopped(), if !self.ended => self.ended = true,
            }
        }
    }

    fn check_sender(&mut self) -> Result<(), Status> {
        let local = &self.leader_stream.links.local;
        let Some(metrics) = local.metrics() else { return Ok(()) };
        let (from, effective) = (self.from.get(), &metrics.membership_config);
        if effective.membership().get_node(&from).is_some() {
            self.membership_index = index(effective);
            return Ok(());
        }
        if local.was_removed(from, self.membership_index) {
            return Err(removal(self.from));
        }
        Err(Status::permission_denied(format!("{} is not a member of this cluster", self.from)))
    }
}
