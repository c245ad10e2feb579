//! The process of a driver, and the lines that the bench exchanges with it: see `bench/drivers.md`.
//!
//! Invariants:
//! - The process is killed when its handle is dropped.
//! - An unexpected line, or the end of the process, is a failure.

use std::path::Path;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::cluster::process::without_settings;
use crate::failure::{Failure, Result, io, wrong};
use crate::load::with_timeout;

pub struct Driver {
    pub id: u32,
    child: Child,
    commands: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Driver {
    /// Returns when the driver has connected, and made its first write.
    pub async fn start(program: &Path, client: &str, endpoints: &str) -> Result<Self> {
        let mut command = Command::from(without_settings(program));
        command.args([client, endpoints]).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(io(format!("cannot start {}", program.display())))?;
        let (Some(id), Some(commands), Some(answers)) = (child.id(), child.stdin.take(), child.stdout.take()) else {
            return wrong("a driver has no pipes");
        };
        let mut driver = Self { id, child, commands, answers: BufReader::new(answers).lines() };
        driver.until_done().await?;
        Ok(driver)
    }

    pub async fn send(&mut self, command: &str) -> Result<()> {
        self.commands.write_all(format!("{command}\n").as_bytes()).await.map_err(io("a driver has ended"))
    }

    /// Sends a command, and returns the count of its answer.
    pub async fn ask(&mut self, command: &str) -> Result<u64> {
        self.send(command).await?;
        self.until_done().await
    }

    pub async fn until_done(&mut self) -> Result<u64> {
        loop {
            let line = self.line().await?;
            if !line.starts_with("saw ") {
                let count = line.strip_prefix("done ").and_then(|count| count.parse().ok());
                return count.ok_or_else(|| Failure(format!("a driver has answered {line:?}")));
            }
        }
    }

    /// Waits until the driver's cache or service has this value.
    pub async fn until_seen(&mut self, value: u64) -> Result<()> {
        let wanted = value.to_string();
        loop {
            let line = self.line().await?;
            match line.strip_prefix("saw ") {
                Some(seen) if seen == wanted => return Ok(()),
                Some(_) => {}
                None => return wrong(format!("a driver has printed {line:?} without a command")),
            }
        }
    }

    pub async fn close(mut self) -> Result<()> {
        drop(self.commands);
        let status = with_timeout(async { self.child.wait().await.map_err(io("cannot wait for a driver")) }).await?;
        if status.success() { Ok(()) } else { wrong(format!("a driver has ended with {status}")) }
    }

    async fn line(&mut self) -> Result<String> {
        let line = with_timeout(async { self.answers.next_line().await.map_err(io("cannot read from a driver")) });
        line.await?.ok_or_else(|| Failure("a driver has ended; its message is above".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The client's name and the endpoints are the arguments of the shell.
    async fn shell(script: &str) -> Result<Driver> {
        Driver::start(Path::new("sh"), "-c", script).await
    }

    #[tokio::test]
    async fn earlier_values_and_repeated_lines_are_passed_over() {
        let script = "echo done 0; read c; echo saw 1; echo saw 1; echo saw 12; echo saw 12; echo done 7; read c; true";
        let mut driver = shell(script).await.unwrap();
        driver.send("set").await.unwrap();
        driver.until_seen(12).await.unwrap();
        assert_eq!(driver.until_done().await.unwrap(), 7);
        driver.close().await.unwrap();
    }

    #[tokio::test]
    async fn a_driver_that_ends_or_says_something_else_fails() {
        for script in ["exit 1", "echo ready", "echo done many"] {
            assert!(shell(script).await.is_err(), "{script}");
        }
        assert!(shell("echo done 0; echo saw 1").await.unwrap().until_seen(2).await.is_err());
        assert!(shell("echo done 0; read c; exit 3").await.unwrap().close().await.is_err());
    }
}
