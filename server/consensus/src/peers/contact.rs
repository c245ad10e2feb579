//! Remembers contact with the other members: when a leader's append arrived here, which followers answered this
//! leader, which have readers, and how far away they are.
//!
//! The followers' answers prove leadership. openraft's own record, `last_quorum_acked`, is no proof: it
//! counts the answer to an older heartbeat for the newest one (`heartbeats.rs`).
//!
//! Invariants:
//! - Appends are recorded by member. An append of the former leader is no contact with the present one.
//! - A stream counts as open from when it is accepted until either side ends it.
//! - The time recorded for a follower is when the leader sent the request that the follower accepted.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::latest;
use quorate_proto::MemberId;
use tokio::time::Instant;

use crate::peers::progress::Progress;
use crate::store::snapshotter::CatchUps;
use crate::types::Membership;

/// A follower with less frequent read barriers counts as having no readers.
const READING: Duration = Duration::from_millis(300);
/// The shortest of this many round trips counts. A busy machine or a new connection delays single ones.
const ROUND_TRIPS: usize = 4;

#[derive(Default)]
pub struct Contacts {
    pub progress: Progress,
    pub catch_ups: CatchUps,
    heard: Mutex<HashMap<MemberId, Heard>>,
    /// By follower: the sending time of the newest request that it accepted.
    answered: latest::Sender<HashMap<u64, Instant>>,
    /// By follower: when it last asked for a read barrier.
    barriers: Mutex<HashMap<u64, Instant>>,
    /// By member: the newest round trips since it last failed to answer.
    round_trips: Mutex<HashMap<u64, VecDeque<Duration>>>,
    /// By member: at its last greeting, it stood aside or did not answer.
    pub(super) avoided: Mutex<HashMap<u64, bool>>,
}

#[derive(Default)]
struct Heard {
    streams: usize,
    at: Option<Instant>,
}

/// An open stream of appends from a member. It counts as closed when this is dropped.
pub struct AppendsFrom {
    contacts: Arc<Contacts>,
    member: MemberId,
}

impl Contacts {
    /// Counts a new stream of appends.
    pub fn open(self: &Arc<Self>, member: MemberId) -> AppendsFrom {
        self.heard.lock().entry(member).or_default().streams += 1;
        AppendsFrom { contacts: self.clone(), member }
    }

    /// Whether the member has an open stream of appends to this one.
    pub fn is_open(&self, member: MemberId) -> bool {
        self.heard.lock().get(&member).is_some_and(|heard| heard.streams > 0)
    }

    /// When the last append of the member arrived.
    pub fn heard(&self, member: MemberId) -> Option<Instant> {
        self.heard.lock().get(&member)?.at
    }

    /// When the last append of any member arrived.
    pub fn heard_any(&self) -> Option<Instant> {
        self.heard.lock().values().filter_map(|heard| heard.at).max()
    }

    /// A follower has accepted an append or a heartbeat, which this member sent at `sent`.
    pub fn answered(&self, follower: u64, sent: Instant) {
        self.answered.send_modify(|answered| {
            let newest = answered.entry(follower).or_insert(sent);
            *newest = sent.max(*newest);
        });
    }

    /// The sending time of the newest request that a follower has accepted from this member.
    pub fn last_answered(&self, follower: MemberId) -> Option<Instant> {
        self.answered.borrow().get(&follower.get()).copied()
    }

    /// Forgets what the greetings of removed members have shown.
    pub(super) fn keep_greetings_of(&self, is_member: impl Fn(u64) -> bool) {
        self.round_trips.lock().retain(|id, _| is_member(*id));
        self.avoided.lock().retain(|id, _| is_member(*id));
    }

    pub fn asked_for_barrier(&self, follower: u64) {
        self.barriers.lock().insert(follower, Instant::now());
    }

    /// Whether callers at this follower are likely to wait until it has applied the newest entries.
    pub fn has_readers(&self, follower: u64) -> bool {
        self.barriers.lock().get(&follower).is_some_and(|asked| asked.elapsed() < READING)
    }

    /// `None`: the member did not answer.
    pub(crate) fn note_round_trip(&self, member: u64, took: Option<Duration>) {
        let mut all = self.round_trips.lock();
        let Some(took) = took else { return drop(all.remove(&member)) };
        let newest = all.entry(member).or_default();
        newest.push_front(took);
        newest.truncate(ROUND_TRIPS);
    }

    /// The round trip to a member, once it was measured often enough.
    pub(crate) fn round_trip(&self, member: u64) -> Option<Duration> {
        self.round_trips.lock().get(&member).filter(|newest| newest.len() == ROUND_TRIPS)?.iter().min().copied()
    }

    /// The latest time since which a quorum has accepted requests of this member, `own`.
    pub fn quorum_answered(&self, own: u64, membership: &Membership) -> Option<Instant> {
        quorum(&self.answered.borrow(), own, membership)
    }

    /// Completes when a quorum has accepted requests that this member, `own`, sent at `since` or later. That proves
    /// that no other member led at `since`.
    pub async fn quorum_answers(&self, own: u64, membership: &Membership, since: Instant) {
        let is_quorum = |answered: &HashMap<u64, Instant>| quorum(answered, own, membership) >= Some(since);
        // This never fails: the sender lives as long as `self`.
        let _ = self.answered.subscribe().wait_for(is_quorum).await;
    }
}

fn quorum(answered: &HashMap<u64, Instant>, own: u64, membership: &Membership) -> Option<Instant> {
    let now = Instant::now();
    let of_majority = |voters: &BTreeSet<u64>| {
        let sent = |voter: &u64| if *voter == own { Some(now) } else { answered.get(voter).copied() };
        let mut sent: Vec<Option<Instant>> = voters.iter().map(sent).collect();
        sent.sort_unstable_by(|a, b| b.cmp(a));
        sent.get(voters.len() / 2).copied().flatten()
    };
    // While voters change, both sets need a majority.
    membership.get_joint_config().iter().map(of_majority).min().flatten()
}

impl AppendsFrom {
    pub fn arrived(&self) {
        self.contacts.heard.lock().entry(self.member).or_default().at = Some(Instant::now());
    }
}

impl Drop for AppendsFrom {
    fn drop(&mut self) {
        if let Some(heard) = self.contacts.heard.lock().get_mut(&self.member) {
            heard.streams = heard.streams.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;
    use crate::types::Node;

    fn member(id: u64) -> MemberId {
        MemberId::new(id).unwrap()
    }

    /// An append of a replaced leader used to count as contact with the present one. So a member that only the old
    /// leader reached considered itself connected.
    #[test]
    fn an_append_of_one_member_is_no_word_of_another() {
        let contacts = Arc::new(Contacts::default());
        contacts.open(member(1)).arrived();
        assert!(contacts.heard(member(1)).is_some());
        assert_eq!(contacts.heard(member(2)), None);
        assert_eq!(contacts.heard_any(), contacts.heard(member(1)));
    }

    fn membership(voters: &[&[u64]]) -> Membership {
        let sets: Vec<BTreeSet<u64>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let nodes: BTreeMap<u64, Node> = sets.iter().flatten().map(|id| (*id, Node::default())).collect();
        Membership::new(sets, nodes).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_quorum_has_accepted_requests_since_a_moment() {
        let (contacts, three) = (Contacts::default(), membership(&[&[1, 2, 3]]));
        let at = |ms| Instant::now() + Duration::from_millis(ms);
        let (early, begun, late) = (at(0), at(10), at(20));
        tokio::time::advance(Duration::from_millis(30)).await;
        assert_eq!(contacts.quorum_answered(1, &three), None);
        contacts.answered(2, early);
        assert_eq!(contacts.quorum_answered(1, &three), Some(early), "with the member's own vote");
        assert!(contacts.quorum_answers(1, &three, begun).now_or_never().is_none());
        contacts.answered(3, late);
        contacts.answered(3, early);
        assert_eq!(contacts.quorum_answered(1, &three), Some(late), "a late answer to an old request changes nothing");
        assert!(contacts.quorum_answers(1, &three, begun).now_or_never().is_some());

        // Both sets of a joint membership need a majority. A leader that is a learner has no vote of its own.
        assert_eq!(contacts.quorum_answered(1, &membership(&[&[1, 2, 3], &[2, 3, 4]])), Some(early));
        assert_eq!(contacts.quorum_answered(1, &membership(&[&[2, 3]])), Some(early));
        assert_eq!(contacts.quorum_answered(1, &membership(&[&[1, 2, 3], &[4, 5, 1]])), None);
        assert_eq!(contacts.quorum_answered(1, &membership(&[&[1]])), Some(Instant::now()));
    }

    #[test]
    fn a_removed_member_leaves_no_greeting() {
        let contacts = Contacts::default();
        for id in [1, 2] {
            contacts.note_round_trip(id, Some(Duration::ZERO));
            contacts.avoided.lock().insert(id, true);
        }
        contacts.keep_greetings_of(|id| id == 2);
        assert_eq!(contacts.round_trips.lock().keys().collect::<Vec<_>>(), [&2]);
        assert_eq!(contacts.avoided.lock().keys().collect::<Vec<_>>(), [&2]);
    }

    #[test]
    fn a_member_is_connected_until_its_last_stream_has_ended() {
        let contacts = Arc::new(Contacts::default());
        assert!(!contacts.is_open(member(1)));
        let (one, two) = (contacts.open(member(1)), contacts.open(member(1)));
        drop(one);
        assert!(contacts.is_open(member(1)));
        drop(two);
        assert!(!contacts.is_open(member(1)));
        assert_eq!(contacts.heard(member(1)), None, "it opened streams and said nothing");
    }
}
