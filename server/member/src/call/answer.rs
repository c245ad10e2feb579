//! Reads whose answers can be large. These answers share a budget of bytes until their clients have received them.
//!
//! Only the read tells the size of its answer. So a large answer without room is dropped, and read again in its turn.
//!
//! Invariants:
//! - A small answer never waits.
//! - A call that waits holds neither an answer nor a view of the store.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use quorate_base::error::{LimitReached, RequestError};
use quorate_state::view::ReadError;
use tonic::Status;
use tonic::body::Body;

use crate::access::Meter;
use crate::access::budget::Portion;
use crate::{Call, Freshness, Needs, StoreView, Weight};

/// The buffers of a connection take this much anyway.
const SMALL_BYTES: usize = 64 << 10;
/// An answer counts with at most a quarter of a share, so that one huge answer does not stop all others.
const COUNTED_BYTES_MAX: usize = 16 << 20;
/// A call is refused if no large answer of its party makes progress in this time.
const STALL_MAX: Duration = Duration::from_secs(10);

/// The room of one answer in the budget. Cheap to clone.
#[derive(Clone)]
pub struct AnswerRoom {
    portion: Arc<Portion>,
}

/// Passes an answer on in small parts. The HTTP library would take all of it at once, and hide when it has left.
struct PacedBody {
    body: Body,
    unsent: Bytes,
    room: AnswerRoom,
}

impl Call {
    /// Like [`Self::read`], for a result that becomes the answer. `bytes_of` tells its size. The room lasts until the call
    /// ends or reads again, unless the door takes it with [`Meter::take_answer_room`].
    pub async fn read_answer<T: Send + 'static>(
        &self,
        fresh: Freshness,
        needs: Needs,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + Sync + 'static,
        bytes_of: fn(&T) -> usize,
    ) -> Result<T, RequestError> {
        let Some(meter) = self.meter() else { return self.read(fresh, needs, weight, read).await };
        drop(meter.take_answer_room());
        let (reading, read) = (self.reading(fresh, needs).await?, Arc::new(read));
        let (first, call, budget) = (Arc::clone(&read), Arc::clone(meter), self.member.meters.answer_bytes.clone());
        let tried = reading.read(weight, move |view| {
            let answer = first(view)?;
            let bytes = bytes_of(&answer);
            if bytes <= SMALL_BYTES {
                return Ok((bytes, Some((answer, None))));
            }
            Ok((bytes, budget.try_take(call.party(), bytes.min(COUNTED_BYTES_MAX)).map(|room| (answer, Some(room)))))
        });
        let (bytes, admitted) = tried.await?;
        let (answer, room) = if let Some(admitted) = admitted {
            admitted
        } else {
            // Boxed, so that the futures of all other reads do not grow.
            let room = Box::pin(self.wait_for_room(meter, bytes.min(COUNTED_BYTES_MAX))).await?;
            (reading.read(weight, move |view| read(view)).await?, Some(room))
        };
        meter.count_read(bytes);
        *meter.answer_room.lock() = room;
        Ok(answer)
    }

    /// Like [`Self::read_answer`], for an answer that takes several steps. `make` may run twice, so it must not write.
    pub async fn make_answer<T, E, F>(&self, make: impl Fn() -> F, bytes_of: fn(&T) -> usize) -> Result<T, E>
    where
        E: From<RequestError>,
        F: Future<Output = Result<T, E>>,
    {
        let Some(meter) = self.meter() else { return make().await };
        drop(meter.take_answer_room());
        let answer = make().await?;
        let bytes = bytes_of(&answer);
        meter.count_read(bytes);
        if bytes <= SMALL_BYTES {
            return Ok(answer);
        }
        let counted = bytes.min(COUNTED_BYTES_MAX);
        if let Some(room) = self.member.meters.answer_bytes.try_take(meter.party(), counted) {
            *meter.answer_room.lock() = Some(room);
            return Ok(answer);
        }
        drop(answer);
        let room = Box::pin(self.wait_for_room(meter, counted)).await.map_err(RequestError::from)?;
        *meter.answer_room.lock() = Some(room);
        make().await
    }

    /// Counts the bytes of any other answer as load of the keys that the call has read.
    pub fn count_read(&self, bytes: usize) {
        self.meter().inspect(|meter| meter.count_read(bytes));
    }

    async fn wait_for_room(&self, meter: &Meter, bytes: usize) -> Result<Portion, LimitReached> {
        let _step = self.step("waiting for room for the answer");
        self.member.tasks.metrics.answers_delayed.inc();
        let (meters, party) = (&self.member.meters, meter.party());
        // The calls that have the room may still be waiting for a thread.
        let is_reading = || meters.long_reads.is_used_by(party);
        let room = meters.answer_bytes.take_unless_stalled(party, bytes, STALL_MAX, is_reading).await;
        room.ok_or_else(|| LimitReached {
            reason: "clients of this user or address do not read their large answers, which fill their share of memory"
                .to_owned(),
            retry_after_ms: 1_000,
        })
    }
}

impl Meter {
    /// `None`: the call has no large answer.
    pub fn take_answer_room(&self) -> Option<AnswerRoom> {
        self.answer_room.lock().take().map(|portion| AnswerRoom { portion: Arc::new(portion) })
    }
}

impl AnswerRoom {
    /// Keeps the room until the last byte of `body` has left, or its client has gone.
    pub fn until_sent(self, body: Body) -> Body {
        Body::new(PacedBody { body, unsent: Bytes::new(), room: self })
    }
}

impl http_body::Body for PacedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => self.unsent = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        self.room.portion.note_progress();
        let length = self.unsent.len().min(SMALL_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.unsent.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.body.size_hint().exact();
        rest.map(|rest| SizeHint::with_exact(rest + self.unsent.len() as u64)).unwrap_or_default()
    }
}
