//! Rehearsals of each disaster, with the commands of docs/operate/runbook.md and the steps of docs/operate/install.md.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quorate::Revision;
use quorate_base::runtime::wall_clock::unix_ms;
use quorate_consensus::types::Node;
use quorate_server::Server;
use quorate_server::config::Config;
use quorate_server::restore::{RestoreOptions, restore};
use quorate_tests::cluster::{Cluster, Place};
use quorate_tests::foreign;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;

use super::rehearsal::{EXISTING, FORCE, Rehearsal, advice_to_delete};

const ALL: [usize; 3] = [0, 1, 2];

/// Keeps a member in the middle of opening its databases, because a file of them is a named pipe.
struct SlowDisk {
    file: PathBuf,
    content: Vec<u8>,
}

impl SlowDisk {
    fn of(rehearsal: &Rehearsal, i: usize) -> Self {
        let file = rehearsal.cluster.places[i].data.join("state/CURRENT");
        let content = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert!(Command::new("mkfifo").arg(&file).status().unwrap().success());
        Self { file, content }
    }

    fn answer(self) {
        fs::write(&self.file, &self.content).unwrap();
        let regular = self.file.with_extension("regular");
        fs::write(&regular, &self.content).unwrap();
        fs::rename(regular, &self.file).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_its_disk_waits_for_members_that_are_starting() {
    let mut rehearsal = Rehearsal::start().await;
    rehearsal.kill_all();
    rehearsal.lose_disks(&[2]);
    let disks = [0, 1].map(|i| SlowDisk::of(&rehearsal, i));
    for i in ALL {
        rehearsal.serve(i, &[]);
    }
    let [one, two] = [0, 1].map(|i| format!("n{} at {}: it is starting", i + 1, rehearsal.cluster.places[i].peer));
    rehearsal.logs(2, &format!("{one}; {two}")).await;
    disks.into_iter().for_each(SlowDisk::answer);
    let refusal = rehearsal.cluster.ended(2).await;
    assert!(refusal.contains("remove the old one") && refusal.contains("--join"), "{refusal}");
    rehearsal.ok(0, &["member", "remove", "n3"]);
    rehearsal.join(2, 0);
    rehearsal.serves(&ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_without_their_disks_found_no_cluster() {
    let mut rehearsal = Rehearsal::start().await;
    rehearsal.kill_all();
    rehearsal.lose_disks(&[0, 1]);
    // The put waits longer than a majority of empty members needs to found a cluster.
    let put = ["put", "/kept", "no", "--timeout", "4s"];

    // The third member is down, and the setting holds the empty ones back.
    for i in [0, 1] {
        rehearsal.serve(i, &EXISTING);
    }
    rehearsal.logs(0, "cluster-state is existing").await;
    assert_ne!(rehearsal.run(0, &put).0, Some(0));
    rehearsal.kill_all();

    // Without the setting, they wait for its answer. So does the member that would begin above a revision.
    for flags in [&[][..], &["--revision-above", "0"]] {
        for i in [0, 1] {
            rehearsal.serve(i, flags);
        }
        rehearsal.logs(0, "--found-with majority").await;
        assert_ne!(rehearsal.run(0, &put).0, Some(0));
        rehearsal.kill_all();
    }

    // A third member that is starting holds them back even with that word.
    let disk = SlowDisk::of(&rehearsal, 2);
    rehearsal.serve(2, &[]);
    for i in [0, 1] {
        rehearsal.serve(i, &["--found-with", "majority"]);
        rehearsal.logs(i, "it is starting").await;
    }
    assert_ne!(rehearsal.run(0, &put).0, Some(0));
    disk.answer();
    for i in [0, 1] {
        assert!(rehearsal.cluster.ended(i).await.contains("a running cluster that does not know it"));
    }
    rehearsal.serves_nothing().await;

    rehearsal.cluster.stop(2);
    rehearsal.serve(2, &FORCE);
    for i in [0, 1] {
        rehearsal.serve(i, &EXISTING);
    }
    rehearsal.serves(&ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_single_member_begins_no_cluster_if_one_exists() {
    let mut cluster = Cluster::prepare(1, &EXISTING);
    cluster.run(0);
    assert!(cluster.ended(0).await.contains("cluster-state is existing"));
    assert!(!cluster.places[0].data.exists(), "a restore would find the directory in its way");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_restarts_without_a_quorum_serves_from_its_disk() {
    let mut rehearsal = Rehearsal::start().await;
    let old = rehearsal.save(0, "old.qsnap", &[]);
    rehearsal.cluster.assert_same_digests().await;
    let before = rehearsal.row(0).await;
    rehearsal.kill_all();
    rehearsal.lose_disks(&[1, 2]);
    let backups = rehearsal.cluster.dir().join("backups");
    rehearsal.serve(0, &["--backup-dir", backups.to_str().unwrap()]);

    let row = rehearsal.row(0).await;
    assert!(row["leader"].is_null() && row["last_log_term"].as_u64() >= Some(1), "{row}");
    assert!(row["last_log_index"].as_u64() >= before["last_log_index"].as_u64(), "{row}");
    let (code, table) = rehearsal.run(0, &["status", "--only-endpoints"]);
    assert!(table.contains(&format!(" {}/{} ", row["last_log_term"], row["last_log_index"])), "{table}");
    assert_eq!(code, Some(5));
    let web = Web::new(&rehearsal.cluster.places[0].client);
    assert_eq!((web.text("GET /livez", "").await.0, web.text("GET /readyz", "").await.0), (200, 503));
    assert_eq!(web.metric("quorate_has_leader").await, Some(0.0));
    assert_eq!(rehearsal.ok(0, &["get", "/kept", "--serializable"]), "yes");
    rehearsal.save(0, "rescued.qsnap", &["--serializable"]);
    rehearsal.logs(0, "saved a backup").await;
    rehearsal.serves_nothing().await;

    rehearsal.cluster.stop(0);
    rehearsal.serve(0, &FORCE);
    for i in [1, 2] {
        rehearsal.join(i, 0);
    }
    rehearsal.serves(&ALL).await;

    // A backup from before the forced cluster does not take the tokens back.
    rehearsal.kill_all();
    rehearsal.lose_disks(&ALL);
    rehearsal.restore(0, &old, &[]);
    rehearsal.serve(0, &[]);
    rehearsal.serves(&[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_member_finds_its_last_write_without_a_quorum() {
    let mut rehearsal = Rehearsal::start().await;
    // A follower, because it appends nothing more. It writes no vote either, as its pre-votes fail.
    let last = (rehearsal.cluster.wait_for_leader().await + 1) % 3;
    rehearsal.ok(last, &["put", "/last", "yes"]);
    rehearsal.ok(last, &["get", "/last"]);
    for i in [1, 2] {
        rehearsal.cluster.kill((last + i) % 3);
    }
    rehearsal.logs(last, "no quorum").await;
    rehearsal.cluster.kill(last);
    rehearsal.serve(last, &[]);
    assert_eq!(rehearsal.ok(last, &["get", "/last", "--serializable"]), "yes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_grow_however_often_a_backup_is_restored() {
    let mut rehearsal = Rehearsal::start().await;
    let mut file = rehearsal.save(0, "first.qsnap", &[]);
    rehearsal.kill_all();
    rehearsal.lose_disks(&[1, 2]);
    // The second backup is of a restored cluster, and the third of one that is ahead of the clock.
    let floors: [&[&str]; 6] = [&[], &[], &[], &["--revision-above", "8000000000000000"], &[], &[]];
    for (round, floor) in floors.into_iter().enumerate() {
        rehearsal.kill_all();
        rehearsal.lose_disks(&[0]);
        rehearsal.restore(0, &file, floor);
        rehearsal.serve(0, &[]);
        rehearsal.serves(&[0]).await;
        assert_eq!(rehearsal.token > 8_000_000_000_000_000, round >= 3);
        assert_eq!(rehearsal.token.to_string().len() > 14, round >= 3);
        let (_, _, notes) = crate::support::run(&rehearsal.cluster, &["doctor"]);
        assert_eq!(notes.contains("more than 14 digits"), round >= 3, "{notes}");
        if round == 0 || round == 3 {
            file = rehearsal.save(0, &format!("{round}.qsnap"), &[]);
        }
    }
    assert!(rehearsal.token < 1 << 53);
}

/// Release 0.6.0 began each restore at such a revision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_from_before_long_revisions_begins_above_them_by_the_old_directory_or_by_the_setting() {
    let mut rehearsal = super::guards::single().await;
    let (file, long) = (rehearsal.save(0, "old.qsnap", &[]), ["--revision-above", "100000000000000"]);
    for (folder, flags) in [("a/1", &long[..]), ("a/2", &[]), ("b/1", &long)] {
        rehearsal.kill_all();
        rehearsal.cluster.places[0].data = rehearsal.cluster.dir().join(folder);
        rehearsal.restore(0, &file, &[]);
        rehearsal.serve(0, flags);
        rehearsal.serves(&[0]).await;
        assert!(rehearsal.token > 1_700_000_000_000_000);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_begins_beside_empty_ones_that_still_have_revision_above() {
    let mut rehearsal = Rehearsal::start().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    for order in [[0, 2, 1], [1, 0, 2]] {
        rehearsal.kill_all();
        rehearsal.lose_disks(&ALL);
        rehearsal.restore(1, &file, &[]);
        for i in order {
            rehearsal.serve(i, &["--revision-above", "0"]);
        }
        rehearsal.serves(&ALL).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_refuses_a_clock_that_is_behind_the_snapshot() {
    let rehearsal = Rehearsal { cluster: Cluster::start(1).await, token: 0 };
    rehearsal.ok(0, &["put", "/kept", "yes"]);
    let (file, data) = (rehearsal.save(0, "backup.qsnap", &[]), rehearsal.cluster.dir().join("restored"));
    let node = || Node { name: "n1".to_owned(), ..Node::default() };
    let an_hour_ago = RestoreOptions { now_ms: unix_ms() - 3_600_000, until: None, revision_above: None };
    let refusal = restore(&file, &data, node(), an_hour_ago).unwrap_err().to_string();
    assert!(refusal.contains("clock") && refusal.contains("--revision-above"), "{refusal}");
    let above = RestoreOptions { revision_above: Some(Revision(1 << 52)), ..an_hour_ago };
    assert_eq!(restore(&file, &data, node(), above).unwrap().revision, Revision((1 << 52) + 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_is_restored_on_every_member_makes_one_cluster() {
    let mut rehearsal = Rehearsal::start().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    for order in [[2, 1, 0], [0, 1, 2]] {
        rehearsal.kill_all();
        rehearsal.lose_disks(&ALL);
        for i in ALL {
            rehearsal.restore(i, &file, &[]);
        }
        for i in order {
            rehearsal.serve(i, &[]);
            if i > 0 && order[0] > 0 {
                rehearsal.logs(i, "waits so that no second cluster begins").await;
                rehearsal.serves_nothing().await;
            }
        }
        rehearsal.serves(&ALL).await;
        rehearsal.cluster.assert_same_digests().await;
        let mut parts = fs::read_dir(&rehearsal.cluster.places[2].data).unwrap().map(|part| part.unwrap().path());
        assert!(parts.any(|part| part.join("identity").exists()), "the unused data is gone");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_are_restored_from_different_snapshots_name_both_revisions() {
    let mut rehearsal = Rehearsal { cluster: Cluster::start(3).await, token: 0 };
    let mut saved = Vec::new();
    for value in ["not yet", "yes"] {
        let revision = rehearsal.cluster.client().await.put("/kept", value).await.unwrap().header.revision;
        saved.push((rehearsal.save(0, value, &[]), revision));
    }
    rehearsal.kill_all();
    rehearsal.lose_disks(&ALL);
    for i in [0, 1] {
        rehearsal.restore(i, &saved[i].0, &[]);
    }
    let both = |other: usize, own: usize| {
        format!("revision {}, but this member from revision {}", saved[other].1, saved[own].1)
    };
    rehearsal.serve(1, &[]);
    rehearsal.logs(1, "waits so that no second cluster begins").await;
    rehearsal.serve(0, &[]);
    rehearsal.logs(0, &both(1, 0)).await;
    rehearsal.serves_nothing().await;

    // Alone, the first member begins. The other one then keeps its newer data.
    rehearsal.cluster.kill(1);
    rehearsal.row(0).await;
    rehearsal.serve(1, &[]);
    let refusal = rehearsal.cluster.ended(1).await;
    assert!(refusal.contains("has begun") && refusal.contains(&both(0, 1)), "{refusal}");

    rehearsal.cluster.kill(0);
    rehearsal.lose_disks(&[0]);
    for i in [1, 0] {
        rehearsal.serve(i, &EXISTING);
    }
    rehearsal.serves(&[0, 1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_ends_the_blocking_queries_of_consul_clients() {
    let mut rehearsal = Rehearsal { cluster: Cluster::start_with_consul(1, &[]).await, token: 0 };
    rehearsal.ok(0, &["put", "/app/a", "saved"]);
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    let lost = rehearsal.cluster.client().await.put("/app/a", "lost").await.unwrap().header.revision;
    rehearsal.kill_all();
    rehearsal.lose_disks(&[0]);
    rehearsal.restore(0, &file, &[]);
    rehearsal.cluster.run_all().await;
    let restored = rehearsal.cluster.status(0).await.unwrap().compact_revision;
    let door = Web::new(rehearsal.cluster.consul(0));
    for path in [
        "kv/app/a?",
        "kv/app/b?",
        "kv/app?recurse&",
        "kv/app?keys&",
        "catalog/services?",
        "health/service/a?",
        "session/list?",
    ] {
        let line = format!("GET /v1/{path}index={lost}&wait=10m");
        let reply = tokio::time::timeout(PATIENCE, door.send(&line, "")).await.expect(path).unwrap();
        assert!(reply.headers["x-consul-index"].to_str().unwrap().parse::<i64>().unwrap() >= restored, "{path}");
    }
    assert_eq!(door.ok("GET /v1/kv/app/a", "").await[0]["ModifyIndex"], restored);
    for wins in [true, false] {
        assert_eq!(door.ok(&format!("PUT /v1/kv/app/a?cas={restored}"), "new").await, wins);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_does_not_serve_beside_the_old_cluster() {
    let mut rehearsal = Rehearsal::start().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    rehearsal.cluster.kill(2);
    rehearsal.lose_disks(&[2]);
    rehearsal.restore(2, &file, &[]);
    rehearsal.join(2, 0);
    assert!(rehearsal.cluster.ended(2).await.contains("would be a second cluster"));
    rehearsal.serve(2, &[]);
    rehearsal.logs(2, "it belongs to cluster").await;

    // The empty members follow the restored one, although its name is the last.
    for i in [0, 1] {
        rehearsal.cluster.kill(i);
    }
    rehearsal.lose_disks(&[0, 1]);
    for i in [0, 1] {
        rehearsal.serve(i, &[]);
    }
    rehearsal.serves(&ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_does_not_follow_an_empty_cluster() {
    let mut rehearsal = Rehearsal::start().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    rehearsal.kill_all();
    rehearsal.lose_disks(&ALL);
    for i in [1, 2] {
        rehearsal.serve(i, &["--found-with", "majority"]);
    }
    rehearsal.cluster.wait_for_leader().await;
    rehearsal.restore(0, &file, &[]);
    rehearsal.serve(0, &[]);
    rehearsal.logs(0, "it belongs to cluster").await;
    for i in [1, 2] {
        rehearsal.cluster.kill(i);
    }
    rehearsal.serves(&[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_that_embeds_a_member_waits_for_the_quorum_in_a_task() {
    let mut rehearsal = Rehearsal::start().await;
    rehearsal.kill_all();
    let Place { name, data, client, peer, .. } = &rehearsal.cluster.places[0];
    let (listen, peer_listen) = (client.clone(), peer.clone());
    let config = Config { name: name.clone(), data_dir: data.clone(), listen, peer_listen, ..Config::default() };
    let starting = tokio::spawn(Server::start(config));
    rehearsal.row(0).await;
    assert!(!starting.is_finished());
    rehearsal.serve(1, &[]);
    starting.await.unwrap().unwrap().stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_flag_that_forces_a_cluster_may_stay_in_a_unit() {
    let mut rehearsal = Rehearsal::start().await;
    rehearsal.kill_all();
    rehearsal.lose_disks(&[1, 2]);
    rehearsal.serve(0, &FORCE);
    for i in [1, 2] {
        rehearsal.join(i, 0);
    }
    let forced = rehearsal.serves(&ALL).await;

    // All members restart, the one with the flag first.
    rehearsal.kill_all();
    rehearsal.serve(0, &FORCE);
    rehearsal.logs(0, "the flag acts only once").await;
    for i in [1, 2] {
        rehearsal.join(i, 0);
    }
    assert_eq!(rehearsal.serves(&ALL).await, forced);

    // The flag reaches the unit of another member.
    rehearsal.cluster.stop(1);
    rehearsal.serve(1, &FORCE);
    rehearsal.logs(1, "the majority is not lost").await;
    assert_eq!(rehearsal.serves(&ALL).await, forced);

    // After a start without the flag, it serves in the next disaster.
    rehearsal.kill_all();
    rehearsal.serve(0, &[]);
    rehearsal.row(0).await;
    rehearsal.cluster.stop(0);
    rehearsal.serve(0, &FORCE);
    assert_ne!(rehearsal.serves(&[0]).await, forced);
}

/// The steps for Kubernetes. At any time, all members that start get the same flags, as from one template.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_the_same_settings_recover_and_scale() {
    let mut rehearsal = Rehearsal::start().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);

    // A lost volume.
    rehearsal.cluster.kill(2);
    rehearsal.lose_disks(&[2]);
    rehearsal.serve(2, &EXISTING);
    rehearsal.logs(2, "remove that one first").await;
    rehearsal.ok(0, &["member", "remove", "n3"]);
    rehearsal.serves(&ALL).await;

    // Scaling down and up. The removed member ends with a code that systemd does not restart.
    rehearsal.ok(0, &["member", "remove", "n3"]);
    for _ in 0..2 {
        let ended = until("the end", || std::future::ready(rehearsal.cluster.process(2).ended().ok_or("it runs")));
        assert_eq!(ended.await.code(), Some(3));
        rehearsal.cluster.kill(2);
        rehearsal.serve(2, &EXISTING);
    }
    rehearsal.cluster.kill(2);
    rehearsal.lose_disks(&[2]);
    rehearsal.serve(2, &EXISTING);
    rehearsal.serves(&ALL).await;

    // A lost majority. The variable stays for a second start.
    let survivor = rehearsal.row(1).await["id"].as_str().unwrap().to_owned();
    rehearsal.kill_all();
    rehearsal.lose_disks(&[0, 2]);
    let mut clusters = Vec::new();
    for _ in 0..2 {
        for i in ALL {
            rehearsal.serve(i, &[&EXISTING[..], &["--force-member", &survivor]].concat());
        }
        clusters.push(rehearsal.serves(&ALL).await);
        rehearsal.kill_all();
    }
    assert_eq!(clusters[0], clusters[1]);

    // A restore into the next data directory.
    for i in ALL {
        rehearsal.cluster.places[i].data.set_extension("2");
    }
    rehearsal.restore(0, &file, &[]);
    for i in ALL {
        rehearsal.serve(i, &EXISTING);
    }
    rehearsal.serves(&ALL).await;
}

/// A member cannot know whether its directory is the last copy. So messages and documents say "move aside".
#[test]
fn no_message_advises_deleting_a_data_directory() {
    assert!(advice_to_delete("Empty the \\\n directories of all members").is_some());
    let mut paths = ["server", "cli", "docs", "deploy"].map(|path| foreign::root().join(path)).to_vec();
    while let Some(path) = paths.pop() {
        if path.ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
            assert_eq!(advice_to_delete(&text), None, "{}", path.display());
        }
    }
}
