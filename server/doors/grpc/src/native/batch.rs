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
use futures::stream::{FuturesUnordered, StreamExt as _};
use prost::Message as _;
use quorate_base::runtime::due;
use quorate_member::access::call::{self, Call};
use quorate_member::access::caller;
use quorate_member::member::Member;
use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::batch_server::Batch;
use quorate_state::command::Principal;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Caller, kv, reads};
use crate::ReplyStream;
use crate::answers::errors::Refusal;
use crate::port::admission::refuse_stranger;
use crate::requests::limits::{BATCH_ANSWER_BYTES_MAX, BATCH_ITEMS_MAX};
use crate::requests::streams::next_request;

pub struct BatchService(pub Arc<Member>);

#[tonic::async_trait]
impl Batch for BatchService {
    type ExecuteStream = ReplyStream<v1::BatchResponse>;

    async fn execute(
        &self,
        request: Request<Streaming<v1::BatchRequest>>,
    ) -> Result<Response<Self::ExecuteStream>, Status> {
        let who = caller(&request);
        if who == Principal::Nobody {
            // Even a small message can start thousands of items.
            refuse_stranger(&self.0).await.map_err(Refusal::from)?;
        }
        let pipeline = Pipeline {
            closing: self.0.until_closing(),
            member: Arc::clone(&self.0),
            who: Arc::new(who),
            call: call::current(),
            requests: Some(request.into_inner()),
            waiting: None,
            failure: None,
            in_flight: FuturesUnordered::new(),
        };
        let answers = futures::stream::unfold(pipeline, |mut pipeline| async move {
            let answer = pipeline.next().await?;
            Some((answer, pipeline))
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

struct Pipeline {
    closing: BoxFuture<'static, ()>,
    member: Arc<Member>,
    who: Arc<Principal>,
    /// The call of this stream. Each item is a call of its own.
    call: Option<Arc<Call>>,
    /// `None` once the client has ended its side.
    requests: Option<Streaming<v1::BatchRequest>>,
    waiting: Option<Waiting>,
    /// Ends the stream once the items in progress are answered.
    failure: Option<Status>,
    in_flight: FuturesUnordered<BoxFuture<'static, v1::BatchAnswer>>,
}

/// The items of a message that have not started yet.
struct Waiting {
    /// Each item follows its length.
    encoded: Bytes,
    /// Counts these bytes for the limits of the client.
    _counted: Option<Arc<Call>>,
}

impl Pipeline {
    /// The answers that are ready; `None` at the end of the stream.
    async fn next(&mut self) -> Option<Result<v1::BatchResponse, Status>> {
        loop {
            self.start_waiting();
            let room = self.in_flight.len() < BATCH_ITEMS_MAX;
            tokio::select! {
                biased;
                Some(first) = self.in_flight.next(), if !self.in_flight.is_empty() => {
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
            let counted = self.call.as_ref().map(|stream| stream.request());
            if let Some(Err(reached)) = counted.as_ref().map(|call| call.received(encoded.len())) {
                return self.fail(Refusal::from(reached).into());
            }
            self.waiting = Some(Waiting { encoded, _counted: counted });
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
        let call = self.call.as_ref().map(|stream| stream.request());
        let answer = answer(Arc::clone(&self.member), Arc::clone(&self.who), call.clone(), item);
        self.in_flight.push(call::within(call, answer).boxed());
    }

    fn fail(&mut self, status: Status) {
        (self.requests, self.failure) = (None, Some(status));
    }

    /// The first answer, with all others that are ready, up to a limit.
    fn gather(&mut self, first: v1::BatchAnswer) -> v1::BatchResponse {
        let mut bytes = first.encoded_len();
        let mut answers = vec![first];
        while bytes < BATCH_ANSWER_BYTES_MAX {
            let Some(Some(answer)) = self.in_flight.next().now_or_never() else { break };
            bytes += answer.encoded_len();
            answers.push(answer);
        }
        v1::BatchResponse { answers }
    }
}

async fn answer(
    member: Arc<Member>,
    who: Arc<Principal>,
    call: Option<Arc<Call>>,
    item: v1::BatchItem,
) -> v1::BatchAnswer {
    let timeout = if item.timeout_ms == 0 { due::DEADLINE_DEFAULT } else { Duration::from_millis(item.timeout_ms) };
    if let (Some(call), Some(request)) = (&call, &item.request) {
        call.measure(method_of(request), None);
    }
    let counted = call.as_ref().map_or(Ok(()), |call| call.begin_request(item.encoded_len()));
    let answer = match counted {
        Ok(()) => execute(&member, &who, due::after(timeout), item.request).await,
        Err(reached) => Err(reached.into()),
    };
    if let Some(call) = call {
        call.ended(answer.as_ref().map_or_else(|refusal| refusal.code, |_| Code::Ok));
        match &answer {
            Ok(_) => call.succeeded(),
            Err(refusal) => call.failed(refusal.code, &refusal.message),
        }
    }
    v1::BatchAnswer {
        tag: item.tag,
        answer: Some(answer.unwrap_or_else(|refusal| Answer::Error(refusal.into_batch_error()))),
    }
}

/// Metrics count an item like the same request outside a batch.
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

async fn execute(
    member: &Member,
    who: &Principal,
    deadline: Instant,
    request: Option<v1::batch_item::Request>,
) -> Result<Answer, Refusal> {
    use v1::batch_item::Request;
    let caller = Caller { who: member.current(who).await?, deadline };
    Ok(match request {
        None => return Err(Refusal::invalid("an item of the batch is empty")),
        Some(Request::Get(request)) => Answer::Get(reads::get(member, caller, request).await?),
        Some(Request::Put(request)) => Answer::Put(kv::put(member, caller, request).await?),
        Some(Request::Delete(request)) => Answer::Delete(kv::delete(member, caller, request).await?),
        Some(Request::Range(request)) => Answer::Range(reads::range(member, caller, request).await?),
        Some(Request::Txn(request)) => Answer::Txn(kv::txn(member, caller, request).await?),
    })
}
