//! The packages and the files of `deploy/`.

use std::time::Duration;

use quorate_tests::process::binary;
use quorate_tests::{foreign, turn};
use serde_json::Value as Json;
use tokio::process::Command;

use super::{run, validate};

/// The first run downloads Debian's base system.
const INSTALL_PATIENCE: Duration = Duration::from_mins(20);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: boots a Debian system, which needs root"]
async fn the_packages_and_the_dockerfile_work_in_a_fresh_debian_root() {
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

/// There is no engine for containers here. So this checks the schema of the manifests, and the settings of each member.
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
