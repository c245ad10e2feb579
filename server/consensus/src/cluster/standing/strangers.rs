//! The members of other clusters that this member has met lately. They raise alarms, and may have proof of a replacement.
//!
//! Invariants:
//! - An alarm ends a few seconds after the last meeting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::latest;
use quorate_proto::ClusterId;
use quorate_proto::peer::{HelloRequest, HelloResponse};
use tokio::time::Instant;

use super::verdict::{Encounter, KnownAs};
use crate::Consensus;
use crate::peers::greeting::HelloReply;
use crate::peers::links::{DISTANT_ANSWER_MAX, Links, answered};

/// An alarm outlasts the longest round of greetings, which takes 4 s beside a silent member.
const MEMORY: Duration = Duration::from_secs(5);
/// A caller chooses the id of its cluster, so the list needs a bound. It is far above the size of a member list.
const MEETINGS_MAX: usize = 256;

/// The last greeting for each address and cluster, with its time.
type Meetings = BTreeMap<(String, u64), (Instant, Encounter)>;

/// Stored in Raft's extensions.
#[derive(Clone)]
pub(super) struct Strangers(pub(super) Arc<latest::Sender<Meetings>>);

impl Default for Strangers {
    fn default() -> Self {
        Self(Arc::new(latest::Sender::new(BTreeMap::new())))
    }
}

impl Consensus {
    /// Takes the answer at an address that this member lists. A member of another cluster is told of this one, because it
    /// may list none of its addresses.
    pub(crate) async fn note_answer(&self, links: &Links, address: &str, answer: &HelloResponse) {
        let own = links.local.cluster().map_or(0, ClusterId::get);
        if [0, own].contains(&answer.cluster_id) {
            return;
        }
        self.note_stranger(KnownAs::Member, address, answer.clone());
        let lineage = self.lineage(own).and_then(|own| own.told_to(answer.cluster_id)).unwrap_or_default();
        tell(links, address, HelloRequest { lineage: Some(lineage), ..links.local.hello() }, DISTANT_ANSWER_MAX).await;
    }

    /// The other end of [`Self::note_answer`].
    pub(crate) fn note_caller(&self, caller: &HelloRequest) {
        if caller.lineage.is_some() {
            let HelloRequest { member_id, cluster_id, name, lineage, .. } = caller.clone();
            let told = HelloResponse { member_id, cluster_id, name, lineage, ..HelloResponse::default() };
            self.note_stranger(KnownAs::Caller, "", told);
        }
    }

    /// An alarm for each peer address that two clusters use.
    pub fn stranger_alarms(&self) -> Vec<String> {
        let alarm = |greeting: &Encounter| {
            let (name, cluster) = (&greeting.name, greeting.answer()?.cluster_id);
            let sign = match greeting.known_as {
                KnownAs::Caller => format!("cluster {cluster:016x} lists the peer address of this member"),
                _ => {
                    format!("this member lists {}, where {name:?} of cluster {cluster:016x} answers", greeting.address)
                }
            };
            Some(format!("two clusters use one address: {sign}"))
        };
        self.strangers().iter().filter_map(alarm).collect()
    }

    pub(super) fn strangers(&self) -> Vec<Encounter> {
        let Strangers(met) = self.raft().extension();
        met.borrow().values().filter(|(at, _)| at.elapsed() < MEMORY).map(|(_, greeting)| greeting.clone()).collect()
    }

    fn note_stranger(&self, known_as: KnownAs, address: &str, answer: HelloResponse) {
        let (name, key) = (answer.name.clone(), (address.to_owned(), answer.cluster_id));
        let greeting =
            Encounter { known_as, name, address: address.to_owned(), reply: HelloReply::Answer(Box::new(answer)) };
        self.raft().extension::<Strangers>().0.send_modify(|met| {
            met.retain(|_, (at, _)| at.elapsed() < MEMORY);
            if met.len() == MEETINGS_MAX {
                met.pop_first();
            }
            met.insert(key, (Instant::now(), greeting));
        });
    }
}

pub(super) async fn tell(links: &Links, address: &str, greeting: HelloRequest, patience: Duration) {
    if let Ok(mut peer) = links.connect(address) {
        // A later greeting makes up for a failure.
        let _ = answered(patience, peer.hello(greeting)).await;
    }
}
