//! `Watch`, for the native and the etcd API: one service, one stream, one way to pack events into messages. The
//! differences between the APIs are in [`WatchApi`].
//!
//! This is not the generated gRPC service, because that would encode and copy each message for each stream. Here, a
//! stream returns encoded messages, and most of them are shared by all streams.
//!
//! Invariants:
//! - A request is handled only after this member has applied everything that it has already answered. So a watch that
//!   starts now does not get writes that its client made before.
//! - If a client has ended its own side, its watches continue. The stream ends with the last of them.
//! - Responses have the form of the generated service: a refusal before the first message has no body, a later one is
//!   in the trailers.

mod messages;
mod stream;

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::marker::PhantomData;
use std::task::{Context, Poll};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::HeaderValue;
use prost::Message;
use quorate_member::watch::{WatchNotice, Wire};
use quorate_member::{Call, Watches};
use quorate_proto::{CallCodec, Revision};
use quorate_state::outcome::{Change, KeyValue};
use tonic::body::Body;
use tonic::codec::{Codec as _, Streaming};
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tonic::{Request, Status};
use tower::Service;

use crate::answers::errors::relabel_too_large;
use crate::call_of;
pub use messages::{Frames, field_of_messages, frame, pack};
use stream::WatchStream;

/// The differences between the native and the etcd API. Each stream has its own value.
pub trait WatchApi: Send + Sized + Unpin + 'static {
    type Request: Message + Default + 'static;
    type Response: Message;
    type Event: Message;
    /// The full name of the gRPC service.
    const SERVICE: &'static str;
    /// Streams with the same value share their encoded messages.
    const WIRE: Wire;
    /// The tag byte of the events in a message: see [`field_of_messages`].
    const EVENTS_FIELD: u8;

    /// Opens a stream for a caller, or refuses it.
    fn open(call: &Call, metadata: &MetadataMap) -> Result<OpenedStream<Self>, Status>;
    /// Handles a request. Answers go into `frames`.
    fn request(&mut self, request: Self::Request, session: &mut Watches, frames: &mut Frames);
    /// Encodes a notice of the session. An error ends the stream.
    fn notice(&mut self, notice: WatchNotice, session: &Watches, frames: &mut Frames) -> Result<(), Status>;
    /// Goes on with watches that are not in the session. An error ends the stream.
    fn poll_others(&mut self, _: &mut Context<'_>, _: &mut Watches, _: &mut Frames) -> Poll<Result<(), Status>> {
        Poll::Pending
    }
    /// Whether there are such watches.
    fn has_others(&self) -> bool {
        false
    }

    /// The revision for the header of the watch's next message, whose last event is of revision `last`.
    fn header_revision(&mut self, tag: u64, last: Revision) -> Revision;
    /// A message without its events. `fragment`: more events of its last revision follow in the next message.
    fn head(&self, tag: u64, revision: Revision, fragment: bool) -> Self::Response;
    fn event(change: &Change, revision: Revision, previous: Option<KeyValue>) -> Self::Event;
}

pub struct OpenedStream<D> {
    pub api: D,
    pub session: Watches,
    /// Completes when the stream has to end, with the status for the client.
    pub over: BoxFuture<'static, Status>,
}

pub struct WatchService<D>(PhantomData<fn() -> D>);

impl<D> WatchService<D> {
    pub fn new() -> Self {
        Self(PhantomData)
    }
}

impl<D> Clone for WatchService<D> {
    fn clone(&self) -> Self {
        Self::new()
    }
}

impl<D: WatchApi> NamedService for WatchService<D> {
    const NAME: &'static str = D::SERVICE;
}

impl<D: WatchApi> Service<http::Request<Body>> for WatchService<D> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        ready(Ok(answer::<D>(request).unwrap_or_else(Status::into_http)))
    }
}

fn answer<D: WatchApi>(request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
    let method = request.uri().path().strip_prefix('/').and_then(|path| path.strip_prefix(D::SERVICE));
    if method != Some("/Watch") {
        return Err(Status::unimplemented("the service has one method, Watch"));
    }
    let mut request = Request::from_http(request);
    if let Some(encoding) = request.metadata().get("grpc-encoding").filter(|encoding| *encoding != "identity") {
        let mut status =
            Status::unimplemented(format!("messages cannot be compressed as {encoding:?}; send them as they are"));
        status
            .metadata_mut()
            .insert("grpc-accept-encoding", "identity".parse().map_err(|_| Status::internal("metadata"))?);
        return Err(status);
    }
    let call = call_of(&mut request)?;
    let opened = D::open(&call, request.metadata())?;
    let decoder = CallCodec::<(), D::Request>::default().decoder();
    let requests = Streaming::new_request(decoder, request.into_inner(), None, None).then(move |request| {
        let call = call.clone();
        async move {
            call.catch_up().await;
            request.map_err(relabel_too_large)
        }
    });
    let room = opened.session.room();
    let mut response = http::Response::new(room.while_read(Body::new(WatchStream::new(opened, requests.boxed()))));
    response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(response)
}
