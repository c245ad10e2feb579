//! Candidates of an election: each campaigns, proclaims values while it leads, and resigns.

use quorate::{Compare, ErrorKind, Leadership, Txn};
use quorate_checkers::history::{ElectionEvent, Hold, HoldMode, LeaderOutcome, Moment};
use tokio::time::Instant;

use crate::lockers::TTL;
use crate::native::NativeClient;
use crate::world::World;

/// Campaigns again and again until the run is over.
pub(crate) async fn run(mut client: NativeClient) {
    while client.think(10).await {
        campaign(&mut client).await;
    }
}

fn record(client: &NativeClient, invoked: Moment, what: ElectionEvent) -> Moment {
    client.world.recorder.election(&client.world.path(World::ELECTION), client.id, invoked, what)
}

async fn campaign(client: &mut NativeClient) {
    let (recorder, election) = (client.world.recorder.clone(), client.world.path(World::ELECTION));
    let (value, wait) = (client.value(), client.rng.between_ms(500, 5_000));
    let invoked = recorder.moment();
    let result = client.api.election(election.clone()).ttl(TTL).wait(wait).campaign(value.clone()).await;
    // The library repeats a campaign. An attempt without a response may have led in a term of its own.
    record(client, invoked, ElectionEvent::Campaigned { value: value.as_str().into(), won: None });
    let won = result.as_ref().ok().map(|leadership| (leadership.key().into(), leadership.term().0));
    let completed = record(client, invoked, ElectionEvent::Campaigned { value: value.into(), won });
    let mut hold = Hold::attempt(election, client.id, HoldMode::Exclusive, invoked, completed);
    match result {
        Ok(leadership) => {
            (hold.key, hold.token) = (leadership.key().into(), Some(leadership.term().0));
            lead(client, &leadership, &mut hold).await;
            recorder.hold(hold);
            resign(client, leadership).await;
        }
        Err(error) => {
            recorder.inspect(&error);
            recorder.hold(hold);
        }
    }
}

/// Leads for a while and proclaims values.
async fn lead(client: &mut NativeClient, leadership: &Leadership, hold: &mut Hold) {
    let until = Instant::now() + client.rng.between_ms(5, 2_500);
    while client.world.keep(hold, until, || leadership.check().is_ok()) {
        client.world.pause(client.rng.between_ms(0, 50)).await;
        if client.rng.happens(500) {
            let value = client.value();
            let invoked = client.world.recorder.moment();
            let outcome = outcome(client, leadership.proclaim(value.clone()).await);
            let term = leadership.term().0;
            record(client, invoked, ElectionEvent::Proclaimed { term, value: value.into(), outcome });
        }
    }
}

/// Resigns. Half of the leaders proclaim a value after that, which must fail.
async fn resign(client: &mut NativeClient, leadership: Leadership) {
    let (term, key, fence) = (leadership.term().0, leadership.key().to_vec(), leadership.fence());
    let invoked = client.world.recorder.moment();
    let outcome = outcome(client, leadership.resign().await);
    record(client, invoked, ElectionEvent::Resigned { term, outcome });
    if client.rng.happens(500) {
        proclaim_late(client, term, key, fence).await;
    }
}

/// Sends what a leader sends that does not know yet that it is deposed.
async fn proclaim_late(client: &mut NativeClient, term: i64, key: Vec<u8>, fence: Vec<Compare>) {
    let value = client.value();
    let write = client.api.put(key, value.clone()).keep_lease();
    let invoked = client.world.recorder.moment();
    let outcome = match client.api.txn(Txn::when(fence).then(write)).await {
        Ok(answer) if !answer.succeeded => LeaderOutcome::Lost,
        result => outcome(client, result.map(drop)),
    };
    record(client, invoked, ElectionEvent::Proclaimed { term, value: value.into(), outcome });
}

fn outcome(client: &NativeClient, result: quorate::Result<()>) -> LeaderOutcome {
    let Err(error) = result else { return LeaderOutcome::Done };
    client.world.recorder.inspect(&error);
    if error.kind() == ErrorKind::Reacquire { LeaderOutcome::Lost } else { LeaderOutcome::Unknown }
}
