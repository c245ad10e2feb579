//! Calls any gRPC method of this member with JSON, for both APIs.
//!
//! A stream of requests is a body with one object after the other. A stream of answers has one object in each line:
//! `{"result":…}` or `{"error":…}`.
//!
//! Invariants:
//! - A refusal before the first answer decides the HTTP status. A later one is the last line.
//! - A body that breaks off never looks like a client that has ended its side, because that deregisters an instance.

use std::convert::Infallible;

use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use http::header::{AUTHORIZATION, ORIGIN};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Response, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor};
use quorate_base::error::Happened;
use quorate_base::inbound::{SMALL_BYTES, descriptors};
use quorate_member::AnswerRoom;
use quorate_member::port::http::{BodyReader, basic_credentials};
use quorate_proto::v1::ErrorDetail;
use quorate_proto::v1::auth_client::AuthClient;
use serde_json::{Value as Json, json};
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use super::json::{self, Style};
use super::status::{error_body, failure, failure_with};
use super::{Gateway, GrpcServices, JSON, RoomSlot, response};
use crate::answers::errors::Refusal;
use crate::port::token::token;
use crate::requests::limits::MESSAGE_EXTRA_BYTES;

/// Headers that mean the same in gRPC.
const PASSED_ON: [&str; 5] = ["authorization", "token", "grpc-timeout", "hasleader", "traceparent"];
/// Clients of etcd's gateway put this before these names.
const METADATA_PREFIX: &str = "grpc-metadata-";

pub type Answers = BoxStream<'static, Result<DynamicMessage, Status>>;

impl Gateway {
    /// Serves a request whose body is the request of the method, or its stream of requests.
    pub(super) async fn transcode(
        &self,
        method: &MethodDescriptor,
        style: Style,
        head: &Parts,
        body: Body,
    ) -> Response<Body> {
        let answers = async {
            if method.is_client_streaming() {
                return self.call_with_stream(method, style, head, self.reader(method, head, body)).await;
            }
            let request = message(method.input(), &self.reader(method, head, body).document().await?, style)?;
            self.call(method, head, stream::iter([request])).await
        };
        if method.is_server_streaming() {
            return lines(answers.await, style).await;
        }
        match async { only(answers.await?).await }.await {
            Ok(answer) => super::json(StatusCode::OK, &json::write(&answer, style)),
            Err(status) => failure(&status, style),
        }
    }

    pub(super) fn reader(&self, method: &MethodDescriptor, head: &Parts, body: Body) -> BodyReader<Refusal> {
        // Base64 needs four bytes for three.
        let bytes_max = self.connection.member().limits().request_bytes_max / 3 * 4 + MESSAGE_EXTRA_BYTES;
        let is_small = body.size_hint().upper().is_some_and(|bytes| bytes <= SMALL_BYTES as u64);
        let mut reader = BodyReader::new(body, bytes_max, self.connection.meter());
        if !is_small && self.connection.member().has_access_control() {
            let (gateway, path, head) = (self.clone(), descriptors::path(method), head.clone());
            reader.admission = Some(Box::pin(async move {
                gateway.refuse_stranger(path, &head).await.map_err(|status| Refusal {
                    code: status.code(),
                    message: status.message().to_owned(),
                    detail: ErrorDetail::from_status_details(status.details()).unwrap_or_default(),
                })
            }));
        }
        reader
    }

    /// Refuses a request without valid credentials, as the gRPC method with this path would.
    async fn refuse_stranger(&self, path: String, head: &Parts) -> Result<(), Status> {
        let headers = self.headers(head).await?;
        self.connection.refuse_stranger(&path, token(&headers)).await.map_err(|error| crate::refusal(&path, error))
    }

    fn services(&self) -> Result<GrpcServices, Status> {
        self.grpc.clone().ok_or_else(|| Status::not_found("this address has no API"))
    }

    async fn call_with_stream(
        &self,
        method: &MethodDescriptor,
        style: Style,
        head: &Parts,
        body: BodyReader<Refusal>,
    ) -> Result<Answers, Status> {
        let (refuse, refused) = oneshot::channel::<Refusal>();
        let state = (body, method.input(), refuse, Happened::No);
        let requests = stream::unfold(state, move |(mut body, input, refuse, happened)| async move {
            match body.next_object().await.transpose()?.and_then(|json| message(input.clone(), &json, style)) {
                // This request may be a write, and a later refusal ends the call before its answer.
                Ok(request) => Some((request, (body, input, refuse, Happened::Unknown))),
                Err(mut refusal) => {
                    refusal.detail.set_happened(happened);
                    // An error means that the client has gone.
                    let _ = refuse.send(refusal);
                    std::future::pending().await
                }
            }
        });
        let refusal = stream::once(refused).filter_map(async |refusal| Some(Err(Status::from(refusal.ok()?))));
        let answers = self.call(method, head, requests).await?.map(Some).chain(stream::iter([None]));
        let mixed = stream::select(answers, refusal.map(Some));
        Ok(mixed.scan((), |(), answer| std::future::ready(answer)).boxed())
    }

    /// Calls a method with the credentials and the deadline of an HTTP request.
    pub(super) async fn call(
        &self,
        method: &MethodDescriptor,
        head: &Parts,
        requests: impl Stream<Item = DynamicMessage> + Send + 'static,
    ) -> Result<Answers, Status> {
        let path =
            PathAndQuery::try_from(descriptors::path(method)).map_err(|error| Status::internal(error.to_string()))?;
        let metadata = MetadataMap::from_headers(self.headers(head).await?);
        let mut grpc = tonic::client::Grpc::new(self.services()?).max_decoding_message_size(usize::MAX);
        grpc.ready().await.unwrap_or_else(|never: Infallible| match never {});
        let request = Request::from_parts(metadata, Extensions::new(), requests.boxed());
        let mut response = grpc.streaming(request, path, DynamicCodec(method.output())).await?;
        // The lines of a stream must stay whole chunks, and its gRPC body keeps the room anyway.
        let room = response.extensions_mut().remove::<AnswerRoom>().filter(|_| !method.is_server_streaming());
        if let (Some(room), Some(slot)) = (room, head.extensions.get::<RoomSlot>()) {
            slot.get_or_init(|| room);
        }
        Ok(response.into_inner().boxed())
    }

    /// The headers of the gRPC call. A name and a password, as `curl -u` sends them, become the token of a session.
    pub(super) async fn headers(&self, head: &Parts) -> Result<HeaderMap, Status> {
        let mut headers = HeaderMap::new();
        for name in PASSED_ON {
            let value = head.headers.get(name).or_else(|| head.headers.get(format!("{METADATA_PREFIX}{name}")));
            headers.extend(value.map(|value| (HeaderName::from_static(name), value.clone())));
        }
        // The console always sends `token`, which is empty before the login. The other header then belongs to a proxy.
        if head.headers.contains_key(ORIGIN) && head.headers.contains_key("token") {
            headers.remove(AUTHORIZATION);
        }
        if self.connection.member().has_access_control()
            && let Some(login) =
                headers.get(AUTHORIZATION).and_then(|header| basic_credentials(header, &self.connection))
        {
            let token = AuthClient::new(self.services()?).login(login).await?.into_inner().token;
            headers.insert(AUTHORIZATION, token.try_into().map_err(|_| Status::internal("the token is not text"))?);
        }
        Ok(headers)
    }
}

fn message(descriptor: MessageDescriptor, json: &Json, style: Style) -> Result<DynamicMessage, Refusal> {
    let mut message = DynamicMessage::new(descriptor);
    json::read(&mut message, json, style)?;
    Ok(message)
}

/// The answer of a call that ends after it.
pub async fn only(mut answers: Answers) -> Result<DynamicMessage, Status> {
    let answer = answers.next().await.ok_or_else(|| Refusal::internal("the call has ended without an answer"))??;
    // Without its end, the metrics would count the call as cancelled.
    answers.next().await;
    Ok(answer)
}

/// The response for a stream of answers.
pub async fn lines(answers: Result<Answers, Status>, style: Style) -> Response<Body> {
    let error = move |status: &Status| json!({"error": error_body(status, style)});
    let mut answers = answers.unwrap_or_else(|status| stream::iter([Err(status)]).boxed());
    let first = answers.next().await;
    match &first {
        Some(Err(status)) if style == Style::Etcd => return failure_with(status, style, &error(status)),
        Some(Err(status)) => return failure(status, style),
        _ => {}
    }
    // Each line is one chunk, because some clients parse each chunk as a document.
    let lines = stream::unfold(Some(stream::iter(first).chain(answers.fuse())), move |answers| async move {
        let mut answers = answers?;
        let (line, rest) = match answers.next().await? {
            Ok(answer) => (json!({"result": json::write(&answer, style)}), Some(answers)),
            Err(status) => (error(&status), None),
        };
        Some((Ok::<_, Infallible>(Frame::data(Bytes::from(format!("{line}\n")))), rest))
    });
    response(StatusCode::OK, JSON, Body::new(StreamBody::new(lines)))
}

/// Encodes any message, and decodes messages with this descriptor.
#[derive(Clone)]
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, message: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode(buffer).map_err(|error| Refusal::internal(error.to_string()).into())
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let message = DynamicMessage::decode(self.0.clone(), buffer);
        message.map(Some).map_err(|error| Refusal::internal(error.to_string()).into())
    }
}
