//! Clients of the election that do not campaign, through both APIs: they observe the leader for a while, then read it.
//!
//! Invariants:
//! - Each stream is recorded as a separate client, because order is guaranteed only within one stream.

use std::time::Duration;

use quorate_proto::etcd::{mvccpb, v3electionpb as pb};
use quorate_proto::v1;
use quorate_tests::checkers::history::{ElectionEvent, Leader};
use tokio::time::{Instant, timeout};
use tonic::{Status, Streaming};

use crate::candidates::election;
use crate::channel::ask;
use crate::clients::Client;
use crate::lockers::Api;

const PATIENCE: Duration = Duration::from_secs(2);
/// How often a silent client checks whether the run is over.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Observes and reads the leader until the run is over.
pub async fn run(mut client: Client, api: Api) {
    let recorder = client.context.recorder.clone();
    for stream in 0.. {
        client.think().await;
        if client.context.is_over() {
            return;
        }
        let name = client.id * 1_000_000 + stream;
        let until = Instant::now() + client.rng.between_ms(500, 8_000);
        let seen = match api {
            Api::Native => observe(&client, name, until).await,
            Api::Etcd => observe_etcd(&client, name, until).await,
        };
        let invoked = recorder.trace.moment();
        let asked = match api {
            Api::Native => read(&client).await,
            Api::Etcd => read_etcd(&client).await,
        };
        match asked {
            Ok(leader) => recorder.election(client.id, invoked, ElectionEvent::Read(leader)),
            Err(status) => recorder.inspect(&status),
        }
        if let Err(status) = seen {
            recorder.inspect(&status);
        }
        client.move_on();
    }
}

async fn observe(client: &Client, name: u64, until: Instant) -> Result<(), Status> {
    let request = v1::ObserveRequest { name: election().into(), min_revision: 0 };
    let mut elections = v1::election_client::ElectionClient::new(client.channel());
    let Ok(stream) = timeout(PATIENCE, elections.observe(request)).await else { return Ok(()) };
    follow(client, name, until, stream?.into_inner(), |answer| answer.leader.map(from_native)).await
}

async fn observe_etcd(client: &Client, name: u64, until: Instant) -> Result<(), Status> {
    let mut elections = pb::election_client::ElectionClient::new(client.channel());
    let request = pb::LeaderRequest { name: election().into() };
    let Ok(stream) = timeout(PATIENCE, elections.observe(request)).await else { return Ok(()) };
    follow(client, name, until, stream?.into_inner(), |answer| answer.kv.map(from_etcd)).await
}

async fn follow<T>(
    client: &Client,
    name: u64,
    until: Instant,
    mut stream: Streaming<T>,
    convert: impl Fn(T) -> Option<Leader>,
) -> Result<(), Status> {
    while Instant::now() < until && !client.context.is_over() {
        let Ok(answer) = timeout(LOOK_EVERY, stream.message()).await else { continue };
        let Some(answer) = answer? else { break };
        let now = client.context.recorder.trace.moment();
        client.context.recorder.election(name, now, ElectionEvent::Observed(convert(answer)));
    }
    Ok(())
}

async fn read(client: &Client) -> Result<Option<Leader>, Status> {
    let request = v1::LeaderRequest { name: election().into(), read: None };
    let mut elections = v1::election_client::ElectionClient::new(client.channel());
    let answer = ask(PATIENCE, request, |request| async move { elections.leader(request).await }).await?;
    Ok(answer.leader.map(from_native))
}

async fn read_etcd(client: &Client) -> Result<Option<Leader>, Status> {
    let request = pb::LeaderRequest { name: election().into() };
    let mut elections = pb::election_client::ElectionClient::new(client.channel());
    match ask(PATIENCE, request, |request| async move { elections.leader(request).await }).await {
        Ok(answer) => Ok(answer.kv.map(from_etcd)),
        Err(status) if status.message() == "election: no leader" => Ok(None),
        Err(status) => Err(status),
    }
}

fn from_native(leader: v1::Leader) -> Leader {
    Leader { key: leader.key.to_vec().into(), term: leader.term, value: leader.value.to_vec().into() }
}

fn from_etcd(kv: mvccpb::KeyValue) -> Leader {
    Leader { key: kv.key.to_vec().into(), term: kv.create_revision, value: kv.value.to_vec().into() }
}
