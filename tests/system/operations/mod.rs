//! What operators use, with real members: HTTP, metrics, traces, the doctor, backups, the import and the packages.

mod backups;
mod buckets;
mod console;
mod doctor;
mod etcdctl;
mod first_access;
mod gateway;
mod import;
mod install;
mod joining;
mod json_api;
mod losses;
mod monitoring;
mod new_clusters;
mod observers;
mod own_ca;
mod prepare;
mod probes;
mod runbook;
mod secured;
mod shared_settings;
mod upgrade;

use std::path::{Path, PathBuf};

use quorate_tests::cluster::Cluster;
use quorate_tests::foreign;
use quorate_tests::process::{binary, without_settings};
use quorate_tests::wait::PATIENCE;
use quorate_tests::web::Web;
use tokio::process::Command;

fn web(cluster: &Cluster, member: usize) -> Web {
    Web::new(&cluster.places[member].client)
}

/// How a program has ended.
#[derive(Debug)]
struct Ran {
    code: i32,
    out: String,
    err: String,
}

impl Ran {
    /// The output of a program that must have succeeded.
    #[track_caller]
    fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:#?}");
        self.out
    }

    /// The program must have ended with this code, and have printed this text.
    #[track_caller]
    fn assert(&self, code: i32, text: &str) {
        assert!(self.code == code && (self.out.contains(text) || self.err.contains(text)), "{code} {text}: {self:#?}");
    }
}

/// Runs a program. `arguments` are separated by spaces.
async fn run(program: impl AsRef<Path>, arguments: &str) -> Ran {
    let mut command = Command::from(without_settings(std::process::Command::new(program.as_ref())));
    let output = foreign::output(command.args(arguments.split_whitespace()), PATIENCE * 3).await;
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ran { code: output.status.code().unwrap_or(-1), out, err }
}

async fn quorate(cluster: &Cluster, arguments: &str) -> Ran {
    run(binary(), &format!("--endpoints {} --timeout 1m {arguments}", cluster.endpoints().join(","))).await
}

async fn etcdctl(endpoint: &str, arguments: &str) -> Ran {
    run(
        foreign::program("etcdctl"),
        &format!("--endpoints {endpoint} --command-timeout 60s --dial-timeout 60s {arguments}"),
    )
    .await
}

/// Python with the clients and validators of tests/conformance/requirements-http.txt.
async fn python() -> PathBuf {
    foreign::install().await;
    foreign::installed().join("python-http/bin/python")
}

/// Runs tests/conformance/validate.py, which checks a file with tools that others wrote.
async fn validate(kind: &str, file: &Path) -> String {
    let script = foreign::root().join("tests/conformance/validate.py");
    run(python().await, &format!("{} {kind} {}", script.display(), file.display())).await.ok()
}
