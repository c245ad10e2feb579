//! `Watch` in the messages of the native API.
//!
//! Invariants:
//! - Each watch ends with a message that gives the reason, unless the stream ends.
//! - If the credentials of the caller are void, the whole stream ends, so that the client logs in again.
//! - The events of one transaction come in one message, or in fragments that are marked as such.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quorate_base::error::RequestError;
use quorate_base::runtime::due;
use quorate_member::watch::{self, Interest, OnContactLoss, Scope, WatchNotice, WatchOver, WatchSpec};
use quorate_member::{Call, Member, Watches};
use quorate_proto::v1::watch_end::Reason;
use quorate_proto::v1::watch_request::Request as Wire;
use quorate_proto::{Key, Path, Revision, v1};
use quorate_state::command::Span;
use quorate_state::outcome::{Change, KeyValue, Rejection};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::watch_snapshots::{SnapshotWatches, StatePage};
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result};
use crate::requests::limits::{PROGRESS_INTERVAL_MIN, WATCHES_MAX};
use crate::requests::validate;
use crate::watches::{Frames, OpenedStream, WatchApi, field_of_messages, frame, pack};

/// The watches of one stream. The session's tag of a watch is its id.
pub struct NativeWatches {
    member: Arc<Member>,
    snapshots: SnapshotWatches,
}

impl WatchApi for NativeWatches {
    type Request = v1::WatchRequest;
    type Response = v1::WatchResponse;
    type Event = v1::Event;
    const SERVICE: &'static str = v1::watch_server::SERVICE_NAME;
    const WIRE: watch::Wire = watch::Wire::Native;
    const EVENTS_FIELD: u8 = field_of_messages(6);

    fn open(call: &Call, _: &MetadataMap) -> Result<OpenedStream<Self>, Status> {
        let closing = call.member().until_closing();
        let session = call.watches(OnContactLoss::End);
        let snapshots = SnapshotWatches::new(call.clone(), session.room());
        Ok(OpenedStream {
            api: Self { member: Arc::clone(call.member()), snapshots },
            session,
            over: Box::pin(async move {
                closing.await;
                Refusal::shutting_down().into()
            }),
        })
    }

    fn request(&mut self, request: v1::WatchRequest, session: &mut Watches, frames: &mut Frames) {
        match request.request {
            Some(Wire::Create(create)) => self.create(create, session, frames),
            Some(Wire::Cancel(cancel)) if !session.cancel(cancel.watch_id) => {
                let exists = self.snapshots.contains(cancel.watch_id);
                self.snapshots.remove(cancel.watch_id);
                let message = if exists { "" } else { "there is no such watch in this stream (any more)" };
                let end = self.end(cancel.watch_id, Reason::Cancelled, message.to_owned(), Revision::ZERO);
                frames.push_back(frame(&end));
            }
            Some(Wire::Progress(_)) => session.ask_marks(),
            Some(Wire::Cancel(_)) | None => {}
        }
    }

    fn notice(&mut self, notice: WatchNotice, _: &Watches, frames: &mut Frames) -> Result<(), Status> {
        let response = match notice {
            WatchNotice::Created { tag, revision } => {
                if self.snapshots.get(tag).is_some_and(|watch| std::mem::replace(&mut watch.is_announced, true)) {
                    return Ok(());
                }
                v1::WatchResponse { created: true, ..self.head(tag, revision, false) }
            }
            WatchNotice::Mark { tag, revision } => {
                v1::WatchResponse { progress_revision: revision.get(), ..self.head(tag, revision, false) }
            }
            // Only the etcd API asks for this.
            WatchNotice::SessionMark { .. } => return Ok(()),
            WatchNotice::Events { tag, items } => {
                pack(self, tag, items, true, frames);
                return Ok(());
            }
            WatchNotice::Ended { tag, over } => {
                if matches!(over, WatchOver::Compacted { .. }) && self.snapshots.read(tag) {
                    return Ok(());
                }
                self.snapshots.remove(tag);
                self.ended(tag, over)?
            }
        };
        frames.push_back(frame(&response));
        Ok(())
    }

    fn poll_others(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Watches,
        frames: &mut Frames,
    ) -> Poll<Result<(), Status>> {
        let (tag, page) = ready!(self.snapshots.poll_page(cx));
        if let Err(error) = page.and_then(|page| self.send_page(tag, page, session, frames)) {
            self.snapshots.remove(tag);
            frames.push_back(frame(&self.ended(tag, error.into())?));
        }
        Poll::Ready(Ok(()))
    }

    fn has_others(&self) -> bool {
        self.snapshots.reading() > 0
    }

    fn header_revision(&mut self, _: u64, last: Revision) -> Revision {
        last
    }

    fn head(&self, tag: u64, revision: Revision, fragment: bool) -> v1::WatchResponse {
        let header = Some(self.member.header(revision));
        v1::WatchResponse { watch_id: tag, header, fragment, ..v1::WatchResponse::default() }
    }

    fn event(change: &Change, revision: Revision, previous: Option<KeyValue>) -> v1::Event {
        convert::event(change, revision, previous)
    }
}

impl NativeWatches {
    fn create(&mut self, create: v1::WatchCreate, session: &mut Watches, frames: &mut Frames) {
        let (tag, snapshot) = (create.watch_id, create.snapshot);
        let is_other_cluster = ![0, self.member.header(Revision::ZERO).cluster_id].contains(&create.cluster_id);
        let (reason, message) = match self.check_tag(tag, session).and_then(|()| spec(create)) {
            Ok(spec) if snapshot && (is_other_cluster || spec.start.is_none()) => {
                self.snapshots.insert(tag, spec);
                self.snapshots.read(tag);
                return;
            }
            Ok(_) if is_other_cluster => {
                let message =
                    "this is another cluster than the one that was watched, or it was restored; read the keys again";
                (Reason::OtherCluster, message.to_owned())
            }
            Ok(spec) => {
                let kept = snapshot.then(|| spec.clone());
                match session.create(tag, spec) {
                    Ok(()) => return kept.into_iter().for_each(|spec| self.snapshots.insert(tag, spec)),
                    // Another member may have room for the watch.
                    Err(reached) => (Reason::Unavailable, reached.to_string()),
                }
            }
            Err(refusal) => (Reason::Invalid, refusal.message),
        };
        frames.push_back(frame(&self.end(tag, reason, message, Revision::ZERO)));
    }

    /// Checks whether the stream may have a new watch with this id.
    fn check_tag(&self, tag: u64, session: &Watches) -> Result<()> {
        if tag == 0 {
            return Err(Refusal::invalid("watch_id is 0; choose another"));
        }
        if session.contains(tag) || self.snapshots.contains(tag) {
            return Err(Refusal::invalid(format!("watch_id {tag} is in use in this stream")));
        }
        if session.len() + self.snapshots.reading() >= WATCHES_MAX {
            return Err(Refusal::invalid(format!("a stream has at most {WATCHES_MAX} watches; open another")));
        }
        Ok(())
    }

    /// Sends a part of the state. After the last one, the session goes on with the next revision.
    fn send_page(
        &mut self,
        tag: u64,
        page: StatePage,
        session: &mut Watches,
        frames: &mut Frames,
    ) -> Result<(), RequestError> {
        let head = self.head(tag, page.revision, !page.is_last);
        let Some(watch) = self.snapshots.get(tag) else { return Ok(()) };
        if page.is_last {
            let start = Some(page.revision.next());
            session.create(tag, WatchSpec { start, min_revision: None, ..watch.spec.clone() })?;
        }
        let put = |kv| v1::Event { kv: Some(convert::key_value(kv)), ..v1::Event::default() };
        frames.push_back(frame(&v1::WatchResponse {
            created: !std::mem::replace(&mut watch.is_announced, true),
            snapshot: page.is_first,
            events: page.kvs.into_iter().map(put).collect(),
            ..head
        }));
        Ok(())
    }

    /// The last message of a watch. An error ends the whole stream.
    fn ended(&self, tag: u64, over: WatchOver) -> Result<v1::WatchResponse, Status> {
        Ok(match over {
            WatchOver::Cancelled => self.end(tag, Reason::Cancelled, String::new(), Revision::ZERO),
            WatchOver::Compacted { compacted } => {
                let message = format!("the next revision wanted is compacted; history begins at {compacted}");
                self.end(tag, Reason::Compacted, message, compacted)
            }
            WatchOver::Refused(error) if error.asks_for_login() => {
                return Err(Refusal::from(Rejection::from(error)).into());
            }
            WatchOver::Refused(error) => self.end(tag, Reason::PermissionDenied, error.to_string(), Revision::ZERO),
            WatchOver::Moved(refusal) => self.end(tag, Reason::Invalid, refusal.to_string(), Revision::ZERO),
            WatchOver::Unavailable(message) => self.end(tag, Reason::Unavailable, message, Revision::ZERO),
        })
    }

    fn end(&self, tag: u64, reason: Reason, message: String, compacted: Revision) -> v1::WatchResponse {
        let end = v1::WatchEnd { reason: reason.into(), message, compact_revision: compacted.get() };
        v1::WatchResponse { end: Some(end), ..self.head(tag, self.member.revision(), false) }
    }
}

/// Checks what a watch is to do.
pub fn spec(create: v1::WatchCreate) -> Result<WatchSpec> {
    use v1::watch_create::Scope as WireScope;
    let wire = WireScope::try_from(create.scope).map_err(|_| validate::unknown("scope", create.scope))?;
    if wire != WireScope::Range && !create.end.is_empty() {
        return Err(Refusal::invalid("end is for the scope RANGE only"));
    }
    if create.no_puts && create.no_deletes {
        return Err(Refusal::invalid("no_puts and no_deletes together leave nothing to watch"));
    }
    let scope = match wire {
        WireScope::Key => Scope::Key(Key::new(create.key)?),
        WireScope::Children => Scope::Children(validate::directory(create.key)?),
        WireScope::Subtree if &create.key[..] == b"/" => Scope::Subtree(create.key),
        WireScope::Subtree => Scope::Subtree(Path::new(create.key)?.into_key().into_bytes()),
        WireScope::Range => match validate::bounds(create.key, create.end)? {
            Span::Range { start, end } => Scope::Range { start, end },
            _ => return Err(Refusal::internal("bounds give a range")),
        },
    };
    let start = validate::at_revision(create.start_revision)?;
    let min_revision = validate::at_revision(create.min_revision)?;
    let progress_interval = match Duration::from_millis(create.progress_interval_ms) {
        Duration::ZERO => None,
        interval if interval >= PROGRESS_INTERVAL_MIN => Some(interval),
        _ => return Err(Refusal::invalid("progress_interval_ms is at least 100, or 0 for none")),
    };
    Ok(WatchSpec {
        interest: Interest { scope, puts: !create.no_puts, deletes: !create.no_deletes },
        start,
        previous_values: create.previous_values,
        configuration_only: create.configuration_only,
        progress_interval,
        min_revision: min_revision.map(|revision| (revision, due::default())),
    })
}
