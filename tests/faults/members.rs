//! Changes of membership: removed members stop, a fourth member joins under load, and a leader is removed.

use quorate::{Client, Happened, MemberId};
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::load::{Load, progress};
use quorate_tests::turn;
use quorate_tests::wait::until;

async fn id_of(client: &Client, name: &str) -> MemberId {
    let members = client.members().await.unwrap();
    members.members.iter().find(|member| member.name == name).and_then(|member| member.id).unwrap()
}

/// Removes a member. If it handled the request itself, it may end before it responds.
async fn remove(client: &Client, name: &str) {
    let id = id_of(client, name).await;
    if let Err(error) = client.member_remove(id).await {
        assert_eq!(error.happened(), Happened::Unknown, "{error}");
    }
    until("the member to be gone", || async {
        let members = client.members().await.map_err(|error| error.to_string())?;
        if members.members.iter().all(|member| member.id != Some(id)) { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;
}

async fn term(cluster: &Cluster, i: usize) -> u64 {
    cluster.status(i).await.unwrap().header.unwrap().raft_term
}

const REMOVED: &str = "was removed from its cluster";
const INSTRUCTIONS: &str = "move its directory aside and start it with --join";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_ends_and_causes_no_election() {
    turn::alone();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let leader = cluster.wait_for_leader().await;
    let client = cluster.client().await;
    let (running, away) = ((leader + 1) % 3, (leader + 2) % 3);
    let before = term(&cluster, leader).await;

    // A running member learns of its removal at once.
    remove(&client, &cluster.places[running].name).await;
    let output = cluster.ended(running).await;
    assert!(output.contains(REMOVED) && output.contains(INSTRUCTIONS), "{output}");

    // It does not start again with that directory.
    cluster.run(running);
    let output = cluster.ended(running).await;
    assert!(output.contains(REMOVED) && output.contains("--join"), "{output}");

    // It joins again with an empty directory, as the message says. So there are three members again.
    cluster.rejoin(running, leader).await;

    // A member that was down during its removal learns of it at its next start.
    cluster.kill(away);
    remove(&client, &cluster.places[away].name).await;
    cluster.run(away);
    let output = cluster.ended(away).await;
    assert!(output.contains(REMOVED) && output.contains(INSTRUCTIONS), "{output}");

    client.put("/still", "here").await.unwrap();
    assert_eq!(term(&cluster, leader).await, before, "a removed member caused an election");
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_joins_and_a_leader_is_removed_under_load() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    progress(&client, 100).await;
    cluster.join(0);
    cluster.wait_for_voters(4).await;
    progress(&client, 100).await;

    let leader = cluster.wait_for_leader().await;
    remove(&client, &cluster.places[leader].name).await;
    let output = cluster.ended(leader).await;
    assert!(output.contains(REMOVED) && output.contains(INSTRUCTIONS), "{output}");
    progress(&client, 100).await;
    cluster.wait_for_voters(3).await;
    let next = cluster.wait_for_leader().await;
    assert_ne!(next, leader);

    let report = load.verify(&cluster, &client).await;
    assert!(report.refused.is_empty(), "{:?}", report.refused);
}
