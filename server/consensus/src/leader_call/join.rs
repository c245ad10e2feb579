//! Joins small writes that wait for the same stream into one run, and splits the leader's answer again. They then share one
//! message in each direction, and one task, timer and place in the queue at the leader.
//!
//! Invariants:
//! - Only neighbours in the queue are joined, and none waits for another. So the order and the turns of parties stay.
//! - The leader refuses all commands of a run, or none. So writes are joined only if it would treat them alike.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use parking_lot::Mutex;
use quorate_proto::peer::forward_request::Request;
use quorate_proto::peer::forward_response::Response;
use quorate_proto::peer::{CommandDone, ForwardRequest, ForwardResponse, Run, RunDone};

use super::{EncodedCommand, LeaderCall};
use crate::RUN_COMMANDS_MAX;
use crate::bounded_queue::QueueReceiver;

/// The deadlines of joined writes are at most this far from that of the first. The leader gets the latest one.
const DEADLINES_APART_MS: u64 = 20;

/// A call in the queue of a stream.
pub(super) struct QueuedCall {
    pub request: ForwardRequest,
    /// `None`: it is sent alone.
    pub kind: Option<WriteKind>,
}

/// The facts for which the leader may refuse a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct WriteKind {
    grows: bool,
    state_version: u32,
}

impl WriteKind {
    pub fn of(call: &LeaderCall) -> Option<Self> {
        let commands = call.commands();
        let joins = |command: &EncodedCommand| command.may_join && !command.may_wait && !command.is_vital;
        let state_version = commands.iter().map(|command| command.state_version).max()?;
        commands.iter().all(joins).then(|| Self { grows: commands.iter().any(|command| command.grows), state_version })
    }
}

/// The joined writes of one stream that have no answer yet, by the tag of the first one.
#[derive(Default)]
pub(super) struct JoinedWrites(Mutex<HashMap<u64, Vec<JoinedWrite>>>);

struct JoinedWrite {
    tag: u64,
    /// The number of its commands, if it is a run itself.
    run: Option<usize>,
}

fn commands_of(request: &ForwardRequest) -> &[Bytes] {
    match &request.request {
        Some(Request::Command(command)) => std::slice::from_ref(command),
        Some(Request::Run(run)) => &run.commands,
        _ => &[],
    }
}

impl JoinedWrites {
    /// The messages for the calls in a queue. Joined writes have fewer than `bytes_max` together.
    pub fn requests(
        self: Arc<Self>,
        queue: QueueReceiver<QueuedCall>,
        bytes_max: usize,
    ) -> impl Stream<Item = ForwardRequest> + Send + 'static {
        futures::stream::unfold((self, queue), move |(joined, mut queue)| async move {
            let first = queue.recv().await?;
            Some((joined.join(first, &mut queue, bytes_max), (joined, queue)))
        })
    }

    fn join(&self, first: QueuedCall, queue: &mut QueueReceiver<QueuedCall>, bytes_max: usize) -> ForwardRequest {
        let ForwardRequest { tag, party, mut timeout_ms, .. } = first.request;
        let (mut count, mut bytes) = (0, 0);
        let mut fits = |QueuedCall { request, kind }: &QueuedCall| {
            count += commands_of(request).len();
            bytes += commands_of(request).iter().map(Bytes::len).sum::<usize>();
            (*kind, request.party) == (first.kind, party)
                && request.timeout_ms.abs_diff(timeout_ms) <= DEADLINES_APART_MS
                && count <= RUN_COMMANDS_MAX
                && bytes < bytes_max
        };
        let mut others = Vec::new();
        if first.kind.is_some() && fits(&first) {
            others.extend(std::iter::from_fn(|| queue.try_recv_if(&mut fits)));
        }
        if others.is_empty() {
            return first.request;
        }
        let (mut commands, mut writes) = (Vec::with_capacity(count), Vec::with_capacity(others.len() + 1));
        for QueuedCall { request, .. } in std::iter::once(first).chain(others) {
            let run = matches!(request.request, Some(Request::Run(_))).then(|| commands_of(&request).len());
            commands.extend_from_slice(commands_of(&request));
            writes.push(JoinedWrite { tag: request.tag, run });
            timeout_ms = timeout_ms.max(request.timeout_ms);
        }
        let run = Run { commands, of_single_writes: writes.iter().all(|write| write.run.is_none()) };
        self.0.lock().insert(tag, writes);
        ForwardRequest { tag, timeout_ms, party, request: Some(Request::Run(run)), ..ForwardRequest::default() }
    }

    /// Gives each call the answer that it would have got alone.
    pub fn split(&self, answer: ForwardResponse, mut each: impl FnMut(ForwardResponse)) {
        let Some(writes) = self.0.lock().remove(&answer.tag) else { return each(answer) };
        let count: usize = writes.iter().map(|write| write.run.unwrap_or(1)).sum();
        let RunDone { outcomes, log_index, term, log_us, quorum_us, apply_us } = match answer.response {
            Some(Response::Run(done)) if done.outcomes.len() == count => done,
            other => {
                // Without a response, the outcome is unknown.
                let failure = other.filter(|other| matches!(other, Response::Failure(_)));
                return writes
                    .iter()
                    .for_each(|write| each(ForwardResponse { tag: write.tag, response: failure.clone() }));
            }
        };
        let mut all = outcomes.into_iter();
        for JoinedWrite { tag, run } in writes {
            let response = if let Some(count) = run {
                let outcomes = all.by_ref().take(count).collect();
                Some(Response::Run(RunDone { outcomes, log_index, term, log_us, quorum_us, apply_us }))
            } else {
                let done = |outcome| CommandDone { outcome, log_index, term, log_us, quorum_us, apply_us };
                all.next().map(done).map(Response::Command)
            };
            each(ForwardResponse { tag, response });
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use quorate_proto::peer::Failure;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::bounded_queue::bounded_queue;

    const GROWS: u8 = 1;
    const ALONE: u8 = 2;

    /// A leader with a full disk. Each outcome names its command, its party, and its deadline in seconds.
    fn answer(request: &ForwardRequest) -> ForwardResponse {
        let outcomes = commands_of(request).to_vec();
        assert!(outcomes.len() <= RUN_COMMANDS_MAX && outcomes.concat().len() < 8000);
        let (term, log_index) = (request.party, request.timeout_ms / 1000);
        let response = match request.request.clone() {
            _ if outcomes.iter().any(|command| command[0] == GROWS) => Response::Failure(Failure::default()),
            Some(Request::Command(outcome)) => {
                Response::Command(CommandDone { outcome, term, log_index, ..CommandDone::default() })
            }
            _ if outcomes.iter().any(|command| command[0] == ALONE) => panic!("this write must not be joined"),
            _ => Response::Run(RunDone { outcomes, term, log_index, ..RunDone::default() }),
        };
        ForwardResponse { tag: request.tag, response: Some(response) }
    }

    #[tokio::test]
    async fn each_write_gets_the_answer_that_it_would_get_alone() {
        let (mut random, (sender, queue)) = (StdRng::seed_from_u64(1), bounded_queue("the queue", 5000));
        let (mut wanted, mut facts) = (Vec::new(), [0u8; 4]);
        for tag in 0..5000u64 {
            if random.random_ratio(1, 20) {
                facts[random.random_range(0..4)] = random.random_range(0..3);
            }
            let [kind, party, seconds, size] = facts;
            let command =
                |n: u8| Bytes::from([&[kind, n][..], &tag.to_be_bytes(), &vec![0; usize::from(size) * 9]].concat());
            let request = Some(if kind == ALONE || random.random() {
                Request::Command(command(0))
            } else {
                Request::Run(Run { commands: (0..random.random_range(1..90)).map(command).collect(), ..Run::default() })
            });
            let (party, timeout_ms) = (party.into(), u64::from(seconds) * 1000 + tag % 9);
            let request = ForwardRequest { tag, timeout_ms, party, request, ..ForwardRequest::default() };
            wanted.push(answer(&request));
            let kind = (kind != ALONE).then_some(WriteKind { grows: kind == GROWS, state_version: 1 });
            sender.try_send(QueuedCall { request, kind }, 0).unwrap();
        }
        drop(sender);
        let (joined, mut answers) = (Arc::<JoinedWrites>::default(), Vec::new());
        let sent: Vec<_> = joined.clone().requests(queue, 8000).collect().await;
        assert!(sent.len() < 3500, "{} messages", sent.len());
        for request in &sent {
            joined.split(answer(request), |answer| answers.push(answer));
        }
        assert!(answers == wanted && joined.0.lock().is_empty());
    }
}
