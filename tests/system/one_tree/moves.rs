//! Moves a tree that all doors have filled to a second cluster, and compares all that clients see, except revisions.
//!
//! Invariants:
//! - The comparison uses only the requests of ordinary clients, and neither the records nor the digest of the move.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::{OwnerKind, Revision};
use quorate_tests::cluster::Cluster;
use quorate_zookeeper_wire::{ANY_VERSION, Acl, Create, Mode, Request, Response, Stat, permission};
use serde_json::{Value as Json, json};

use super::clients::Clients;
use super::steps::{self, KINDS};
use super::tools::Run;
use super::{SEEDS, prepare, start_source};
use crate::sequences::seeds;
use crate::split::TwoClusters;

/// The answers of a cluster, by path and question.
type ClientAnswers = BTreeMap<(String, &'static str), String>;

/// Directories that have a counter of sequential puts, but no key at or below them.
const VANISHED: [&str; 2] = ["counted/vanished", "gone/vanished"];

/// Gives the tree the state that a copy of keys and values would lose.
async fn add_counters(clients: &mut Clients) {
    let (native, top) = (clients.native.clone(), format!("/{}", clients.name));
    native.put(format!("{top}/counted/empty"), "a key").await.unwrap();
    for directory in ["counted/empty", "counted/no-key", "counted/no-key"].into_iter().chain(VANISHED) {
        let put = || native.put(format!("{top}/{directory}"), "item").sequential();
        if directory.ends_with("no-key") {
            put().await.unwrap();
        }
        native.delete(put().await.unwrap().key).await.unwrap();
    }
    for directory in ["counted", "only-leased"] {
        native.put(format!("{top}/{directory}/leased"), "1").ttl(Duration::from_hours(1)).await.unwrap();
    }

    for (name, mode) in [("drained", Mode::Persistent), ("container", Mode::Container)] {
        clients.create(Create::new(format!("{top}/{name}"), None, mode)).await.unwrap();
    }
    clients.create(Create::new(format!("{top}/container/child"), None, Mode::Persistent)).await.unwrap();
    for _ in 0..2 {
        let item = clients.create(Create::new(format!("{top}/drained/item-"), None, Mode::Sequential)).await;
        clients.delete_node(item.unwrap()).await;
        let acl = vec![Acl::new(permission::ALL, "auth", ""), Acl::new(permission::READ, "world", "anyone")];
        let protect = Request::SetAcl { path: format!("{top}/drained"), acl, aversion: ANY_VERSION };
        clients.owner.call(&protect).await.unwrap().result.unwrap();
    }

    let session = clients.consul.ok("PUT /v1/session/create", "{}").await["ID"].as_str().unwrap().to_owned();
    for verb in ["acquire", "release", "acquire", "release"] {
        assert_eq!(clients.consul.ok(&format!("PUT /v1/kv{top}/released?flags=9&{verb}={session}"), verb).await, true);
    }
    // These keys are no paths.
    clients.consul.ok(&format!("PUT /v1/kv{top}/folder/?flags={}", u64::MAX), "").await;
    native.put([top.as_bytes(), b"//\xff"].concat(), vec![0, 0xff]).await.unwrap();
}

async fn connect(cluster: &Cluster, name: &str) -> Clients {
    let mut clients = Clients::connect(cluster).await;
    name.clone_into(&mut clients.name);
    clients
}

/// Adds the answers of the native API, of etcd's and of Consul's.
async fn read_keys(clients: &Clients, answers: &mut ClientAnswers) {
    let (top, end) = (format!("/{}", clients.name), format!("/{}0", clients.name));
    for mut key in clients.native.range(top.clone(), end.clone()).inspect().await.unwrap().keys {
        (key.kv.create_revision, key.kv.mod_revision) = (Revision::ZERO, Revision::ZERO);
        let attributes = key.attributes.as_ref().unwrap().as_str();
        answers.insert((key.kv.key_text().into_owned(), "native"), format!("{key:?} {attributes}"));
    }
    let range = json!({"key": STANDARD.encode(top), "range_end": STANDARD.encode(end)}).to_string();
    let mut etcd = clients.http.ok("POST /v3/kv/range", range).await;
    for kv in etcd["kvs"].as_array_mut().unwrap() {
        (kv["create_revision"], kv["mod_revision"]) = (Json::Null, Json::Null);
        let key = STANDARD.decode(kv["key"].as_str().unwrap()).unwrap();
        answers.insert((String::from_utf8_lossy(&key).into_owned(), "etcd"), kv.to_string());
    }
    let mut consul = clients.consul.ok(&format!("GET /v1/kv/{}/?recurse", clients.name), "").await;
    for entry in consul.as_array_mut().unwrap() {
        (entry["CreateIndex"], entry["ModifyIndex"]) = (Json::Null, Json::Null);
        answers.insert((format!("/{}", entry["Key"].as_str().unwrap()), "Consul"), entry.to_string());
    }
}

/// Adds the answers of ZooKeeper's API. Returns the paths of all nodes, also of those that are no keys.
async fn read_nodes(clients: &mut Clients, answers: &mut ClientAnswers) -> BTreeSet<String> {
    let (mut unread, mut nodes) = (vec![format!("/{}", clients.name)], BTreeSet::new());
    while let Some(path) = unread.pop() {
        let get = Request::GetData { path: path.clone(), watch: false };
        let list = Request::GetChildren { path: path.clone(), watch: false };
        let is_public = clients.stranger.call(&get).await.unwrap().result.is_ok();
        let mut ask = async |request: Request| clients.owner.call(&request).await.unwrap().result.unwrap();
        let replies = (ask(get).await, ask(Request::GetAcl { path: path.clone() }).await, ask(list).await);
        let (Response::Data { data, stat }, Response::Acl { acl, .. }, Response::Children(children)) = replies else {
            panic!("{path}: {replies:?}")
        };
        let stat = Stat { czxid: 0, mzxid: 0, pzxid: 0, ..stat };
        answers.insert((path.clone(), "ZooKeeper"), format!("data: {data:?} {stat:?} {acl:?} public: {is_public}"));
        unread.extend(children.iter().map(|child| format!("{path}/{child}")));
        nodes.insert(path);
    }
    nodes
}

/// Reads the tree through each door. It then takes the next number of each counter, which changes the tree.
async fn answers_of(cluster: &Cluster, name: &str) -> ClientAnswers {
    let (mut clients, mut answers) = (connect(cluster, name).await, ClientAnswers::new());
    read_keys(&clients, &mut answers).await;
    let nodes = read_nodes(&mut clients, &mut answers).await;
    for path in &nodes {
        let created = clients.create(Create::new(format!("{path}/next-"), None, Mode::Sequential)).await;
        answers.insert((path.clone(), "next node"), created.unwrap());
    }
    for path in nodes.into_iter().chain(VANISHED.map(|directory| format!("/{name}/{directory}"))) {
        let put = clients.native.put(path.clone(), "next").sequential().await.unwrap();
        answers.insert((path, "next put"), String::from_utf8(put.key.to_vec()).unwrap());
    }
    clients.end().await;
    answers
}

/// Returns the answers of the destination, which are those of the source.
async fn move_and_compare(both: &TwoClusters, mut clients: Clients) -> ClientAnswers {
    add_counters(&mut clients).await;
    let (native, name) = (clients.native.clone(), clients.name.clone());
    let keys = async || native.prefix(format!("/{name}/")).inspect().await.unwrap().keys;
    both.json(&format!("--at main rule close /{name}"));
    for key in keys().await {
        if key.owner.is_some_and(|owner| owner.kind == OwnerKind::LockContender) {
            native.delete(key.kv.key).await.unwrap();
        }
    }
    clients.end_consul_session().await;
    clients.end().await;
    let moved = both.json(&format!("--at shard import quorate /{name} --from-at main --skip-leased"));
    both.json(&format!("--at main rule open /{name} --accept-loss"));

    // The copy must be the tree as it is after the end of the keys that were left out.
    let leased: Vec<_> = keys().await.into_iter().filter(|key| key.kv.lease.is_some()).collect();
    assert_eq!(moved["skipped_leased"], leased.len());
    for key in leased {
        native.delete(key.kv.key).await.unwrap();
    }
    let (source, copy) = (answers_of(&both.main, &name).await, answers_of(&both.shard, &name).await);
    let questions: BTreeSet<_> = source.keys().chain(copy.keys()).collect();
    let differing = questions.into_iter().filter(|it| source.get(*it) != copy.get(*it));
    let shown: Vec<_> = differing.map(|it| format!("{it:?}\n  {:?}\n  {:?}", source.get(it), copy.get(it))).collect();
    assert!(shown.is_empty(), "the source and the copy differ:\n{}", shown.join("\n"));
    copy
}

async fn start_both() -> TwoClusters {
    TwoClusters::beside(prepare().started().await, 1, &[]).await
}

#[tokio::test]
async fn a_moved_tree_looks_the_same_through_each_door() {
    let both = start_both().await;
    let mut clients = Clients::connect(&both.main).await;
    // The second round raises versions and counters.
    for kind in KINDS.iter().chain(KINDS) {
        clients.make(0, *kind).await;
    }
    let top = format!("/{}", clients.name);
    let copy = move_and_compare(&both, clients).await;

    // Two empty answers would be equal too.
    for (path, question, part) in [
        ("0/Plain", "etcd", r#""version":"2""#),
        ("0/Secret", "ZooKeeper", "public: false"),
        ("0/Null", "ZooKeeper", "data: None"),
        ("0/Timed", "native", "TTL of 3600000 ms"),
        ("0/NodeLock", "next node", "next-0000000002"),
        ("container", "native", r#"("kind", "container")"#),
        ("drained", "ZooKeeper", "cversion: 4, aversion: 2"),
        ("drained", "next node", "next-0000000002"),
        ("released", "Consul", r#""LockIndex":2"#),
        ("folder/", "Consul", &format!(r#""Flags":{}"#, u64::MAX)),
        ("counted/empty", "next put", "00001"),
        ("counted/no-key", "next put", "00004"),
        ("gone/vanished", "next put", "00001"),
    ] {
        let answer = &copy[&(format!("{top}/{path}"), question)];
        assert!(answer.contains(part), "{path}, {question}: `{part}` is not in {answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn a_tree_that_random_tools_have_changed_looks_the_same_after_its_move() {
    quorate_tests::turn::half();
    let (both, source) = (start_both().await, start_source().await);
    for seed in seeds(SEEDS, SEEDS) {
        println!("QUORATE_SEED={seed}");
        let mut run = Run::begin(&both.main, &source).await;
        for step in steps::sequence(seed) {
            assert_eq!(run.step(&step).await, [""; 0]);
        }
        move_and_compare(&both, run.clients).await;
    }
}
