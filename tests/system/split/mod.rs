//! Moves a subtree from one cluster into its own, with `rule close` and `import quorate`.

mod closed;
mod command;
mod contenders;
mod old_copy;
mod programs;
mod restores;

use std::process::{Command, Output, Stdio};

use quorate_tests::cluster::Cluster;
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::support;

/// Two clusters with all doors for keys, which the command line knows as `main` and `shard`.
pub struct TwoClusters {
    pub main: Cluster,
    pub shard: Cluster,
    home: TempDir,
}

/// Starts a cluster with the ports of ZooKeeper and Consul.
async fn with_doors(size: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(size, flags);
    for place in &mut cluster.places {
        place.open_zookeeper_port();
        place.open_consul_port();
        place.open_eureka_port();
    }
    cluster.started().await
}

impl TwoClusters {
    pub async fn start(size: usize) -> Self {
        Self::beside(with_doors(size, &[]).await, size, &[]).await
    }

    /// Starts a destination for a cluster that runs.
    pub async fn beside(main: Cluster, size: usize, flags: &[&str]) -> Self {
        Self::of(main, with_doors(size, &[&["--revision-above", "0"], flags].concat()).await)
    }

    pub fn of(main: Cluster, shard: Cluster) -> Self {
        let both = Self { main, shard, home: tempfile::tempdir().unwrap() };
        both.name_them("");
        both
    }

    /// Writes the file of named clusters. `options` are further lines for each of them.
    pub fn name_them(&self, options: &str) {
        let section = |name, cluster: &Cluster| {
            format!("[clusters.{name}]\nendpoints = \"{}\"\n{options}\n", cluster.endpoints().join(","))
        };
        let folder = self.home.path().join("quorate");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("config.toml"), section("main", &self.main) + &section("shard", &self.shard))
            .unwrap();
    }

    /// `line` has the arguments, separated by spaces.
    pub fn command(&self, line: &str) -> Command {
        let mut command = support::command();
        command.args(line.split(' ')).env("XDG_CONFIG_HOME", self.home.path()).stdin(Stdio::null());
        command
    }

    /// Returns the exit code, and stdout followed by stderr.
    pub fn run(&self, line: &str) -> (i32, String) {
        let Output { status, stdout, stderr } = self.command(line).output().unwrap();
        (status.code().unwrap(), String::from_utf8([stdout, stderr].concat()).unwrap())
    }

    /// Runs a command that must succeed.
    pub fn json(&self, line: &str) -> Json {
        let Output { status, stdout, stderr } = self.command(line).args(["-o", "json"]).output().unwrap();
        assert!(status.success(), "{line}: {}", String::from_utf8_lossy(&stderr));
        serde_json::from_slice(&stdout).unwrap()
    }
}
