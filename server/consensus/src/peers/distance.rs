//! Measures the round trips to the other members, and compares them with the election timeout.
//!
//! Every member measures, because members that are too far apart have no leader. The calls use the connections of
//! votes. So an election does not have to connect first, which takes several round trips.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_proto::peer::HelloResponse;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

use crate::peers::links::{Links, Purpose};
use crate::{Consensus, MemberRecord};

const PAUSE: Duration = Duration::from_secs(1);
/// A member that needs longer counts as down, not as far away.
const PATIENCE: Duration = Duration::from_secs(3);

/// Works until the member stops.
pub(crate) async fn measure(consensus: Consensus, links: Arc<Links>) -> Result<(), Infallible> {
    loop {
        sleep(PAUSE).await;
        let members = consensus.status().members;
        let others = members.iter().filter(|member| member.id != consensus.id());
        join_all(others.map(|member| ask(&consensus, &links, member))).await;
    }
}

async fn ask(consensus: &Consensus, links: &Links, member: &MemberRecord) {
    let (id, sent) = (member.id.get(), Instant::now());
    // The error makes `Links` drop a connection to the wrong member.
    let check = move |answer: Response<HelloResponse>| {
        if answer.get_ref().member_id == id { Ok(answer) } else { Err(Status::not_found("another member answers")) }
    };
    let answer =
        links.call((id, &member.peer_address), Purpose::Heartbeat, links.local.hello(), async |mut peer, request| {
            peer.hello(request).await.and_then(check)
        });
    let is_answered = matches!(timeout(PATIENCE, answer).await, Ok(Ok(_)));
    consensus.contacts().note_round_trip(id, is_answered.then(|| sent.elapsed()));
}

impl Consensus {
    /// An alarm for each member that is too far away. A pre-vote and a vote must fit into the shortest election timeout.
    pub fn distance_alarms(&self) -> Vec<String> {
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
        self.status().members.into_iter().filter_map(alarm).collect()
    }
}
