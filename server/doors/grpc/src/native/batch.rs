//! `Batch`: one stream that carries many requests in each message.
//!
//! Invariants:
//! - While [`BATCH_ITEMS_MAX`] items are in progress, the member does not read the stream, so the client waits. A
//!   message starts at most as many at once. Its other items wait encoded, because they are far smaller then.
//! - Every accepted item gets exactly one answer. When the client ends its side, the remaining items are answered
//!   before the stream ends.
//! - Each item has the rights that the caller has when it arrives, because a stream may stay open for days.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use prost::Message as _;
use quorate_base::error::LimitReached;
use quorate_base::runtime::due;
use quorate_base::runtime::fairness::next_finished;
use quorate_member::access::Meter;
use quorate_member::{Call, Member};
use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::batch_server::Batch;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{kv, reads};
use crate::answers::errors::Refusal;
use crate::port::methods::Methods;
use crate::requests::limits::{BATCH_ANSWER_BYTES_MAX, BATCH_ITEMS_MAX};
use crate::requests::streams::next_request;
use crate::{ReplyStream, call_of};

/// The metrics and the audit log show an item like the same request outside a batch.
pub struct BatchService(Arc<Methods>);

impl BatchService {
    pub fn new(member: &Member) -> Self {
        Self(Arc::new(Methods::register(member)))
    }
}

#[tonic::async_trait]
impl Batch for BatchService {
    type ExecuteStream = ReplyStream<v1::BatchResponse>;

    async fn execute(
        &self,
        mut request: Request<Streaming<v1::BatchRequest>>,
    ) -> Result<Response<Self::ExecuteStream>, Status> {
        let call = call_of(&mut request)?;
        // Even a small message can start thousands of items.
        call.refuse_stranger().await.map_err(Refusal::from)?;
        let pipeline = Pipeline {
            closing: call.member().until_closing(),
            methods: Arc::clone(&self.0),
            call,
            requests: Some(request.into_inner()),
            waiting: None,
            failure: None,
            in_flight: FuturesUnordered::new(),
        };
        let answers = futures::stream::unfold(Box::new(pipeline), |mut pipeline| async move {
            let answer = pipeline.next().await?;
            Some((answer, pipeline))
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

struct Pipeline {
    closing: BoxFuture<'static, ()>,
    methods: Arc<Methods>,
    /// The call of this stream. Each item is a call of its own.
    call: Call,
    /// `None` once the client has ended its side.
    requests: Option<Streaming<v1::BatchRequest>>,
    waiting: Option<WaitingItems>,
    /// Ends the stream once the items in progress are answered.
    failure: Option<Status>,
    in_flight: FuturesUnordered<BoxFuture<'static, v1::BatchAnswer>>,
}

/// The items of a message that have not started yet.
struct WaitingItems {
    /// Each item follows its length.
    encoded: Bytes,
    /// Counts these bytes for the limits of the client.
    _counted: Option<Arc<Meter>>,
}

impl Pipeline {
    /// The answers that are ready; `None` at the end of the stream.
    async fn next(&mut self) -> Option<Result<v1::BatchResponse, Status>> {
        loop {
            self.start_waiting();
            let room = self.in_flight.len() < BATCH_ITEMS_MAX;
            tokio::select! {
                biased;
                Some(first) = next_finished(&mut self.in_flight), if !self.in_flight.is_empty() => {
                    return Some(Ok(self.gather(first)));
                }
                // Items in progress are still answered. Messages that were not read yet are ignored.
                () = &mut self.closing, if self.requests.is_some() => self.requests = None,
                message = next_request(&mut self.requests), if room && self.requests.is_some() => match message {
                    Ok(Some(message)) => self.accept(message.items),
                    Ok(None) => self.requests = None,
                    Err(status) => self.fail(status),
                },
                else => return self.failure.take().map(Err),
            }
        }
    }

    fn accept(&mut self, mut items: Vec<v1::BatchItem>) {
        if items.len() > BATCH_ITEMS_MAX {
            let later = items.drain(BATCH_ITEMS_MAX..).flat_map(|item| item.encode_length_delimited_to_vec());
            let encoded: Bytes = later.collect();
            let counted = self.call.meter().map(|stream| stream.request(None));
            if let Some(Err(reached)) = counted.as_ref().map(|call| call.received(encoded.len())) {
                return self.fail(Refusal::from(reached).into());
            }
            self.waiting = Some(WaitingItems { encoded, _counted: counted });
        }
        for item in items {
            self.start(item);
        }
    }

    fn start_waiting(&mut self) {
        while self.in_flight.len() < BATCH_ITEMS_MAX
            && let Some(waiting) = &mut self.waiting
        {
            match v1::BatchItem::decode_length_delimited(&mut waiting.encoded) {
                Ok(item) => self.start(item),
                // No item is left.
                Err(_) => self.waiting = None,
            }
        }
    }

    fn start(&mut self, item: v1::BatchItem) {
        let method = item.request.as_ref().map(|request| self.methods.at(self.call.member(), method_of(request)));
        let call = self.call.request(method.as_ref(), item.encoded_len());
        self.in_flight.push(answer(call, item).boxed());
    }

    fn fail(&mut self, status: Status) {
        (self.requests, self.failure) = (None, Some(status));
    }

    /// The first answer, with all others that are ready, up to a limit.
    fn gather(&mut self, first: v1::BatchAnswer) -> v1::BatchResponse {
        let mut bytes = first.encoded_len();
        let mut answers = vec![first];
        while bytes < BATCH_ANSWER_BYTES_MAX {
            let Some(Some(answer)) = next_finished(&mut self.in_flight).now_or_never() else { break };
            bytes += answer.encoded_len();
            answers.push(answer);
        }
        v1::BatchResponse { answers }
    }
}

async fn answer(call: Result<Call, LimitReached>, item: v1::BatchItem) -> v1::BatchAnswer {
    let timeout = if item.timeout_ms == 0 { due::DEADLINE_DEFAULT } else { Duration::from_millis(item.timeout_ms) };
    let answer = match call {
        Ok(call) => {
            let answer = execute(call.clone().until(due::after(timeout)), item.request).await;
            match &answer {
                Ok(_) => call.end(Code::Ok, ""),
                Err(refusal) => call.end(refusal.code, &refusal.message),
            }
            answer
        }
        Err(reached) => Err(reached.into()),
    };
    v1::BatchAnswer {
        tag: item.tag,
        answer: Some(answer.unwrap_or_else(|refusal| Answer::Error(refusal.into_batch_error()))),
    }
}

fn method_of(request: &v1::batch_item::Request) -> &'static str {
    use v1::batch_item::Request;
    match request {
        Request::Get(_) => "/quorate.v1.Kv/Get",
        Request::Put(_) => "/quorate.v1.Kv/Put",
        Request::Delete(_) => "/quorate.v1.Kv/Delete",
        Request::Range(_) => "/quorate.v1.Kv/Range",
        Request::Txn(_) => "/quorate.v1.Kv/Txn",
    }
}

async fn execute(call: Call, request: Option<v1::batch_item::Request>) -> Result<Answer, Refusal> {
    use v1::batch_item::Request;
    let call = call.with_current_rights().await?;
    Ok(match request {
        None => return Err(Refusal::invalid("an item of the batch is empty")),
        Some(Request::Get(request)) => Answer::Get(reads::get(call, request).await?),
        Some(Request::Put(request)) => Answer::Put(kv::put(call, request).await?),
        Some(Request::Delete(request)) => Answer::Delete(kv::delete(call, request).await?),
        Some(Request::Range(request)) => Answer::Range(reads::range(call, request).await?),
        Some(Request::Txn(request)) => Answer::Txn(kv::txn(call, request).await?),
    })
}
