//! What a member offers to a door with ordered sessions: runs of writes, node watches, and the removal of empty nodes.

use std::time::Duration;

use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_member::{
    Call, Needs, NodeChange, NodeNotice, NodeWatchEnd, Position, RunResult, Weight, write_around_reads,
};
use quorate_proto::{Key, LeaseId, Path};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::{Command, Principal, Span};
use quorate_state::nodes::{
    CallerIdentities, Claim, Create, LeaseClaim, LeaseSecret, NodeKind, Nodes, Step, StepFailure,
};
use quorate_state::outcome::{AccessError, Rejection};
use quorate_tests::wait::until;

use crate::authentication::{change, secure};
use crate::harness::{TestCluster, TestServer};

const PATIENCE: Duration = Duration::from_mins(1);

fn key(path: &str) -> Key {
    Key::new(path.to_owned()).unwrap()
}

fn nodes(steps: Vec<Step>) -> Command {
    Command::Nodes(Nodes { root: key("/"), session: None, identities: CallerIdentities::default(), steps })
}

fn create_as(path: &str, kind: NodeKind) -> Command {
    nodes(vec![Step::Create(Create { kind, ..Create::new(key(path), None) })])
}

fn create(path: &str) -> Command {
    create_as(path, NodeKind::Persistent)
}

fn delete(path: &str) -> Command {
    nodes(vec![Step::Delete { path: key(path), version: None }])
}

/// Each of these succeeds only directly after the one before it.
fn chain(path: &str, versions: std::ops::Range<i32>) -> Vec<Command> {
    versions.map(|version| nodes(vec![Step::Set { path: key(path), data: None, version: Some(version) }])).collect()
}

async fn write_within(call: &Call, commands: Vec<Command>, patience: Duration) -> Vec<RunResult> {
    let count = commands.len();
    let writes = commands.into_iter().map(|command| (call.clone(), command)).collect();
    let (results, _) = write_around_reads(writes, Vec::new(), patience).await;
    assert_eq!(results.len(), count);
    assert!(results.is_sorted_by(|earlier, later| later.at.includes(earlier.at)), "{results:?}");
    results
}

async fn write(call: &Call, commands: Vec<Command>) -> Vec<RunResult> {
    write_within(call, commands, PATIENCE).await
}

fn words(results: &[RunResult]) -> Vec<&'static str> {
    let word = |result: &RunResult| match &result.result {
        Ok(_) => "ok",
        Err(RequestError::Rejected(Rejection::Step { reason: StepFailure::NodeExists, .. })) => "exists",
        Err(RequestError::Rejected(Rejection::Access(AccessError::Denied(_)))) => "denied",
        Err(RequestError::TooLarge(_)) => "too large",
        Err(RequestError::Consensus(ConsensusError::DiskSpace { .. })) => "disk",
        Err(RequestError::Consensus(error)) if error.happened() == Happened::No => "not applied",
        Err(RequestError::Consensus(_)) => "unknown",
        Err(other) => panic!("{other}"),
    };
    results.iter().map(word).collect()
}

async fn until_version(server: &TestServer, key: &str, wanted: i64) {
    let look =
        || std::future::ready(Some(server.version_of(key)).filter(|version| *version != wanted).map_or(Ok(()), Err));
    until(&format!("{key} has the version {wanted}"), look).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_keep_their_order_through_lost_answers_and_a_killed_leader() {
    let mut cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let call = cluster[follower].call_as(Principal::Nobody);
    assert_eq!(words(&write(&call, vec![create("/a")]).await), ["ok"]);
    let results = write(&call, chain("/a", 0..600)).await;
    assert_eq!(words(&results), ["ok"; 600]);
    assert_eq!(results[0].at.log_index, results[511].at.log_index, "a part is one log entry");

    // The leader applies the first part, but its answers are lost. The second part waits for the next leader.
    cluster.net.cut(leader, follower);
    let writing = tokio::spawn(async move { write(&call, chain("/a", 600..1200)).await });
    until_version(&cluster[leader], "/a", 601 + 512).await;
    cluster.kill(leader).await;
    let results = writing.await.unwrap();
    assert_eq!(words(&results), ["ok"; 600]);
    assert!(results[0].result.as_ref().unwrap().replayed);
    let server = &cluster[follower];
    server.call_as(Principal::Nobody).node_watches().published(results[599].at.log_index).await.unwrap();
    assert_eq!(server.version_of("/a"), 1201);
    cluster.stop().await;
}

/// If the delete went on alone, a late copy of the first attempt could apply the create after it.
#[tokio::test(flavor = "multi_thread")]
async fn a_run_with_an_unknown_outcome_is_not_split_for_disk_space() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let call = cluster[follower].call_as(Principal::Nobody);
    write(&call, vec![create("/old")]).await;
    cluster.members.values().for_each(|server| server.consensus.disk().pretend(Some(0)));
    cluster.net.cut(leader, follower);
    let mut commands = vec![create("/new"), delete("/old")];
    commands.extend(chain("/old", 0..511));
    let results = write_within(&call, commands, Duration::from_millis(300)).await;
    let words = words(&results);
    // On a slow machine, the follower may have forgotten its leader before the first attempt.
    assert!(words[..512] == ["unknown"; 512] || words[..512] == ["not applied"; 512], "{words:?}");
    assert_eq!((words[512], cluster[leader].version_of("/old")), ("not applied", 1));
    cluster.net.heal();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_write_does_not_stop_the_later_ones() {
    let server = TestServer::single().await;
    let call = server.call_as(Principal::Nobody);
    let data = Some(vec![0; server.member.limits().value_bytes_max + 1].into());
    let large = nodes(vec![Step::Create(Create::new(key("/large"), data))]);
    let results = write(&call, vec![create("/a"), create("/a"), large, create("/b")]).await;
    assert_eq!(words(&results), ["ok", "exists", "too large", "ok"]);
    assert_eq!((results[1].at, results[2].at), (results[0].at, results[0].at));

    server.consensus.disk().pretend(Some(0));
    assert_eq!(words(&write(&call, vec![create("/c"), delete("/b"), create("/b")]).await), ["disk", "ok", "disk"]);
    server.consensus.disk().pretend(None);

    secure(&server).await;
    let (name, role) = ("alice".to_owned(), "a".to_owned());
    let right = Right::Keys { span: Span::Subtree(Path::new("/a").unwrap()), access: Access::ReadWrite };
    change(&server, AccountChange::RoleAdd { name: role.clone() }).await;
    change(&server, AccountChange::RoleGrant { name: role.clone(), right }).await;
    change(&server, AccountChange::UserAdd { name: name.clone(), password: None }).await;
    let auth_revision = server.consensus.applied_now().auth.revision;
    let alice = server.call_as(Principal::user(name.clone(), auth_revision));
    change(&server, AccountChange::UserGrantRole { name: name.clone(), role: role.clone() }).await;
    let results = write(&alice, vec![create("/a/1"), create("/c"), create("/a/2")]).await;
    assert_eq!(words(&results), ["ok", "denied", "ok"], "her roles have changed since the login");

    let read =
        alice.read_nodes(vec![Needs::Node("/a/1".into()), Needs::Node("/".into())], Weight::Light, |_, _, verdicts| {
            Ok(verdicts.iter().map(Result::is_ok).collect::<Vec<_>>())
        });
    assert_eq!(read.await.unwrap().0, [true, false]);
    let mut watches = alice.node_watches();
    watches.add(b"/a", true).unwrap();
    watches.check_rights().await.unwrap();
    change(&server, AccountChange::UserRevokeRole { name, role }).await;
    assert_eq!(watches.next_up_to(Position::END), Ok(Some(NodeNotice::AccountsChanged)));
    watches.check_rights().await.unwrap_err();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_hears_of_its_nodes_and_of_the_next_holder() {
    let server = TestServer::single().await;
    let call = server.call_as(Principal::Nobody);
    let (lease, secret) = (LeaseId::new(7).unwrap(), LeaseSecret([7; 32]));
    let mut watches = call.node_watches();
    watches.follow(lease, Claim::FIRST_HOLDER);
    let grant = Command::LeaseClaim(LeaseClaim::Grant { lease, ttl_ms: 600_000, secret });
    call.write_alone(grant, PATIENCE).await.result.unwrap();
    assert!(call.renew_session(lease).await.unwrap().is_some());
    assert!(call.renew_session(LeaseId::new(8).unwrap()).await.unwrap().is_none());

    watches.add(b"/lock", false).unwrap();
    assert_eq!(server.member.status().watches, 1);
    let kept = create_as("/unused", NodeKind::Container);
    let timed = create_as("/timed", NodeKind::Ttl { ttl_ms: 1 });
    write(&call, vec![kept, timed, create_as("/lock", NodeKind::Container), create("/lock/1"), delete("/lock/1")])
        .await;
    for expected in [NodeChange::Created, NodeChange::ChildrenChanged, NodeChange::ChildrenChanged, NodeChange::Deleted]
    {
        tokio::time::timeout(PATIENCE, watches.ready()).await.expect("the leader removes the empty container");
        let notice = watches.next_up_to(Position::END);
        assert!(matches!(notice, Ok(Some(NodeNotice::Event { change, .. })) if change == expected), "{notice:?}");
    }
    until_version(&server, "/timed", 0).await;
    assert_eq!(server.version_of("/unused"), 1, "a container stays until it has had a child");

    let resume = LeaseClaim::Resume { from: Claim { lease, holder: Claim::FIRST_HOLDER }, secret };
    let at = call.write_alone(Command::LeaseClaim(resume), PATIENCE).await.at;
    watches.published(at.log_index).await.unwrap();
    assert_eq!(watches.next_up_to(at), Err(NodeWatchEnd::OtherHolder));
    server.stop().await;
}
