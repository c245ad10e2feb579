//! Starts a real member for tests. It runs the program `quorate`, so no test has to compile the server.
//!
//! Invariants:
//! - The member and its clients ignore the caller's `QUORATE_*` variables, which may name a real cluster.
//! - A dropped member leaves no process and no file. On Unix, neither does the member of a killed test.

use std::ffi::OsStr;
use std::io;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::client::Client;
use crate::error::Result;

/// A member starts in 0.1 s. The limit is for a very busy machine.
const START_WITHIN: Duration = Duration::from_mins(1);

/// An empty cluster of one member, on a free port of 127.0.0.1. Dropping it stops the member and deletes its data.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let member = quorate::testing::Member::start().await?;
/// member.connect().await?.put("/a", "1").await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Member {
    process: Child,
    watchdog: Option<Child>,
    endpoint: String,
    folder: TempDir,
}

impl Member {
    /// Starts the program that `QUORATE_BIN` names, or else `quorate` in `PATH`.
    pub async fn start() -> io::Result<Self> {
        let named = std::env::var_os("QUORATE_BIN").filter(|name| !name.is_empty());
        Self::start_with(named.unwrap_or_else(|| "quorate".into()), &[]).await
    }

    /// Starts this program, with further arguments of `quorate serve`.
    pub async fn start_with(program: impl AsRef<OsStr>, arguments: &[&str]) -> io::Result<Self> {
        let folder = tempfile::Builder::new().prefix("quorate-").tempdir()?;
        let log = std::fs::File::create(folder.path().join("log"))?;
        let mut command = Command::new(&program);
        command.args(["serve", "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--data-dir"]);
        command.arg(folder.path().join("data")).args(arguments);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_")) {
            command.env_remove(name);
        }
        let process = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn().map_err(|error| {
            let program = program.as_ref().display();
            let message = format!("cannot start {program}: {error}; put quorate into PATH, or set QUORATE_BIN");
            io::Error::new(error.kind(), message)
        })?;
        let watchdog = start_watchdog(&process, &folder);
        let (mut member, begun) = (Self { process, watchdog, endpoint: String::new(), folder }, Instant::now());
        while member.process.try_wait()?.is_none() && begun.elapsed() < START_WITHIN {
            if let Some(endpoint) = endpoint_in(&member.log()?) {
                member.endpoint = endpoint;
                return Ok(member);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Err(io::Error::other(format!("the member did not start:\n{}", member.log()?)))
    }

    /// The `host:port` for clients.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns a new client of this member.
    pub async fn connect(&self) -> Result<Client> {
        Client::builder().endpoints([&self.endpoint]).deadline(START_WITHIN).connect().await
    }

    /// The log of the member so far.
    pub fn log(&self) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(self.folder.path().join("log"))?).into_owned())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The watchdog ends first, because the member's id may be reused after the wait.
        for process in self.watchdog.iter_mut().chain([&mut self.process]) {
            // The process may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Starts a shell that removes the member when its input ends, which happens at any end of this process.
fn start_watchdog(member: &Child, folder: &TempDir) -> Option<Child> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"read -r line; kill -9 "$1"; sleep 1; rm -rf -- "$2""#, "quorate-watchdog"]);
    shell.arg(member.id().to_string()).arg(folder.path());
    // A signal to the test's whole group must not end the watchdog.
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut shell, 0);
    // A system without a shell still gets its member.
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
}

fn endpoint_in(log: &str) -> Option<String> {
    let rest = log.split_once("serving")?.1.split_once("clients")?.1.split_once("127.0.0.1:")?.1;
    // A port at the end of the log may be incomplete.
    let (port, _) = rest.split_once(|letter: char| !letter.is_ascii_digit())?;
    Some(format!("127.0.0.1:{port}"))
}
