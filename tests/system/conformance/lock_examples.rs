//! Runs the lock examples of the manual against a competitor, and pauses them until they have lost the lock.
//!
//! Each example takes the lock `backup`, runs `./backup.sh`, and then puts `/backup/last`. Earlier examples used other
//! keys, never renewed their lease, or went on without the lock.
//!
//! Invariants:
//! - The code comes from the document. Only the address of the member is replaced.
//! - An example has a directory of its own. The processes that work in it are those of the example.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Stdio;

use quorate::{Client, LeaseId};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, without_settings};
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::{foreign, turn};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// `backup.sh` works until the test removes the file `working`. It leaves the directory, so it is never paused.
const WORK: &str = r#"#!/bin/sh
here=$PWD
cd /
echo $$ > "$here/id" && mv "$here/id" "$here/working"
while [ -e "$here/working" ]; do sleep 0.1; done
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Go"]
async fn the_go_example_is_safe() {
    turn::half();
    foreign::install().await;
    let example = Example::new("move/etcd.md", "concurrency.NewMutex", "main.go", "./backup").await;
    for file in ["go.mod", "go.sum"] {
        fs::copy(foreign::root().join("tests/conformance/go").join(file), example.path(file)).unwrap();
    }
    let mut go = Command::new("go");
    let built = foreign::output(go.args(["build", "-o", "backup", "."]).current_dir(&example.dir), PATIENCE * 5).await;
    assert!(built.status.success(), "{}", foreign::text(&built));
    example.is_safe().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Node"]
async fn the_node_example_is_safe() {
    turn::half();
    foreign::install().await;
    let example = Example::new("move/etcd.md", "execFileSync", "backup.mjs", "quorate lock backup -- node backup.mjs");
    let example = example.await;
    std::os::unix::fs::symlink(foreign::installed().join("node/node_modules"), example.path("node_modules")).unwrap();
    example.is_safe().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Python"]
async fn the_python_example_is_safe() {
    turn::half();
    foreign::install().await;
    let command = "quorate lock backup -- python backup.py";
    Example::new("move/etcd.md", "subprocess.run", "backup.py", command).await.is_safe().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_example_is_safe() {
    Example::new("use/locks.md", "./backup.sh && quorate put", "example.sh", "bash example.sh").await.is_safe().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_curl_example_is_safe() {
    let example = Example::new("reference/http.md", "$Q/locks/", "example.sh", "bash example.sh").await;
    // The member refuses a lock with data below its name.
    example.client.put("backup/data", "").await.unwrap();
    assert!(!example.succeeds(example.start()).await && !example.path("working").exists(), "{}", example.output());
    example.client.delete("backup/data").await.unwrap();
    example.is_safe().await;
}

/// A new lock example needs a test above.
#[test]
fn the_pages_for_clients_have_no_other_lock_examples() {
    let has_lock = |block: &&String| block.to_lowercase().replace("block", "").contains("lock");
    for (document, tested) in [("move/etcd.md", 3), ("reference/http.md", 1)] {
        assert_eq!(blocks(document).iter().filter(has_lock).count(), tested, "{document}");
    }
}

/// The tests of the Python library run the README's program. The guide shows its lines about the lock.
#[test]
fn the_python_lock_of_the_guide_is_part_of_a_tested_program() {
    let program = |page: &str| blocks(page).into_iter().find(|block| block.starts_with("import quorate")).unwrap();
    let (shown, tested) = (program("use/locks.md"), program("../README.md"));
    let mut rest = tested.lines();
    for line in shown.lines() {
        assert!(rest.any(|each| each == line), "the README's program lacks: {line}");
    }
}

/// The blocks of code in a document.
fn blocks(document: &str) -> Vec<String> {
    let text = fs::read_to_string(foreign::root().join("docs").join(document)).unwrap();
    text.split("```").skip(1).step_by(2).map(|block| format!("{}\n", block.split_once('\n').unwrap().1)).collect()
}

struct Example {
    dir: PathBuf,
    command: &'static str,
    /// The competitor.
    client: Client,
    cluster: Cluster,
}

impl Example {
    /// Saves the only block of the document that contains `mark` as `file`. `command` runs it.
    async fn new(document: &str, mark: &str, file: &str, command: &'static str) -> Self {
        let cluster = Cluster::start(1).await;
        let dir = cluster.dir().canonicalize().unwrap().join("example");
        fs::create_dir(&dir).unwrap();
        let mut found = blocks(document);
        found.retain(|block| block.contains(mark));
        let [code] = &found[..] else { panic!("{} blocks of {document} have {mark}", found.len()) };
        let (host, port) = cluster.places[0].client.split_once(':').unwrap();
        let code = code.replace("12379", "2379").replace("2379", port).replace("127.0.0.1", host);
        fs::write(dir.join(file), code).unwrap();
        fs::write(dir.join("backup.sh"), WORK).unwrap();
        fs::set_permissions(dir.join("backup.sh"), fs::Permissions::from_mode(0o755)).unwrap();
        Self { dir, command, client: cluster.client().await, cluster }
    }

    async fn is_safe(&self) {
        self.waits_renews_and_writes().await;
        self.writes_nothing_after_a_pause().await;
        self.stops_working_without_its_lease().await;
    }

    async fn waits_renews_and_writes(&self) {
        let first = self.client.lock("backup").acquire().await.unwrap();
        let running = self.start();
        until("the example to wait", || async {
            let waiting = self.client.lock_info("backup").await.unwrap().waiting;
            if waiting == 1 { Ok(()) } else { Err(self.output()) }
        })
        .await;
        assert!(!self.path("working").exists(), "it works while the competitor holds the lock");
        first.release().await.unwrap();
        self.until_working().await;
        assert!(self.client.lock("backup").try_acquire().await.unwrap().is_none(), "it works without the lock");

        let lease = self.lease().await;
        let left = async || self.client.lease_time_to_live(lease).await.unwrap().remaining.expect("a living lease");
        let before = &std::cell::Cell::new(left().await);
        until("a renewal", || async {
            let now = left().await;
            if now > before.replace(now) { Ok(()) } else { Err(now) }
        })
        .await;

        fs::remove_file(self.path("working")).unwrap();
        assert!(self.succeeds(running).await, "{}", self.output());
        assert_eq!(self.last().await, "today");
        assert!(self.client.lock_info("backup").await.unwrap().holders.is_empty(), "it releases the lock");
    }

    async fn writes_nothing_after_a_pause(&self) {
        let running = self.start();
        let work = self.until_working().await;
        self.signal(Signal::STOP, |_| true);
        let next = timeout(PATIENCE, self.client.lock("backup").acquire()).await.unwrap().unwrap();
        self.client.put("/backup/last", "competitor").await.unwrap();
        fs::remove_file(self.path("working")).unwrap();
        until_ended(work).await;
        // `quorate lock` stays paused at first. Otherwise it would end the program before the write.
        let is_program = |pid: Pid| link(pid, "exe") != binary().canonicalize().ok();
        self.signal(Signal::CONT, is_program);
        until("the write", || async {
            // A shell in front of `quorate lock` waits for it.
            let is_left = self.processes().into_iter().any(|pid| is_program(pid) && Some(id(pid)) != running.id());
            if is_left { Err(self.output()) } else { Ok(()) }
        })
        .await;
        self.signal(Signal::CONT, |_| true);
        assert!(!self.succeeds(running).await, "it reports success without the lock: {}", self.output());
        assert_eq!(self.last().await, "competitor");
        next.release().await.expect("the competitor keeps its lock");
    }

    async fn stops_working_without_its_lease(&self) {
        let running = self.start();
        let work = self.until_working().await;
        self.client.lease_revoke(self.lease().await).await.unwrap();
        until_ended(work).await;
        assert!(!self.succeeds(running).await, "{}", self.output());
        assert_eq!(self.last().await, "competitor");
    }

    fn start(&self) -> Child {
        let folders = [binary().parent().unwrap().to_owned(), foreign::installed().join("python/bin")];
        let path = format!("{}:{}", std::env::join_paths(folders).unwrap().display(), std::env::var("PATH").unwrap());
        let output = fs::File::create(self.path("output")).unwrap();
        let mut command = without_settings(std::process::Command::new("env"));
        command.arg("--default-signal").args(self.command.split(' ')).current_dir(&self.dir).process_group(0);
        command.env("PATH", path).env("QUORATE_ENDPOINTS", &self.cluster.places[0].client);
        command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
        Command::from(command).spawn().unwrap()
    }

    async fn succeeds(&self, mut running: Child) -> bool {
        let ended = timeout(PATIENCE, running.wait()).await;
        ended.unwrap_or_else(|_| panic!("the example does not end: {}", self.output())).unwrap().success()
    }

    /// Returns the process that does the work.
    async fn until_working(&self) -> Pid {
        let id = until("the work", || async { fs::read_to_string(self.path("working")).map_err(|_| self.output()) });
        Pid::from_raw(id.await.trim().parse().unwrap()).unwrap()
    }

    async fn lease(&self) -> LeaseId {
        self.client.lock_info("backup").await.unwrap().holders[0].lease.unwrap()
    }

    async fn last(&self) -> bytes::Bytes {
        self.client.get("/backup/last").await.unwrap().kv.unwrap().value
    }

    fn processes(&self) -> Vec<Pid> {
        let all = fs::read_dir("/proc").unwrap().flatten();
        let all = all.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        all.filter(|pid| link(*pid, "cwd").as_ref() == Some(&self.dir)).collect()
    }

    fn signal(&self, signal: Signal, is_meant: impl Fn(Pid) -> bool) {
        for pid in self.processes().into_iter().filter(|pid| is_meant(*pid)) {
            // The process may have ended meanwhile.
            let _ = kill_process(pid, signal);
        }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file)
    }

    fn output(&self) -> String {
        fs::read_to_string(self.path("output")).unwrap()
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        self.signal(Signal::KILL, |_| true);
    }
}

fn id(pid: Pid) -> u32 {
    pid.as_raw_nonzero().get().cast_unsigned()
}

/// The program (`exe`) or the directory (`cwd`) of a process. `None`: the process has ended.
fn link(pid: Pid, name: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{}/{name}", id(pid))).ok()
}

async fn until_ended(work: Pid) {
    until("the end of the work", || async { link(work, "cwd").map_or(Ok(()), Err) }).await;
}
