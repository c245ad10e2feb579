//! Clients of an election that do not campaign: some observe the leader, and some read it.
//!
//! Invariants:
//! - Each stream is recorded as a separate client, because order is guaranteed only within one stream.

use std::time::Duration;

use futures::StreamExt as _;
use quorate_checkers::history::{ElectionEvent, Leader};
use tokio::time::{Instant, timeout};

use crate::native::NativeClient;
use crate::world::World;

/// How often a silent client checks whether the run is over.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Observes the election until the run is over, with a new stream now and then.
pub(crate) async fn observe(client: NativeClient) {
    let (recorder, election) = (client.world.recorder.clone(), client.world.path(World::ELECTION));
    for stream in 0.. {
        let mut leaders = client.api.election(election.clone()).observe();
        let name = client.id * 1_000_000 + stream;
        let until = Instant::now() + client.rng.between_ms(1_000, 20_000);
        while Instant::now() < until {
            if client.world.is_over() {
                return;
            }
            let Ok(item) = timeout(LOOK_EVERY, leaders.next()).await else { continue };
            match item {
                Some(Ok(leader)) => {
                    let now = recorder.moment();
                    recorder.election(&election, name, now, ElectionEvent::Observed(leader.as_ref().map(convert)));
                }
                Some(Err(error)) => {
                    recorder.inspect(&error);
                    break;
                }
                None => break,
            }
        }
        client.world.pause(LOOK_EVERY).await;
    }
}

/// Reads the leader until the run is over.
pub(crate) async fn read(client: NativeClient) {
    let (recorder, election) = (client.world.recorder.clone(), client.world.path(World::ELECTION));
    while client.think(3).await {
        let invoked = recorder.moment();
        match client.api.election(election.clone()).leader().await {
            Ok(leader) => {
                let what = ElectionEvent::Read(leader.as_ref().map(convert));
                recorder.election(&election, client.id, invoked, what);
            }
            Err(error) => recorder.inspect(&error),
        }
    }
}

fn convert(leader: &quorate::Leader) -> Leader {
    Leader { key: (&leader.key).into(), term: leader.term.0, value: (&leader.value).into() }
}
