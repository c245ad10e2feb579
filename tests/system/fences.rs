//! Fenced writes of the library and of the command line, with members of this version and of released versions.

mod surrounding;

use std::sync::Mutex;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use prost::Message as _;
use quorate::rules::Offer;
use quorate::{
    Client, Compare, ErrorKind, Fence, FenceSource, Happened, KeyEdit, LockGuard, Op, OpResult, Reason, Token, Txn,
};
use quorate_proto::v1;
use quorate_proto::v1::kv_client::KvClient;
use quorate_state::versions::FENCES;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::released;
use tonic::Code;
use tonic::metadata::MetadataValue;

use crate::support::{quorate, run};

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");
/// No pause of a busy machine ends a session of this length.
const TTL: Duration = Duration::from_mins(10);

async fn lock(client: &Client) -> LockGuard {
    client.lock("jobs:nightly").ttl(TTL).acquire().await.unwrap()
}

fn flag(guard: &LockGuard) -> String {
    format!("--fence={}:{}", String::from_utf8_lossy(guard.key()), guard.token())
}

async fn value(client: &Client, key: &str) -> Option<String> {
    client.get(key).await.unwrap().kv.map(|kv| kv.value_text().into_owned())
}

async fn at_state_version(version: u32) -> Cluster {
    let mut cluster = Cluster::prepare(1, &["--state-version-max", &version.to_string()]);
    cluster.run_all().await;
    cluster.wait_for_state_version(version).await;
    cluster
}

#[tokio::test]
async fn only_the_holder_writes() {
    let cluster = Cluster::start(1).await;
    holder_writes_and_former_holder_does_not(&cluster.client().await).await;
}

/// Members before 0.3.0 would ignore a fence, and are refused.
#[tokio::test]
#[ignore = "slow: needs the programs of released versions"]
async fn only_the_holder_writes_at_a_released_program() {
    let programs = tempfile::tempdir().unwrap();
    for program in released(programs.path(), ..) {
        let mut cluster = Cluster::prepare(1, &[]);
        cluster.places[0].program = program;
        cluster.run_all().await;
        if cluster.status(0).await.unwrap().api_level == 0 {
            let client = Client::builder().endpoints(cluster.endpoints()).build().unwrap();
            let refusal = client.put("/a", "1").await.unwrap_err();
            assert!(refusal.to_string().contains("upgrade it to 0.3.0"), "{refusal}");
            continue;
        }
        let client = cluster.client().await;
        holder_writes_and_former_holder_does_not(&client).await;
        let instance = quorate::Instance::new("orders", "a").address("127.0.0.1").port(1);
        assert!(client.register(instance).await.unwrap().deregister().await.unwrap());
    }
}

async fn holder_writes_and_former_holder_does_not(client: &Client) {
    let guard = lock(client).await;
    let first = guard.put("/a", "1").expect_absent().await.unwrap();
    let second = guard.put("/a", "2").previous().await.unwrap();
    assert_eq!(second.previous.unwrap().mod_revision, first.header.revision);
    assert!(guard.put("/a", "3").expect_absent().await.unwrap_err().is_precondition());
    let job = guard.put("/queue", "work").sequential().ttl(TTL).await.unwrap();
    assert!(job.key.starts_with(b"/queue/0") && job.lease.is_some(), "{job:?}");
    assert_eq!(guard.delete(job.key).await.unwrap().deleted, 1);
    let txn = Txn::when(Compare::absent("/a")).then(Op::put("/a", "4")).otherwise(Op::get("/a"));
    let read = client.txn(txn).fence(&guard).min_revision(second.header.revision).await.unwrap();
    assert!(!read.succeeded && matches!(&read.results[..], [OpResult::Get(Some(kv))] if kv.value == "2"), "{read:?}");

    // Without its guard, a fence is refused by the member, and not by the client.
    let former = Fence::new(guard.key(), guard.token());
    guard.release().await.unwrap();
    let next = client.election("jobs:nightly").ttl(TTL).campaign("me").await.unwrap();
    let either = Txn::when(Compare::absent("/a")).then(Op::put("/a", "late")).otherwise(Op::put("/a", "late"));
    let errors = [
        client.put("/a", "late").fence(former.clone()).await.unwrap_err(),
        client.delete("/a").fence(former.clone()).await.unwrap_err(),
        client.txn(either).fence(former.clone()).await.unwrap_err(),
        client.put("/a", "late").fence(former).fence(&next).await.unwrap_err(),
        client.put("/a", "late").fence(Fence::new(next.key(), Token(next.term().0 - 1))).await.unwrap_err(),
    ];
    for error in errors {
        let outcome = (error.kind(), error.reason(), error.happened());
        assert_eq!(outcome, (ErrorKind::Reacquire, Some(Reason::LockLost), Happened::No), "{error}");
    }
    assert_eq!(value(client, "/a").await.unwrap(), "2");
    next.put("/a", "next").await.unwrap();
    assert_eq!(next.delete("/a").await.unwrap().deleted, 1);
}

#[tokio::test]
async fn the_command_line_writes_only_with_a_fence_that_holds() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let script = cluster.dir().join("script");
    std::fs::write(&script, "compare missing /b\nput /b txn\nelse\nput /b else\n").unwrap();
    let writes = [&["put", "/a", "put"][..], &["txn", script.to_str().unwrap()], &["delete", "/c"]];
    let guard = lock(&client).await;
    let former = flag(&guard);
    guard.release().await.unwrap();
    let guard = lock(&client).await;
    client.put("/c", "kept").await.unwrap();
    let state = async || [value(&client, "/a").await, value(&client, "/b").await, value(&client, "/c").await];

    for write in writes {
        for (fence, expected, words) in [
            (&*former, 8, "is lost"),
            ("--fence", 2, "--fence KEY:TOKEN"),
            ("--fence=jobs/1:0", 2, "the key and the token"),
            ("--fence=:", 2, "the key and the token"),
            ("--fence=", 2, "--fence"),
        ] {
            let (code, stdout, said) = run(&cluster, &[write, &[fence]].concat());
            assert!(code == expected && stdout.is_empty() && said.contains(words), "{write:?} {fence}: {code} {said}");
        }
        let mut without_token = quorate(&cluster, &[write, &["--fence"]].concat());
        assert_eq!(without_token.env("QUORATE_LOCK_KEY", "jobs/1").output().unwrap().status.code(), Some(2));
    }
    assert_eq!(state().await, [None, None, Some("kept".to_owned())]);
    for write in writes {
        let flag = flag(&guard);
        let (name, fence) = flag.split_once('=').unwrap();
        let (code, _, said) = run(&cluster, &[write, &[name, fence]].concat());
        assert_eq!(code, 0, "{said}");
    }
    assert_eq!(state().await, [Some("put".to_owned()), Some("txn".to_owned()), None]);
    assert_eq!(
        run(&cluster, &[writes[1], &[flag(&guard).as_str()]].concat()).0,
        4,
        "a compare that does not hold is no loss"
    );
}

#[tokio::test]
async fn a_held_command_inherits_its_fences() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let (lock, elect) = (["lock", "jobs", "--ttl", "10m", "--"], ["elect", "db", "me", "--ttl", "10m", "--"]);
    for (holder, written) in [(&lock[..], "holder"), (&elect, "leader")] {
        let (code, _, said) = run(&cluster, &[holder, &[PROGRAM, "put", "/a", written, "--fence"]].concat());
        assert_eq!((code, value(&client, "/a").await.as_deref()), (0, Some(written)), "{said}");
    }
    // The lock is held, but the leadership around it is lost.
    let mut nested = quorate(&cluster, &[&lock[..], &[PROGRAM, "put", "/a", "late", "--fence"]].concat());
    nested.envs([("QUORATE_ELECTION_KEY", "db/1"), ("QUORATE_ELECTION_TERM", "1")]);
    assert_eq!(nested.output().unwrap().status.code(), Some(8));
    assert_eq!(value(&client, "/a").await.unwrap(), "leader");
    // Only --fence reads these variables.
    let mut unfenced = quorate(&cluster, &["put", "/a", "unfenced"]);
    unfenced.envs([("QUORATE_LOCK_KEY", "jobs/1"), ("QUORATE_LOCK_TOKEN", "1")]);
    assert!(unfenced.output().unwrap().status.success());
    assert_eq!(value(&client, "/a").await.unwrap(), "unfenced");
}

#[tokio::test]
async fn a_fenced_write_can_override_rules() {
    let cluster = at_state_version(FENCES).await;
    let guard = lock(&cluster.client().await).await;
    assert_eq!(run(&cluster, &["rule", "freeze", "/a", "--note", "incident"]).0, 0);
    let put = ["put", "/a/b", "1", &flag(&guard), "--note", "repair"];
    assert_eq!(run(&cluster, &put).0, 11);
    assert_eq!(run(&cluster, &[&put[..], &["--override"]].concat()).0, 0);
}

/// Names its lists in turn, and then the last one. It checks nothing, as if each loss came just after the check.
#[derive(Debug)]
struct Unchecked(Mutex<Vec<Vec<Fence>>>);

impl FenceSource for Unchecked {
    fn fences<'a>(&'a self, _: &'a Client) -> BoxFuture<'a, quorate::Result<Vec<Fence>>> {
        let mut lists = self.0.lock().unwrap();
        std::future::ready(Ok(if lists.len() > 1 { lists.remove(0) } else { lists[0].clone() })).boxed()
    }
}

#[tokio::test]
async fn the_member_refuses_each_write_whose_hold_was_lost_on_its_way() {
    for version in [FENCES - 1, FENCES] {
        let cluster = at_state_version(version).await;
        let plain = cluster.client().await;
        let (held, gone) = (plain.lock("inner").ttl(TTL).acquire().await.unwrap(), lock(&plain).await);
        let [inner, outer] = [&held, &gone].map(|guard| Fence::new(guard.key(), guard.token()));
        gone.release().await.unwrap();
        let fenced = |lists| {
            let builder = Client::builder().endpoints(cluster.endpoints()).deadline(TTL);
            builder.fences(Unchecked(Mutex::new(lists))).build().unwrap()
        };
        let both = vec![inner.clone(), outer];
        let (client, lease) = (fenced(vec![both.clone()]), plain.lease(TTL).grant().await.unwrap());
        let offer = |key| Offer { edits: vec![KeyEdit::put(key, "late")], ..Offer::default() };
        plain.offer("/r", lease.id(), offer("/r/a")).await.unwrap();
        let revision = plain.put("/a", "kept").await.unwrap().header.revision;
        let access = vec![v1::AccessEntry { permissions: 31, scheme: "world".into(), id: "anyone".into() }];
        let errors = [
            client.put("/a", "late").await.err(),
            client.put("/a", "late").fence(&held).await.err(),
            client.delete("/a").await.err(),
            client.txn(Txn::new().then(Op::delete("/a"))).await.err(),
            client.copy("/a", "/b").await.err(),
            client.rename("/a", "/b").await.err(),
            client.apply([KeyEdit::put("/a", "late")]).await.err(),
            client.import_nodes("/a", vec![v1::Node { path: "/a".into(), access, ..Default::default() }]).await.err(),
            client.offer("/s", lease.id(), offer("/s/a")).await.err(),
            client.finish_rollout("/r", lease.id(), "").await.err(),
        ];
        for (number, error) in errors.iter().enumerate() {
            let outcome = error.as_ref().map(|error| (error.reason(), error.happened()));
            assert_eq!(outcome, Some((Some(Reason::LockLost), Happened::No)), "{version}, write {number}: {error:?}");
        }
        assert_eq!(plain.get("/a").await.unwrap().header.revision, revision);
        // The source gives up the lost hold, as it does at the end of a command with --leave-running.
        fenced(vec![both, vec![inner]]).put("/a", "left running").await.unwrap();
    }
}

#[tokio::test]
async fn a_move_that_is_repeated_after_the_loss_gets_its_first_outcome() {
    for version in [FENCES - 1, FENCES] {
        let cluster = at_state_version(version).await;
        let client = cluster.client().await;
        let guard = lock(&client).await;
        client.put("/a", "1").await.unwrap();
        let seen_log_index = cluster.status(0).await.unwrap().applied_index;
        let fence = v1::Fence { key: guard.key().to_vec().into(), token: guard.token().0 }.encode_to_vec();
        let send = async |sequence, [from, to]: [&str; 2], fence: &[u8]| {
            let id = Some(v1::WriteId { client_id: 7, sequence, lowest_unacknowledged: 1, seen_log_index });
            let request = v1::MoveRequest { id, from: from.into(), to: to.into(), ..Default::default() };
            let mut request = tonic::Request::new(request);
            request.metadata_mut().insert_bin("quorate-fence-bin", MetadataValue::from_bytes(fence));
            let answer = KvClient::new(client.channel_of(&cluster.places[0].client).unwrap()).r#move(request).await;
            answer.map(|answer| answer.into_inner().moved).map_err(|status| status.code())
        };
        assert_eq!(send(1, ["/a", "/b"], &fence).await, Ok(1));
        guard.release().await.unwrap();
        assert_eq!(send(1, ["/a", "/b"], &fence).await, Ok(1), "{version}");
        for _ in 0..2 {
            assert_eq!(send(2, ["/b", "/c"], &fence).await, Err(Code::Aborted), "{version}");
        }
        for wrong in [&b""[..], b"\xff"] {
            assert_eq!(send(3, ["/b", "/c"], wrong).await, Err(Code::InvalidArgument));
        }
    }
}

#[tokio::test]
async fn each_page_of_a_large_delete_is_fenced() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    // The first page deletes the key of the lock, which is the last key.
    let guard = client.lock("/big/z").ttl(TTL).acquire().await.unwrap();
    for batch in 0..101 {
        let puts = (0..100).map(|key| Op::put(format!("/big/b-{batch}-{key}"), ""));
        client.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
    }
    let (code, _, said) =
        run(&cluster, &["delete", "/big", "--recursive", "--force", &flag(&guard), "--timeout", "1m"]);
    assert!(code == 8 && said.contains("5000 keys were deleted"), "{code} {said}");
    assert_eq!(client.prefix("/big/").count().await.unwrap(), 10_101 - 5_000);
}
