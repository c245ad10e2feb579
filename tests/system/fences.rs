//! Fenced writes of the library and of the command line, with members of this version and of released versions.

use std::time::Duration;

use quorate::{Client, Compare, ErrorKind, Fence, Happened, LockGuard, Op, OpResult, Reason, Token, Txn};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::released;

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

#[tokio::test]
async fn only_the_holder_writes() {
    let cluster = Cluster::start(1).await;
    holder_writes_and_former_holder_does_not(&cluster.client().await).await;
}

/// Members before 0.3.0 ignore the field `fence`.
#[tokio::test]
#[ignore = "slow: needs the programs of released versions"]
async fn only_the_holder_writes_at_a_released_program() {
    let programs = tempfile::tempdir().unwrap();
    for program in released(programs.path(), ..) {
        let mut cluster = Cluster::prepare(1, &[]);
        cluster.places[0].program = program;
        cluster.run_all().await;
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
    // Scripts of released versions have no flag, and their writes depend on no lock.
    let mut unfenced = quorate(&cluster, &["put", "/a", "unfenced"]);
    unfenced.envs([("QUORATE_LOCK_KEY", "jobs/1"), ("QUORATE_LOCK_TOKEN", "1")]);
    assert!(unfenced.output().unwrap().status.success());
    assert_eq!(value(&client, "/a").await.unwrap(), "unfenced");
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
    let (code, _, said) = run(&cluster, &["delete", "/big", "--recursive", &flag(&guard), "--timeout", "1m"]);
    assert!(code == 8 && said.contains("5000 keys were deleted"), "{code} {said}");
    assert_eq!(client.prefix("/big/").count().await.unwrap(), 10_101 - 5_000);
}
