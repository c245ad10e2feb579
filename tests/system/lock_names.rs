//! `backup` and `/backup` are never two locks of the native API. They were, and both were granted at once.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::{Access, Client, Error, Grant, KeySet};
use quorate_tests::cluster::Cluster;
use quorate_tests::web::Web;
use serde_json::json;

use crate::support::run;

/// The ways to ask for a name.
const WAYS: [&str; 7] = ["lock", "try", "shared", "delayed", "reentrant", "election", "job"];

/// Holds a name while `inner` runs. A job has a new slot each time.
async fn holding<T>(client: &Client, way: &str, name: &str, inner: impl AsyncFnOnce() -> T) -> Result<T, Error> {
    static SLOT: AtomicUsize = AtomicUsize::new(1);
    let lock = client.lock(name.to_owned());
    let guard = match way {
        "election" => {
            let leadership = client.election(name.to_owned()).campaign("me").await?;
            let result = inner().await;
            return leadership.resign().await.map(|()| result);
        }
        "job" => {
            let (slot, mut result) = (SLOT.fetch_add(1, Ordering::Relaxed).try_into().unwrap(), None);
            let work = async |_: &_, _| {
                result = Some(inner().await);
                Ok::<_, Error>(())
            };
            client.job(name.to_owned()).once(slot, work).await?;
            return Ok(result.unwrap());
        }
        "try" => lock.try_acquire().await?.unwrap(),
        "shared" => lock.shared().acquire().await?,
        "delayed" => lock.lock_delay(Duration::from_mins(1)).acquire().await?,
        "reentrant" => {
            let session = client.lease(Duration::from_mins(1)).grant().await?;
            let guard = lock.session(&session).owner("me").reentrant().acquire().await?;
            let result = inner().await;
            return guard.release().await.map(|()| result);
        }
        _ => lock.acquire().await?,
    };
    let result = inner().await;
    guard.release().await.map(|()| result)
}

fn assert_names<T: std::fmt::Debug>(result: Result<T, Error>, spelling: &str) {
    let text = result.unwrap_err().to_string();
    assert!(text.contains(&format!("write {spelling} in all programs")), "{text}");
}

#[tokio::test]
async fn each_way_to_hold_a_name_keeps_out_each_way_to_ask_for_its_other_spelling() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    for (first, second) in WAYS.iter().flat_map(|first| WAYS.map(|second| (*first, second))) {
        for (slash, other_slash) in [("", "/"), ("/", "")] {
            let name = format!("{first}/{second}{}", slash.len());
            let (held, other) = (format!("{slash}{name}"), format!("{other_slash}{name}"));
            let rival = async || {
                assert_names(Box::pin(holding(&client, second, &other, async || ())).await, &held);
                assert_names(client.election(other.clone()).leader().await, &held);
                assert_eq!(client.prefix(format!("{other}/")).count().await.unwrap(), 0, "no contender stays");
            };
            Box::pin(holding(&client, first, &held, rival)).await.unwrap();
            let later = Box::pin(holding(&client, second, &other, async || ())).await;
            // Only a job leaves a record.
            if first == "job" { assert_names(later, &held) } else { later.unwrap() }
        }
    }
}

/// A script makes a doubled slash from `"$PREFIX/backup"`.
#[tokio::test]
async fn names_that_differ_only_in_their_slashes_are_one_name() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let slashes: Vec<_> = (0..3).flat_map(|first| [1, 2, 3].map(|inner| (first, inner))).collect();
    for (number, (one, other)) in slashes.iter().flat_map(|one| slashes.iter().map(move |it| (one, it))).enumerate() {
        let spelled = |(first, inner): &(usize, usize), last| {
            format!("{}{number}{}a/{last}", "/".repeat(*first), "/".repeat(*inner))
        };
        let (way, held) = (WAYS[number % WAYS.len()], spelled(one, "b"));
        let rival = async || {
            client.lock(spelled(other, "c")).acquire().await.unwrap().release().await.unwrap();
            if one != other {
                assert_names(client.lock(spelled(other, "b")).acquire().await, &held);
            }
        };
        Box::pin(holding(&client, way, &held, rival)).await.unwrap();
        let later = Box::pin(holding(&client, "lock", &spelled(other, "b"), async || ())).await;
        if way == "job" && one != other { assert_names(later, &held) } else { later.unwrap() }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_spellings_that_race_at_different_members_never_hold_together() {
    let cluster = Cluster::start(3).await;
    let mut clients = Vec::new();
    for endpoint in cluster.endpoints() {
        clients.push(Client::connect([endpoint]).await.unwrap());
    }
    let mut granted = 0;
    for round in 0..150 {
        let (one, other) = (&clients[round % 3], &clients[round / 3 % 3]);
        let (one, other) = (
            one.lock(format!("r{round}/a")),
            other.lock(format!("{}r{round}{}a", "/".repeat(round % 2), "/".repeat(2 - round % 2))),
        );
        let (one, other) = tokio::join!(one.acquire(), other.acquire());
        assert!(one.is_err() || other.is_err(), "both hold in round {round}");
        granted += usize::from(one.is_ok() || other.is_ok());
    }
    assert_eq!(granted, 150, "the earlier one holds");
}

#[tokio::test]
async fn data_other_locks_old_records_and_narrow_rights_stop_no_lock() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    for number in 0..100 {
        client.put(format!("/orders/{number:x}"), "data").await.unwrap();
    }
    client.put("/orders/worker", "").ttl(Duration::from_mins(9)).await.unwrap();
    client.put("/orders.slot", "7").await.unwrap();
    let _below = client.lock("/orders/0-migrate").acquire().await.unwrap();
    assert_eq!(run(&cluster, &["lock", "orders", "--", "true"]).0, 0);

    // etcd's lock service keeps both spellings.
    let (web, _held) = (Web::new(&cluster.places[0].client), client.lock("backup").acquire().await.unwrap());
    web.ok("POST /v3/lock/lock", json!({"name": STANDARD.encode("/backup")}).to_string()).await;

    // A job is renamed as the refusal says, and the old record then stops only the old name.
    holding(&client, "job", "nightly", async || ()).await.unwrap();
    client.put("/nightly.slot", client.get("nightly.slot").await.unwrap().kv.unwrap().value).await.unwrap();
    holding(&client, "job", "/nightly", async || ()).await.unwrap();
    assert_names(holding(&client, "job", "nightly", async || ()).await, "/nightly");

    let auth = client.auth();
    auth.user_add("root", "root's password").await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    auth.user_add("team", "team's password").await.unwrap();
    auth.role_add("team").await.unwrap();
    auth.grant_role("team", "team").await.unwrap();
    auth.grant("team", Grant::keys(Access::ReadWrite, KeySet::prefix("/team/"))).await.unwrap();
    auth.grant("team", Grant::keys(Access::Write, KeySet::prefix("/inbox"))).await.unwrap();
    let _taken = client.lock("team/taken").ttl(Duration::from_mins(9)).acquire().await.unwrap();
    auth.enable().await.unwrap();
    let as_team = |arguments: &[&str]| {
        let mut command = crate::support::quorate(&cluster, arguments);
        command.env("QUORATE_USER", "team").env("QUORATE_PASSWORD", "team's password").output().unwrap()
    };
    assert!(!as_team(&["lock", "/team/taken", "--", "true"]).status.success());
    for arguments in [
        &["lock", "/team/free", "--", "true"][..],
        &["put", "/team/a/b", "1"],
        &["delete", "/team/a", "--recursive"],
        &["put", "/inbox/a", "1"],
        &["put", "/inbox/b", "1", "--ttl", "1h"],
        &["delete", "/inbox/a"],
        &["delete", "/inbox", "--recursive"],
    ] {
        let output = as_team(arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }
}
