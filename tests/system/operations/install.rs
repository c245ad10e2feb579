//! The packages and the files of `deploy/`.

use std::path::Path;
use std::time::Duration;

use quorate_tests::process::{binary, previous_release, released, state_version};
use quorate_tests::{foreign, turn};
use serde_json::Value as Json;
use tokio::process::Command;

use super::{run, validate};

/// The first run downloads Debian's base system.
const INSTALL_PATIENCE: Duration = Duration::from_mins(20);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: boots a Debian system, which needs root"]
async fn the_packages_work_in_a_fresh_debian_root() {
    turn::half();
    assert!(rustix::process::geteuid().is_root(), "this test makes a Debian root and boots it, which takes root");
    foreign::install().await;
    let dir = tempfile::tempdir().unwrap();
    let mut script = Command::new(foreign::root().join("tests/package/run.sh"));
    script.arg(binary()).arg(dir.path()).arg(foreign::installed());
    let output = foreign::output(&mut script, INSTALL_PATIENCE).await;
    assert!(output.status.success(), "{}", foreign::text(&output));
    println!("{}", foreign::text(&output));
}

/// Builds the image with podman, and runs its checks. With a released program, they upgrade its clusters, and roll them back.
async fn check_image(work: &Path, earlier: Option<&Path>) {
    assert!(
        rustix::process::geteuid().is_root(),
        "this test makes a Debian root and runs containers, which takes root"
    );
    foreign::install_only("containers").await;
    foreign::install_only("kubernetes").await;
    let mut script = Command::new(foreign::root().join("tests/package/image.sh"));
    script.arg(binary()).arg(work).arg(foreign::installed()).args(earlier).args(earlier.map(|_| previous_release()));
    let output = foreign::output(&mut script, INSTALL_PATIENCE).await;
    assert!(output.status.success(), "{}", foreign::text(&output));
    println!("{}", foreign::text(&output));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: builds and runs the image, which needs root"]
async fn the_image_runs_alone_with_compose_and_as_the_pods_of_the_chart() {
    turn::half();
    let dir = tempfile::tempdir().unwrap();
    check_image(dir.path(), None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: builds and runs the image, which needs root"]
async fn the_image_replaces_that_of_a_released_program_pod_by_pod() {
    turn::half();
    let dir = tempfile::tempdir().unwrap();
    let programs = released(dir.path(), state_version(&previous_release())..);
    check_image(dir.path(), Some(&programs[0])).await;
}

/// This checks the schema of the manifests, and the settings of each member. It needs no root.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs Python"]
async fn the_members_of_compose_and_kubernetes_have_valid_settings() {
    for (kind, file) in [("compose", "compose.yaml"), ("kubernetes", "kubernetes.yaml")] {
        let members = validate(kind, &foreign::root().join("deploy").join(file)).await;
        assert_eq!(members.lines().count(), 3, "{members}");
        for variables in members.lines() {
            let check = format!("{variables} {} serve --check --output json", binary().display());
            let settings: Json = serde_json::from_str(&run("env", &check).await.ok()).unwrap();
            assert_eq!(
                [&settings["listen"]["value"], &settings["cluster"]["source"]],
                ["0.0.0.0:2379", "QUORATE_CLUSTER"]
            );
        }
    }
}
