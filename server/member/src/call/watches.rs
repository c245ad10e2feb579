//! The watches of one stream, counted for the limits of their client and recorded in the audit log.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quorate_base::error::{LimitReached, RequestError};
use quorate_state::outcome::KeyValue;

use crate::access::meter::OpenWatches;
use crate::member::MemberFields;
use crate::watch::{ConsensusHistory, OnContactLoss, StreamRoom, WatchNotice, WatchOver, WatchSession, WatchSpec};
use crate::{Call, Needs, StoreView, Weight, in_use};

/// A door names each watch by a tag of its choice.
pub struct Watches {
    call: Call,
    session: WatchSession,
    counted: OpenWatches,
}

impl Call {
    /// Leaves out the keys that are no configuration. The caller has the right to read them.
    pub async fn only_configuration(&self, kvs: Vec<KeyValue>) -> Result<Vec<KeyValue>, RequestError> {
        let read = move |view: &StoreView<'_>| in_use::configuration_of(view, &kvs, None);
        self.member.read_unchecked(Weight::Light, read).await
    }

    /// Call it on the runtime that serves the stream.
    pub fn watches(&self, on_contact_loss: OnContactLoss) -> Watches {
        let budget = self.member.meters.event_bytes.clone();
        let room = self.meter().map(|meter| StreamRoom::new(budget, meter.party(), meter.address()));
        Watches {
            call: self.clone(),
            session: self.session(on_contact_loss).within(room.unwrap_or_default()),
            counted: OpenWatches::new(self.meter.clone()),
        }
    }

    /// Watches that are not counted.
    pub(crate) fn session(&self, on_contact_loss: OnContactLoss) -> WatchSession {
        let MemberFields { consensus, hub, tasks, wake_batchers, .. } = &**self.member;
        let history = Arc::new(ConsensusHistory {
            consensus: Arc::clone(consensus),
            hub: Arc::clone(hub),
            who: self.who.clone(),
        });
        let session = WatchSession::new(Arc::clone(hub), history, on_contact_loss, tasks.clone());
        let client = self.meter().and_then(|meter| {
            let api = if meter.path().starts_with("/etcdserverpb.") { "etcd" } else { "native" };
            Some((meter.address()?.ip().to_canonical(), api)).filter(|_| meter.path().ends_with(".Watch/Watch"))
        });
        session.until(self.end_of_credentials()).woken_by(wake_batchers.here(tasks), client)
    }
}

impl Watches {
    /// Opens a watch. If its client lacks the right, a notice ends it.
    pub fn create(&mut self, tag: u64, spec: WatchSpec) -> Result<(), LimitReached> {
        self.counted.add(|| spec.interest.scope.spans())?;
        let needs = || Needs::All(spec.interest.scope.spans().into_iter().map(Needs::Keys).collect());
        self.call.rehearse_check(|view, sender| sender.verdict(view, &needs()));
        self.session.create(tag, spec);
        Ok(())
    }

    /// The memory for the large messages of this stream.
    pub fn room(&self) -> StreamRoom {
        self.session.room().clone()
    }

    /// False: there is no such watch.
    pub fn cancel(&mut self, tag: u64) -> bool {
        self.session.cancel(tag)
    }

    /// Asks for a mark of progress for each watch.
    pub fn ask_marks(&mut self) {
        self.session.ask_marks();
    }

    /// Asks for one mark that holds for all watches.
    pub fn ask_session_mark(&mut self) {
        self.session.ask_session_mark();
    }

    /// Call it only when the earlier notices are sent, because it gives their room back.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<WatchNotice> {
        let notice = ready!(self.session.poll_next(cx));
        if let WatchNotice::Ended { over, .. } = &notice {
            self.counted.remove();
            if let WatchOver::Refused(error) = over {
                self.counted.refused(error);
            }
        }
        Poll::Ready(notice)
    }

    pub fn contains(&self, tag: u64) -> bool {
        self.session.contains(tag)
    }

    pub fn len(&self) -> usize {
        self.session.len()
    }

    pub fn is_empty(&self) -> bool {
        self.session.is_empty()
    }
}
