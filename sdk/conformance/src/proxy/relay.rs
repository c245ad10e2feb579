//! Relays the calls of one HTTP/2 connection, message by message.
//!
//! Invariants:
//! - A half-close stays a half-close, and a reset stays a reset. Members act on the difference.
//! - One future runs both connections and all calls. When the client's connection ends, the member gets no more frames.
//! - The proxy buffers without a limit, so only the client's own flow control can block a call.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use prost::Message as _;
use quorate_proto::v1::error_detail::Kind;
use quorate_proto::v1::{self, ErrorDetail};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::message::BATCH;
use super::{Message, Switchboard, Verdict};

const WINDOW_BYTES: u32 = 1 << 30;
/// A flag for compression, and the length.
const PREFIX_BYTES: usize = 5;
const REFUSAL_TEXT: &str = "the proxy has refused the request";

/// What becomes of the connection after a call.
#[derive(PartialEq, Eq)]
enum CallEnd {
    Keep,
    Break,
}

pub(super) async fn serve(
    client: TcpStream,
    member: &mut TcpStream,
    board: &Switchboard,
    port: usize,
) -> Result<(), h2::Error> {
    let mut server = h2::server::Builder::new();
    server.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let mut client = server.max_pending_accept_reset_streams(usize::MAX).handshake::<_, Bytes>(client).await?;
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (sender, member) = builder.handshake::<_, Bytes>(member).await?;
    let (mut member, mut calls) = (pin!(member), FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            call = client.accept() => {
                let Some((request, respond)) = call.transpose()? else { return Ok(()) };
                calls.push(relay(request, Caller { respond, body: None }, sender.clone(), board, port));
            }
            ended = &mut member => return ended,
            // After an error, the dropped streams of the call are reset.
            Some(end) = calls.next() => if end.is_ok_and(|end| end == CallEnd::Break) {
                return Ok(());
            },
        }
    }
}

async fn relay(
    request: Request<RecvStream>,
    mut caller: Caller,
    member: SendRequest<Bytes>,
    board: &Switchboard,
    port: usize,
) -> Result<CallEnd, h2::Error> {
    let method: Arc<str> = request.uri().path().trim_start_matches("/quorate.v1.").into();
    let stream = board.last_stream.fetch_add(1, Ordering::Relaxed);
    let (head, requests) = request.into_parts();
    let (mut response, mut to_member) = member.ready().await?.send_request(Request::from_parts(head, ()), false)?;
    let (mut requests, mut answers) = (Some(Payloads::new(requests)), None);
    // The end of a stream is lost with a message. Otherwise a call would end with OK, but without its answer.
    let (mut lost_request, mut lost_answer) = (false, false);
    loop {
        let (is_request, payload) = tokio::select! {
            biased;
            Some(payload) = next(&mut requests) => (true, payload?),
            reason = caller.reset() => {
                to_member.send_reset(reason);
                return Ok(CallEnd::Keep);
            }
            head = &mut response, if answers.is_none() => {
                let (head, body) = head?.into_parts();
                if head.headers.contains_key("grpc-status") {
                    return caller.end(head.headers);
                }
                caller.body()?;
                answers = Some(Payloads::new(body));
                continue;
            }
            Some(payload) = next(&mut answers) => (false, payload?),
        };
        let Some(payload) = payload else {
            if let Some(answers) = answers.as_mut().filter(|_| !is_request) {
                let trailers = answers.stream.trailers().await?.unwrap_or_default();
                return if lost_answer { Ok(caller.stay_open().await) } else { caller.end(trailers) };
            }
            requests = None;
            if !lost_request {
                // The member may have ended the call already.
                let _ = to_member.send_data(Bytes::new(), true);
            }
            continue;
        };
        let mut message = Message { port, stream, method: method.clone(), is_request, payload, at: Instant::now() };
        match board.judge(&message) {
            Verdict::Pass => {}
            Verdict::Replace(payload) => message.payload = payload,
            Verdict::After(wait) => wait.await,
            Verdict::Lose => {
                *(if is_request { &mut lost_request } else { &mut lost_answer }) = true;
                continue;
            }
            Verdict::Break => return Ok(CallEnd::Break),
            Verdict::Refuse(detail) if is_request && message.is(BATCH) => {
                caller.body()?.send_data(framed(&refuse_items(&message, detail)), false)?;
                continue;
            }
            Verdict::Refuse(detail) => return caller.end(trailers_of(detail)),
        }
        if is_request {
            let _ = to_member.send_data(framed(&message.payload), false);
        } else {
            caller.body()?.send_data(framed(&message.payload), false)?;
        }
    }
}

/// The client's side of a call.
struct Caller {
    respond: SendResponse<Bytes>,
    /// `None` until the head of the response is sent.
    body: Option<SendStream<Bytes>>,
}

impl Caller {
    fn body(&mut self) -> Result<&mut SendStream<Bytes>, h2::Error> {
        let body = match self.body.take() {
            Some(body) => body,
            None => self.respond.send_response(grpc_response(HeaderMap::new()), false)?,
        };
        Ok(self.body.insert(body))
    }

    fn end(mut self, trailers: HeaderMap) -> Result<CallEnd, h2::Error> {
        match &mut self.body {
            Some(body) => body.send_trailers(trailers)?,
            None => drop(self.respond.send_response(grpc_response(trailers), true)?),
        }
        Ok(CallEnd::Keep)
    }

    /// Sends nothing more, until the client gives up.
    async fn stay_open(mut self) -> CallEnd {
        self.reset().await;
        CallEnd::Keep
    }

    async fn reset(&mut self) -> Reason {
        let reset = poll_fn(|context| match &mut self.body {
            Some(body) => body.poll_reset(context),
            None => self.respond.poll_reset(context),
        });
        reset.await.unwrap_or(Reason::CANCEL)
    }
}

/// Splits one direction of a call into its messages.
struct Payloads {
    stream: RecvStream,
    buffer: BytesMut,
}

impl Payloads {
    fn new(stream: RecvStream) -> Self {
        Self { stream, buffer: BytesMut::new() }
    }

    /// Returns `None` at the end of the stream. This future is safe to cancel.
    async fn next(&mut self) -> Result<Option<Bytes>, h2::Error> {
        loop {
            if let Some(mut length) = self.buffer.get(1..PREFIX_BYTES) {
                let end = PREFIX_BYTES + length.get_u32() as usize;
                if self.buffer.len() >= end {
                    return Ok(Some(self.buffer.split_to(end).freeze().slice(PREFIX_BYTES..)));
                }
            }
            let Some(data) = self.stream.data().await.transpose()? else { return Ok(None) };
            self.stream.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

async fn next(payloads: &mut Option<Payloads>) -> Option<Result<Option<Bytes>, h2::Error>> {
    Some(payloads.as_mut()?.next().await)
}

fn framed(payload: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + payload.len());
    frame.put_uint(payload.len() as u64, PREFIX_BYTES);
    frame.extend_from_slice(payload);
    frame.freeze()
}

fn grpc_response(mut headers: HeaderMap) -> Response<()> {
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    let mut response = Response::new(());
    *response.headers_mut() = headers;
    response
}

fn code_of(detail: ErrorDetail) -> Code {
    match detail.kind() {
        Kind::Overloaded => Code::ResourceExhausted,
        Kind::Deadline => Code::DeadlineExceeded,
        Kind::Unauthenticated => Code::Unauthenticated,
        Kind::Precondition => Code::FailedPrecondition,
        Kind::RequestExpired => Code::Aborted,
        _ => Code::Unavailable,
    }
}

fn trailers_of(detail: ErrorDetail) -> HeaderMap {
    let details = detail.to_status_details(code_of(detail).into(), REFUSAL_TEXT);
    Status::with_details(code_of(detail), REFUSAL_TEXT, details.into()).into_http::<()>().into_parts().0.headers
}

/// A member refuses the items of a batch one by one, and keeps the stream open.
fn refuse_items(batch: &Message, detail: ErrorDetail) -> Vec<u8> {
    let error = v1::BatchError { code: code_of(detail).into(), message: REFUSAL_TEXT.to_owned(), detail: Some(detail) };
    let refuse = |item: v1::BatchItem| v1::BatchAnswer {
        tag: item.tag,
        answer: Some(v1::batch_answer::Answer::Error(error.clone())),
    };
    v1::BatchResponse { answers: batch.decode::<v1::BatchRequest>().items.into_iter().map(refuse).collect() }
        .encode_to_vec()
}
