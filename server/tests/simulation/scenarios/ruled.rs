//! Writers at all members fill a subtree that has a quota and a schema, while the leader crashes. One rollout is then aborted.
//! The next outlasts another crash, and ends with its lease. All members record both verdicts.

use std::time::Duration;

use futures::future::join_all;
use quorate_proto::v1;
use quorate_proto::v1::config_client::ConfigClient;
use quorate_state::command::{RangeQuery, Span};
use quorate_state::rules::{RolloutEnd, RuleOwner};
use quorate_state::store::Store as _;
use quorate_state::view::View;

use super::{leads, roles, stuck, until};
use crate::channel::ask;
use crate::clients::Client;
use crate::guests::raise_state_version;
use crate::world::World;

const KEYS_MAX: u64 = 20;
const PATIENCE: Duration = Duration::from_secs(6);
const PATH: &str = "/ruled";

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    raise_state_version(&world.running[&leader].consensus).await;
    let mut config = ConfigClient::new(world.client(1_020).at(others[0], PATIENCE).channel());
    let schema = Some(r#"{"patternProperties": {"^wrong": {"type": "null"}}}"#.to_owned());
    let limits = Some(v1::Limits { keys: Some(KEYS_MAX), keep: Some(3), schema, ..Default::default() });
    let rule = v1::SetRuleRequest { path: PATH.to_owned(), limits, ..Default::default() };
    if let Err(status) = ask(PATIENCE, rule, |request| config.set_rule(request)).await {
        return stuck(world, status.message());
    }
    let members = [leader, others[0], others[1]].into_iter().cycle().zip(1..7);
    let writers: Vec<_> =
        members.map(|(member, id)| tokio::spawn(write(world.client(1_020 + id).at(member, PATIENCE), id))).collect();
    until(world, "some keys are written", || stored(world, leader).len() >= 5).await;
    crash(world, leader, &others).await;
    join_all(writers).await;

    let (leader, others) = roles(world);
    if let Err(status) = roll_out_twice(world, leader, others[0]).await {
        return stuck(world, status.message());
    }
    crash(world, leader, &others).await;
    let has_ended = |id: &u64| {
        let store = world.running[id].consensus.store();
        let view = View::new(store.snapshot()).unwrap();
        let verdicts =
            RolloutEnd::ALL.map(|end| u64::from(matches!(end, RolloutEnd::Aborted | RolloutEnd::LeaseEnded)));
        view.event_counts().unwrap().rollouts == verdicts && view.rules().unwrap().rollouts.is_empty()
    };
    until(world, "the rollout has ended at all members", || world.running.keys().all(has_ended)).await;
    for id in world.running.keys() {
        let (kvs, store) = (stored(world, *id), world.running[id].consensus.store());
        let counted = View::new(store.snapshot())
            .unwrap()
            .rule(&RuleOwner::Operator.at(PATH.into()))
            .unwrap()
            .map(|(_, usage)| usage.keys);
        if kvs.len() as u64 != KEYS_MAX
            || counted != Some(KEYS_MAX.cast_signed())
            || kvs.iter().any(|kv| kv.key.as_bytes().starts_with(b"/ruled/wrong"))
        {
            world
                .failures
                .lock()
                .push(format!("member {id} has {} keys under the rule, and counts {counted:?}", kvs.len()));
        }
    }
}

/// Aborts the first rollout, and leaves the second one running.
async fn roll_out_twice(world: &World, leader: u64, follower: u64) -> Result<(), tonic::Status> {
    let channel = || world.client(1_020).at(follower, PATIENCE).channel();
    let (mut config, mut leases) = (ConfigClient::new(channel()), v1::lease_client::LeaseClient::new(channel()));
    let grant = v1::GrantRequest { ttl_ms: 8_000, ..Default::default() };
    let lease_id = ask(PATIENCE, grant, |request| leases.grant(request)).await?.lease_id;
    let edits = stored(world, leader).into_iter().map(|kv| v1::KeyEdit {
        key: kv.key.into_bytes(),
        remove: true,
        ..Default::default()
    });
    let offer = v1::OfferRequest { path: PATH.to_owned(), lease_id, edits: edits.collect(), ..Default::default() };
    let candidate_id = ask(PATIENCE, offer.clone(), |request| config.offer(request)).await?.candidate_id;
    let abort = v1::AbortRequest { path: PATH.to_owned(), candidate_id, ..Default::default() };
    ask(PATIENCE, abort, |request| config.abort(request)).await?;
    ask(PATIENCE, offer, |request| config.offer(request)).await.map(drop)
}

async fn crash(world: &mut World, leader: u64, others: &[u64]) {
    world.crash(leader);
    until(world, "another leads", || others.iter().any(|id| leads(world, *id))).await;
    world.start(leader).await;
}

/// Writes valid and invalid keys in turn. Together, the writers have more valid ones than the quota allows.
async fn write(mut client: Client, id: u64) {
    for number in 0..8 {
        client.put(&format!("{PATH}/{id}-{number}")).await;
        client.put(&format!("{PATH}/wrong-{id}-{number}")).await;
    }
}

fn stored(world: &World, id: u64) -> Vec<quorate_state::outcome::KeyValue> {
    let store = world.running[&id].consensus.store();
    View::new(store.snapshot()).unwrap().range(&RangeQuery::all(Span::below(PATH.as_bytes()))).unwrap().kvs
}
