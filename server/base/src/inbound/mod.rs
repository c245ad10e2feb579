//! Bounds the memory and the time that a request takes before it is decoded, at the client port and at the peer port.
//!
//! An empty item of a list has 2 bytes in a message, and about 250 once it is decoded. So [`GuardedBody`] follows the
//! gRPC messages of a request while their bytes pass, and counts the items of all lists. The descriptors say which fields
//! are lists, so a new call needs no code here.
//!
//! Invariants:
//! - A message with too many items never reaches its decoder whole.
//! - Nothing is copied. Of a message that is too short for too many items, only the header is read.
//! - A message that has begun ends the request if it stops arriving. A stream may be silent between two messages.

pub mod descriptors;
pub mod json;
mod pace;
mod peers;
mod scan;

use std::collections::HashMap;
use std::error::Error;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use prost_reflect::MessageDescriptor;
use tonic::Status;

pub use pace::Pace;
pub use peers::{GuardedPeers, has_greeted};
use scan::Scan;

/// Items of all lists in one message. The largest `txn-ops-max` allows 30 000. Decoded, they take about 8 MiB.
const ITEMS_MAX: usize = 1 << 15;
/// A message of a batch has many requests. The Rust client fills it with up to 1 MiB, and an operation has 8 bytes or more.
const BATCH_ITEMS_MAX: usize = 1 << 17;
/// A message of this size needs no credentials. It has room for a login, or for two keys.
pub const SMALL_BYTES: usize = 16 << 10;
/// Before each message: a flag for compression, and the length.
const HEADER_BYTES: usize = 5;

/// Why a message is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    #[error("the request has more than {0} items in its lists, nested ones counted; split it")]
    TooManyItems(usize),
    #[error("the request is not a valid protobuf message")]
    Malformed,
    #[error("the request stopped arriving before its end")]
    Stalled,
}

/// Decides whether a large message may arrive. Its result is kept until the message is complete.
pub type Admission = BoxFuture<'static, Result<Box<dyn Send>, Status>>;

/// The rules that differ between the ports.
pub trait Rules {
    /// A message of this length begins. `is_stream`: more messages may follow.
    fn begin(&self, bytes: usize, is_stream: bool) -> Result<Option<Admission>, Status>;
    /// These bytes have arrived, and their message is still incomplete.
    fn arriving(&self, _bytes: usize) {}
    fn refusal(&self, defect: Defect) -> Status;
}

/// The requests of a method.
struct RequestShape {
    /// `None`: they have no lists.
    input: Option<MessageDescriptor>,
    is_stream: bool,
    items_max: usize,
}

/// By path, such as `/quorate.v1.Kv/Put`.
static METHODS: LazyLock<HashMap<String, RequestShape>> = LazyLock::new(|| {
    let methods = descriptors::pool().services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let known = methods.map(|method| {
        let items_max = if method.parent_service().name() == "Batch" { BATCH_ITEMS_MAX } else { ITEMS_MAX };
        let requests = RequestShape { input: Some(method.input()), is_stream: method.is_client_streaming(), items_max };
        (descriptors::path(&method), requests)
    });
    known.collect()
});
static REFLECTION: RequestShape = RequestShape { input: None, is_stream: true, items_max: 0 };
/// Health, and paths that no service has.
static OTHER: RequestShape = RequestShape { input: None, is_stream: false, items_max: 0 };

/// The body of a gRPC request.
pub struct GuardedBody<B, R> {
    body: B,
    rules: R,
    method: &'static RequestShape,
    /// These bytes are passed on once all of them are checked.
    chunk: Bytes,
    checked: usize,
    header: [u8; HEADER_BYTES],
    header_bytes: usize,
    /// The bytes that the present message still lacks.
    missing: usize,
    scan: Option<Box<Scan>>,
    admission: Option<Admission>,
    admitted: Option<Box<dyn Send>>,
    pace: Pace,
}

impl<B, R: Rules> GuardedBody<B, R> {
    pub fn around(request: http::Request<B>, rules: R) -> http::Request<Self> {
        let path = request.uri().path();
        let unknown = || if path.starts_with("/grpc.reflection.") { &REFLECTION } else { &OTHER };
        let method = METHODS.get(path).unwrap_or_else(unknown);
        request.map(|body| Self {
            body,
            rules,
            method,
            chunk: Bytes::new(),
            checked: 0,
            header: [0; HEADER_BYTES],
            header_bytes: 0,
            missing: 0,
            scan: None,
            admission: None,
            admitted: None,
            pace: Pace::default(),
        })
    }

    /// Checks the chunk up to the end of the present header or message.
    fn check(&mut self) -> Result<(), Status> {
        let rest = &self.chunk[self.checked..];
        if self.header_bytes < HEADER_BYTES {
            let taken = rest.len().min(HEADER_BYTES - self.header_bytes);
            self.header[self.header_bytes..][..taken].copy_from_slice(&rest[..taken]);
            self.header_bytes += taken;
            self.checked += taken;
            if self.header_bytes < HEADER_BYTES {
                return Ok(());
            }
            self.begin_message()?;
        } else {
            let taken = rest.len().min(self.missing);
            if let Some(scan) = &mut self.scan {
                scan.read(&rest[..taken]).map_err(|defect| self.rules.refusal(defect))?;
            }
            self.missing -= taken;
            self.checked += taken;
        }
        if self.missing == 0 {
            (self.header_bytes, self.scan, self.admitted) = (0, None, None);
            if self.method.is_stream {
                self.pace = Pace::default();
            }
        }
        Ok(())
    }

    fn begin_message(&mut self) -> Result<(), Status> {
        let [_, length @ ..] = self.header;
        self.missing = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        self.admission = self.rules.begin(self.missing, self.method.is_stream)?;
        let RequestShape { input, items_max, .. } = self.method;
        // An item has at least two bytes, unless it is a small number.
        if let Some(input) = input.as_ref().filter(|_| self.missing > 2 * items_max) {
            self.scan = Some(Box::new(Scan::new(input.clone(), self.missing, *items_max)));
        }
        Ok(())
    }
}

impl<B, R> http_body::Body for GuardedBody<B, R>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
    R: Rules + Unpin,
{
    type Data = Bytes;
    /// If it is a [`Status`], the service answers with it.
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        loop {
            if let Some(admission) = &mut this.admission {
                let admitted = ready!(admission.as_mut().poll(cx));
                this.admission = None;
                this.admitted = Some(admitted?);
            } else if this.checked < this.chunk.len() {
                this.check()?;
            } else if this.checked > 0 {
                if this.missing > 0 {
                    this.rules.arriving(this.checked);
                }
                this.pace.arrived(std::mem::take(&mut this.checked));
                return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut this.chunk)))));
            } else {
                match Pin::new(&mut this.body).poll_frame(cx) {
                    Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                        Ok(chunk) => this.chunk = chunk,
                        Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                    },
                    Poll::Ready(end) => return Poll::Ready(end.map(|end| end.map_err(Into::into))),
                    Poll::Pending if this.method.is_stream && this.header_bytes == 0 => return Poll::Pending,
                    Poll::Pending => {
                        ready!(this.pace.poll_stalled(cx));
                        return Poll::Ready(Some(Err(this.rules.refusal(Defect::Stalled).into())));
                    }
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.chunk.is_empty() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests;
