//! A session's write is held up on its way to a member. The session resumes at another member and reads. Then the write
//! arrives, and must not take effect: Curator's locks decide by such a read whether they have a node.
//! At last the client is silent until its session has expired.

use std::time::Duration;

use quorate_tests::checkers::zookeeper::{Call, Read, Step};
use tokio::time::timeout;

use super::{roles, stuck};
use crate::clients::DIRECTORY;
use crate::world::World;
use crate::zookeeper::{self, SessionClient};

const CLIENT: u64 = 1081;
/// Longer than the retransmission of the write, and its commit.
const ARRIVAL: Duration = Duration::from_secs(1);
/// Much longer than the timeout of the session. The member closes the connection before.
const SILENCE: Duration = Duration::from_secs(20);

pub async fn run(world: &mut World) {
    zookeeper::prepare(world).await;
    let (leader, others) = roles(world);
    let (first, second, net) = (others[0], others[1], &world.environment.net);
    let list = || Call::Read { read: Read::Children, path: DIRECTORY.into(), watch: true };
    let mut session = SessionClient::new(world.client(CLIENT));
    if !session.connect(first).await {
        return stuck(world, "no session");
    }
    net.cut([(CLIENT, first)]);
    let path = format!("{DIRECTORY}/lock-").into();
    session.send(Call::Write(vec![Step::Create { path, value: "late".into(), ephemeral: true }]));
    session.listen(Duration::from_millis(10)).await;
    // The first member must not learn of the resume, or it would close the connection before the write arrives.
    net.lose_appends([(leader, first)]);
    if !session.connect(second).await {
        return stuck(world, "the session does not resume");
    }
    session.send(list());
    session.await_replies().await;
    let arrives = net.commands.notified();
    net.open([(CLIENT, first)]);
    if timeout(ARRIVAL, arrives).await.is_err() {
        stuck(world, "the write does not reach the leader");
    }
    session.listen(ARRIVAL).await;
    net.carry_appends();
    session.send(Call::Sync);
    session.send(list());
    session.await_replies().await;
    session.listen(SILENCE).await;
    session.connect(first).await;
    session.finish();
    if !world.client_context.recorder.sessions().iter().all(|session| session.expired.is_some()) {
        stuck(world, "the silent session is not told that it has expired");
    }
}
