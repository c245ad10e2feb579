//! Reads whose answers can be large. These answers share a budget of bytes until their clients have received them.
//!
//! Only the read tells the size of its answer. So a large answer without room is dropped, and read again in its turn.
//!
//! Invariants:
//! - A small answer never waits.
//! - A call that waits holds neither an answer nor a view of the store.
//! - An answer that its client does not read is dropped, and gives its room back. Its call ends with an error. The same
//!   holds for a stream of watches, but only while another one waits for room.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use quorate_base::error::{LimitReached, RequestError};
use quorate_base::runtime::latest;
use quorate_state::flaw::Flaw;
use quorate_state::view::ReadError;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;

use crate::access::Meter;
use crate::access::budget::{Portion, SMALL_BYTES};
use crate::watch::StreamRoom;
use crate::{Call, Freshness, Needs, StoreView, Weight};

/// An answer counts with less than the smallest share, so that one huge answer does not stop all others.
const COUNTED_BYTES_MAX: usize = 16 << 20;
/// A call is refused if no large answer of its party makes progress in this time.
const STALL_MAX: Duration = Duration::from_secs(10);
/// An unread answer holds up other calls for this long at most. They get its room before their usual deadline.
const HOLD_UP_MAX: Duration = Duration::from_secs(5);
/// A client may leave what it was sent unread for this long. That outlasts a pause for garbage collection.
pub(crate) const UNREAD_MAX: Duration = Duration::from_mins(1);
/// The same for a stream of watches. Its client resumes, and so loses nothing.
const STREAM_HOLD_UP_MAX: Duration = Duration::from_secs(1);
/// The looks at an answer that has not left, within one of these two times.
const LOOKS: u32 = 5;
/// The parts of a large message of a stream. A few of them stay in the buffers of each stream that is not read.
const STREAM_PART_BYTES: usize = 16 << 10;

/// The room of one answer in the budget. Cheap to clone.
#[derive(Clone)]
pub struct AnswerRoom {
    portion: Arc<Portion>,
    /// The address of its client, for the log.
    from: Option<SocketAddr>,
}

/// Passes an answer on in small parts. The HTTP library would take all of it at once, and hide when it has left.
/// It is empty once the answer was dropped unread.
struct PacedBody(Arc<Mutex<Option<UnsentAnswer>>>);

struct UnsentAnswer {
    body: Body,
    rest_of_frame: Bytes,
    room: HeldRoom,
    /// Since when it waits for its client. `None` while it waits for `body`.
    unread_since: Option<Instant>,
}

enum HeldRoom {
    Answer(AnswerRoom),
    Stream(StreamRoom),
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
        self.answer_room.lock().take().map(|portion| AnswerRoom { portion: Arc::new(portion), from: self.address() })
    }
}

impl AnswerRoom {
    /// Keeps the room until the last byte of `body` has left, or its client has gone or stopped reading.
    pub fn until_sent(self, body: Body) -> Body {
        PacedBody::around(body, HeldRoom::Answer(self))
    }
}

impl StreamRoom {
    /// Drops the stream `body` if its client does not read while other streams wait for room.
    pub fn while_read(self, body: Body) -> Body {
        PacedBody::around(body, HeldRoom::Stream(self))
    }
}

impl PacedBody {
    fn around(body: Body, room: HeldRoom) -> Body {
        let claims = match &room {
            HeldRoom::Answer(_) => None,
            HeldRoom::Stream(room) => Some(room.claims()),
        };
        let unsent = UnsentAnswer { body, rest_of_frame: Bytes::new(), room, unread_since: Some(Instant::now()) };
        let unsent = Arc::new(Mutex::new(Some(unsent)));
        // The body is not polled while its client does not read. This task ends within a look after the body.
        tokio::spawn(drop_if_unread(Arc::downgrade(&unsent), claims));
        Body::new(Self(unsent))
    }
}

/// Only a stream has `claims`. It needs no look while it has none.
async fn drop_if_unread(unsent: Weak<Mutex<Option<UnsentAnswer>>>, mut claims: Option<latest::Receiver<usize>>) {
    let (hold_up_max, unread_max) =
        if claims.is_some() { (STREAM_HOLD_UP_MAX, Duration::MAX) } else { (HOLD_UP_MAX, UNREAD_MAX) };
    let mut wanted_since = None;
    loop {
        if let Some(claims) = &mut claims
            && claims.wait_for(|count| *count > 0).await.is_err()
        {
            return;
        }
        sleep(hold_up_max / LOOKS).await;
        let Some(unsent) = unsent.upgrade() else { return };
        let is_given_up = |unsent: &mut UnsentAnswer| {
            let is_wanted = match &unsent.room {
                HeldRoom::Answer(room) => room.portion.is_wanted(),
                HeldRoom::Stream(room) => room.is_wanted(),
            };
            wanted_since = is_wanted.then(|| wanted_since.unwrap_or_else(Instant::now));
            let Some(unread) = unsent.unread_since.map(|since| since.elapsed()) else { return false };
            let holds_up = wanted_since.is_some_and(|since| since.elapsed().min(unread) >= hold_up_max);
            (unread >= unread_max || holds_up) && !Flaw::KeepsUnread.is_planted()
        };
        let Some(dropped) = unsent.lock().take_if(is_given_up) else { continue };
        let (what, from) = match dropped.room {
            HeldRoom::Answer(room) => ("a large answer", room.from),
            HeldRoom::Stream(room) => ("a stream of watches", room.from),
        };
        let from = from.map(tracing::field::display);
        return tracing::warn!(from, "{what} is dropped, because its client does not read it");
    }
}

impl http_body::Body for PacedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut unsent = self.0.lock();
        let Some(UnsentAnswer { body, rest_of_frame, room, unread_since }) = &mut *unsent else {
            return Poll::Ready(Some(Err(Status::cancelled("the client did not read this answer in time"))));
        };
        *unread_since = None;
        let is_new = rest_of_frame.is_empty();
        if is_new {
            match ready!(Pin::new(body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => *rest_of_frame = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        *unread_since = Some(Instant::now());
        let part_bytes = match room {
            HeldRoom::Answer(room) => {
                room.portion.note_progress();
                SMALL_BYTES
            }
            HeldRoom::Stream(_) if is_new && rest_of_frame.len() <= SMALL_BYTES => {
                return Poll::Ready(Some(Ok(Frame::data(std::mem::take(rest_of_frame)))));
            }
            HeldRoom::Stream(_) => STREAM_PART_BYTES,
        };
        // A copy, because a slice in the buffer of the connection would keep the whole answer in memory.
        let part = rest_of_frame.split_to(rest_of_frame.len().min(part_bytes));
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&part)))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|unsent| unsent.rest_of_frame.is_empty() && unsent.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let bytes = |unsent: &UnsentAnswer| Some(unsent.body.size_hint().exact()? + unsent.rest_of_frame.len() as u64);
        self.0.lock().as_ref().and_then(bytes).map(SizeHint::with_exact).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};
    use quorate_consensus::shares::Party;

    use super::*;
    use crate::access::budget::Budget;

    const PAUSE: Duration = Duration::from_secs(1);

    /// It fills the share of its party, and has a hundred parts.
    fn answer(budget: &Budget) -> Body {
        let room = AnswerRoom { portion: Arc::new(budget.try_take(Party(1), 10).unwrap()), from: None };
        room.until_sent(Body::new(Full::new(Bytes::from(vec![7; 100 * SMALL_BYTES]))))
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_answer_is_dropped_soon_if_another_call_waits_and_otherwise_after_a_minute() {
        let budget = Budget::new(10);
        let (mut unread, began) = (answer(&budget), Instant::now());
        drop(budget.take(Party(1), 1).await);
        assert_eq!(began.elapsed(), HOLD_UP_MAX + PAUSE);
        assert!(unread.frame().await.unwrap().is_err());

        let _unread = answer(&budget);
        sleep(UNREAD_MAX.saturating_sub(PAUSE)).await;
        assert!(budget.is_used_by(Party(1)));
        sleep(2 * PAUSE).await;
        assert!(!budget.is_used_by(Party(1)));

        Flaw::put_in(Some(Flaw::KeepsUnread));
        let _unread = answer(&budget);
        let waited = tokio::time::timeout(2 * UNREAD_MAX, budget.take(Party(1), 1)).await;
        assert!(waited.is_err(), "the planted bug is found");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_gets_its_whole_answer_although_another_call_waits() {
        let budget = Budget::new(10);
        let mut slow = answer(&budget);
        let read = async move {
            let mut parts = 0;
            while let Some(part) = slow.frame().await {
                parts += usize::from(part.unwrap().is_data());
                sleep(HOLD_UP_MAX.saturating_sub(PAUSE)).await;
            }
            parts
        };
        assert_eq!(tokio::join!(read, budget.take(Party(1), 1)).0, 100);
    }
}
