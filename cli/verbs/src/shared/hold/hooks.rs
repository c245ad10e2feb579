//! Runs short commands one after another: those of `watch`, and the check and the reload of `render`.
//!
//! Invariants:
//! - A signal or the time limit ends a running hook with all its processes.
//! - Processes that a finished hook has left stay, because a reload may start a server. This process collects their status.

use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Signal, WaitOptions, wait};

use super::processes::Processes;
use super::{end_all, ended_by, unstartable};
use crate::failure::Failure;
use crate::signals::Signals;

/// After SIGTERM, a hook may take this long to end before it is killed.
const GRACE: Duration = Duration::from_secs(5);

pub struct Hooks {
    ending: Signals,
    children: Signals,
    limit: Option<Duration>,
}

/// A hook that has not succeeded.
pub struct HookFailure {
    /// Completes a sentence that begins with the hook.
    pub text: String,
    /// The exit code as a shell has it.
    pub code: u8,
}

impl Hooks {
    /// The exit code of a hook that took too long, as the program `timeout` has it.
    const TOO_SLOW: u8 = 124;

    pub fn new(ending: &[Signal], limit: Option<Duration>) -> Result<Self, Failure> {
        Ok(Self { ending: Signals::listen(ending)?, children: Signals::listen(&[Signal::CHILD])?, limit })
    }

    /// Runs a hook to its end. The outer error is a signal, which must end this process.
    pub async fn run(&mut self, command: Command) -> Result<Result<(), HookFailure>, Failure> {
        let program = command.get_program().to_owned();
        // In the process group of `quorate`, a hook can use the terminal.
        let mut processes = match Processes::start(command, false) {
            Ok(processes) => processes,
            Err(error) => return Ok(Err(unstartable(&program, &error))),
        };
        let limit = self.limit.unwrap_or(Duration::MAX);
        let ended = tokio::select! {
            biased;
            signal = self.ending.next() => Err(ended_by(signal)),
            status = processes.ended(false) => return Ok(outcome(status)),
            () = tokio::time::sleep(limit) => {
                let text = format!("was ended after {limit:?} (see --command-timeout)");
                Ok(Err(HookFailure { text, code: Self::TOO_SLOW }))
            }
        };
        end_all(&mut processes, GRACE).await;
        ended
    }

    /// Does other work while no hook runs. The error is a signal, which must end this process.
    pub async fn between<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::pin!(work);
        loop {
            tokio::select! {
                biased;
                signal = self.ending.next() => return Err(ended_by(signal)),
                _ = self.children.next() => while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {},
                done = &mut work => return Ok(done),
            }
        }
    }
}

fn outcome(status: ExitStatus) -> Result<(), HookFailure> {
    super::result_of(status).map_err(|failure| {
        let code = failure.exit_code();
        HookFailure { text: format!("ended with code {code}"), code }
    })
}
