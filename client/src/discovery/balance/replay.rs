//! Records the body of a request while it is sent, so that it can be sent again.
//!
//! Invariants:
//! - The recording has a size limit. A longer request cannot be sent again, and its recording is discarded.
//! - Only the newest attempt reads on. An older one fails, so that it never looks complete.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

/// The body of a request, and what was read of it.
#[derive(Clone)]
pub(super) struct ReplayBody(Arc<Mutex<Recording>>);

struct Recording {
    source: Body,
    kept: Vec<Bytes>,
    kept_bytes: usize,
    kept_bytes_max: usize,
    /// A part that was read is not recorded.
    lost: bool,
    ended: bool,
    attempts: u64,
}

impl ReplayBody {
    pub(super) fn new(source: Body, kept_bytes_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Recording {
            source,
            kept: Vec::new(),
            kept_bytes: 0,
            kept_bytes_max,
            lost: false,
            ended: false,
            attempts: 0,
        })))
    }

    /// Whether the request can be sent again.
    pub(super) fn is_whole(&self) -> bool {
        !self.0.lock().lost
    }

    /// The whole body from its start; `None` if the recording was discarded.
    pub(super) fn body(&self) -> Option<Body> {
        let attempt = {
            let mut recording = self.0.lock();
            if recording.lost {
                return None;
            }
            recording.attempts += 1;
            recording.attempts
        };
        // `Body::new` locks the recording, so the lock above must be released first.
        Some(Body::new(Reader { recording: self.0.clone(), attempt, next: 0 }))
    }
}

impl Recording {
    fn keep(&mut self, data: &Bytes) {
        self.kept_bytes += data.len();
        if self.kept_bytes > self.kept_bytes_max {
            self.lose();
        } else if !self.lost {
            self.kept.push(data.clone());
        }
    }

    fn lose(&mut self) {
        self.lost = true;
        self.kept = Vec::new();
    }
}

struct Reader {
    recording: Arc<Mutex<Recording>>,
    attempt: u64,
    next: usize,
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        let mut recording = this.recording.lock();
        if recording.attempts != this.attempt {
            return Poll::Ready(Some(Err(Status::cancelled("the request is sent to another instance"))));
        }
        if let Some(data) = recording.kept.get(this.next).cloned() {
            this.next += 1;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if recording.ended {
            return Poll::Ready(None);
        }
        let polled = Pin::new(&mut recording.source).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => match frame.data_ref() {
                Some(data) => {
                    recording.keep(data);
                    this.next = recording.kept.len();
                }
                None => recording.lose(),
            },
            Poll::Ready(Some(Err(_))) => recording.lose(),
            Poll::Ready(None) => recording.ended = true,
            Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        let recording = self.recording.lock();
        self.next >= recording.kept.len() && (recording.ended || recording.source.is_end_stream())
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    fn body(parts: &[&'static str]) -> Body {
        let frames: Vec<Result<Frame<Bytes>, Status>> =
            parts.iter().map(|part| Ok(Frame::data(Bytes::from_static(part.as_bytes())))).collect();
        Body::new(StreamBody::new(futures::stream::iter(frames)))
    }

    async fn read(body: Body) -> Result<Bytes, Status> {
        Ok(body.collect().await?.to_bytes())
    }

    #[tokio::test]
    async fn a_body_that_was_sent_in_part_is_sent_again_whole() {
        let replay = ReplayBody::new(body(&["ab", "cd", "ef"]), 100);
        let mut first = replay.body().unwrap();
        assert_eq!(first.frame().await.unwrap().unwrap().into_data().unwrap(), "ab");
        assert_eq!(read(replay.body().unwrap()).await.unwrap(), "abcdef");
        assert_eq!(read(replay.body().unwrap()).await.unwrap(), "abcdef");
        assert!(first.frame().await.unwrap().is_err(), "the old attempt does not end as if it were whole");
    }

    #[tokio::test]
    async fn past_the_bound_it_is_sent_once() {
        let replay = ReplayBody::new(body(&["ab", "cd", "ef"]), 3);
        assert_eq!(read(replay.body().unwrap()).await.unwrap(), "abcdef");
        assert!(replay.body().is_none());
    }

    #[tokio::test]
    async fn an_empty_body_stays_empty() {
        let replay = ReplayBody::new(Body::empty(), 3);
        assert!(replay.body().unwrap().is_end_stream());
        assert_eq!(read(replay.body().unwrap()).await.unwrap(), "");
    }
}
