//! `Watch` in the messages of the native API.
//!
//! Invariants:
//! - Each watch ends with a message that gives the reason, unless the stream ends.
//! - If the credentials of the caller are void, the whole stream ends, so that the client logs in again.
//! - The events of one transaction come in one message, or in fragments that are marked as such.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::due;
use quorate_member::watch::{self, Interest, OnContactLoss, Scope, WatchNotice, WatchOver, WatchSpec};
use quorate_member::{Call, Member, Watches};
use quorate_proto::v1::watch_request::Request as Wire;
use quorate_proto::{Key, Path, Revision, v1};
use quorate_state::command::Span;
use quorate_state::outcome::{Change, KeyValue, Rejection};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::answers::convert;
use crate::answers::errors::{Refusal, Result};
use crate::requests::limits::{PROGRESS_INTERVAL_MIN, WATCHES_MAX};
use crate::requests::validate;
use crate::watches::{Frames, OpenedStream, WatchApi, field_of_messages, frame, pack};

/// The watches of one stream. The session's tag of a watch is its id.
pub struct NativeWatches {
    member: Arc<Member>,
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
        Ok(OpenedStream {
            api: Self { member: Arc::clone(call.member()) },
            session: call.watches(OnContactLoss::End),
            over: Box::pin(async move {
                closing.await;
                Refusal::shutting_down().into()
            }),
        })
    }

    fn request(&mut self, request: v1::WatchRequest, session: &mut Watches, frames: &mut Frames) {
        match request.request {
            Some(Wire::Create(create)) => {
                let tag = create.watch_id;
                let refused = match checked(create, session) {
                    Ok(spec) => match session.create(tag, spec) {
                        Ok(()) => return,
                        // Another member may have room for the watch.
                        Err(reached) => (v1::watch_end::Reason::Unavailable, reached.to_string()),
                    },
                    Err(refusal) => (v1::watch_end::Reason::Invalid, refusal.message),
                };
                frames.push_back(frame(&self.end(tag, refused.0, refused.1, Revision::ZERO)));
            }
            Some(Wire::Cancel(cancel)) if !session.cancel(cancel.watch_id) => {
                let message = "there is no such watch in this stream (any more)".to_owned();
                let end = self.end(cancel.watch_id, v1::watch_end::Reason::Cancelled, message, Revision::ZERO);
                frames.push_back(frame(&end));
            }
            Some(Wire::Progress(_)) => session.ask_marks(),
            Some(Wire::Cancel(_)) | None => {}
        }
    }

    fn notice(&mut self, notice: WatchNotice, _: &Watches, frames: &mut Frames) -> Result<(), Status> {
        let response = match notice {
            WatchNotice::Created { tag, revision } => {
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
            WatchNotice::Ended { tag, over } => match over {
                WatchOver::Cancelled => self.end(tag, v1::watch_end::Reason::Cancelled, String::new(), Revision::ZERO),
                WatchOver::Compacted { compacted } => {
                    let message = format!("the next revision wanted is compacted; history begins at {compacted}");
                    self.end(tag, v1::watch_end::Reason::Compacted, message, compacted)
                }
                WatchOver::Refused(error) if error.asks_for_login() => {
                    return Err(Refusal::from(Rejection::from(error)).into());
                }
                WatchOver::Refused(error) => {
                    self.end(tag, v1::watch_end::Reason::PermissionDenied, error.to_string(), Revision::ZERO)
                }
                WatchOver::Unavailable(message) => {
                    self.end(tag, v1::watch_end::Reason::Unavailable, message, Revision::ZERO)
                }
            },
        };
        frames.push_back(frame(&response));
        Ok(())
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
    fn end(&self, tag: u64, reason: v1::watch_end::Reason, message: String, compacted: Revision) -> v1::WatchResponse {
        let end = v1::WatchEnd { reason: reason.into(), message, compact_revision: compacted.get() };
        v1::WatchResponse { end: Some(end), ..self.head(tag, self.member.revision(), false) }
    }
}

/// Checks a new watch, and whether the stream may have another.
fn checked(create: v1::WatchCreate, session: &Watches) -> Result<WatchSpec> {
    if create.watch_id == 0 {
        return Err(Refusal::invalid("watch_id is 0; choose another"));
    }
    if session.contains(create.watch_id) {
        return Err(Refusal::invalid(format!("watch_id {} is in use in this stream", create.watch_id)));
    }
    if session.len() >= WATCHES_MAX {
        return Err(Refusal::invalid(format!("a stream has at most {WATCHES_MAX} watches; open another")));
    }
    spec(create)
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
        progress_interval,
        min_revision: min_revision.map(|revision| (revision, due::default())),
    })
}
