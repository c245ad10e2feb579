//! The priority of a member's threads, as Linux reports it.

use std::fs;
use std::path::Path;

use quorate_tests::cluster::Cluster;

/// The name and the nice value of a thread. `None` if it has ended.
fn thread(path: &Path) -> Option<(String, i32)> {
    let stat = fs::read_to_string(path.join("stat")).ok()?;
    let (name, fields) = stat.split_once('(').unwrap().1.rsplit_once(") ").unwrap();
    Some((name.to_owned(), fields.split(' ').nth(16).unwrap().parse().unwrap()))
}

fn assert_only_merges_give_way(cluster: &mut Cluster) {
    let member = Path::new("/proc").join(cluster.process(0).id().to_string());
    let (_, usual) = thread(&member).unwrap();
    let threads = fs::read_dir(member.join("task")).unwrap().filter_map(|task| thread(&task.unwrap().path()));
    let (merging, others): (Vec<_>, Vec<_>) = threads.partition(|(name, _)| name == "rocksdb:low");
    assert_eq!(merging, [("rocksdb:low".to_owned(), (usual + 10).min(19))]);
    assert!(others.iter().all(|(_, nice)| *nice == usual), "{others:?}");
}

#[tokio::test]
async fn the_thread_that_merges_has_a_lower_priority_also_after_a_restart() {
    let mut cluster = Cluster::start(1).await;
    assert_only_merges_give_way(&mut cluster);
    cluster.stop(0);
    cluster.run_all().await;
    assert_only_merges_give_way(&mut cluster);
}
