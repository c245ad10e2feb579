//! Sends an empty message on an idle stream of responses, if the caller asks for it. A client then notices a silent
//! member by a read timeout. HTTP/2 pings cannot do this everywhere: gRPC for Go and Java pings at most every 10 s.
//!
//! Invariants:
//! - The empty message never stands inside another one, because our bodies wait only between messages.

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

use crate::answers::errors::{Refusal, Result};

const METADATA: &str = "quorate-idle-ms";
const IDLE_MS: RangeInclusive<u64> = 100..=60_000;
/// gRPC's prefix of a message with no bytes.
const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);

/// The longest silence that a caller wants.
pub fn asked(headers: &HeaderMap) -> Result<Option<Duration>> {
    let Some(value) = headers.get(METADATA) else { return Ok(None) };
    let ms = value.to_str().ok().and_then(|text| text.trim().parse().ok()).filter(|ms| IDLE_MS.contains(ms));
    let wrong = || Refusal::invalid(format!("{METADATA} is a number from {} to {}", IDLE_MS.start(), IDLE_MS.end()));
    Ok(Some(Duration::from_millis(ms.ok_or_else(wrong)?)))
}

pub struct NeverSilent {
    body: Body,
    idle_max: Duration,
    last_sent: Instant,
    /// Set again only after it has fired, so that a busy stream does not pay for it with each message.
    timer: Pin<Box<Sleep>>,
}

impl NeverSilent {
    pub fn around(body: Body, idle_max: Duration) -> Body {
        Body::new(Self { body, idle_max, last_sent: Instant::now(), timer: Box::pin(sleep(idle_max)) })
    }
}

impl http_body::Body for NeverSilent {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(frame) => frame,
            Poll::Pending => loop {
                ready!(self.timer.as_mut().poll(cx));
                let due = self.last_sent + self.idle_max;
                if due <= Instant::now() {
                    break Some(Ok(Frame::data(EMPTY_MESSAGE)));
                }
                self.timer.as_mut().reset(due);
            },
        };
        self.last_sent = Instant::now();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_whole_interval_of_silence_brings_an_empty_message() {
        let (sender, frames) = tokio::sync::mpsc::unbounded_channel::<Result<Frame<Bytes>, Status>>();
        let inner = Body::new(StreamBody::new(UnboundedReceiverStream::new(frames)));
        let (mut body, start) = (NeverSilent::around(inner, Duration::from_secs(1)), Instant::now());
        tokio::spawn(async move {
            sleep(Duration::from_millis(1_600)).await;
            sender.send(Ok(Frame::data("message".into()))).unwrap();
            sleep(Duration::from_millis(2_500)).await;
        });
        let mut seen = Vec::new();
        while let Some(frame) = body.frame().await {
            seen.push((start.elapsed().as_millis(), frame.unwrap().into_data().unwrap().len()));
        }
        assert_eq!(seen, [(1_000, 5), (1_600, 7), (2_600, 5), (3_600, 5)]);
    }
}
