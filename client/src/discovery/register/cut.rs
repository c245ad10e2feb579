//! A request stream that can be cut: the member sees a broken stream instead of a closed one.
//!
//! Invariants:
//! - After its [`Cut`] is dropped, the stream never closes cleanly, even if its sender is dropped right afterwards.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt as _;
use http_body::{Body as HttpBody, Frame};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;

/// Cuts the stream when dropped.
#[derive(Debug)]
pub(super) struct Cut {
    _dropped: oneshot::Sender<()>,
}

/// Returns a function that makes the body of the first request cuttable.
pub(super) fn cuttable() -> (Cut, impl FnMut(http::Request<Body>) -> http::Request<Body>) {
    let (sender, dropped) = oneshot::channel();
    let mut dropped = Some(dropped);
    let wrap = move |request: http::Request<Body>| match dropped.take() {
        Some(dropped) => request.map(|body| Body::new(Requests { body, dropped })),
        None => request,
    };
    (Cut { _dropped: sender }, wrap)
}

struct Requests {
    body: Body,
    dropped: oneshot::Receiver<()>,
}

impl HttpBody for Requests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        // This check comes last: if the body has ended, an earlier cut must be visible here.
        if matches!(polled, Poll::Ready(Some(_))) || self.dropped.poll_unpin(context).is_pending() {
            return polled;
        }
        Poll::Ready(Some(Err(Status::cancelled("the stream is cut"))))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    fn requests() -> (mpsc::Sender<Result<Frame<Bytes>, Status>>, Cut, Body) {
        let (sender, receiver) = mpsc::channel(4);
        let (cut, dropped) = oneshot::channel();
        let body = Body::new(StreamBody::new(ReceiverStream::new(receiver)));
        (sender, Cut { _dropped: cut }, Body::new(Requests { body, dropped }))
    }

    #[tokio::test]
    async fn a_stream_that_is_cut_ends_with_an_error_though_its_sender_is_gone() {
        let (sender, cut, mut body) = requests();
        sender.send(Ok(Frame::data(Bytes::from_static(b"a")))).await.unwrap();
        assert!(body.frame().await.unwrap().is_ok());
        drop(cut);
        drop(sender);
        assert!(body.frame().await.unwrap().is_err());
    }

    #[tokio::test]
    async fn without_a_cut_it_ends_in_good_order() {
        let (sender, _cut, mut body) = requests();
        drop(sender);
        assert!(body.frame().await.is_none());
    }
}
