//! The programs of tests/conformance/zookeeper and `zkCli`, driven by lines on stdin and stdout.

use std::path::PathBuf;

use quorate_tests::cluster::Cluster;
use quorate_tests::foreign;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::zookeeper::{QUICK_JVM, class_path};
use tokio::process::Command;

use crate::program::Program;

/// An interactive `zkCli`. Its errors go to stdout too.
pub struct ZkCli {
    pub program: Program,
    /// The printed events that no call of `event` has taken yet.
    events: Vec<String>,
}

/// A built program of tests/conformance/zookeeper.
pub fn built(name: &str) -> PathBuf {
    foreign::installed().join("zookeeper/programs").join(name)
}

pub fn python(script: &str) -> Command {
    let mut command = Command::new(foreign::installed().join("zookeeper/python/bin/python"));
    command.arg(foreign::root().join("tests/conformance/zookeeper").join(script));
    command
}

pub fn java(class: &str) -> Command {
    let mut command = Command::new("java");
    command.args(java_flags()).arg(class);
    command
}

fn java_flags() -> Vec<String> {
    let classes = format!("{}:{}", class_path(), built("java").display());
    // The client looks up the name of each address. An empty hosts file keeps it from waiting for DNS.
    let more = ["-Djdk.net.hosts.file=/dev/null", "-Djava.net.preferIPv4Stack=true", "-cp", &classes];
    QUICK_JVM.into_iter().chain(more).map(str::to_owned).collect()
}

impl Program {
    /// The index of the member to which the program is connected, as the kernel tells it.
    pub async fn member(&self, cluster: &Cluster) -> usize {
        let owner = format!("pid={},", self.id());
        until(&format!("one connection of {}", self.name), || async {
            let mut list = Command::new("ss");
            let listed =
                foreign::output(list.args(["-Htnp", "state", "established", "dport", ":2181"]), PATIENCE).await;
            let sockets = foreign::text(&listed);
            let own: Vec<&str> = sockets.lines().filter(|socket| socket.contains(&owner)).collect();
            match own[..] {
                [socket] => (0..cluster.places.len()).find(|i| socket.contains(cluster.zookeeper(*i))),
                _ => None,
            }
            .ok_or(sockets.clone())
        })
        .await
    }
}

impl ZkCli {
    /// Starts `zkCli` with these flags of the JVM, and waits for its session.
    pub async fn start(cluster: &Cluster, timeout_ms: &str, flags: &[String]) -> Self {
        let mut command = Command::new("sh");
        command.args(["-c", "exec java \"$@\" 2>&1", "sh"]).args(java_flags()).args(flags);
        command.args(["org.apache.zookeeper.ZooKeeperMain", "-timeout", timeout_ms]);
        command.args(["-server", &cluster.connect_string()]);
        let mut cli = Self { program: Program::start("zkcli", &mut command, cluster.dir()), events: Vec::new() };
        cli.event("state:SyncConnected type:None").await;
        // The greeting and the first event come in any order.
        cli.program.send("version").await;
        cli.output().await;
        cli
    }

    /// Runs a command, and returns its output without events and empty lines.
    pub async fn run(&mut self, command: &str) -> String {
        // `zkCli` prints no prompt into a pipe, so the output of `version` marks the end.
        self.program.send(&format!("{command}\nversion")).await;
        self.output().await
    }

    pub async fn expect(&mut self, command: &str, output: &str) {
        assert_eq!(self.run(command).await, output, "the output of `{command}`");
    }

    /// Waits for an event that contains this text, and forgets all events up to it.
    pub async fn event(&mut self, text: &str) {
        loop {
            if let Some(found) = self.events.iter().position(|event| event.contains(text)) {
                self.events.drain(..=found);
                return;
            }
            let line = self.program.line(text).await;
            if line.starts_with("WatchedEvent") {
                self.events.push(line);
            }
        }
    }

    /// Closes the session.
    pub async fn quit(mut self) {
        self.program.send("quit").await;
        self.program.finish().await;
    }

    async fn output(&mut self) -> String {
        let mut lines = Vec::new();
        loop {
            match self.program.line("the end of a command").await {
                line if line.starts_with("ZooKeeper CLI version") => return lines.join("\n"),
                line if line.starts_with("WatchedEvent") => self.events.push(line),
                line if line.is_empty() || line == "WATCHER::" => {}
                line => lines.push(line),
            }
        }
    }
}
