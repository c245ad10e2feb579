//! `quorate exec` and the Rust library with a candidate. The tests lead the rollout, so no judge ends it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::rules::{ListedReader, Offer, Presence, ReaderState};
use quorate::{Client, KeyEdit, LeaseGuard, Op, Txn};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use super::{Running, finish};
use crate::support::json;

const SOUND: &str = "echo id $$; echo run $A.; exec sleep 600";

struct Stage {
    cluster: Cluster,
    client: Client,
}

impl Stage {
    async fn start() -> Self {
        let cluster = Cluster::start(1).await;
        let client = cluster.client().await;
        client.put("/c/a", "1").await.unwrap();
        Self { cluster, client }
    }

    async fn exec(&self, splay: &str, script: &str) -> Running {
        std::fs::write(self.cluster.dir().join("orders.sh"), script).unwrap();
        let exec = Running::start(&self.cluster, &["exec", "/c", "--splay", splay, "--", "sh", "./orders.sh"]);
        exec.says("run 1.").await;
        exec
    }

    /// Offers a value to the only reader.
    async fn offer(&self, value: &str) -> LeaseGuard {
        let readers = vec![self.reader(Presence::Present, |_| true).await.name];
        let lease = self.client.lease(Duration::from_mins(1)).grant().await.unwrap();
        let offer = Offer { edits: vec![KeyEdit::put("/c/a", value)], readers, ..Default::default() };
        self.client.offer("/c", lease.id(), offer).await.unwrap();
        lease
    }

    async fn reader(&self, presence: Presence, fits: impl Fn(&ReaderState) -> bool) -> ReaderState {
        until("the state of a reader", || async {
            let readers = self.client.readers("/c").await.unwrap().readers;
            let state = |it: &ListedReader| it.state.clone().filter(|state| it.presence() == presence && fits(state));
            readers.iter().find_map(state).ok_or(readers)
        })
        .await
    }
}

#[tokio::test]
async fn exec_waits_for_its_splay_and_keeps_its_pulse() {
    let stage = Stage::start().await;
    let exec = stage.exec("1000h", SOUND).await;
    let _lease = stage.offer("2").await;
    let reported = stage.reader(Presence::Present, |it| it.pulse > 3).await;
    assert!(
        reported.candidate_id == 0 && reported.splay_ms >= 3_600_000_000 && reported.has_default_name,
        "{reported:?}"
    );
    assert_eq!(reported.executable, "orders.sh");
    assert_eq!(exec.lines("run "), ["1."]);
}

#[tokio::test]
async fn the_locks_and_jobs_of_a_program_neither_restart_it_nor_end_its_rollout() {
    let stage = Stage::start().await;
    let quorate = env!("CARGO_BIN_EXE_quorate");
    let work = format!("{quorate} once /c/job --per 1ms -- true; {quorate} lock /c/migrate -- sh -c '{SOUND}'");
    let exec = stage.exec("0s", &format!("echo start $A.; {work}")).await;
    let lease = stage.offer("2").await;
    exec.says("run 2.").await;
    stage.client.finish_rollout("/c", lease.id(), "").await.unwrap();
    stage.client.put("/c/a", "3").await.unwrap();
    exec.says("run 3.").await;
    assert_eq!(exec.lines("start "), ["1.", "2.", "3."]);
    assert_eq!(json(&stage.cluster, &["exec", "/c", "--dry-run"])["variables"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn a_candidate_goes_back_or_is_written_without_a_second_restart() {
    let stage = Stage::start().await;
    let exec = stage.exec("500ms", &format!("test -e tried && echo back $A.; touch tried; {SOUND}")).await;
    let lease = stage.offer("2").await;
    exec.says("back 2.").await;
    lease.revoke().await.unwrap();
    exec.says("back 1.").await;

    let lease = stage.offer("3").await;
    exec.says("back 3.").await;
    stage.reader(Presence::Present, |it| it.candidate_id != 0).await;
    stage.client.finish_rollout("/c", lease.id(), "").await.unwrap();
    stage.reader(Presence::Present, |it| it.candidate_id == 0).await;
    stage.client.put("/c/a", "4").await.unwrap();
    exec.says("back 4.").await;
    assert_eq!(exec.lines("back "), ["2.", "1.", "3.", "4."]);
}

#[tokio::test]
async fn an_unusable_change_after_a_rollout_does_not_undo_it_and_does_not_write_it() {
    for (is_written, key, runs) in [
        (true, "/c/b", &["1.", "2.", "4."][..]),
        (true, "/c/a", &["1.", "2.", "4."]),
        (false, "/c/b", &["1.", "2.", "1.", "4."]),
    ] {
        let stage = Stage::start().await;
        let exec = stage.exec("0s", &format!("echo parent $PPID; {SOUND}")).await;
        let parent = Pid::from_raw(exec.lines("parent ")[0].parse().unwrap()).unwrap();
        let lease = stage.offer("2").await;
        exec.says("run 2.").await;
        stage.reader(Presence::Present, |it| it.candidate_id != 0).await;
        // So `exec` sees both changes in one round.
        kill_process(parent, Signal::STOP).unwrap();
        if is_written {
            stage.client.finish_rollout("/c", lease.id(), "").await.unwrap();
        }
        stage.client.put(key, "a zero byte: \0").await.unwrap();
        kill_process(parent, Signal::CONT).unwrap();
        let listed = stage.reader(Presence::Present, |it| it.candidate_id == 0 && it.refused_revision != 0).await;
        assert_eq!(listed.revision, listed.refused_revision - 1, "{key}");
        until("the runs before the mend", || async {
            if exec.lines("run ").len() == runs.len() - 1 { Ok(()) } else { Err(exec.lines("run ")) }
        })
        .await;
        stage.client.txn(Txn::new().then(Op::put("/c/a", "4")).then(Op::put("/c/b", ""))).await.unwrap();
        exec.says("run 4.").await;
        assert_eq!(exec.lines("run "), runs, "{key}");
    }
}

#[tokio::test]
async fn a_program_that_ends_by_itself_refuses_its_candidate() {
    let stage = Stage::start().await;
    for (end, code, text) in [("exit 0", 0, "exit code 0"), ("exit 3", 3, "exit code 3"), ("kill $$", 143, "signal 15")]
    {
        let mut exec = stage.exec("0s", &format!("test $A = 2 && {end}; {SOUND}")).await;
        let lease = stage.offer("2").await;
        assert_eq!(exec.ended().await, Some(code));
        stage.reader(Presence::Broken, |it| it.candidate_fault == format!("the program has ended with {text}")).await;
        assert!(finish(&stage.cluster, &["readers"]).await.1.contains(text));
        lease.revoke().await.unwrap();
    }
}

#[tokio::test]
async fn an_end_after_a_signal_to_exec_is_no_fault() {
    let stage = Stage::start().await;
    for is_to_all in [false, true] {
        let mut exec = stage.exec("0s", SOUND).await;
        let lease = stage.offer("2").await;
        exec.says("run 2.").await;
        let session = stage.reader(Presence::Present, |it| it.candidate_id != 0).await.session;
        if is_to_all {
            // The program is the first to get the signal.
            kill_process(Pid::from_raw(exec.lines("id ")[1].parse().unwrap()).unwrap(), Signal::TERM).unwrap();
        }
        assert_eq!(exec.end_by(Signal::TERM).await, Some(143));
        assert_eq!(stage.reader(Presence::Left, |it| it.session == session).await.candidate_fault, "");
        lease.revoke().await.unwrap();
    }
}

#[tokio::test]
async fn a_configuration_refuses_a_candidate_that_it_has_accepted() {
    let stage = Stage::start().await;
    let client = Client::builder().endpoints(stage.cluster.endpoints()).connect().await.unwrap();
    let config = client.reader("/c").name("p0").program("orders").config::<BTreeMap<String, u32>>().await.unwrap();
    let has = async |value| {
        until("the value", || async { Some(config.get()["a"]).filter(|it| *it != value).map_or(Ok(()), Err) }).await;
    };
    config.refuse("there is no candidate");
    let lease = stage.offer("2").await;
    has(2).await;
    config.refuse("the pool is too small");
    has(1).await;
    assert_eq!(json(&stage.cluster, &["readers"])["readers"][0]["program"], "orders");

    // The refusal outlasts a time without the candidate.
    for (name, fault) in [("p0", "the pool is too small"), ("p1", ""), ("p0", "the pool is too small")] {
        stage.client.offer("/c", lease.id(), Offer { readers: vec![name.into()], ..Default::default() }).await.unwrap();
        stage.reader(Presence::Present, |it| it.candidate_fault == fault).await;
        assert!(config.get()["a"] == 1 && !config.is_candidate());
    }
    lease.revoke().await.unwrap();

    let _lease = stage.offer("3").await;
    has(3).await;
    config.refuse("fatal");
    client.close().await;
    stage.reader(Presence::Broken, |it| it.candidate_fault == "fatal").await;
}
