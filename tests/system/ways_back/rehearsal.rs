//! Three members, an operator with the commands of the manual, and the three checks of every disaster: tokens only grow,
//! one cluster at most serves, and no message advises deleting data.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use quorate_tests::cluster::Cluster;
use quorate_tests::foreign;
use quorate_tests::process::{binary, without_settings};
use quorate_tests::wait::until;
use serde_json::Value as Json;

/// A member that waits for its cluster leaves its client port silent.
const SILENCE: Duration = Duration::from_secs(1);
pub const FORCE: [&str; 2] = ["--force-new-cluster", "--yes"];
pub const EXISTING: [&str; 2] = ["--cluster-state", "existing"];

pub struct Rehearsal {
    pub cluster: Cluster,
    /// The highest fencing token that was granted.
    pub token: i64,
}

impl Rehearsal {
    /// A cluster that has the key `/kept`, and has granted a lock.
    pub async fn start() -> Self {
        let mut this = Self { cluster: Cluster::start(3).await, token: 0 };
        this.ok(0, &["put", "/kept", "yes"]);
        this.serves(&[0, 1, 2]).await;
        this
    }

    /// Runs a command against member `i`. Gives its exit code and its stdout, or else its stderr.
    pub fn run(&self, i: usize, arguments: &[&str]) -> (Option<i32>, String) {
        let mut command = without_settings(Command::new(binary()));
        command.env("QUORATE_ENDPOINTS", &self.cluster.places[i].client).env("QUORATE_TIMEOUT", "1m");
        let output = command.args(arguments).output().unwrap();
        let text = foreign::text(&output);
        assert_eq!(advice_to_delete(&text), None, "{text}");
        let shown = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
        (output.status.code(), String::from_utf8_lossy(shown).trim().to_owned())
    }

    pub fn ok(&self, i: usize, arguments: &[&str]) -> String {
        let (code, text) = self.run(i, arguments);
        assert_eq!(code, Some(0), "{arguments:?}: {text}");
        text
    }

    /// Starts a member with its usual flags, and these.
    pub fn serve(&mut self, i: usize, more: &[&str]) {
        let mut arguments = self.cluster.arguments(i);
        arguments.extend(more.iter().map(|flag| (*flag).to_owned()));
        self.cluster.run_with(i, &arguments);
    }

    /// Starts a member with `--join` in the place of `--cluster`.
    pub fn join(&mut self, i: usize, through: usize) {
        let join = vec!["--join".to_owned(), self.cluster.places[through].client.clone()];
        self.cluster.run_with(i, &[self.cluster.places[i].arguments(), join].concat());
    }

    pub fn kill_all(&mut self) {
        for i in self.cluster.running() {
            self.cluster.kill(i);
        }
    }

    pub fn lose_disks(&self, members: &[usize]) {
        for i in members {
            std::fs::remove_dir_all(&self.cluster.places[*i].data).unwrap();
        }
    }

    pub fn save(&self, i: usize, name: &str, more: &[&str]) -> PathBuf {
        let file = self.cluster.dir().join(name);
        self.ok(i, &[&["snapshot", "save", file.to_str().unwrap()], more].concat());
        file
    }

    /// Restores as the guide of the package does, without addresses.
    pub fn restore(&self, i: usize, file: &Path, more: &[&str]) {
        let place = &self.cluster.places[i];
        let (file, data) = (file.to_str().unwrap(), place.data.to_str().unwrap());
        self.ok(i, &[&["snapshot", "restore", file, "--name", &place.name, "--data-dir", data], more].concat());
    }

    /// Waits until the running process of member `i` has logged a text. It is then cleared from the log.
    pub async fn logs(&mut self, i: usize, text: &str) {
        until(text, || {
            let output = self.cluster.process(i).output();
            std::future::ready(if output.contains(text) { Ok(()) } else { Err(output) })
        })
        .await;
        self.check_logs();
        std::fs::write(self.log(i), "").unwrap();
    }

    /// The row of member `i` in `quorate status`, once it answers.
    pub async fn row(&self, i: usize) -> Json {
        until("a row in the status", || async {
            let (_, text) = self.run(i, &["status", "--only-endpoints", "--output", "json"]);
            let row = serde_json::from_str::<Json>(&text).unwrap_or_default()["members"][0].clone();
            if row["id"].is_string() { Ok(row) } else { Err(text) }
        })
        .await
    }

    /// Waits until exactly these members vote, and makes the three checks. Gives the id of the cluster.
    pub async fn serves(&mut self, voters: &[usize]) -> u64 {
        let names: BTreeSet<&str> = voters.iter().map(|i| self.cluster.places[*i].name.as_str()).collect();
        for i in voters {
            until("the votes of the members", || async {
                let list: Json = serde_json::from_str(&self.ok(*i, &["member", "list", "--output", "json"])).unwrap();
                let members = list["members"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .filter(|member| member["role"] == "leader" || member["role"] == "voter");
                let found: BTreeSet<&str> = members.filter_map(|member| member["name"].as_str()).collect();
                if found == names { Ok(()) } else { Err(list.to_string()) }
            })
            .await;
            assert_eq!(self.ok(*i, &["get", "/kept"]), "yes");
            let token: i64 =
                self.ok(*i, &["lock", "job", "--", "sh", "-c", "echo $QUORATE_LOCK_TOKEN"]).parse().unwrap();
            assert!(token > self.token, "the token {token} came after {}", self.token);
            self.token = token;
        }
        self.check_logs();
        let answered = async || Some(self.clusters_with_a_leader().await).filter(|all| !all.is_empty()).ok_or("none");
        let clusters = until("a member with a leader", answered).await;
        assert_eq!(clusters.len(), 1, "{clusters:x?}");
        clusters.into_iter().next().unwrap()
    }

    /// Checks that the members wait: none of them has a leader.
    pub async fn serves_nothing(&self) {
        assert_eq!(self.clusters_with_a_leader().await, BTreeSet::new());
        self.check_logs();
    }

    async fn clusters_with_a_leader(&self) -> BTreeSet<u64> {
        let ask = async |i| match tokio::time::timeout(SILENCE, self.cluster.status(i)).await {
            Ok(Ok(status)) if status.leader_id != 0 => status.header.map(|header| header.cluster_id),
            _ => None,
        };
        join_all(self.cluster.running().into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    fn log(&self, i: usize) -> PathBuf {
        self.cluster.dir().join(format!("{}.log", self.cluster.places[i].name))
    }

    fn check_logs(&self) {
        for log in (0..self.cluster.places.len()).filter_map(|i| std::fs::read_to_string(self.log(i)).ok()) {
            assert_eq!(advice_to_delete(&log), None, "{log}");
        }
    }
}

/// The words with which a text advises deleting a data directory, if it does.
pub fn advice_to_delete(text: &str) -> Option<String> {
    let text = text.to_lowercase();
    let words: Vec<&str> = text.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty()).collect();
    let advice = words.windows(3).find(|words| {
        let is_data = ["directory", "directories", "data"].contains(&words[2]);
        let deletes = ["empty", "wipe", "erase"].contains(&words[0]) && ["the", "this"].contains(&words[1])
            || ["empty", "wipe", "erase", "delete"].contains(&words[0]) && ["its", "their", "all"].contains(&words[1]);
        is_data && deletes
    });
    advice.map(|words| words.join(" "))
}
