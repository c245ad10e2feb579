//! A member ends as replaced only on proof, and an operator can undo that. `model.rs` tries more slips.

use std::path::Path;

use quorate_consensus::data_dir::Mark;
use quorate_state::versions::FLOOR;
use quorate_tests::cluster::Cluster;
use quorate_tests::copy::copy_dir;
use quorate_tests::process::{binary, released};
use quorate_tests::wait::until;

use super::guards::{says, single};
use super::rehearsal::{FORCE, Rehearsal};

async fn until_alarm(rehearsal: &Rehearsal, i: usize, is_raised: bool) {
    until("the alarm about the address", || async {
        let alarms = rehearsal.cluster.status(i).await?.alarms.concat();
        if alarms.contains("two clusters use one address") == is_raised { Ok(()) } else { Err(alarms) }
    })
    .await;
}

fn serve_alone(rehearsal: &mut Rehearsal, i: usize, more: &[&str]) {
    let flags = rehearsal.cluster.places[i].arguments().into_iter().chain(more.iter().map(|flag| (*flag).to_owned()));
    rehearsal.cluster.run_with(i, &flags.collect::<Vec<_>>());
}

/// Production is member 0, and has lost member 1. Staging is member 2, and an empty member 1 joins it.
async fn join_staging(programs: [&Path; 2], flags: &[&str]) -> Rehearsal {
    let previous = format!("--state-version-max={FLOOR}");
    let mut rehearsal = Rehearsal { cluster: Cluster::prepare(1, &[&previous]), token: 0 };
    rehearsal.cluster.places[0].program = programs[0].into();
    rehearsal.cluster.run_all().await;
    rehearsal.cluster.wait_for_state_version(FLOOR).await;
    let (lost, staging) = (rehearsal.cluster.observe(0).await, rehearsal.cluster.add_place());
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    rehearsal.restore(staging, &file, flags);
    rehearsal.cluster.kill(lost);
    rehearsal.cluster.places[lost].data.set_extension("new");
    for i in [lost, staging] {
        rehearsal.cluster.places[i].program = programs[1].into();
    }
    serve_alone(&mut rehearsal, staging, &[]);
    rehearsal.cluster.run_joining(lost, staging, &["--observer"]);
    rehearsal.ok(lost, &["put", "/of", "staging"]);
    // A member that starts greets all others before it serves.
    rehearsal.cluster.stop(0);
    serve_alone(&mut rehearsal, 0, &[]);
    rehearsal.ok(0, &["put", "/of", "production"]);
    assert_eq!(rehearsal.ok(lost, &["get", "/of"]), "staging");
    rehearsal
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_to_staging_raises_an_alarm_in_both_clusters_and_ends_none() {
    let rehearsal = join_staging([&binary(), &binary()], &["--copy"]).await;
    for i in [0, 1] {
        until_alarm(&rehearsal, i, true).await;
    }
    rehearsal.ok(0, &["member", "remove", "n2"]);
    for i in [0, 1] {
        until_alarm(&rehearsal, i, false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs the released programs"]
async fn a_released_program_ends_for_a_failover_but_not_for_staging() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (&*released(dir.path(), FLOOR..).remove(0), &*binary());
    join_staging([old, old], &["--copy"]).await;
    for (programs, flags) in [([old, new], &["--copy"][..]), ([new, old], &[])] {
        let mut rehearsal = join_staging(programs, flags).await;
        let standby = rehearsal.cluster.observe(0).await;
        rehearsal.kill_all();
        rehearsal.cluster.places[standby].program = programs[1].into();
        serve_alone(&mut rehearsal, standby, &FORCE);
        rehearsal.ok(standby, &["get", "/of"]);
        serve_alone(&mut rehearsal, 0, &[]);
        assert!(rehearsal.cluster.ended(0).await.contains("was replaced"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rehearsal_or_a_clone_does_not_take_the_place_of_a_running_member() {
    let mut rehearsal = single().await;
    let (file, trial) = (rehearsal.save(0, "backup.qsnap", &[]), rehearsal.cluster.add_place());
    let (root, peer) = (rehearsal.cluster.dir().to_owned(), rehearsal.cluster.places[0].peer.clone());
    "n1".clone_into(&mut rehearsal.cluster.places[trial].name);
    for dir in ["beside", "another/folder"] {
        rehearsal.cluster.places[trial].data = root.join(dir);
        rehearsal.restore(trial, &file, &[]);
        says(&rehearsal, trial, &format!("serve --peer-advertise {peer}"), 4, &["the same peer address", "--copy"]);
    }
    rehearsal.cluster.stop(0);
    says(&rehearsal, trial, &format!("serve --peer-advertise {peer}"), 4, &["--replace", "--copy"]);

    rehearsal.cluster.places[trial].data = root.join("clone");
    copy_dir(&root.join("n1"), &root.join("clone")).unwrap();
    serve_alone(&mut rehearsal, 0, &[]);
    rehearsal.serves(&[0]).await;
    says(&rehearsal, trial, "serve --force-new-cluster --yes", 4, &["is a clone", "--copy"]);
    Mark::Forced.set_in(&root.join("clone")).unwrap();
    serve_alone(&mut rehearsal, trial, &[&FORCE[..], &["--copy", "--peer-advertise", &peer]].concat());
    assert_eq!(rehearsal.ok(trial, &["get", "/kept"]), "yes");
    assert_ne!(rehearsal.row(trial).await["id"], rehearsal.row(0).await["id"]);
    rehearsal.kill_all();
    says(&rehearsal, trial, "serve --force-new-cluster --yes --copy", 4, &["a copy already"]);
    serve_alone(&mut rehearsal, 0, &[]);
    rehearsal.serves(&[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_at_an_address_that_its_snapshot_lacks_needs_a_word_and_then_replaces_its_source() {
    let mut rehearsal = single().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    let late = rehearsal.cluster.observe(0).await;
    rehearsal.cluster.kill(late);
    rehearsal.lose_disks(&[late]);
    rehearsal.restore(late, &file, &[]);
    says(&rehearsal, late, "serve", 4, &["--replace", "--copy"]);
    serve_alone(&mut rehearsal, late, &["--replace"]);
    rehearsal.logs(late, "may have newer data").await;
    rehearsal.kill_all();
    serve_alone(&mut rehearsal, late, &["--replace"]);
    rehearsal.serves(&[late]).await;
    serve_alone(&mut rehearsal, 0, &[]);
    assert!(rehearsal.cluster.ended(0).await.contains("was replaced"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_at_a_new_address_finds_the_old_members_that_do_not_know_it() {
    for is_forced in [false, true] {
        let mut rehearsal = single().await;
        let (file, moved) = (rehearsal.save(0, "backup.qsnap", &[]), rehearsal.cluster.add_place());
        "n1".clone_into(&mut rehearsal.cluster.places[moved].name);
        rehearsal.cluster.stop(0);
        if is_forced {
            copy_dir(&rehearsal.cluster.places[0].data, &rehearsal.cluster.places[moved].data).unwrap();
        } else {
            rehearsal.restore(moved, &file, &[]);
        }
        let force: &[&str] = if is_forced { &FORCE } else { &[] };
        serve_alone(&mut rehearsal, moved, &[force, &["--replace"]].concat());
        rehearsal.ok(moved, &["put", "/later", "yes"]);
        rehearsal.kill_all();
        for i in [moved, 0] {
            serve_alone(&mut rehearsal, i, &[]);
        }
        assert!(rehearsal.cluster.ended(0).await.contains("was replaced"));
        assert_eq!(rehearsal.ok(moved, &["get", "/later"]), "yes");

        rehearsal.kill_all();
        std::fs::write(rehearsal.cluster.places[moved].data.join("old-members"), "member 127.").unwrap();
        serve_alone(&mut rehearsal, moved, &[]);
        assert!(rehearsal.cluster.ended(moved).await.contains("old-members: it is damaged"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_look_at_restored_data_on_other_ports_is_refused_and_the_proper_start_replaces_the_old_cluster() {
    let mut rehearsal = Rehearsal::start().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    rehearsal.kill_all();
    rehearsal.lose_disks(&[0]);
    rehearsal.restore(0, &file, &[]);
    rehearsal.cluster.places[0].peer_listen = Some(quorate_tests::address::free().to_string());
    for flags in ["", " --force-new-cluster --yes"] {
        says(&rehearsal, 0, &format!("serve{flags}"), 4, &["--replace", "--copy"]);
    }
    rehearsal.cluster.places[0].peer_listen = None;
    rehearsal.serve(0, &[]);
    rehearsal.ok(0, &["put", "/later", "yes"]);
    for i in [1, 2] {
        rehearsal.serve(i, &[]);
        assert!(rehearsal.cluster.ended(i).await.contains("was replaced"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_starts_after_a_forced_member_has_higher_tokens_and_replaces_it() {
    let mut rehearsal = Rehearsal::start().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    rehearsal.kill_all();
    rehearsal.lose_disks(&[0]);
    rehearsal.restore(0, &file, &[]);
    rehearsal.serve(1, &FORCE);
    rehearsal.serves(&[1]).await;
    rehearsal.kill_all();
    serve_alone(&mut rehearsal, 0, &[]);
    rehearsal.serves(&[0]).await;
    rehearsal.serve(1, &[]);
    assert!(rehearsal.cluster.ended(1).await.contains("was replaced"));
    rehearsal.serves(&[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_with_the_old_list_of_members_is_not_forced_without_a_word() {
    let mut rehearsal = Rehearsal::start().await;
    rehearsal.kill_all();
    let listed = [0, 1, 2].map(|i| format!("n{}={}", i + 1, rehearsal.cluster.places[i].peer)).join(",");
    let (data, peer) = (rehearsal.cluster.places[2].data.clone(), rehearsal.cluster.places[2].peer.clone());
    let (clone, elsewhere) = (rehearsal.cluster.dir().join("far/clone"), quorate_tests::address::free().to_string());
    copy_dir(&data, &clone).unwrap();
    (rehearsal.cluster.places[2].data, rehearsal.cluster.places[2].peer) = (clone, elsewhere);
    let force = format!("serve --cluster {listed} --force-new-cluster --yes");
    for flags in ["", " --dry-run", " --accept-loss"] {
        says(&rehearsal, 2, &format!("{force}{flags}"), 4, &["--replace", "--copy"]);
    }
    says(&rehearsal, 2, &format!("{force} --copy --replace"), 2, &["a copy replaces no cluster"]);
    (rehearsal.cluster.places[2].data, rehearsal.cluster.places[2].peer) = (data, peer);
    (0..3).for_each(|i| rehearsal.serve(i, &[]));
    rehearsal.serves(&[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_from_before_a_failover_replaces_the_new_cluster_too() {
    let mut rehearsal = single().await;
    let standby = rehearsal.cluster.observe(0).await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    rehearsal.kill_all();
    serve_alone(&mut rehearsal, standby, &FORCE);
    let (added, stray) = (rehearsal.cluster.observe(standby).await, rehearsal.cluster.observe(standby).await);
    rehearsal.ok(added, &["get", "/kept"]);
    rehearsal.kill_all();
    rehearsal.lose_disks(&[0, stray]);
    rehearsal.restore(0, &file, &[]);
    serve_alone(&mut rehearsal, 0, &[]);
    rehearsal.cluster.run_joining(stray, 0, &["--observer"]);
    rehearsal.cluster.wait_for_observer(stray).await;
    serve_alone(&mut rehearsal, added, &[]);
    assert!(rehearsal.cluster.ended(added).await.contains("was replaced"));
}

/// The way back is that of the runbook. The successor is far ahead of the clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_meeting_ends_a_whole_cluster_and_the_way_back_keeps_its_writes_and_tokens() {
    let mut rehearsal = Rehearsal::start().await;
    rehearsal.kill_all();
    // The old cluster does not know the new address of the forced member, whose list has only n2.
    let old = std::mem::replace(&mut rehearsal.cluster.places[2].peer, quorate_tests::address::free().to_string());
    let listed = [1, 2].map(|i| format!("n{}={}", i + 1, rehearsal.cluster.places[i].peer)).join(",");
    serve_alone(&mut rehearsal, 2, &[&FORCE[..], &["--replace", "--revision-above", "8000000000000000"]].concat());
    rehearsal.serves(&[2]).await;
    says(&rehearsal, 2, "serve --force-new-cluster --dry-run", 4, &["acts only once"]);
    rehearsal.kill_all();
    for i in [0, 1] {
        serve_alone(&mut rehearsal, i, &[]);
    }
    rehearsal.ok(0, &["put", "/of", "the ended cluster"]);
    // The old voters wait for this silent address when they pass the proof on.
    let silent = std::net::TcpListener::bind(old).unwrap();
    let client = quorate::Client::connect([&rehearsal.cluster.places[0].client]).await.unwrap();
    serve_alone(&mut rehearsal, 2, &["--cluster", &listed]);
    let log = rehearsal.cluster.dir().join("n2.log");
    let has_met = || std::fs::read_to_string(&log).unwrap().contains("has taken the place of this one");
    until("the meeting", || async { has_met().then_some(()).ok_or(()) }).await;
    assert!(client.put("/of", "too late").deadline(std::time::Duration::from_millis(500)).await.is_err());
    drop(silent);
    for i in [0, 1] {
        let output = rehearsal.cluster.ended(i).await;
        assert!(
            output.contains("#a-member-says-that-it-was-replaced") && !output.contains("does-not-answer"),
            "{output}"
        );
    }
    rehearsal.ok(2, &["put", "/of", "the successor"]);
    rehearsal.serves(&[2]).await;

    let file = rehearsal.cluster.dir().join("successor.qsnap");
    let saved = rehearsal.ok(2, &["snapshot", "save", file.to_str().unwrap(), "--output", "json"]);
    let revision = serde_json::from_str::<serde_json::Value>(&saved).unwrap()["revision"].to_string();
    rehearsal.kill_all();
    // A flag that had stayed in the unit must not bar the way back.
    Mark::Forced.set_in(&rehearsal.cluster.places[0].data).unwrap();
    says(&rehearsal, 0, "serve", 4, &["was replaced"]);
    says(&rehearsal, 0, "serve --force-new-cluster --accept-loss --dry-run", 0, &[", log "]);
    rehearsal.serve(0, &[&FORCE[..], &["--accept-loss", "--revision-above", &revision]].concat());
    rehearsal.serves(&[0]).await;
    assert_eq!(rehearsal.ok(0, &["get", "/of"]), "the ended cluster");
    serve_alone(&mut rehearsal, 2, &[]);
    assert!(rehearsal.cluster.ended(2).await.contains("was replaced"));
}
