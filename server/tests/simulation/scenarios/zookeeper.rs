//! Sessions of ZooKeeper's protocol and clients of both other APIs change the same keys, under the random faults of a
//! normal run. The run goes on until the sessions have done everything that the checker is there for.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_tests::checkers::zookeeper::{Call, Connection, Message, NO_ZXID, Session, Shown};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{Scenario, stuck};
use crate::faults::Faults;
use crate::trace::Keep;
use crate::world::World;
use crate::zookeeper::{self, SessionClient};

const FAULTS: Duration = Duration::from_secs(20);
/// The clients run for at least this time without faults of members.
const CALM: Duration = Duration::from_secs(3);
/// The most periods of that time.
const CALMS_MAX: usize = 20;

type Test = fn(&Session, &Connection) -> bool;

/// Each of these must occur on some connection. So no run passes because it has tested nothing.
const NEEDED: [(&str, Test); 5] = [
    ("a resume with a successful write", |session, connection| {
        connection.opened > session.connections[0].opened && successful_writes(connection).next().is_some()
    }),
    ("two successful writes in flight at once", |_, connection| {
        let writes: Vec<_> = successful_writes(connection).collect();
        writes.windows(2).any(|pair| pair[1].0 < pair[0].1)
    }),
    ("a write without a reply", |_, connection| {
        let mut unanswered = connection.requests.iter().skip(connection.replies().count());
        unanswered.any(|request| matches!(request.call, Call::Write(_)))
    }),
    ("an event of a change", |_, connection| zxids_of_events(connection).any(|zxid| zxid > 0)),
    ("an event of setWatches", |_, connection| zxids_of_events(connection).any(|zxid| zxid == NO_ZXID)),
];

pub async fn run(world: &mut World) {
    under_load(world, async |world| {
        Faults::new(world.rng.named("faults")).happen(world, Instant::now() + FAULTS).await;
    })
    .await;
}

/// Runs the clients during `faults`, and then until they have done all that is needed.
pub async fn under_load(world: &mut World, faults: impl AsyncFnOnce(&mut World)) {
    zookeeper::prepare(world).await;
    let mut clients = JoinSet::new();
    (1081..=1084).for_each(|id| drop(clients.spawn(SessionClient::new(world.client(id)).run())));
    clients.spawn(world.client(1001).run());
    clients.spawn(world.client(1002).run_etcd());
    faults(world).await;
    for _ in 0..CALMS_MAX {
        sleep(CALM).await;
        if missing(world).is_none() {
            break;
        }
    }
    world.client_context.over.store(true, Ordering::Relaxed);
    clients.join_all().await;
    if let Some(what) = missing(world) {
        stuck(world, &format!("no session had {what}"));
    }
}

fn missing(world: &World) -> Option<&'static str> {
    let sessions = world.client_context.recorder.sessions();
    let occurs = |test: Test| sessions.iter().any(|one| one.connections.iter().any(|connection| test(one, connection)));
    NEEDED.into_iter().find(|(_, test)| !occurs(*test)).map(|(what, _)| what)
}

/// When each was sent, and when its reply arrived.
fn successful_writes(connection: &Connection) -> impl Iterator<Item = (u64, u64)> {
    let writes = connection.replies().filter(|(request, _)| matches!(request.call, Call::Write(_)));
    writes.filter(|(_, reply)| reply.shown == Shown::Done).map(|(request, reply)| (request.sent, reply.arrived))
}

fn zxids_of_events(connection: &Connection) -> impl Iterator<Item = i64> {
    connection.received.iter().filter_map(|message| match message {
        Message::Event(event) => Some(event.zxid),
        Message::Reply(_) => None,
    })
}

#[test]
#[ignore = "slow: simulates many runs"]
fn sessions_pass_with_a_new_seed_and_give_the_same_trace_twice() {
    let seed = crate::new_seeds(1)[0];
    println!("make trial NAME=simulate SCENARIO=zookeeper SEED={seed} replays this");
    let [one, two] = [(); 2].map(|()| super::run(Scenario::Zookeeper, seed, Keep::All, None));
    assert_eq!(one.wrong, [""; 0]);
    crate::assert_same_trace(seed, &one.trace.kept(), &two.trace.kept());
}
