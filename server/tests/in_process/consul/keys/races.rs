//! Many writers of one key, at three members and through two doors.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures::future::join_all;

use super::*;
use crate::harness::TestCluster;

const WRITERS: usize = 48;

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_all_finish_and_see_each_other() {
    let cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let mut agents = Vec::new();
    for server in cluster.members.values() {
        agents.push(TestAgent::at(server));
    }
    each_kind_of_write_finishes(&agents).await;
    a_tree_that_is_read_and_deleted_loses_no_key(&agents).await;
    a_lock_has_one_holder(&agents).await;
    drop(agents);
    cluster.stop().await;
}

fn writers(agents: &[TestAgent], count: usize) -> impl Iterator<Item = (usize, &TestAgent)> {
    agents.iter().cycle().take(count).enumerate()
}

async fn each_kind_of_write_finishes(agents: &[TestAgent]) {
    join_all(writers(agents, WRITERS).map(async |(number, agent)| {
        for round in 0..3 {
            let value = format!("{number} {round}");
            let answer = match number % 4 {
                0 => agent.put("kv/hot", value).await,
                1 => agent.put(&format!("kv/hot?flags={number}"), value).await,
                2 => transact(agent, [bare("get-or-empty", "hot"), set("hot", &value)]).await,
                _ => transact(agent, [set("hot", &value), set(&format!("own/{number}"), &value)]).await,
            };
            answer.json();
        }
    }))
    .await;
    // Each value is new, so each request has made exactly one version.
    assert_eq!(
        agents[0].get("kv/hot").await.index(),
        entry(&agents[0], "hot").await["CreateIndex"].as_u64().unwrap() + 3 * WRITERS as u64 - 1
    );
    let created =
        join_all(writers(agents, WRITERS).map(async |(_, agent)| agent.put("kv/once?cas=0", "").await.is_true()));
    assert_eq!(created.await.into_iter().filter(|won| *won).count(), 1);
}

/// Each writer adds a key, and takes all that are there. Each key is taken once.
async fn a_tree_that_is_read_and_deleted_loses_no_key(agents: &[TestAgent]) {
    let taken = join_all(writers(agents, WRITERS).map(async |(number, agent)| {
        assert!(agent.put(&format!("kv/queue/{number:02}"), "").await.is_true());
        transact(agent, [bare("get-tree", "queue/"), bare("delete-tree", "queue/")]).await.json()
    }))
    .await;
    let results = taken.iter().flat_map(|answer| answer["Results"].as_array().unwrap());
    let mut names: Vec<_> = results.map(|result| result["KV"]["Key"].as_str().unwrap()).collect();
    names.sort_unstable();
    assert_eq!(names, (0..WRITERS).map(|number| format!("queue/{number:02}")).collect::<Vec<_>>());
}

/// The holders end their turn in each of the three ways.
async fn a_lock_has_one_holder(agents: &[TestAgent]) {
    let is_held = AtomicBool::new(false);
    join_all(writers(agents, 12).map(async |(number, agent)| {
        let id = session(agent, "0s").await;
        while !agent.put(&format!("kv/lock?acquire={id}"), "").await.is_true() {}
        assert!(!is_held.swap(true, Ordering::SeqCst));
        let count = agent.get("kv/count?raw").await.text() + "x";
        transact(agent, [op("check-session", "lock", json!({"Session": id})), set("count", &count)]).await.json();
        is_held.store(false, Ordering::SeqCst);
        let ended = match number / 3 % 3 {
            0 => agent.put(&format!("kv/lock?release={id}"), "").await,
            1 => agent.delete("kv/lock").await,
            _ => agent.put(&format!("session/destroy/{id}"), "").await,
        };
        assert!(ended.is_true());
        transact(agent, [op("check-session", "lock", json!({"Session": id})), set("count", "")])
            .await
            .is(409, "session");
    }))
    .await;
    assert_eq!(agents[0].get("kv/count?raw").await.text(), "x".repeat(12));
}

/// Each attempt of a write reads once. A plain put does not read, unless its key is contended.
fn reads(server: &TestServer) -> u64 {
    server.member.tasks().metrics.read_seconds.get_sample_count()
}

/// Runs `work` while 16 writers put new values without a pause.
async fn during_puts(put: impl AsyncFn(String), work: impl Future<Output = ()>) {
    let (count, ends) = (AtomicU64::new(0), AtomicBool::new(false));
    let writers = join_all((0..16).map(async |_| {
        while !ends.load(Ordering::SeqCst) {
            put(count.fetch_add(1, Ordering::SeqCst).to_string()).await;
        }
    }));
    tokio::join!(writers, async {
        work.await;
        ends.store(true, Ordering::SeqCst);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_that_loses_races_does_not_hold_up_the_others() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let put = async |value: String| assert!(agent.put("kv/busy", value).await.is_true());
    // The third read of a transaction belongs to its first turn.
    let reads_before = AtomicU64::new(0);
    let until_a_turn = async || {
        loop {
            let before = reads(&server);
            reads_before.store(before, Ordering::SeqCst);
            transact(&agent, [bare("get-or-empty", "busy"), set("busy", "swapped")]).await.json();
            if reads(&server) > before + 2 {
                return;
            }
        }
    };

    let after_the_race = async {
        until_a_turn().await;
        let puts_without_reads = || async {
            let before = reads(&server);
            for number in 0..10 {
                put(format!("after {number}")).await;
            }
            if reads(&server) == before { Ok(()) } else { Err(before) }
        };
        until("puts that need no read", puts_without_reads).await;
    };
    during_puts(&put, after_the_race).await;

    // The puts of another door do not wait for a turn, so the transaction may lose for as long as they last.
    reads_before.store(reads(&server), Ordering::SeqCst);
    let beside_the_loser = async {
        // The reads must be those of one transaction. Without the puts, no later one would need a turn.
        let has_a_turn = || async {
            let count = reads(&server) - reads_before.load(Ordering::SeqCst);
            if count > 2 { Ok(()) } else { Err(count) }
        };
        until("a turn", has_a_turn).await;
        put("beside".to_owned()).await;
    };
    let native = async |value: String| native_put(&server, "/busy", value).await;
    tokio::join!(during_puts(native, beside_the_loser), until_a_turn());
    server.stop().await;
}
