//! Another program, driven by lines on stdin and stdout.
//!
//! Invariants:
//! - Dropping a program kills it. If the test fails, the end of the program's stderr is printed.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures::FutureExt as _;
use quorate_tests::process::tail;
use quorate_tests::wait::{PATIENCE, START_PATIENCE};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

pub struct Program {
    pub name: String,
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    stderr: PathBuf,
    /// For the next line.
    patience: Duration,
}

impl Program {
    /// Starts a program, whose stderr goes into a file in `dir`.
    pub fn start(name: &str, command: &mut Command, dir: &Path) -> Self {
        let stderr = dir.join(format!("{name}.stderr"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&stderr).unwrap());
        let mut child = command.kill_on_drop(true).spawn().unwrap_or_else(|error| panic!("start {name}: {error}"));
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { name: name.to_owned(), child, lines, stderr, patience: START_PATIENCE }
    }

    pub async fn send(&mut self, line: &str) {
        let sent = self.child.stdin.as_mut().unwrap().write_all(format!("{line}\n").as_bytes()).await;
        sent.unwrap_or_else(|error| panic!("{} has ended before `{line}`: {error}", self.name));
    }

    /// The next line of stdout. `awaited` names it for the message of a failure.
    pub async fn line(&mut self, awaited: &str) -> String {
        self.line_or_end(awaited).await.unwrap_or_else(|| panic!("{} has ended at `{awaited}`", self.name))
    }

    /// The same for a program that may end instead.
    pub async fn line_or_end(&mut self, awaited: &str) -> Option<String> {
        let next = tokio::time::timeout(std::mem::replace(&mut self.patience, PATIENCE), self.lines.next_line()).await;
        next.unwrap_or_else(|elapsed| panic!("{} hangs at `{awaited}`: {elapsed}", self.name)).unwrap()
    }

    pub async fn ask(&mut self, command: &str) -> String {
        self.send(command).await;
        self.line(command).await
    }

    pub async fn expect(&mut self, command: &str, answer: &str) {
        assert_eq!(self.ask(command).await, answer, "the answer of {} to `{command}`", self.name);
    }

    /// Closes stdin, after which the program must end with success.
    pub async fn finish(mut self) {
        let ended = tokio::time::timeout(PATIENCE, self.child.wait()).await;
        let status = ended.unwrap_or_else(|_| panic!("{} does not end", self.name)).unwrap();
        assert!(status.success(), "{} ended with {status}:\n{}", self.name, self.last_errors());
    }

    /// Fails if the program has printed a line that was not read, or has ended.
    pub fn assert_silent(&mut self) {
        let next = self.lines.next_line().now_or_never();
        assert!(next.is_none(), "{} should still wait, but gave {next:?}", self.name);
    }

    pub fn id(&self) -> u32 {
        self.child.id().unwrap()
    }

    fn last_errors(&self) -> String {
        tail(&std::fs::read_to_string(&self.stderr).unwrap_or_default(), 20)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {} ---\n{}", self.name, self.last_errors());
        }
    }
}
