//! The batch stream of one endpoint: all waiting calls are sent as one message.
//!
//! Invariants:
//! - A single call is sent at once and does not wait for others.
//! - When the stream breaks, each call learns at once whether it was sent. A call that was not sent has had no effect.
//! - A call whose future is dropped before it was sent is not sent.
//! - The credentials belong to the stream. Once they are refused, the endpoint makes a new stream.
//! - Dropping a batch stream ends its outgoing half, which would otherwise keep the connection open for ever.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use futures::Stream;
use parking_lot::Mutex;
use prost::Message as _;
use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::batch_client::BatchClient;
use quorate_proto::v1::batch_item::Request;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::error::{Error, Happened, Reason, Result};
use crate::login::{Login, MemberChannel};
use crate::tasks::{self, Task, TaskGuard};
use crate::types::milliseconds;

/// The number of calls in flight on the stream. Further calls wait.
const CALLS_MAX: usize = 4096;
/// The limits of one message.
const ITEMS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;

/// The batch stream of one endpoint.
pub(crate) struct BatchStream {
    calls: Arc<Calls>,
    _task: TaskGuard,
}

/// The state that callers share with both halves of the stream.
struct Calls {
    address: String,
    login: Arc<Login>,
    /// The member has refused the credentials of the stream.
    is_refused: AtomicBool,
    slots: Semaphore,
    work: Notify,
    state: Mutex<CallQueue>,
}

#[derive(Default)]
struct CallQueue {
    waiting: VecDeque<QueuedCall>,
    sent: HashMap<u64, oneshot::Sender<Result<Answer>>>,
    last_tag: u64,
    /// The number of the current stream. The outgoing halves of older streams end.
    stream: u64,
    /// The waker of the outgoing half, while it has nothing to send.
    waker: Option<Waker>,
    /// The member has accepted the credentials of the stream.
    is_accepted: bool,
    /// The batch stream was dropped.
    closed: bool,
}

struct QueuedCall {
    tag: u64,
    request: Request,
    bytes: usize,
    deadline: Instant,
    reply: oneshot::Sender<Result<Answer>>,
}

impl BatchStream {
    pub(crate) fn new(client: BatchClient<MemberChannel>, login: &Arc<Login>, address: &str, runtime: &Handle) -> Self {
        let calls = Arc::new(Calls {
            address: address.to_owned(),
            login: Arc::clone(login),
            is_refused: AtomicBool::default(),
            slots: Semaphore::new(CALLS_MAX),
            work: Notify::new(),
            state: Mutex::default(),
        });
        let task = tasks::spawn(runtime, Task::BatchStream, run(calls.clone(), client));
        Self { calls, _task: task }
    }

    /// Whether new calls need another stream, with newer credentials.
    pub(crate) fn is_refused(&self) -> bool {
        self.calls.is_refused.load(Ordering::Relaxed)
    }

    /// Sends a request and waits for its answer.
    pub(crate) async fn call(&self, request: Request, deadline: Instant) -> Result<Answer> {
        let calls = &self.calls;
        let _slot = calls.slots.acquire().await.map_err(|_| Error::Closed)?;
        let (reply, answer) = oneshot::channel();
        let bytes = bytes_of(&request);
        let tag = {
            let mut state = calls.state.lock();
            state.last_tag += 1;
            let tag = state.last_tag;
            state.waiting.push_back(QueuedCall { tag, request, bytes, deadline, reply });
            if let Some(waker) = state.waker.take() {
                waker.wake();
            }
            tag
        };
        calls.work.notify_one();
        let _awaited = AwaitedCall { calls, tag };
        answer.await.unwrap_or(Err(Error::Closed))
    }
}

impl Drop for BatchStream {
    fn drop(&mut self) {
        let mut state = self.calls.state.lock();
        state.closed = true;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }
}

/// Removes a call that its caller has dropped.
struct AwaitedCall<'a> {
    calls: &'a Calls,
    tag: u64,
}

impl Drop for AwaitedCall<'_> {
    fn drop(&mut self) {
        self.calls.state.lock().sent.remove(&self.tag);
    }
}

/// Opens a stream when there is something to send, and reads its answers until it breaks.
async fn run(calls: Arc<Calls>, client: BatchClient<MemberChannel>) {
    loop {
        calls.work.notified().await;
        if calls.state.lock().waiting.is_empty() {
            continue;
        }
        let outgoing = calls.begin();
        let (status, was_open) = match client.clone().execute(outgoing).await {
            Ok(answers) => (calls.receive(answers.into_inner()).await, true),
            Err(status) => (status, false),
        };
        calls.end(&status, was_open);
    }
}

impl Calls {
    fn begin(self: &Arc<Self>) -> Outgoing {
        let mut state = self.state.lock();
        state.stream += 1;
        Outgoing { calls: self.clone(), stream: state.stream }
    }

    /// Passes answers to their callers until the stream ends. Returns why it ended.
    async fn receive(&self, mut answers: tonic::Streaming<v1::BatchResponse>) -> Status {
        loop {
            match answers.message().await {
                Ok(Some(message)) => {
                    let mut state = self.state.lock();
                    for v1::BatchAnswer { tag, answer } in message.answers {
                        let answer = self.read(answer, &mut state.is_accepted);
                        if let Some(reply) = state.sent.remove(&tag) {
                            // The caller may have stopped waiting.
                            let _ = reply.send(answer);
                        }
                    }
                }
                Ok(None) => return Status::unavailable("the batch stream ended"),
                Err(status) => return status,
            }
        }
    }

    fn read(&self, answer: Option<Answer>, is_accepted: &mut bool) -> Result<Answer> {
        let error = match answer {
            Some(Answer::Error(v1::BatchError { code, message, detail })) => match detail {
                Some(detail) => Error::from_detail(&detail, &message, &self.address),
                None => Error::from_status(&Status::new(Code::from(code), message), &self.address),
            },
            Some(answer) => {
                *is_accepted = true;
                return Ok(answer);
            }
            None => return Err(Error::protocol(&self.address, "an answer in a batch is empty")),
        };
        if error.reason() == Some(Reason::Unauthenticated) {
            self.is_refused.store(true, Ordering::Relaxed);
        }
        Err(self.login.explain(error, *is_accepted))
    }

    /// Reports the end of the stream to all callers.
    fn end(&self, status: &Status, was_open: bool) {
        let mut state = self.state.lock();
        state.stream += 1;
        // The outgoing half must end with the stream.
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        // The server refuses the caller or is no member, and has read none of the calls.
        let is_refused =
            !was_open && matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented);
        let error = if is_refused {
            self.login.explain(Error::from_status(status, &self.address), false)
        } else {
            broken(status, &self.address)
        };
        // The member may have started some of the sent calls, unless no connection could be opened or used.
        let never = matches!(error, Error::Unreachable { happened: Happened::No, .. } | Error::Tls { .. });
        let of_sent = if never || is_refused { Happened::No } else { Happened::Unknown };
        for (_, reply) in state.sent.drain() {
            let _ = reply.send(Err(error.clone().with_outcome(of_sent, None)));
        }
        for waiting in state.waiting.drain(..) {
            let _ = waiting.reply.send(Err(error.clone().with_outcome(Happened::No, None)));
        }
    }
}

/// The outgoing half of the stream. The connection polls it whenever it can send a message.
struct Outgoing {
    calls: Arc<Calls>,
    stream: u64,
}

impl Stream for Outgoing {
    type Item = v1::BatchRequest;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.calls.state.lock();
        if state.closed || state.stream != self.stream {
            return Poll::Ready(None);
        }
        let items = state.fill();
        if items.is_empty() {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(v1::BatchRequest { items }))
    }
}

impl CallQueue {
    /// Takes waiting calls, up to the limits of one message.
    fn fill(&mut self) -> Vec<v1::BatchItem> {
        let now = Instant::now();
        let mut items = Vec::new();
        let mut bytes = 0;
        while let Some(next) = self.waiting.pop_front() {
            if next.reply.is_closed() {
                continue;
            }
            if !items.is_empty() && (items.len() >= ITEMS_MAX || bytes + next.bytes > BYTES_MAX) {
                self.waiting.push_front(next);
                break;
            }
            bytes += next.bytes;
            let timeout_ms = milliseconds(next.deadline.saturating_duration_since(now)).max(1);
            items.push(v1::BatchItem { tag: next.tag, timeout_ms, request: Some(next.request) });
            self.sent.insert(next.tag, next.reply);
        }
        items
    }
}

fn bytes_of(request: &Request) -> usize {
    match request {
        Request::Get(get) => get.encoded_len(),
        Request::Put(put) => put.encoded_len(),
        Request::Delete(delete) => delete.encoded_len(),
        Request::Range(range) => range.encoded_len(),
        Request::Txn(txn) => txn.encoded_len(),
    }
}

/// The error for calls on a broken stream. They may be tried at another member.
fn broken(status: &Status, address: &str) -> Error {
    match Error::from_status(status, address) {
        error @ (Error::Unreachable { .. } | Error::Tls { .. } | Error::Refused(_)) if error.is_temporary() => error,
        error => Error::unreachable(address, error.to_string(), Happened::Unknown),
    }
}

#[cfg(test)]
mod tests;
