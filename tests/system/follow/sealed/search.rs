//! A password goes from a file through a rollout into a program, and a search then finds it nowhere else.
//!
//! Invariants:
//! - Each searched place has a control: a text in clear, which the same search must find there.

use std::fs;

use quorate_tests::cluster::Cluster;
use quorate_tests::search::{contains, content};
use quorate_tests::wait::until;
use quorate_tests::web::{Collector, Web};
use serde_json::json;

use super::{SCHEMA, Shell};

const PASSWORD: &str = "Zq7sealedPassword7qZ";
/// The value of the key beside the password.
const CONTROL: &str = "Xw3plainNeighbour3wX";

/// The commands that print values, and have no identity.
const COMMANDS: [&str; 12] = [
    "get /c/ --prefix",
    "ls /c --long",
    "tree /c --values",
    "export /c",
    "log /c --diff",
    "history /c/password --diff; quorate history /c/control --diff",
    "diff /c /nothing --show-values",
    "watch /c --subtree --from 1 --previous --count 3",
    "exec /c --dry-run",
    "import file c.yaml --to /c2 --dry-run --show-values",
    "rollout c.yaml --to /c2 --dry-run --show-values",
    "txn read.txn",
];

/// The answers from which the console draws the keys, their history and their log.
async fn answers_of_the_console(cluster: &Cluster) -> Vec<u8> {
    let (web, mut answers) = (Web::new(&cluster.places[0].client), Vec::new());
    for key in ["/c/password", "/c/control"] {
        for call in ["kv/get", "kv/history"] {
            answers.push(web.ok(&format!("POST /v1/{call}"), json!({"key": key}).to_string()).await);
        }
    }
    for call in ["kv/list", "config/readers"] {
        answers.push(web.ok(&format!("POST /v1/{call}"), json!({"path": "/c"}).to_string()).await);
    }
    answers.push(web.ok("POST /v1/kv/inspect", json!({"start": "/c/", "end": "/c0"}).to_string()).await);
    answers.push(web.ok("POST /v1/kv/log", json!({"key": "/c/", "prefix": true}).to_string()).await);
    json!(answers).to_string().into_bytes()
}

/// Returns the output of the rollout and of `exec`.
async fn roll_out(shell: &Shell) -> String {
    shell.write("schema.json", SCHEMA);
    shell.ok("quorate rule set /c --schema schema.json --keep 10; echo first | quorate put /c/password --seal @a.pub");
    shell.refuses(11, "quorate put /c/password hunter22 --allow-plain", "is not sealed");
    let exec = shell.exec("a.key");
    shell.program_has("first").await;
    shell.until_reader().await;
    let sealed = shell.ok(&format!("echo {PASSWORD} | quorate seal @a.pub"));
    shell.write("c.yaml", &format!("control: {CONTROL}\npassword: {sealed}"));
    let said = shell.ok("quorate rollout c.yaml --to /c --yes --wait 0s --show-values");
    shell.program_has(PASSWORD).await;
    said + &shell.ok("quorate readers /c; quorate rule show /c") + &exec.output()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_reaches_its_program_and_a_restored_cluster_and_no_other_place() {
    let (collector, logs) = (Collector::start().await, tempfile::tempdir().unwrap());
    let audit = logs.path().join("audit.log");
    let flags = format!(
        "--log trace,openraft=trace --audit-reads on --audit-log {} --trace-url {} --trace-percent 100",
        audit.display(),
        collector.url
    );
    let mut shell = Shell::of(Cluster::start_with(1, &flags.split(' ').collect::<Vec<_>>()).await);
    let dir = shell.cluster.dir().to_owned();
    let mut places = vec![("the rollout", roll_out(&shell).await.into_bytes(), CONTROL)];
    shell.write("read.txn", "get /c/password\nget /c/control\n");
    for command in COMMANDS {
        for format in ["table", "json"] {
            let said = shell.ok(&format!("export QUORATE_OUTPUT={format}; quorate {command}"));
            places.push((command, said.into_bytes(), CONTROL));
        }
    }
    places.push(("the console", answers_of_the_console(&shell.cluster).await, CONTROL));
    shell.ok("quorate snapshot save backup.qsnap");

    let (trace_id, mut traces) = ("0af7651916cd43dd8448eb211c80319c", String::new());
    let caller = Web::new(&shell.cluster.places[0].client)
        .with_header("traceparent", &format!("00-{trace_id}-b7ad6b7169203331-01"));
    caller.ok("PUT /v1/keys/last", "").await;
    until("the last trace", || {
        traces.push_str(&json!(collector.take()).to_string());
        std::future::ready(traces.contains(trace_id).then_some(()).ok_or(()))
    })
    .await;
    shell.cluster.stop(0);
    let data = shell.cluster.places[0].data.clone();
    // Logs and traces have no values at all, so their controls are names.
    places.extend([
        ("the data directory", content(&data), CONTROL),
        ("the backup", content(&dir.join("backup.qsnap")), CONTROL),
        ("the file for git", content(&dir.join("c.yaml")), CONTROL),
        ("the log", content(&dir.join("n1.log")), "openraft"),
        ("the audit log", content(&audit), "/c/password"),
        ("the traces", traces.into_bytes(), "quorate.v1"),
    ]);
    let identity = shell.ok("grep AGE-SECRET-KEY a.key");
    for (place, bytes, control) in places {
        assert!(contains(&bytes, control), "the search does not find {control} in {place}");
        assert!(!contains(&bytes, PASSWORD) && !contains(&bytes, identity.trim()), "a secret is in {place}");
    }

    fs::remove_dir_all(data).unwrap();
    shell.ok(&format!("quorate snapshot restore backup.qsnap {}", shell.cluster.places[0].arguments().join(" ")));
    shell.cluster.run_all().await;
    assert_eq!(shell.ok("quorate exec /c --identity a.key --once -- printenv PASSWORD").trim(), PASSWORD);
    shell.refuses(11, "quorate put /c/password hunter22 --allow-plain", "is not sealed");
}
