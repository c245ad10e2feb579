//! Clusters below the floor: a member refuses a rolling upgrade of one, and raises it after a stop of all members.

use std::path::{Path, PathBuf};
use std::{fs, process};

use quorate_proto::v1::PutRequest;
use quorate_proto::v1::kv_client::KvClient;
use quorate_state::versions::{FIRST, FLOOR, LOG_SEGMENTS, first_release};
use quorate_tests::address::free;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, released, releases_at, state_version, without_settings};
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_tests::{foreign, turn};

use super::data::unpack;
use crate::ways_back::guards::files;

/// Starts this program, which must end with code 4, name the step, and leave its directory as it is.
fn assert_refused(arguments: &[String], data: &Path, cause: &str) {
    let content = || data.exists().then(|| files(data));
    let before = content();
    let mut serve = without_settings(process::Command::new("timeout"));
    let output = serve.arg("60").arg(binary()).arg("serve").args(arguments).output().unwrap();
    let (text, step) = (foreign::text(&output), format!("starts from release {}", first_release(FLOOR)));
    assert!(output.status.code() == Some(4) && text.contains(cause) && text.contains(&step), "{text}");
    assert!(content() == before, "the refused start has changed {}", data.display());
}

/// A member with the directory of the oldest release.
fn old_member() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(1, &[]);
    let oldest = releases_at(..FLOOR).into_iter().min_by_key(|release| state_version(release)).unwrap();
    let data = cluster.places[0].data.clone();
    fs::rename(unpack(&oldest, cluster.dir()).join("one/n1"), &data).unwrap();
    "quorate".clone_into(&mut cluster.places[0].name);
    (cluster, data)
}

#[test]
fn a_limit_below_the_floor_is_refused() {
    let (cluster, data) = old_member();
    for max in [FIRST, FLOOR - 1] {
        let arguments = [cluster.arguments(0), vec![format!("--state-version-max={max}")]].concat();
        assert_refused(&arguments, &data, "remove the setting");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_refuses_segments_keeps_its_old_state_version() {
    let (mut cluster, data) = old_member();
    let obstacle = data.join("log/segment.new");
    fs::create_dir(&obstacle).unwrap();
    cluster.run(0);
    assert!(cluster.ended(0).await.contains("the disk refuses the format of the log"));
    assert!(!data.join("state-version").exists());
    fs::remove_dir(&obstacle).unwrap();
    cluster.run_all().await;
    assert_eq!(cluster.status(0).await.unwrap().state_version, FLOOR);
}

fn run_release(cluster: &mut Cluster, member: usize, program: &Path, version: u32) {
    program.clone_into(&mut cluster.places[member].program);
    // The previous release would rise further.
    let limit = (version == FLOOR - 1).then(|| format!("--state-version-max={version}"));
    cluster.run_with(member, &cluster.arguments(member).into_iter().chain(limit).collect::<Vec<_>>());
}

/// The library refuses the oldest releases.
async fn put(cluster: &Cluster, key: &'static str) {
    let kv = KvClient::connect(format!("http://{}", cluster.places[0].client)).await.unwrap();
    let request = PutRequest { key: key.into(), value: "1".into(), ..PutRequest::default() };
    until("a put", || async { kv.clone().put(request.clone()).await }).await;
}

/// Three members of a release, at a state version. The last one is stopped before the put of `/late`.
async fn old_cluster(program: &Path, version: u32) -> Cluster {
    let mut cluster = Cluster::prepare(3, &[]);
    (0..3).for_each(|member| run_release(&mut cluster, member, program, version));
    cluster.run_all().await;
    cluster.wait_for_state_version(version).await;
    // A member needs the list of its peers, which the last one may not have applied yet.
    put(&cluster, "/early").await;
    cluster.assert_same_digests().await;
    cluster.stop(2);
    put(&cluster, "/late").await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs the programs of released versions"]
async fn a_cluster_of_each_released_program_below_the_floor_is_upgraded_only_as_a_whole() {
    turn::half();
    let programs = tempfile::tempdir().unwrap();
    let first_with_segments = released(programs.path(), LOG_SEGMENTS..=LOG_SEGMENTS).remove(0);
    for (release, program) in releases_at(..).iter().zip(released(programs.path(), ..)) {
        // The previous release stands for an upgrade that was never finished.
        let version = state_version(release).min(FLOOR - 1);
        println!("the release {} at state version {version}", release.display());
        let mut cluster = old_cluster(&program, version).await;
        assert_refused(&cluster.arguments(2), &cluster.places[2].data, "runs an older release");
        let joiner = Cluster::prepare(1, &["--join", &cluster.places[0].client]);
        assert_refused(&joiner.arguments(0), &joiner.places[0].data, "runs an older release");

        // Alone, a member of this release only answers probes.
        (0..2).for_each(|member| cluster.stop(member));
        cluster.places.iter_mut().for_each(|place| place.program = binary());
        let (probes, earlier) = (free().to_string(), fs::read_to_string(cluster.dir().join("n1.log")).unwrap().len());
        cluster.run_with(0, &[cluster.arguments(0), vec![format!("--metrics-listen={probes}")]].concat());
        let web = Web::new(&probes);
        assert_eq!(until("the probes", || web.send("GET /livez", "")).await.status, 200);
        assert_eq!(web.text("GET /readyz", "").await.0, 503);
        assert!(!cluster.process(0).output()[earlier..].contains("clients="), "a door has opened");

        // It leaves the cluster to older members that return. It may have voted meanwhile, and so have a segment.
        run_release(&mut cluster, 1, &program, version);
        assert!(cluster.ended(0).await.contains("runs an older release"));
        let back = if version >= LOG_SEGMENTS { &program } else { &first_with_segments };
        run_release(&mut cluster, 0, back, version);
        cluster.wait_for_leader().await;
        assert_eq!(cluster.status(0).await.unwrap().state_version, version);

        // The majority rises without the third member, which replays the entries of the release afterwards.
        for member in 0..2 {
            cluster.kill(member);
            cluster.places[member].program = binary();
        }
        (0..2).for_each(|member| cluster.run(member));
        cluster.wait_for_leader().await;
        assert_eq!(cluster.status(1).await.unwrap().state_version, FLOOR);
        cluster.run_all().await;
        let late = quorate::Client::connect([&cluster.places[2].client]).await.unwrap();
        assert_eq!(until("the late member", || async { late.get("/late").await }).await.into_value().unwrap(), "1");
        cluster.assert_same_digests().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs the programs of released versions"]
async fn a_directory_that_lags_behind_the_cluster_of_a_released_program_goes_on() {
    turn::half();
    let programs = tempfile::tempdir().unwrap();
    let mut cluster = old_cluster(&released(programs.path(), FLOOR..).remove(0), FLOOR).await;
    // A member that was killed just before the rise has no note of it either.
    fs::remove_file(cluster.places[2].data.join("state-version")).unwrap();
    cluster.places[2].program = binary();
    cluster.run_all().await;
    assert_eq!(cluster.status(2).await.unwrap().state_version, FLOOR);
    cluster.assert_same_digests().await;
}
