//! Wrong wall clocks, at one member and at all.

use std::time::Duration;

use quorate_member::access::api_tokens;
use quorate_proto::{Key, Revision};
use quorate_server::config::{AutoCompaction, Config};
use quorate_state::accounts::{AccountChange, ROOT};
use quorate_state::command::{Command, Principal};
use quorate_state::nodes::{AccessList, CallerIdentities, Create, NodeKind, Nodes, Step};

use crate::authentication::{change, run, secure};
use crate::harness::{Options, TestCluster, TestServer, put, test_config, until_equal, until_true};
use crate::history_age::compacted;

const DAY_MS: i64 = 86_400_000;

fn alarms(server: &TestServer) -> String {
    server.member.status().alarms.iter().map(ToString::to_string).filter(|alarm| alarm.contains("clock")).collect()
}

/// Enables access control, and returns a token that lasts a day.
async fn token(server: &TestServer) -> Principal {
    secure(server).await;
    let (id, token, _) = api_tokens::create(ROOT.to_owned(), Some(server.tasks.wall_ms() + DAY_MS), String::new());
    change(server, AccountChange::TokenAdd { id, token }).await;
    Principal::ApiToken(id)
}

async fn writes(server: &TestServer, who: &Principal) -> bool {
    server.call_as(who.clone()).write(None, put("/a", "", None).command).await.is_ok()
}

async fn create_with_ttl(server: &TestServer, path: &'static str, ttl_ms: u64) {
    let (path, kind, access) = (Key::new(path).unwrap(), NodeKind::Ttl { ttl_ms }, AccessList::open());
    let steps = vec![Step::Create(Create { path, has_bad_name: false, sequential: false, kind, data: None, access })];
    run(
        server,
        Command::Nodes(Nodes {
            root: Key::new("/").unwrap(),
            session: None,
            identities: CallerIdentities::default(),
            steps,
        }),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_overrules_the_clock_of_its_leader_and_an_alarm_names_it() {
    let cluster = TestCluster::with(Options::sockets(3)).await;
    cluster.keep_leader().await;
    let [number, other, _] = cluster.roles().await;
    let (leader, follower) = (&cluster[number], &cluster[other]);
    let token = token(leader).await;
    for member in [leader, follower] {
        until_true("the clocks are compared", || member.tasks.clock.majority().max_ms < i64::MAX).await;
    }
    let name = leader.member.status().own().unwrap().name.clone();
    for (days, side) in [(100, "ahead of"), (-100, "behind")] {
        leader.tasks.clock.set_error_ms(days * DAY_MS);
        assert!(writes(leader, &token).await);
        assert!((leader.local("/a").unwrap().meta.modified_ms - follower.tasks.clock.machine_ms()).abs() < DAY_MS);
        let alarm = format!("the clock of {name} is 100 days {side} those of a majority");
        until_true("the alarm", || alarms(leader).starts_with(&alarm)).await;
        assert_eq!(alarms(follower), "");
    }
    leader.tasks.clock.set_error_ms(0);
    until_equal("the alarm ends", || alarms(leader), String::new()).await;

    // All clocks are wrong, and then right again.
    for (days, is_valid) in [(100, false), (0, true)] {
        cluster.members.values().for_each(|member| member.tasks.clock.set_error_ms(days * DAY_MS));
        until_true("the clocks agree", || (leader.tasks.wall_ms() - leader.tasks.clock.machine_ms()).abs() < DAY_MS)
            .await;
        assert!(writes(leader, &Principal::Cluster).await);
        assert_eq!(writes(leader, &token).await, is_valid);
    }
    cluster.agree().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_a_wrong_date_recovers_without_a_write() {
    let server = TestServer::single().await;
    let token = token(&server).await;
    server.tasks.clock.set_error_ms(100 * DAY_MS);
    assert!(writes(&server, &Principal::Cluster).await);
    server.tasks.clock.set_error_ms(0);
    until_true("the time returns without a write", || {
        server.consensus.applied_now().stamp_ms <= server.tasks.wall_ms()
    })
    .await;
    assert!(writes(&server, &token).await);
    assert_eq!(alarms(&server), "");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_wall_clock_ends_or_keeps_a_node_with_a_time_to_live() {
    let auto_compaction = AutoCompaction { age: Some(Duration::from_hours(1)), revisions: None };
    let server = TestServer::single_with(Config { auto_compaction, ..test_config() }).await;
    create_with_ttl(&server, "/long", 3_600_000).await;
    server.tasks.clock.set_error_ms(200 * DAY_MS);
    create_with_ttl(&server, "/short", 500).await;
    server.tasks.clock.set_error_ms(100 * DAY_MS);
    until_equal("the node from the future ends", || server.version_of("/short"), 0).await;
    assert_eq!((server.version_of("/long"), compacted(&server)), (1, Revision::ZERO));
    server.stop().await;
}
