//! The catalog in memory: it follows the store, and its indexes are equal at all members, however they got the data.

use std::collections::BTreeMap;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_member::{Freshness, Needs, Weight};
use quorate_proto::{Key, Revision};
use quorate_services::{DiscoveryError, Document, Health, InstanceName, Maintenance};
use quorate_state::command::{Command, Delete, Owner, Principal, Put, Span};
use quorate_tests::chaos::rng::run_seed;
use quorate_tests::wait::until;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::authentication::run;
use crate::discovery_consul::{document, services, ttl};
use crate::harness::{Options, TestCluster, TestServer, snapshots_every};

/// All services, and each of them.
const QUERIES: [Option<&str>; 4] = [None, Some("a"), Some("b"), Some("c")];
const PLAIN: &str = r#"{"address":"10.0.0.9","port":1,"health":"passing"}"#;

/// The documents by key, and the index.
type Answer = (BTreeMap<Key, Document>, Revision);

async fn answers(server: &TestServer) -> Vec<Answer> {
    let mut answers = Vec::new();
    for query in QUERIES {
        let listing = match query {
            None => services(server).list_all(Freshness::LINEARIZABLE).await.unwrap(),
            Some(name) => services(server).list_service(name, Freshness::LINEARIZABLE).await.unwrap(),
        };
        assert!(listing.index <= listing.revision);
        answers
            .push((listing.instances().map(|each| (each.name.key(), each.document.clone())).collect(), listing.index));
    }
    answers
}

/// The indexes, as the store computes them from keys and directories.
async fn stored_indexes(server: &TestServer) -> Vec<Revision> {
    let prefix =
        |query: Option<&str>| query.map_or_else(|| "/services/".to_owned(), |name| format!("/services/{name}/"));
    let call = server.call_as(Principal::Cluster);
    let read = call.read(Freshness::LINEARIZABLE, Needs::Nothing, Weight::Light, move |view| {
        QUERIES.iter().map(|query| view.prefix_revision(prefix(*query).as_bytes(), None)).collect()
    });
    read.await.unwrap()
}

fn put(key: &str, value: &'static str) -> Command {
    Command::Put(Put::new(Key::new(key.to_owned()).unwrap(), value.into(), Owner::None))
}

async fn compact(server: &TestServer) {
    let revision = Revision(run(server, put("/elsewhere", "")).await);
    run(server, Command::Compact { revision, only_forward: false }).await;
}

/// Makes a random change through the functions of Consul's door, or as a program that writes keys.
async fn change(server: &TestServer, random: &mut StdRng) {
    let mut pick = |choices: &[&'static str]| choices[random.random_range(0..choices.len())];
    let (name, id, check, text) = (pick(&["a", "b", "c"]), pick(&["1", "2", "3"]), pick(&["x", "y"]), pick(&["", "t"]));
    let below = pick(&["/1", "/raw", "/raw", "/raw/deep", "/", "", "-not/A"]);
    let (key, check, services) = (format!("/services/{name}{below}"), format!("{id}{check}"), services(server));
    let status = [Health::Passing, Health::Warning, Health::Critical][random.random_range(0..3)];
    let done = match random.random_range(0..12) {
        0..3 => services.register_consul(document(name, id, vec![ttl(&check, status)]), text.is_empty()).await,
        3 => services.deregister_consul(id).await,
        4 => services.maintain_consul(id, Some(text).filter(|_| status != Health::Passing)).await,
        5 => services.remove_consul_check(&check).await,
        6 | 7 => services.report_consul(&check, status, text).await,
        other => {
            let span = if text.is_empty() && status == Health::Critical {
                Span::below(format!("/services/{name}").as_bytes())
            } else {
                Span::Key(Key::new(key.clone()).unwrap())
            };
            let write = put(&key, if status == Health::Critical { "{" } else { PLAIN });
            let command = if other < 10 { write } else { Command::Delete(Delete::new(span)) };
            run(server, command).await;
            Ok(())
        }
    };
    assert!(
        matches!(done, Ok(()) | Err(DiscoveryError::NotFound { .. } | DiscoveryError::Malformed { .. })),
        "{done:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_answer_has_a_higher_index_that_all_members_agree_on() {
    let seed = run_seed();
    println!("QUORATE_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let [follower, restarted] = cluster.others(leader)[..] else { panic!("there are three members") };
    let mut before = answers(&cluster[follower]).await;
    for step in 1..=150 {
        let server = &cluster[leader];
        change(server, &mut random).await;
        let now = answers(&cluster[follower]).await;
        for (old, new) in before.iter().zip(&now) {
            assert!(if old.0 == new.0 { new.1 >= old.1 } else { new.1 > old.1 }, "step {step}: {old:?} and {new:?}");
        }
        assert_eq!(now.iter().map(|answer| answer.1).collect::<Vec<_>>(), stored_indexes(server).await, "step {step}");
        if step % 50 == 0 {
            compact(server).await;
            assert_eq!(answers(server).await, now, "other keys and a compaction change nothing");
            cluster.restart(restarted).await;
            assert_eq!(answers(&cluster[restarted]).await, now, "a load gives the same");
        }
        before = now;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_maintenance_record_alone_changes_the_answer_and_the_index() {
    let server = TestServer::single().await;
    let (services, name) = (services(&server), InstanceName::new("a", "1").unwrap());
    let mut index = Revision::ZERO;
    let mut expect = async |health| {
        let listing = services.list_service("A", Freshness::LINEARIZABLE).await.unwrap();
        assert_eq!(listing.instances().map(|each| each.document.health()).collect::<Vec<_>>(), [health]);
        assert!(listing.index > std::mem::replace(&mut index, listing.index));
    };
    run(&server, put("/services/a/1", PLAIN)).await;
    expect(Health::Passing).await;
    services.set_maintenance(&name, Some(Maintenance::default())).await.unwrap();
    expect(Health::Maintenance).await;
    // The program restarts, and knows nothing of the maintenance.
    run(&server, put("/services/a/1", PLAIN)).await;
    expect(Health::Maintenance).await;
    services.set_maintenance(&name, None).await.unwrap();
    expect(Health::Passing).await;
    assert_eq!(server.version_of("/services/a/1"), 4, "the document shows the end, so a restarted member knows it");
    run(&server, put("quorate.maintenance/a/1", "{}")).await;
    expect(Health::Maintenance).await;
    run(&server, Command::Delete(Delete::new(Span::Key(name.maintenance_key())))).await;
    expect(Health::Passing).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_follows_a_snapshot_whose_history_is_compacted() {
    let cluster = TestCluster::with(Options { snapshots: snapshots_every(20), ..Options::default() }).await;
    let leader = cluster.leader().await;
    let (server, behind) = (&cluster[leader], cluster.others(leader)[0]);
    services(server).register_consul(document("a", "gone", vec![]), false).await.unwrap();
    assert_eq!(answers(&cluster[behind]).await[0].0.len(), 1);

    cluster.net.partition(&[behind], &cluster.others(behind));
    services(server).deregister_consul("gone").await.unwrap();
    services(server).register_consul(document("b", "new", vec![]), false).await.unwrap();
    compact(server).await;
    let compacted = server.member.seen_index();
    until("the log is purged", async || {
        run(server, put("/elsewhere", "")).await;
        let purged = server.consensus.raft().metrics().borrow_watched().purged.map(|purged| purged.index);
        purged.filter(|purged| *purged > compacted).ok_or(purged)
    })
    .await;
    cluster.net.heal();
    let behind = &cluster[behind];
    until("the snapshot arrives", async || {
        (behind.member.revision() >= server.member.revision()).then_some(()).ok_or(())
    })
    .await;
    assert_eq!(answers(behind).await, answers(server).await);
    services(behind).maintain_consul("new", Some("")).await.unwrap();
    assert_eq!(answers(behind).await, answers(server).await);
    cluster.stop().await;
}
