//! Reads the body of a request: as a whole, or as one JSON object after the other while it still arrives.
//!
//! Invariants:
//! - Bytes in memory count against the limit of their connection, and one message has at most `bytes_max` of them.
//! - A message has at most `VALUES_MAX` values, because each one takes far more memory than its text.
//! - A large message needs credentials before it is read, and a message must keep arriving, as in gRPC.
//! - The search for the end of an object looks at each byte once.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::future::BoxFuture;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use quorate_base::inbound::json::{BodyError, Scanner, parse_json};
use quorate_base::inbound::{Defect, Pace, SMALL_BYTES};
use serde_json::Value as Json;
use tonic::body::Body;

use crate::access::Meter;

/// `E` is the error type of the door.
pub struct BodyReader<E> {
    body: Body,
    buffer: BytesMut,
    bytes_max: usize,
    /// Holds the bytes of the present message against the limit of the connection.
    counted: Arc<Meter>,
    scanner: Scanner,
    pace: Pace,
    /// Refuses a client without credentials. It runs once, when a message turns out to be large.
    pub admission: Option<BoxFuture<'static, Result<(), E>>>,
}

impl<E: From<BodyError>> BodyReader<E> {
    pub fn new(body: Body, bytes_max: usize, counted: Arc<Meter>) -> Self {
        let (scanner, pace) = Default::default();
        Self { body, buffer: BytesMut::new(), bytes_max, counted, scanner, pace, admission: None }
    }

    /// The whole body.
    pub async fn bytes(mut self) -> Result<Bytes, E> {
        self.check_size(usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX)).await?;
        while self.read_more(true).await? {}
        Ok(self.buffer.freeze())
    }

    /// The whole body as one document. An empty body is `null`.
    pub async fn document(self) -> Result<Json, E> {
        Ok(parse_json(&self.bytes().await?)?)
    }

    /// The next object. `None`: the body has ended.
    pub async fn next_object(&mut self) -> Result<Option<Json>, E> {
        loop {
            if let Some(end) = self.scanner.end_of_object(&self.buffer) {
                let object = parse_json(&self.buffer[..end]);
                self.buffer.advance(end);
                if end > SMALL_BYTES && self.buffer.len() < end {
                    // A stream must not keep the memory of its largest message.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                (self.scanner, self.pace, self.counted) =
                    (Scanner::default(), Pace::default(), self.counted.request(None));
                return Ok(Some(object?));
            }
            if !self.read_more(self.scanner.depth > 0 || self.buffer.len() > SMALL_BYTES).await? {
                // The parser says what is wrong with a rest.
                return Ok(Some(parse_json(&self.buffer.split())?).filter(|rest| !rest.is_null()));
            }
        }
    }

    /// False: the body has ended. A stream may be silent unless a message `has_begun`.
    async fn read_more(&mut self, has_begun: bool) -> Result<bool, E> {
        let frame = tokio::select! {
            biased;
            frame = self.body.frame() => frame,
            () = poll_fn(|cx| self.pace.poll_stalled(cx)), if has_begun => {
                return Err(BodyError::Invalid(Defect::Stalled.to_string()).into());
            }
        };
        let Some(frame) = frame else { return Ok(false) };
        let frame = frame.map_err(|error| BodyError::Invalid(format!("the request broke off: {}", error.message())))?;
        if let Some(data) = frame.data_ref() {
            self.check_size(self.buffer.len() + data.len()).await?;
            self.pace.arrived(data.len());
            self.counted.received(data.len()).map_err(BodyError::from)?;
            self.buffer.extend_from_slice(data);
        }
        Ok(true)
    }

    async fn check_size(&mut self, bytes: usize) -> Result<(), E> {
        if let Some(admission) = self.admission.take_if(|_| bytes > SMALL_BYTES) {
            admission.await?;
        }
        if bytes > self.bytes_max {
            return Err(
                BodyError::TooLarge(format!("the request has more than {} bytes; split it", self.bytes_max)).into()
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use quorate_base::inbound::json::VALUES_MAX;
    use serde_json::json;

    use super::*;

    fn reader(text: &'static str, chunk_bytes: usize) -> BodyReader<BodyError> {
        let chunks = text.as_bytes().chunks(chunk_bytes).map(|chunk| Ok::<_, tonic::Status>(Frame::data(chunk.into())));
        BodyReader::new(Body::new(StreamBody::new(futures::stream::iter(chunks))), 64, Meter::unlimited())
    }

    #[tokio::test]
    async fn objects_are_found_wherever_the_chunks_end() {
        for chunk_bytes in 1..50 {
            let mut body = reader("\u{feff}{\"a\":{\"b\":\"}\\\"{\\\\\"}}{}\r\n {\"c\":1}\n", chunk_bytes);
            for expected in [Some(json!({"a": {"b": "}\"{\\"}})), Some(json!({})), Some(json!({"c": 1})), None] {
                assert_eq!(body.next_object().await.unwrap(), expected, "{chunk_bytes}");
            }
        }
    }

    #[test]
    fn many_small_values_are_refused_before_they_take_memory() {
        for item in ["0,", "{\"\":0},", "[],"] {
            let text = format!("[{}0]", item.repeat(VALUES_MAX));
            let used = allocation_counter::measure(|| {
                assert!(parse_json(text.as_bytes()).unwrap_err().to_string().contains("split"));
            });
            assert!(used.bytes_max < 1_000, "{used:?}");
        }
        assert!(parse_json(format!("[\"{}\"]", "{,[".repeat(VALUES_MAX)).as_bytes()).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn an_object_must_keep_arriving_but_a_stream_may_be_silent() {
        let left_open = |text: &'static str| {
            let chunks = futures::stream::iter([Ok::<_, tonic::Status>(Frame::data(Bytes::from(text)))]);
            BodyReader { body: Body::new(StreamBody::new(chunks.chain(futures::stream::pending()))), ..reader("", 1) }
        };
        assert!(left_open("").bytes().await.unwrap_err().to_string().contains("stopped arriving"));
        assert!(left_open("{").next_object().await.unwrap_err().to_string().contains("stopped arriving"));
        let mut stream = left_open("{}\n");
        stream.next_object().await.unwrap();
        tokio::time::timeout(std::time::Duration::from_hours(1), stream.next_object()).await.unwrap_err();
    }

    #[tokio::test]
    async fn an_incomplete_or_endless_object_is_refused() {
        assert!(reader("{\"a\":", 3).next_object().await.unwrap_err().to_string().contains("EOF while parsing"));
        let endless = "{\"a\":\"0123456789012345678901234567890123456789012345678901234567890123456789";
        assert!(reader(endless, 3).next_object().await.unwrap_err().to_string().contains("more than 64 bytes"));
    }
}
