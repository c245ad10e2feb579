//! A restore or a rewind across a step of a move, and the status of a cluster whose moves are unknown.

use std::path::Path;

use quorate_tests::cluster::{Cluster, Place};
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::until;

use super::closed::assert_ends;
use super::command::{CLOSE, IMPORT, expect, run_each, start};
use super::{TwoClusters, with_doors};
use crate::support;

fn save(both: &TwoClusters, name: &str, file: &Path) {
    run_each(both, &[&format!("--at {name} snapshot save {}", file.display())]);
}

fn restore_line(backup: &Path, to: &Cluster, flags: &str) -> String {
    let Place { name, data, client, peer, .. } = &to.places[0];
    let place = format!("--name {name} --data-dir {} --listen {client} --peer-listen {peer}", data.display());
    format!("snapshot restore {} {place}{flags}", backup.display())
}

/// Restores with a command that knows no named cluster.
#[track_caller]
fn restore_alone(line: &str, to: &Cluster, state: &str) {
    let (code, stdout, stderr) = support::run(to, &line.split(' ').collect::<Vec<_>>());
    assert_ends(line, &(code, stdout + &stderr), 0, &["/k stays closed", state]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_source_learns_of_the_move_from_a_named_cluster() {
    let mut both = start().await;
    let backup = both.shard.dir().join("backup");
    save(&both, "main", &backup);
    run_each(&both, &[CLOSE, IMPORT]);
    both.main.kill(0);
    let copy = Cluster::prepare(1, &[]);
    assert!(!both.run(&restore_line(&backup, &copy, " --copy")).1.contains("stays closed"));

    let restored = Cluster::prepare(1, &["--replace"]);
    expect(&both, &restore_line(&backup, &restored, ""), 0, &["/k stays closed", "has moved to the cluster shard"]);
    both.main = restored.started().await;
    both.name_them("");
    expect(&both, "--at main lock /k/lock -- true", 11, &["closed"]);
    expect(&both, "--at main get /k/a", 11, &["has moved"]);
    expect(&both, "--at main rule open /k", 4, &["--accept-loss"]);
    expect(&both, IMPORT, 0, &["has already moved"]);
    run_each(&both, &["at --status", "--at main rule close /k", "--at main delete /k -r --override --note moved"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn both_ends_learn_of_the_move_from_their_old_directories() {
    let mut both = start().await;
    let backups = ["main", "shard"].map(|name| both.main.dir().join(name));
    save(&both, "main", &backups[0]);
    save(&both, "shard", &backups[1]);
    run_each(&both, &[CLOSE, IMPORT]);
    let states = ["has moved to the cluster shard", "lacks its import from the cluster main"];
    for ((cluster, backup), state) in [&mut both.main, &mut both.shard].into_iter().zip(&backups).zip(states) {
        cluster.kill(0);
        let data = &cluster.places[0].data;
        std::fs::rename(data, data.with_extension("old")).unwrap();
        restore_alone(&restore_line(backup, cluster, ""), cluster, state);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_source_learns_of_the_move_from_a_newer_backup() {
    let both = start().await;
    let [older, newer] = ["11", "12"].map(|hour| both.shard.dir().join(format!("n1-2027-01-31T{hour}0000Z.qsnap")));
    save(&both, "main", &older);
    run_each(&both, &[CLOSE, IMPORT, "--at main put /other 1"]);
    save(&both, "main", &newer);
    let restored = Cluster::prepare(1, &["--replace"]);
    restore_alone(&restore_line(&older, &restored, " --accept-loss"), &restored, "has moved to the cluster shard");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_source_learns_of_the_move_from_an_encrypted_backup() {
    let (both, key) = (start().await, quorate_base::sealed::generate(false));
    let [identity, older, newer] = ["identity", "n1-2027-01-31T110000Z.qsnap", "n1-2027-01-31T120000Z.qsnap"]
        .map(|name| both.shard.dir().join(name));
    std::fs::write(&identity, key.file).unwrap();
    save(&both, "main", &older);
    run_each(&both, &[CLOSE, IMPORT, "--at main put /other 1"]);
    let header = both.main.client().await.get("/other").await.unwrap().header;
    let cluster = quorate_consensus::archive::origin(std::fs::File::open(&older).unwrap()).unwrap().cluster_id;
    let newer =
        newer.display().to_string().replace(".qsnap", &format!("-{cluster:016x}-{}-v10.qsnap.age", header.revision));
    run_each(&both, &[&format!("--at main snapshot save {newer} --recipients {}", key.recipient)]);
    let (restored, flags) = (Cluster::prepare(1, &[]), format!(" --accept-loss --identity {}", identity.display()));
    restore_alone(&restore_line(&older, &restored, &flags), &restored, "has moved to the cluster shard");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_member_that_has_missed_the_move_learns_of_it_from_a_named_cluster() {
    let mut both = TwoClusters::beside(with_doors(3, &[]).await, 1, &[]).await;
    both.main.wait_for_state_version(quorate_state::versions::SECRET).await;
    run_each(&both, &["--at main put /k/a 1"]);
    both.main.assert_same_digests().await;
    both.main.stop(2);
    run_each(&both, &[CLOSE, IMPORT]);
    (0..2).for_each(|member| both.main.kill(member));
    let variable = format!("XDG_CONFIG_HOME={}", both.home.path().display());
    let arguments =
        [vec![variable, binary().display().to_string(), "serve".to_owned()], both.main.arguments(2)].concat();
    let arguments = [arguments, vec!["--force-new-cluster".to_owned(), "--yes".to_owned()]].concat();
    let forced = Process::start_program(Path::new("env"), &arguments, &both.main.dir().join("forced.log"));
    until("the forced start", || async { both.main.status(2).await }).await;
    assert!(forced.output().contains("/k stays closed"), "{}", forced.output());
    expect(&both, "--at main lock /k/lock -- true", 11, &["closed"]);
    expect(&both, "--at main get /k/a", 11, &["has moved"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_destination_that_is_rewound_into_its_import_stays_closed() {
    let mut both = start().await;
    let (backup, client) = (both.main.dir().join("backup"), both.shard.client().await);
    let before = client.put("/other", "1").await.unwrap().header.revision;
    run_each(&both, &[CLOSE, IMPORT]);
    let after = client.get("/k/a").await.unwrap().header.revision;
    client.put("/k/a", "2").await.unwrap();
    save(&both, "shard", &backup);
    both.shard.kill(0);

    let restored = Cluster::prepare(1, &["--replace"]);
    let (code, said) = both.run(&restore_line(&backup, &restored, &format!(" --revision {after} --dry-run")));
    assert!(code == 0 && !said.contains("stays closed"), "{said}");
    let line = restore_line(&backup, &restored, &format!(" --revision {before}"));
    expect(&both, &line, 0, &["/k stays closed (a restore has undone its import)"]);
    both.shard = restored.started().await;
    both.name_them("");
    expect(&both, "--at shard lock /k/lock -- true", 11, &["closed"]);
    expect(&both, IMPORT, 4, &["no record of a complete import"]);
    run_each(&both, &["--at main rule open /k --accept-loss", CLOSE, IMPORT, "--at shard get /k/a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_fails_if_a_cluster_with_a_leader_does_not_send_its_rules() {
    let mut both = TwoClusters::beside(with_doors(3, &[]).await, 1, &[]).await;
    let leader = both.main.wait_for_leader().await;
    (0..3).filter(|member| *member != leader).for_each(|member| both.main.kill(member));
    let (code, said) = both.run("at --status --timeout 1s");
    assert!(code == 5 && !said.contains("needs a login"), "{code}: {said}");
}
