//! One watch stream: the body of the answer to a `Watch` call.
//!
//! Invariants:
//! - The body is polled only while its connection has room. So a client that does not read costs what h2 buffers for
//!   this stream, one more message, and what the session holds. Large messages count in a budget until then.
//! - Requests and notices take turns, so that neither of them fills the other's queue.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::FutureExt as _;
use futures::stream::{self, BoxStream, SelectAll, StreamExt as _, TryStreamExt as _, select_all};
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use quorate_member::Watches;

use tonic::{Code, Status};

use super::{Frames, OpenedStream, WatchApi};

/// After this many requests, other streams have their turn.
const REQUESTS_MAX: usize = 64;

/// A request, `None` when the client has ended its side, or the status that ends the stream.
type Input<R> = Result<Option<R>, Status>;

pub struct WatchStream<D: WatchApi> {
    api: D,
    session: Watches,
    /// The client's requests, and the end of the stream from outside. `SelectAll` polls them only after they have woken
    /// this stream: to poll them at each event would cost more than the event.
    inputs: SelectAll<BoxStream<'static, Input<D::Request>>>,
    has_requests: bool,
    frames: Frames,
    ended: bool,
}

impl<D: WatchApi> WatchStream<D> {
    /// Answers `requests`.
    pub fn new(opened: OpenedStream<D>, requests: BoxStream<'static, Result<D::Request, Status>>) -> Self {
        let over = stream::once(opened.over.map(Err)).boxed();
        let requests = requests.map_ok(Some).chain(stream::once(async { Ok(None) })).boxed();
        Self {
            api: opened.api,
            session: opened.session,
            inputs: select_all([over, requests]),
            has_requests: true,
            frames: Frames::default(),
            ended: false,
        }
    }

    /// The next message; `None` when there is nothing more to come.
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let mut requests = 0;
        loop {
            if let Some(frame) = self.frames.pop_front() {
                return Poll::Ready(Ok(Some(frame)));
            }
            let input = self.inputs.poll_next_unpin(cx)?;
            let mut had_input = matches!(input, Poll::Ready(Some(_)));
            match input {
                Poll::Ready(Some(Some(request))) => self.api.request(request, &mut self.session, &mut self.frames),
                Poll::Ready(Some(None)) => self.has_requests = false,
                Poll::Ready(None) | Poll::Pending => {}
            }
            had_input |= self.api.poll_others(cx, &mut self.session, &mut self.frames)?.is_ready();
            if !self.has_requests && self.session.is_empty() && self.frames.is_empty() && !self.api.has_others() {
                return Poll::Ready(Ok(None));
            }
            match self.session.poll_next(cx) {
                Poll::Ready(notice) => self.api.notice(notice, &self.session, &mut self.frames)?,
                Poll::Pending if !had_input => return Poll::Pending,
                Poll::Pending if requests < REQUESTS_MAX => requests += 1,
                Poll::Pending => {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
    }
}

impl<D: WatchApi> http_body::Body for WatchStream<D> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let status = match ready!(self.poll_message(cx)) {
            Ok(Some(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
            Ok(None) => Status::ok(""),
            Err(status) => status,
        };
        self.ended = true;
        Poll::Ready(Some(Ok(Frame::trailers(trailers(&status)))))
    }
}

fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    if status.add_header(&mut trailers).is_err() {
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from(i32::from(Code::Internal)));
    }
    trailers
}
