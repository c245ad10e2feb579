//! Rolling restarts, upgrades and changes to TLS: one member after the other is stopped and started again. No request
//! fails that its client may repeat. The clients use keys, leases, watches, locks and elections.

mod architectures;
mod fleet;
mod sessions;

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::TryStreamExt as _;
use quorate::{Client, MemberId, Tls};
use quorate_consensus::archive;
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::rocks::RocksStore;
use quorate_state::store::Store as _;
use quorate_state::versions::{FLOOR, STATE_VERSION, first_release};
use quorate_state::view::View;
use quorate_tests::certificates::Authority;
use quorate_tests::chaos::{REPLAYED, RunResult};
use quorate_tests::checkers::history::Outcome;
use quorate_tests::cluster::{Cluster, Place};
use quorate_tests::load::{Load, progress};
use quorate_tests::process::{binary, released, without_settings};
use quorate_tests::turn;
use quorate_tests::wait::until;

use crate::histories::{Run, start};
use sessions::Sessions;

/// The library repeats a call until this deadline.
const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn a_rolling_restart_fails_no_retryable_request() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let run = start(&cluster, PATIENCE).await;
    for member in (0..3).chain(0..3) {
        restart(&run, &mut cluster, member).await;
    }
    end(run, &cluster).await;
}

/// The release is upgraded on trial, and returns. It is then upgraded for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs the programs of released versions"]
async fn an_upgrade_from_the_previous_released_program_and_the_way_back_fail_no_retryable_request() {
    turn::half();
    let programs = tempfile::tempdir().unwrap();
    let program = released(programs.path(), FLOOR..).remove(0);
    let mut cluster = cluster_of(&program).await;
    let sessions = Sessions::open(&cluster).await;
    let run = start(&cluster, PATIENCE).await;
    upgrade_on_trial(&run, &mut cluster, &sessions).await;
    is_restored_by(&program, &[], &cluster, 0).await;
    for member in 0..3 {
        go_back(&run, &mut cluster, member, &program).await;
        sessions.assert_alive(&cluster).await;
    }
    assert_eq!(cluster.status(0).await.unwrap().state_version, FLOOR);
    upgrade_until_held_back(&run, &mut cluster).await;
    finish(&run, &mut cluster, &program).await;
    sessions.assert_alive(&cluster).await;
    sessions.close(&cluster).await;
    end(run, &cluster).await;
    assert_same_scrubs(&cluster).await;
    kill_of_all_loses_nothing(&mut cluster).await;
}

/// Three members of the previous release, with the ports of ZooKeeper and Consul.
async fn cluster_of(program: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.places.iter_mut().for_each(|place| use_program(place, program));
    cluster.run_all().await;
    cluster.wait_for_state_version(FLOOR).await;
    cluster
}

async fn kill_of_all_loses_nothing(cluster: &mut Cluster) {
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    progress(&client, 100).await;
    (0..3).for_each(|member| cluster.kill(member));
    cluster.run_all().await;
    progress(&client, 50).await;
    load.verify(cluster, &client).await;
    assert_eq!(client.get("/saved").await.unwrap().into_value().unwrap(), "by the new program");
}

/// Upgrades all members, and holds the state version. On the way, each program leads the other one.
async fn upgrade_on_trial(run: &Run, cluster: &mut Cluster, sessions: &Sessions) {
    let old_leader = cluster.wait_for_leader().await;
    let (first, second) = ((old_leader + 1) % 3, (old_leader + 2) % 3);
    // A new leader has two old followers. Then an old leader has two new followers.
    for (member, leader) in [(first, first), (second, old_leader)] {
        upgrade(run, cluster, member).await;
        sessions.assert_alive(cluster).await;
        lead(run, cluster, leader).await;
        sessions.assert_alive(cluster).await;
    }
    upgrade(run, cluster, old_leader).await;
    sessions.assert_alive(cluster).await;
}

/// Upgrades all members. Before the last one, the upgrade cannot be finished.
async fn upgrade_until_held_back(run: &Run, cluster: &mut Cluster) {
    upgrade(run, cluster, 0).await;
    upgrade(run, cluster, 1).await;
    let new = Client::builder().endpoints([&cluster.places[0].client]).deadline(PATIENCE).build().unwrap();
    let held = new.finish_upgrade().await.unwrap();
    assert!(held.state_version == FLOOR && !held.held_back_by.is_empty(), "{held:?}");
    upgrade(run, cluster, 2).await;
}

/// The newest state version waits for the operator. Afterwards the released program refuses the data, and leaves it whole.
async fn finish(run: &Run, cluster: &mut Cluster, released: &Path) {
    assert_eq!(cluster.status(0).await.unwrap().state_version, FLOOR);
    let client = cluster.client().await;
    // On a busy machine, a member may answer too late.
    until("the end of the upgrade", || async {
        match client.finish_upgrade().await {
            Ok(upgraded) if upgraded.state_version == STATE_VERSION => Ok(()),
            other => Err(other),
        }
    })
    .await;
    cluster.wait_for_state_version(STATE_VERSION).await;
    let fault = run.load.recorder().fault("0 is killed, and the release refuses its data".to_owned());
    cluster.kill(0);
    use_program(&mut cluster.places[0], released);
    cluster.run(0);
    let refusal = cluster.ended(0).await;
    let needs = format!("state version {STATE_VERSION}, which needs release {}", first_release(STATE_VERSION));
    assert!(refusal.contains(&needs) && refusal.contains("newer"), "{refusal}");
    use_program(&mut cluster.places[0], &binary());
    cluster.run(0);
    run.healed(fault, cluster).await;
}

/// First the members accept TLS too, while programs write without it. Then they need TLS, while a program writes with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn a_rolling_change_to_tls_fails_no_retryable_request() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let members: Vec<String> = cluster.places.iter().map(|place| place.client.clone()).collect();
    let hosts: Vec<&str> = members.iter().filter_map(|address| Some(address.split_once(':')?.0)).collect();
    let certificates = cluster.dir().join("tls");
    Authority::new("CA").write_member(&certificates, &hosts);
    let with_tls = |cluster: &Cluster, member: usize, mode: &str| {
        let flags = ["--tls-dir", certificates.to_str().unwrap(), "--tls", mode].map(str::to_owned);
        [cluster.arguments(member), flags.to_vec()].concat()
    };

    let run = start(&cluster, PATIENCE).await;
    for member in 0..3 {
        let arguments = with_tls(&cluster, member, "optional");
        restart_with(&run, &mut cluster, member, &arguments).await;
    }
    end(run, &cluster).await;

    let client = |members: &[String]| {
        let tls = Tls::new().ca_file(certificates.join("ca.crt"));
        Client::builder().endpoints(members).tls(tls).deadline(PATIENCE).build().unwrap()
    };
    let (writer, over) = (client(&members), Arc::new(AtomicBool::new(false)));
    let ended = Arc::clone(&over);
    let task = tokio::spawn(async move {
        let mut written = 0;
        while !ended.load(Ordering::Relaxed) {
            written += 1;
            writer.put("/written", written.to_string()).await.unwrap();
        }
        written
    });
    for member in 0..3 {
        let arguments = with_tls(&cluster, member, "required");
        tokio::task::block_in_place(|| cluster.stop(member));
        cluster.run_with(member, &arguments);
        let restarted = client(&members[member..=member]);
        until("an answer of the restarted member", || async { restarted.get("/written").await }).await;
    }
    over.store(true, Ordering::Relaxed);
    let written: u64 = task.await.unwrap();
    assert_eq!(client(&members).get("/written").await.unwrap().into_value().unwrap(), written.to_string().as_bytes());
    let plain = Client::builder().endpoints(&members).deadline(Duration::from_secs(5)).build().unwrap();
    assert!(plain.get("/written").await.is_err(), "a member still answers without TLS");
}

/// Gives a member this program from its next start on.
fn use_program(place: &mut Place, program: &Path) {
    program.clone_into(&mut place.program);
    place.open_zookeeper_port();
    place.open_consul_port();
}

/// The program restores a snapshot of this member, and serves it.
async fn is_restored_by(program: &Path, flags: &[&str], cluster: &Cluster, member: usize) {
    cluster.client().await.put("/saved", "by the new program").await.unwrap();
    let file = cluster.dir().join("new.qsnap");
    std::fs::write(&file, snapshot(cluster, member).await).unwrap();
    let mut restored = Cluster::prepare(1, &[]);
    program.clone_into(&mut restored.places[0].program);
    let mut restore = without_settings(Command::new(program));
    restore.args(["snapshot", "restore"]).args(flags).arg(file);
    let output = restore.args(restored.places[0].arguments()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    restored.run_all().await;
    assert_eq!(restored.client().await.get("/saved").await.unwrap().into_value().unwrap(), "by the new program");
}

/// Members begin a scrub only after ten minutes. So this function scrubs a snapshot of each.
async fn assert_same_scrubs(cluster: &Cluster) {
    let scrubs = until("snapshots at one log index", || async {
        let mut scrubs = Vec::new();
        for member in cluster.running() {
            let directory = tempfile::tempdir().unwrap();
            archive::unpack(&snapshot(cluster, member).await[..], directory.path()).unwrap();
            let store = RocksStore::open_read_only(directory.path(), &Caches::new(8 << 20).blocks).unwrap();
            scrubs.push(View::new(store.snapshot()).unwrap().scrub(|_| true).unwrap().unwrap());
        }
        if scrubs.iter().all(|scrub| scrub.index == scrubs[0].index) { Ok(scrubs) } else { Err(scrubs) }
    })
    .await;
    assert!(scrubs.iter().all(|scrub| *scrub == scrubs[0]), "scrubs differ: {scrubs:x?}");
}

async fn snapshot(cluster: &Cluster, member: usize) -> Vec<u8> {
    let client = Client::builder().endpoints([&cluster.places[member].client]).deadline(PATIENCE).build().unwrap();
    client.snapshot().await.unwrap().try_collect::<Vec<_>>().await.unwrap().concat()
}

async fn restart(run: &Run, cluster: &mut Cluster, member: usize) {
    let arguments = cluster.arguments(member);
    restart_with(run, cluster, member, &arguments).await;
}

async fn restart_with(run: &Run, cluster: &mut Cluster, member: usize, arguments: &[String]) {
    let fault = run.load.recorder().fault(format!("{member} is stopped and started again"));
    tokio::task::block_in_place(|| cluster.stop(member));
    cluster.run_with(member, arguments);
    run.healed(fault, cluster).await;
    run.go_on(200).await;
}

async fn upgrade(run: &Run, cluster: &mut Cluster, member: usize) {
    use_program(&mut cluster.places[member], &binary());
    restart(run, cluster, member).await;
}

async fn go_back(run: &Run, cluster: &mut Cluster, member: usize, released: &Path) {
    let fault = run.load.recorder().fault(format!("{member} is killed and returns to the release"));
    cluster.kill(member);
    use_program(&mut cluster.places[member], released);
    cluster.run(member);
    run.healed(fault, cluster).await;
}

/// Transfers leadership to this member. Then the mixed cluster works for a while.
async fn lead(run: &Run, cluster: &Cluster, member: usize) {
    let id = cluster.status(member).await.unwrap().member.unwrap().id;
    let fault = run.load.recorder().fault(format!("leadership is transferred to {member}"));
    // On a busy machine, another member may win the election.
    until("the transfer of leadership", || async {
        cluster.client().await.transfer_leader(MemberId::new(id)).await.map_err(|error| error.to_string())?;
        let leader = cluster.wait_for_leader().await;
        if leader == member { Ok(()) } else { Err(format!("member {leader} leads")) }
    })
    .await;
    run.load.recorder().over(fault);
    run.go_on(400).await;
}

/// Ends the run. No call may have failed that its client could repeat.
async fn end(run: Run, cluster: &Cluster) {
    let RunResult { history, timed_out, .. } = run.end(cluster).await;
    assert!(timed_out.is_empty(), "retryable calls failed: {timed_out:#?}");
    // Native clients of keys and leases. Clients of etcd's API do not repeat calls.
    let native = history.operations.iter().filter(|operation| (1001..1300).contains(&operation.client));
    let native = native.filter(|operation| !(1101..1200).contains(&operation.client));
    let unknown: Vec<_> = native.filter(|operation| matches!(operation.outcome, Outcome::Unknown(_))).collect();
    let lost = unknown.iter().filter(|operation| operation.outcome != Outcome::Unknown(REPLAYED.to_owned()));
    assert_eq!(lost.count(), 0, "{unknown:#?}");
}
