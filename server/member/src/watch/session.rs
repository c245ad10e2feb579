//! The watches of one stream. A session reads history for each watch until it is live, and returns notices in order.
//!
//! Invariants:
//! - The task that polls a session is woken when there is a new notice. Live watches enter the mailbox, which the
//!   session checks once more after it has registered the task.
//! - The memory of a session is bounded: one chunk of history for each of `READS_MAX` watches, and one message of
//!   live events. It reads no more before its notices are taken. Large events also need room in a budget.
//! - A mark comes after all events up to its revision. It is never before the first revision to deliver. Otherwise a
//!   client that resumes after the mark would get changes that it did not ask for.

mod ends;
mod reads;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream::{SelectAll, Stream, StreamExt as _};
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Tasks;
use quorate_proto::Revision;
use quorate_state::accounts::AuthStatus;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, Sleep, sleep_until};

use super::catch_up::History;
use super::hub::{Hub, Taken};
use super::notice::{OnContactLoss, WatchNotice, WatchOver, WatchSpec};
use super::room::{Delivery, RoomClaim, StreamRoom};
use super::watcher::{Mailbox, Watcher};
use crate::watch::wake_batcher::WakeBatcher;
use reads::{FinishedRead, ReadResult};

/// The changes that are taken from the window at once. A stream that is behind has one such message in memory.
const TAKE_BYTES_MAX: usize = 32 << 10;
/// The marks of the whole session that may be requested at once.
const SESSION_MARKS_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Waits for its `min_revision`.
    Opening,
    /// Waits until it may read history from this revision.
    Queued(Revision),
    Reading,
    /// Waits for room for its next events.
    Waiting,
    Live,
    /// Live, while a job reads the store for the changes from this revision on.
    Fetching(Revision),
}

struct Watch {
    watcher: Arc<Watcher>,
    spec: WatchSpec,
    phase: Phase,
    mark_wanted: bool,
    due: Option<Instant>,
    /// The watch has delivered history up to this revision, which the hub may not have published yet.
    covered: Revision,
    /// The state of access control at which the client had the right to this watch.
    checked: AuthStatus,
    /// The room that it has waited for.
    granted: Option<RoomClaim>,
}

impl Watch {
    /// Whether a client that resumes after `revision` gets no change from before the first one that it asked for.
    fn has_begun(&self, revision: Revision) -> bool {
        self.spec.start.is_none_or(|start| start <= revision.next())
    }
}

pub struct WatchSession {
    hub: Arc<Hub>,
    history: Arc<dyn History>,
    tasks: Tasks,
    mailbox: Arc<Mailbox>,
    watches: BTreeMap<u64, Watch>,
    outbox: VecDeque<WatchNotice>,
    room: StreamRoom,
    /// The room of the notices in the outbox, and of those that the stream is sending.
    claims: Vec<RoomClaim>,
    queued: VecDeque<u64>,
    reading: usize,
    jobs: JoinSet<Result<FinishedRead, JoinError>>,
    due: BTreeSet<(Instant, u64)>,
    /// Fires no later than the first mark is due.
    timer: Option<Pin<Box<Sleep>>>,
    /// The requested marks of the whole session: the lowest revision that they may have, and their number.
    requested_marks: Option<(Revision, usize)>,
    on_contact_loss: OnContactLoss,
    is_internal: bool,
    contact_lost: latest::Receiver<bool>,
    /// The contact with the leader or the accounts have changed. All sessions wait in one list for each of these, and
    /// `SelectAll` goes to a list only after a change.
    member_changes: SelectAll<Pin<Box<dyn Stream<Item = ()> + Send + Sync>>>,
    /// The credentials of the client end at this time.
    until: Option<Instant>,
    /// The version of the old copies against which all watches were checked.
    old_copies_checked: u64,
}

impl WatchSession {
    pub(crate) fn new(hub: Arc<Hub>, history: Arc<dyn History>, on_contact_loss: OnContactLoss, tasks: Tasks) -> Self {
        let contact_lost = hub.contact_lost();
        Self {
            member_changes: ends::member_changes(&hub),
            hub,
            history,
            tasks,
            mailbox: Arc::default(),
            watches: BTreeMap::new(),
            outbox: VecDeque::new(),
            room: StreamRoom::default(),
            claims: Vec::new(),
            queued: VecDeque::new(),
            reading: 0,
            jobs: JoinSet::new(),
            due: BTreeSet::new(),
            timer: None,
            requested_marks: None,
            on_contact_loss,
            is_internal: false,
            contact_lost,
            until: None,
            old_copies_checked: 0,
        }
    }

    /// Wakes the session from within its runtime. `client` has its address and its API.
    ///
    /// # Panics If the session has watches.
    #[must_use]
    pub(crate) fn woken_by(
        mut self,
        wake_batcher: Arc<WakeBatcher>,
        client: Option<(std::net::IpAddr, &'static str)>,
    ) -> Self {
        assert!(self.watches.is_empty(), "watches know the mailbox that they were created with");
        self.mailbox = Arc::new(Mailbox::woken_by(Some(wake_batcher), client));
        self
    }

    /// The status of the member does not count the watches of this session.
    ///
    /// # Panics
    /// If a watch is open.
    #[must_use]
    pub fn internal(mut self) -> Self {
        assert!(self.watches.is_empty(), "watches were counted as they were created");
        self.is_internal = true;
        self
    }

    /// Large events wait for this room.
    #[must_use]
    pub(crate) fn within(mut self, room: StreamRoom) -> Self {
        self.room = room;
        self
    }

    pub fn room(&self) -> &StreamRoom {
        &self.room
    }

    pub fn contains(&self, tag: u64) -> bool {
        self.watches.contains_key(&tag)
    }

    /// The number of watches and of waiting notices.
    pub fn len(&self) -> usize {
        self.watches.len() + self.outbox.len()
    }

    /// No notice can come before another watch is created.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Opens a watch. [`WatchSession::poll_next`] returns its notices.
    ///
    /// # Panics
    /// If the tag is in use.
    pub fn create(&mut self, tag: u64, spec: WatchSpec) {
        assert!(!self.watches.contains_key(&tag), "the tag of a new watch is free");
        let watcher = self.hub.open(tag, spec.interest.clone(), &self.mailbox, self.is_internal);
        let (phase, covered, checked) = (Phase::Opening, Revision::ZERO, AuthStatus::default());
        let watch = Watch { watcher, phase, mark_wanted: false, due: None, covered, checked, granted: None, spec };
        let (id, min_revision) = (watch.watcher.id(), watch.spec.min_revision);
        self.watches.insert(tag, watch);
        if self.is_cut_off() {
            self.end(tag, WatchOver::contact_lost());
            return;
        }
        if !self.check_rights(tag) {
            return;
        }
        match min_revision {
            Some((revision, deadline)) if revision > self.hub.revision() => {
                let reached = self.history.reached(revision, deadline);
                self.jobs.spawn(async move {
                    Ok(FinishedRead { tag, watcher_id: id, result: ReadResult::Reached(reached.await) })
                });
            }
            _ => self.start(tag),
        }
    }

    /// Ends a watch. False: there is no watch with this tag.
    pub fn cancel(&mut self, tag: u64) -> bool {
        let exists = self.contains(tag);
        self.end(tag, WatchOver::Cancelled);
        exists
    }

    /// Requests a mark of each watch, which comes as soon as the watch has delivered everything.
    pub fn ask_marks(&mut self) {
        for (tag, watch) in &mut self.watches {
            // A mark that is still pending serves both requests.
            if !std::mem::replace(&mut watch.mark_wanted, true) {
                self.mailbox.put(*tag);
            }
        }
    }

    /// Requests one mark of the whole session, which comes as soon as every watch has delivered all current changes.
    /// The request is dropped if a watch reads history, or has to before then.
    pub fn ask_session_mark(&mut self) {
        let live = |watch: &Watch| matches!(watch.phase, Phase::Live | Phase::Fetching(_));
        if !self.watches.is_empty() && self.watches.values().all(live) {
            let asked = self.requested_marks.map_or(0, |(_, asked)| asked);
            self.requested_marks = Some((self.hub.revision(), (asked + 1).min(SESSION_MARKS_MAX)));
            // The mark may be possible now, and a later request may delay it.
            self.deliver_session_marks();
        }
    }

    /// Returns the next notice.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<WatchNotice> {
        let mut will_be_woken = false;
        loop {
            if let Some(notice) = self.outbox.pop_front() {
                return Poll::Ready(notice);
            }
            self.claims.clear();
            self.read_queued();
            if self.deliver_session_marks() {
                continue;
            }
            if self.poll_others(cx) {
                continue;
            }
            if let Some(tag) = self.mailbox.pop() {
                self.take_changes(tag);
            } else if will_be_woken {
                return Poll::Pending;
            } else {
                will_be_woken = true;
                self.mailbox.wakes(cx.waker());
            }
        }
    }

    /// Waits for the next notice. Safe to drop.
    pub async fn next(&mut self) -> WatchNotice {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Handles changes of the member, jobs that have ended, and the timer. Returns whether there was something.
    fn poll_others(&mut self, cx: &mut Context<'_>) -> bool {
        let mut happened = false;
        while let Poll::Ready(Some(())) = self.member_changes.poll_next_unpin(cx) {
            self.member_changed();
            happened = true;
        }
        while let Poll::Ready(Some(done)) = self.jobs.poll_join_next(cx) {
            happened = true;
            match done.flatten() {
                Ok(done) => self.finished(done),
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => {}
            }
        }
        while let Some(timer) = &mut self.timer {
            if timer.as_mut().poll(cx).is_pending() {
                break;
            }
            self.timer = None;
            self.marks_due();
            happened = true;
        }
        happened
    }

    fn start(&mut self, tag: u64) {
        let Some(watch) = self.watches.get_mut(&tag) else { return };
        let (start, newest) = (watch.spec.start, self.hub.revision());
        let is_past = start.is_some_and(|start| start <= newest);
        let joined = if is_past { None } else { self.hub.join(&watch.watcher, start) };
        if joined.is_some() {
            watch.phase = Phase::Live;
            self.mailbox.put(tag);
        } else {
            // The first revision is in the past, or the window has moved past it just now.
            self.hub.expect_join();
            watch.phase = Phase::Queued(start.unwrap_or(newest.next()));
            self.queued.push_back(tag);
        }
        self.outbox.push_back(WatchNotice::Created { tag, revision: joined.unwrap_or(newest) });
        self.postpone_mark(tag);
    }

    /// Takes the pending changes of a live watch.
    fn take_changes(&mut self, tag: u64) {
        let Some(watch) = self.watches.get(&tag).filter(|watch| watch.phase == Phase::Live) else { return };
        let taken = self.hub.take(&watch.watcher, TAKE_BYTES_MAX, watch.checked);
        // The changes may be the deletion of an old copy, which a client would take for that of its keys.
        self.end_moved_watches();
        let Some(watch) = self.watches.get_mut(&tag) else { return };
        match taken {
            Taken::Unchecked => {
                if self.check_rights(tag) {
                    self.mailbox.put(tag);
                }
            }
            Taken::Nothing => {
                if watch.mark_wanted {
                    self.mark(tag);
                }
            }
            Taken::Behind(from) => {
                watch.phase = Phase::Queued(from);
                self.queued.push_back(tag);
            }
            Taken::Some { items, more } => {
                let again = watch.mark_wanted && !more;
                if let Some(first) = items.first().filter(|_| watch.spec.needs_store_for(&items)) {
                    watch.phase = Phase::Fetching(first.item.revision);
                    self.fetch(tag, items);
                } else {
                    let delivery = self.room.admit_live(items, watch.granted.take());
                    self.deliver(tag, delivery);
                }
                if again {
                    self.mailbox.put(tag);
                }
            }
        }
    }

    fn deliver(&mut self, tag: u64, delivery: Delivery) {
        let items = match delivery {
            Delivery::Later(from, need) => return self.wait_for_room(tag, from, need),
            Delivery::Now(items, _) if items.is_empty() => return,
            Delivery::Now(items, claim) => {
                self.claims.extend(claim);
                items
            }
        };
        if quorate_state::flaw::Flaw::EarlyMark.happens(50) {
            self.outbox.push_back(WatchNotice::Mark { tag, revision: self.hub.revision() });
        }
        self.outbox.push_back(WatchNotice::Events { tag, items });
        self.postpone_mark(tag);
    }

    fn mark(&mut self, tag: u64) {
        let Some(watch) = self.watches.get_mut(&tag) else { return };
        if watch.phase != Phase::Live {
            return;
        }
        if let Some(revision) = self.hub.mark(&watch.watcher).filter(|revision| watch.has_begun(*revision)) {
            watch.mark_wanted = false;
            self.outbox.push_back(WatchNotice::Mark { tag, revision: revision.max(watch.covered) });
        }
    }

    /// Adds the requested marks of the session to the notices, if every watch has delivered enough. Returns whether it
    /// did.
    fn deliver_session_marks(&mut self) -> bool {
        let Some((wanted, count)) = self.requested_marks else { return false };
        let Some(given) = self.hub.mark_of_all(self.watches.values().map(|watch| &*watch.watcher)) else {
            self.requested_marks = None;
            return false;
        };
        let fetched = self.watches.values().filter_map(|watch| match watch.phase {
            Phase::Fetching(first) => Some(Revision(first.get() - 1)),
            _ => None,
        });
        let revision = fetched.chain([given]).min().unwrap_or(given);
        if !self.watches.values().all(|watch| watch.has_begun(revision)) {
            self.requested_marks = None;
            return false;
        }
        if revision < wanted {
            return false;
        }
        self.requested_marks = None;
        self.outbox.extend(std::iter::repeat_n(revision, count).map(|revision| WatchNotice::SessionMark { revision }));
        true
    }

    fn marks_due(&mut self) {
        let now = Instant::now();
        while let Some((due, tag)) = self.due.first().copied().filter(|(due, _)| *due <= now) {
            self.due.remove(&(due, tag));
            self.mark(tag);
            self.postpone_mark(tag);
        }
        self.set_timer();
    }

    /// After each notice, the next periodic mark is a whole interval away.
    fn postpone_mark(&mut self, tag: u64) {
        let Some(watch) = self.watches.get_mut(&tag) else { return };
        let Some(interval) = watch.spec.progress_interval else { return };
        let due = Instant::now() + interval;
        if let Some(was) = watch.due.replace(due) {
            self.due.remove(&(was, tag));
        }
        self.due.insert((due, tag));
        self.set_timer();
    }

    /// Every event postpones a mark. The timer is replaced only after it has fired, or if it would fire too late.
    fn set_timer(&mut self) {
        let Some((due, _)) = self.due.first() else { return };
        if self.timer.as_ref().is_none_or(|timer| timer.deadline() > *due) {
            self.timer = Some(Box::pin(sleep_until(*due)));
        }
    }

    fn end(&mut self, tag: u64, over: WatchOver) {
        let Some(watch) = self.watches.remove(&tag) else { return };
        self.hub.close(&watch.watcher, self.is_internal);
        if let Some(due) = watch.due {
            self.due.remove(&(due, tag));
        }
        self.outbox.push_back(WatchNotice::Ended { tag, over });
    }
}

impl Drop for WatchSession {
    fn drop(&mut self) {
        for watch in self.watches.values() {
            self.hub.close(&watch.watcher, self.is_internal);
        }
    }
}
