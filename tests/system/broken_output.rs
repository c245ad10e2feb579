//! A member starts, serves and stops normally even if its stdout and stderr cannot be written.
//!
//! Invariants:
//! - Each test has its own member, which is killed if the test fails.

use std::fs::File;
use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use quorate_tests::address::free;
use quorate_tests::process::without_settings;
use quorate_tests::turn;
use quorate_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support;

fn quorate() -> Command {
    let mut command = support::command();
    command.stdin(Stdio::null());
    command
}

struct Member {
    child: Child,
    address: String,
    dir: TempDir,
}

impl Drop for Member {
    fn drop(&mut self) {
        // The member still runs only if the test failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Member {
    fn start(output: &File) -> Self {
        let mut command = quorate();
        command.stdout(output.try_clone().unwrap()).stderr(output.try_clone().unwrap());
        Self::start_by(command)
    }

    /// The member logs at all levels, so that it has much to write.
    fn start_by(mut command: Command) -> Self {
        turn::for_members(1);
        let (address, dir) = (free().to_string(), tempfile::tempdir().unwrap());
        command.args(["serve", "--log", "trace", "--listen", &address, "--peer-listen", &free().to_string()]);
        let child = command.arg("--data-dir").arg(dir.path()).spawn().unwrap();
        Self { child, address, dir }
    }

    fn put(&self) -> Result<(), String> {
        let put = quorate().args(["put", "/a", "1", "--endpoints", &self.address, "--timeout", "1s"]).output().unwrap();
        if put.status.success() { Ok(()) } else { Err(String::from_utf8(put.stderr).unwrap()) }
    }

    /// Asserts that the member serves, that a second process cannot use its directory, and that it stops cleanly.
    async fn serves_and_stops(mut self, output: &File) {
        until("the member to serve", || async { self.put() }).await;
        let mut second = quorate();
        second.args(["serve", "--listen", &free().to_string(), "--data-dir"]).arg(self.dir.path());
        let second = second.stdout(output.try_clone().unwrap()).stderr(output.try_clone().unwrap()).status().unwrap();
        assert_eq!(second.code(), Some(1), "it says why, or cannot: {second}");
        until("the member to serve on", || async { self.put() }).await;
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        let status = self.child.wait().unwrap();
        assert!(status.success(), "{status}");
    }
}

/// Regression: the member ended with code 134 at its next log line, because `eprintln!` panicked.
#[tokio::test]
async fn on_a_full_disk() {
    let full = File::options().write(true).open("/dev/full").unwrap();
    Member::start(&full).serves_and_stops(&full).await;
}

#[tokio::test]
async fn into_a_pipe_that_its_reader_has_closed() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let pipe = File::from(std::os::fd::OwnedFd::from(writer));
    Member::start(&pipe).serves_and_stops(&pipe).await;
}

/// Regression: each thread that logged something waited for the reader without end.
#[tokio::test]
async fn into_a_full_pipe_that_nobody_reads() {
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&vec![b'.'; 1 << 16]).unwrap();
    let pipe = File::from(std::os::fd::OwnedFd::from(writer));
    Member::start(&pipe).serves_and_stops(&pipe).await;
    drop(reader);
}

#[tokio::test]
async fn without_stdout_and_stderr() {
    let mut shell = without_settings(Command::new("sh"));
    shell.args(["-c", "exec \"$0\" \"$@\" >&- 2>&-", env!("CARGO_BIN_EXE_quorate")]);
    let full = File::options().write(true).open("/dev/full").unwrap();
    Member::start_by(shell).serves_and_stops(&full).await;
}

#[test]
fn the_demo_checks_its_claims_even_if_nobody_can_read_them() {
    let full = File::options().write(true).open("/dev/full").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut demo = quorate();
    demo.args(["demo", "--writes", "5"]).env("TMPDIR", dir.path()).stdout(full.try_clone().unwrap()).stderr(full);
    let status = demo.status().unwrap();
    assert_eq!(status.code(), Some(1), "the last line is missing, and it says so: {status}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the directory is left");
}
