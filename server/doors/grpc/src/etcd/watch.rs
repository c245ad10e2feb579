//! `Watch` in etcd's messages: one stream with many watches.
//!
//! Invariants:
//! - A watch gets `created` before its first event. Events of one revision are in one message, unless the watch asked
//!   for fragments. Then no other message comes between the fragments.
//! - The header of a message has a revision up to which the watch was given all events. There are two exceptions, as in
//!   etcd: a watch that reads history gets the store's revision, and the revision never goes back.
//! - A watch whose client loses the right is cancelled. If its credentials are void, the stream ends instead: clients
//!   then log in again and resume all watches.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_member::watch::{Interest, OnContactLoss, Scope, WatchNotice, WatchOver, WatchSpec, Wire};
use quorate_member::{Call, Member, Watches};
use quorate_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcd::{etcdserverpb as pb, mvccpb};
use quorate_proto::{Key, Revision};
use quorate_state::outcome::{AccessError, Change, KeyValue};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::errors::{self, EtcdError};
use super::{answers, header, require_contact, stream_over};
use crate::requests::limits::ETCD_WATCHES_MAX;
use crate::watches::{Frames, OpenedStream, WatchApi, field_of_messages, frame, pack};

/// Means no watch, or all watches of a stream.
const NO_WATCH: i64 = -1;

/// Properties of an open watch that the session does not know.
struct Open {
    fragments: bool,
    /// The revision in the last header.
    said: Revision,
}

/// The watches of one stream. The session's tag of a watch is its id as an unsigned number.
pub struct EtcdWatches {
    member: Arc<Member>,
    open: HashMap<i64, Open>,
    next_id: i64,
}

impl WatchApi for EtcdWatches {
    type Request = pb::WatchRequest;
    type Response = pb::WatchResponse;
    type Event = mvccpb::Event;
    const SERVICE: &'static str = pb::watch_server::SERVICE_NAME;
    const WIRE: Wire = Wire::Etcd;
    const EVENTS_FIELD: u8 = field_of_messages(11);

    fn open(call: &Call, metadata: &MetadataMap) -> Result<OpenedStream<Self>, Status> {
        let member = call.member();
        require_contact(member, metadata)?;
        Ok(OpenedStream {
            api: Self { member: Arc::clone(member), open: HashMap::new(), next_id: 0 },
            session: call.watches(OnContactLoss::Wait),
            over: stream_over(member, metadata),
        })
    }

    fn request(&mut self, request: pb::WatchRequest, session: &mut Watches, frames: &mut Frames) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                if let Err(reason) = self.create(create, session) {
                    frames.push_back(frame(&self.not_created(reason)));
                }
            }
            // An unknown id is ignored.
            Some(RequestUnion::CancelRequest(cancel)) => drop(session.cancel(tag(cancel.watch_id))),
            Some(RequestUnion::ProgressRequest(_)) => session.ask_session_mark(),
            None => {}
        }
    }

    /// An error ends the stream. Clients then open another stream, but they would not repeat a watch that was
    /// cancelled.
    fn notice(&mut self, notice: WatchNotice, session: &Watches, frames: &mut Frames) -> Result<(), Status> {
        let response = match notice {
            WatchNotice::Created { tag, revision } => {
                pb::WatchResponse { created: true, ..self.response(tag, revision) }
            }
            WatchNotice::Mark { tag, revision } => self.response(tag, revision),
            WatchNotice::SessionMark { revision } => {
                let header = Some(header(&self.member, revision));
                pb::WatchResponse { header, watch_id: NO_WATCH, ..pb::WatchResponse::default() }
            }
            WatchNotice::Events { tag, items } => {
                let fragments = self.open.get(&id(tag)).is_some_and(|open| open.fragments);
                pack(self, tag, items, fragments, frames);
                return Ok(());
            }
            WatchNotice::Ended { tag, over } => {
                let is_created = self.open.get(&id(tag)).is_some_and(|open| open.said > Revision::ZERO);
                let response = self.response(tag, self.member.revision());
                // Another watch may already have this id.
                if !session.contains(tag) {
                    self.open.remove(&id(tag));
                }
                match over {
                    WatchOver::Refused(error) => self.refused(error, is_created, response)?,
                    WatchOver::Moved(refusal) if is_created => {
                        pb::WatchResponse { canceled: true, cancel_reason: refusal.to_string(), ..response }
                    }
                    WatchOver::Moved(refusal) => self.not_created(refusal.to_string()),
                    WatchOver::Cancelled => pb::WatchResponse { canceled: true, ..response },
                    WatchOver::Compacted { compacted } => pb::WatchResponse {
                        header: Some(header(&self.member, Revision::ZERO)),
                        canceled: true,
                        compact_revision: compacted.get(),
                        ..response
                    },
                    WatchOver::Unavailable(reason) => {
                        tracing::info!(reason, "a watch cannot go on here; its stream ends");
                        return Err(errors::BEHIND.into());
                    }
                }
            }
        };
        frames.push_back(frame(&response));
        Ok(())
    }

    /// The revision of the headers never goes back.
    fn header_revision(&mut self, tag: u64, last: Revision) -> Revision {
        self.open.get_mut(&id(tag)).map_or(last, |open| {
            open.said = open.said.max(last);
            open.said
        })
    }

    fn head(&self, tag: u64, revision: Revision, fragment: bool) -> pb::WatchResponse {
        let header = Some(header(&self.member, revision));
        pb::WatchResponse { header, watch_id: id(tag), fragment, ..pb::WatchResponse::default() }
    }

    fn event(change: &Change, revision: Revision, previous: Option<KeyValue>) -> mvccpb::Event {
        answers::event(change, revision, previous)
    }
}

impl EtcdWatches {
    /// Opens a watch, or returns the reason for refusing it.
    fn create(&mut self, create: pb::WatchCreateRequest, session: &mut Watches) -> Result<(), String> {
        if create.start_revision < 0 {
            return Err(errors::COMPACTED.text.into_owned());
        }
        let (id, fragments) = (create.watch_id, create.fragment);
        let spec = spec(create, self.member.limits().watch_progress)?;
        let id = match id {
            0 => self.free_id(session),
            id if session.contains(tag(id)) => {
                return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
            }
            id => id,
        };
        if session.len() >= ETCD_WATCHES_MAX {
            return Err(format!("quorate: a stream has at most {ETCD_WATCHES_MAX} watches; open another"));
        }
        session.create(tag(id), spec).map_err(|reached| errors::EtcdError::from(reached).text.into_owned())?;
        self.open.insert(id, Open { fragments, said: Revision::ZERO });
        Ok(())
    }

    /// The response to a request for a watch that is refused.
    fn not_created(&self, reason: String) -> pb::WatchResponse {
        pb::WatchResponse {
            header: Some(header(&self.member, self.member.revision())),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason: reason,
            ..pb::WatchResponse::default()
        }
    }

    /// The answer for a watch to which the client has no right, or not any longer. `response` is without events.
    fn refused(
        &self,
        error: AccessError,
        is_created: bool,
        response: pb::WatchResponse,
    ) -> Result<pb::WatchResponse, EtcdError> {
        let asks_for_login = error.asks_for_login();
        let refused = EtcdError::from(error);
        // As etcd's own program writes an error.
        let reason = format!("rpc error: code = {:?} desc = {}", refused.code, refused.text);
        if is_created && asks_for_login {
            // With this code, clients log in again, open another stream, and resume.
            Err(EtcdError { code: Code::Unavailable, ..refused })
        } else if is_created {
            Ok(pb::WatchResponse { canceled: true, cancel_reason: reason, ..response })
        } else {
            Ok(self.not_created(reason))
        }
    }

    /// The next of 0, 1, 2, … that no client has chosen itself.
    fn free_id(&mut self, session: &Watches) -> i64 {
        loop {
            let id = self.next_id;
            self.next_id = id.checked_add(1).unwrap_or(0);
            if !session.contains(tag(id)) {
                return id;
            }
        }
    }

    /// A message without events.
    fn response(&mut self, tag: u64, revision: Revision) -> pb::WatchResponse {
        let revision = self.header_revision(tag, revision);
        self.head(tag, revision, false)
    }
}

fn tag(id: i64) -> u64 {
    id.cast_unsigned()
}

fn id(tag: u64) -> i64 {
    tag.cast_signed()
}

/// Checks what a watch is to do. The error is the reason for refusing it.
pub fn spec(create: pb::WatchCreateRequest, progress: Duration) -> Result<WatchSpec, String> {
    use pb::watch_create_request::FilterType;
    let start = if create.key.is_empty() { Bytes::from_static(b"\0") } else { create.key };
    let scope = match &create.range_end[..] {
        [] => Scope::Key(Key::new(start).map_err(|_| errors::TOO_LARGE.text)?),
        [0] => Scope::Range { start, end: None },
        _ if start >= create.range_end => return Err("mvcc: watcher range is empty".to_owned()),
        _ => Scope::Range { start, end: Some(create.range_end) },
    };
    let without = |filter: FilterType| create.filters.contains(&filter.into());
    Ok(WatchSpec {
        interest: Interest { scope, puts: !without(FilterType::Noput), deletes: !without(FilterType::Nodelete) },
        start: (create.start_revision > 0).then_some(Revision(create.start_revision)),
        previous_values: create.prev_kv,
        configuration_only: false,
        progress_interval: create.progress_notify.then_some(progress),
        min_revision: None,
    })
}
