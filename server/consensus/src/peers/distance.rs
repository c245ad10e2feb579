//! Greets the other members once a second. The answers give their distances, clocks, settings, fitness and free
//! space, and the ages of revisions.
//!
//! Every member measures, because members that are too far apart have no leader. The calls use the connections of
//! votes. So an election does not have to connect first, which takes several round trips.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::runtime::wall_clock::Offset;
use quorate_proto::MemberId;
use quorate_proto::peer::{HelloRequest, SharedSetting};
use tokio::time::{Instant, timeout};

use crate::leader_call::stream::LeaderStream;
use crate::peers::links::Purpose;
use crate::{Consensus, MemberRecord};

const PAUSE: Duration = Duration::from_secs(1);
/// The pause until a majority has answered. Meanwhile, this member's clock is unchecked, and its doors wait.
const PAUSE_AT_FIRST: Duration = Duration::from_millis(100);
/// A member that needs longer counts as down, not as far away.
const PATIENCE: Duration = Duration::from_secs(3);

/// What another member has said last.
struct Greeting {
    /// `None`: its program is older.
    clock: Option<Offset>,
    settings: Vec<SharedSetting>,
}

/// Works until the member stops.
pub(crate) async fn measure(consensus: Consensus, stream: Arc<LeaderStream>) -> Result<(), Infallible> {
    let mut known = BTreeMap::<MemberId, Greeting>::new();
    let mut begun = consensus.shared_settings().has_begun();
    loop {
        let has_begun = *begun.borrow_and_update();
        if let Some(revoked) = stream.links.tls.revocations() {
            consensus.shared_settings().declare_revoked(revoked);
        }
        let members = consensus.status().members;
        let others = members.iter().filter(|member| member.id != consensus.id());
        let answers = others.map(|member| ask(&consensus, &stream, member, !known.contains_key(&member.id)));
        let answers = join_all(answers).await;
        known.extend(answers.into_iter().flatten());
        known.retain(|id, _| members.iter().any(|member| member.id == *id));
        consensus.contacts().keep_greetings_of(|id| members.iter().any(|member| member.id.get() == id));
        consensus.compare_clocks(&members, |id| known.get(&id)?.clock);
        let voters = members.iter().filter(|member| !member.learner);
        let heard = voters.clone().filter(|voter| voter.id == consensus.id() || known.contains_key(&voter.id)).count();
        let has_majority = heard > voters.count() / 2;
        if has_majority && has_begun {
            let told =
                members.iter().filter_map(|member| Some((member.name.as_str(), &known.get(&member.id)?.settings)));
            let told: Vec<_> = told.flat_map(|(name, all)| all.iter().map(move |setting| (name, setting))).collect();
            consensus.shared_settings().compare(&told);
        }
        // The opening of the doors ends the pause, and so does a reload.
        let _ = timeout(if has_majority { PAUSE } else { PAUSE_AT_FIRST }, begun.changed()).await;
    }
}

async fn ask(
    consensus: &Consensus,
    LeaderStream { links, disks, .. }: &LeaderStream,
    member: &MemberRecord,
    is_first: bool,
) -> Option<(MemberId, Greeting)> {
    let clock = &consensus.parts.tasks.clock;
    let (id, sent, sent_ms) = (member.id.get(), Instant::now(), clock.monotonic_ms());
    let request = HelloRequest { wants_revision_ages: is_first, ..links.local.hello() };
    let cluster_id = request.cluster_id;
    let answer = links.call((id, &member.peer_address), Purpose::Heartbeat, request, async |mut peer, request| {
        peer.hello(request).await
    });
    let mut answer = timeout(PATIENCE, answer).await.ok().and_then(Result::ok);
    if let Some(answer) = &answer {
        consensus.note_answer(links, &member.peer_address, answer).await;
    }
    if answer.take_if(|answer| answer.member_id != id).is_some() {
        links.forget(id, Purpose::Heartbeat);
    }
    consensus.contacts().note_round_trip(id, answer.is_some().then(|| sent.elapsed()));
    consensus.contacts().avoided.lock().insert(id, answer.as_ref().is_none_or(|answer| answer.stands_aside));
    let answer = answer.filter(|answer| answer.cluster_id == cluster_id)?;
    if is_first {
        consensus.parts.ages.lock().add(&answer.revision_ages);
    }
    if let Some(free_bytes) = answer.free_bytes {
        disks.record(member.id, free_bytes);
    }
    let clock = answer.now_unix_ms.map(|shown_ms| clock.offset_of(shown_ms, sent_ms));
    Some((member.id, Greeting { clock, settings: answer.settings }))
}

impl Consensus {
    /// Whether clients should avoid a member: it stands aside, or it does not answer this one.
    pub fn is_avoided(&self, id: MemberId) -> bool {
        if id == self.id() {
            return self.condition().stands_aside;
        }
        self.contacts().avoided.lock().get(&id.get()) == Some(&true)
    }

    /// An alarm for each member that is too far away. A pre-vote and a vote must fit into the shortest election timeout.
    /// An observer takes no part in them.
    pub fn distance_alarms(&self) -> Vec<String> {
        let mut members = self.status().members;
        members.retain(|member| !member.observer);
        if members.iter().all(|member| member.id != self.id()) {
            return Vec::new();
        }
        let timeout_ms = u128::from(self.raft().config().election_timeout_min);
        let alarm = |member: MemberRecord| {
            let ms = self.contacts().round_trip(member.id.get())?.as_millis();
            (2 * ms > timeout_ms).then(|| {
                let advised = (3 * ms).next_multiple_of(50);
                format!(
                    "a round trip to {} takes {ms} ms, more than half of election-min-ms ({timeout_ms}), so elections may \
                     fail; set election-min-ms to {advised} and election-max-ms to {} on all members",
                    member.name,
                    2 * advised
                )
            })
        };
        members.into_iter().filter_map(alarm).collect()
    }
}
