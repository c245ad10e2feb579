//! Runs the program of a script check. The exit code 0 passes, 1 warns, and all else fails.
//!
//! Invariants:
//! - A script that is not awaited to its end is killed, together with its process group.
//! - All output is read, so that the script never blocks. Only its beginning is kept.
//! - A script does not inherit the agent's credentials.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use quorate_services::Health;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::OUTPUT_BYTES_MAX;

/// How long output is read after the script has ended. A process in its background may keep the pipe open.
const LAST_OUTPUT_WITHIN: Duration = Duration::from_millis(200);
const CREDENTIALS: [&str; 5] =
    ["QUORATE_TOKEN", "QUORATE_TOKEN_FILE", "QUORATE_USER", "QUORATE_PASSWORD", "QUORATE_PASSWORD_FILE"];

struct ScriptGroup(Child);

impl Drop for ScriptGroup {
    fn drop(&mut self) {
        // The child has an id only until it is reaped, so the id cannot belong to another group.
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?))
            && let Err(error) = kill_process_group(group, Signal::KILL)
        {
            tracing::warn!(%error, "the script of a check cannot be killed");
        }
    }
}

pub(super) async fn run(args: &[String], limit: Duration) -> (Health, String) {
    let mut output = Vec::new();
    let ended = execute(args, limit, &mut output).await;
    let output = String::from_utf8_lossy(&output).into_owned();
    match ended {
        Ok(Some(status)) if status.success() => (Health::Passing, output),
        Ok(Some(status)) => {
            let health = if status.code() == Some(1) { Health::Warning } else { Health::Critical };
            (health, if output.trim().is_empty() { format!("the script ended with {status}") } else { output })
        }
        Ok(None) => (Health::Critical, format!("the script was killed after {} ms\n{output}", limit.as_millis())),
        Err(error) => (Health::Critical, format!("{} cannot run: {error}", args.first().map_or("", String::as_str))),
    }
}

/// `None`: the time is over.
async fn execute(args: &[String], limit: Duration, output: &mut Vec<u8>) -> io::Result<Option<ExitStatus>> {
    let (mut group, mut pipe) = start(args)?;
    let ended = timeout(limit, async {
        tokio::select! {
            status = group.0.wait() => status,
            () = read(&mut pipe, output) => group.0.wait().await,
        }
    });
    let ended = ended.await.ok().transpose();
    drop(group);
    // After a timeout, the output so far counts.
    let _ = timeout(LAST_OUTPUT_WITHIN, read(&mut pipe, output)).await;
    ended
}

fn start(args: &[String]) -> io::Result<(ScriptGroup, Receiver)> {
    let (program, args) = args.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let (reader, writer) = io::pipe()?;
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).process_group(0);
    for name in CREDENTIALS {
        command.env_remove(name);
    }
    Ok((ScriptGroup(command.spawn()?), Receiver::from_owned_fd(reader.into())?))
}

async fn read(pipe: &mut Receiver, output: &mut Vec<u8>) {
    let mut buffer = vec![0; 8 << 10];
    while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
        output.extend(buffer[..count].iter().take(OUTPUT_BYTES_MAX - output.len()));
    }
}
