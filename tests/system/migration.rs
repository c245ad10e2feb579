//! Runs the commands of the guides in `docs/move` and of `docs/reference/imports.md`, for the tests of the imports.

mod protected;
mod repeated;
mod several;

use std::path::Path;

use quorate_tests::cluster::Cluster;
use quorate_tests::foreign;
use quorate_tests::wait::PATIENCE;
use tokio::process::Command;

use crate::{documents, support};

/// Runs a line in a shell, with the endpoints of the cluster. Returns the exit code, and stdout followed by stderr.
pub async fn shell(cluster: &Cluster, dir: &Path, line: &str) -> (i32, String) {
    let mut command = Command::from(support::without_settings(std::process::Command::new("bash")));
    let line = format!("unset ${{!CONSUL_*}}; quorate() {{ '{}' \"$@\"; }}; {line}", env!("CARGO_BIN_EXE_quorate"));
    command.args(["-c", &line]).current_dir(dir).env("QUORATE_ENDPOINTS", &cluster.places[0].client);
    let output = foreign::output(command.env("QUORATE_TIMEOUT", "1m"), 3 * PATIENCE).await;
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
pub fn assert_ends(ended: &(i32, String), code: i32, text: &str) {
    assert!(ended.0 == code && ended.1.contains(text), "expected {code} and `{text}`: {ended:#?}");
}

/// The commands of the section for a product, each with the lines of output that it shows.
pub fn guide(product: &str) -> Vec<(String, Vec<String>)> {
    let path = match product {
        "ZooKeeper" => "docs/move/zookeeper.md",
        "Consul" | "Consul's agents" => "docs/move/consul.md",
        "Eureka" => "docs/move/eureka.md",
        _ => "docs/reference/imports.md",
    };
    let page = std::fs::read_to_string(documents::root().join(path)).unwrap();
    let section = page.split_once(&format!("\n## From {product} to Quorate")).unwrap().1.split("\n## ").next().unwrap();
    let section = section.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let commands = section.split("\n$ ").skip(1).map(|rest| {
        let mut lines = rest.split("```").next().unwrap().lines().map(str::to_owned);
        (lines.next().unwrap(), lines.collect())
    });
    commands.collect()
}

/// Whether an output begins with the lines that the guide shows. Numbers and digests may differ.
pub fn begins_as_shown(said: &str, shown: &[String]) -> bool {
    let is_number = |word: &str| word.contains(char::is_numeric) || word.len() == 16;
    let words = |line: &str| line.split(' ').filter(|word| !is_number(word)).collect::<String>();
    shown.iter().map(|line| words(line)).eq(said.lines().take(shown.len()).map(words))
}
