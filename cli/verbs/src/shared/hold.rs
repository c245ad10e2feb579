//! Runs the user's command while `quorate` holds something: `quorate lock`, `elect` and `service register` with
//! `-- COMMAND`. A hold is a lock, a leadership or a registration.
//!
//! Invariants:
//! - `quorate` releases the hold after the last process of the command has ended, unless the hold was lost before.
//! - After a loss, the command gets SIGTERM, and SIGKILL after a grace period.
//! - Signals to `quorate`, and its end, reach every process of the command.
//! - Neither stderr nor the terminal can halt the holder, because the command would go on without the hold.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use clap::Args;
use futures::future::OptionFuture;
use nix::sys::signal::{SIGTTOU, SigSet, SigmaskHow};
use quorate::{Client, Error, ErrorKind, GrantLease, LeaseGuard, LeaseId, Lost};
use rustix::process::{Signal, setpgid};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep_until};

use self::hooks::HookFailure;
use crate::failure::Failure;
use crate::output::note;
use crate::platform::Process;
use crate::signals::Signals;
use crate::{input, stderr};

mod descendants;
mod front;
mod hooks;
mod processes;
mod program;

pub use front::in_two_processes;
pub use hooks::Hooks;
pub use processes::Processes;
pub use program::Program;

/// Before it ends, this process waits at most this long for the release of the hold.
pub const RELEASE_WITHIN: Duration = Duration::from_secs(3);
/// If the wait for a hold takes longer, the user learns who has it.
const EXPLAIN_WAIT_AFTER: Duration = Duration::from_secs(1);
/// If other processes outlive the command by this time, the user learns their names, because the hold lasts for them too.
const NAME_REMAINING_AFTER: Duration = Duration::from_secs(1);
/// Exit codes as a shell has them. The number of the signal is added to the last one.
const NOT_STARTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
const BY_SIGNAL: u8 = 128;

/// Signals that do not end a process by default, but that a command may handle.
const HARMLESS: &[Signal] = &[Signal::TSTP, Signal::CONT, Signal::WINCH];

/// Starts the threads of a holder. One thread writes to stderr, which may be a full pipe. Another one runs the client's
/// tasks, so that keep-alives go on while this thread waits for the `exec` of the command.
pub fn holder_runtime() -> Result<Runtime, Failure> {
    let start = || {
        // After `stty tostop`, a thread outside the terminal's foreground can print only if it blocks SIGTTOU. The new
        // thread inherits the mask. This thread restores it, because the command would inherit it too.
        let mask = SigSet::from(SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        stderr::write_in_background(Duration::MAX)?;
        mask.thread_set_mask()?;
        Builder::new_multi_thread().worker_threads(1).enable_all().build()
    };
    start().map_err(|error| Failure::io("cannot start", &error))
}

/// The failure of a verb that a signal has ended.
pub fn ended_by(signal: Signal) -> Failure {
    if signal == Signal::INT { Failure::Interrupted } else { Failure::Command(code_of_signal(signal.as_raw())) }
}

/// Runs `work` until a signal comes. Once `signals` listens, each wait for a member needs this.
pub async fn until_signal<T>(
    signals: &mut Signals,
    work: impl IntoFuture<Output = Result<T, impl Into<Failure>>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        signal = signals.next() => Err(ended_by(signal)),
        done = work => done.map_err(Into::into),
    }
}

/// Waits for a lock or a leadership. A signal ends the session, and with it the position in the queue. After a while the
/// user sees the text of `rival`, which says who has the hold.
///
/// `acquire` gets a new session from `lease`, and the rest of the time `wait`. `rival` gets the id of that session, because
/// a slow member may have granted the hold already.
pub async fn acquire<T>(
    client: &Client,
    (lease, wait): (GrantLease, Option<Duration>),
    acquire: impl AsyncFn(&LeaseGuard, Option<Duration>) -> quorate::Result<T>,
    signals: &mut Signals,
    rival: impl AsyncFn(LeaseId) -> Option<String>,
) -> Result<(T, LeaseGuard), Failure> {
    let mut waited = Duration::ZERO;
    loop {
        let (session, began) = (until_signal(signals, lease.clone().grant()).await?, Instant::now());
        let explanation = async {
            tokio::time::sleep(EXPLAIN_WAIT_AFTER).await;
            if let Some(text) = rival(session.id()).await {
                note(&text);
            }
            std::future::pending().await
        };
        let attempt = async {
            let acquired = acquire(&session, wait.map(|wait| wait.saturating_sub(waited))).await;
            // A lease that is refused, but has time left, is from before a recovery of the cluster.
            if matches!(acquired, Err(Error::LeaseLost { reason: Lost::Gone, .. }))
                && client.lease_time_to_live(session.id()).await.is_ok_and(|left| left.remaining > Some(Duration::ZERO))
            {
                return None;
            }
            Some(acquired)
        };
        let failure = tokio::select! {
            biased;
            signal = signals.next() => Some(ended_by(signal)),
            never = explanation => never,
            acquired = attempt => match acquired {
                Some(Ok(hold)) => return Ok((hold, session)),
                Some(Err(error)) => Some(error.into()),
                None => None,
            },
        };
        end(session).await;
        failure.map_or(Ok(()), Err)?;
        waited += began.elapsed();
    }
}

/// Revokes the lease of a hold.
pub async fn end(session: LeaseGuard) {
    // If this fails, the lease ends after its time to live.
    let _ = tokio::time::timeout(RELEASE_WITHIN, session.revoke()).await;
}

/// How the time of holding ended.
#[derive(Clone, Copy)]
pub enum Ended {
    /// All processes of the command have ended. This is the status of the command itself.
    Command(ExitStatus),
    /// A signal came, and there was no command.
    Signal(Signal),
    /// The hold was lost. All processes of the command were ended.
    Lost,
}

/// The user's command, and how it ends.
#[derive(Debug, Args)]
pub struct HeldCommand {
    /// After a loss, how long COMMAND may take to end before it is killed
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "5s")]
    pub grace: Duration,
    /// Release as soon as COMMAND itself has ended, even if processes that it started still run
    #[arg(long, requires = "command")]
    pub leave_running: bool,
    /// Command to run; without it, hold until Ctrl-C
    #[arg(id = "command", last = true, value_name = "COMMAND")]
    pub words: Vec<OsString>,
}

impl HeldCommand {
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Runs the command until it ends, or until `lost` completes. If a signal is about to end the command, `before_end` runs
    /// first.
    pub async fn run<T>(
        &self,
        mut environment: Vec<(&'static str, OsString)>,
        lost: impl Future<Output = T>,
        signals: &mut Signals,
        mut before_end: impl AsyncFnMut(),
    ) -> Result<Ended, Failure> {
        tokio::pin!(lost);
        let Some((program, arguments)) = self.words.split_first() else {
            return Ok(tokio::select! {
                biased;
                _ = lost => Ended::Lost,
                signal = signals.next() => Ended::Signal(signal),
            });
        };
        signals.add(HARMLESS)?;
        // A terminal stops a whole job with these. The handlers stay after the drop, so this process is not stopped.
        drop(Signals::listen(&[Signal::TTIN, Signal::TTOU])?);
        let _until_the_end = if self.leave_running { super::fence::limit_to_command(&mut environment) } else { None };
        let mut command = Command::new(program);
        command.args(arguments).envs(environment);
        let mut processes = start_in_front(command, signals.in_terminal)?;
        // True while processes still run that the command had started.
        let mut has_ended = false;
        let mut name_remaining_at = None;
        loop {
            tokio::select! {
                biased;
                status = processes.ended(has_ended) => {
                    if has_ended || self.leave_running {
                        return Ok(Ended::Command(status));
                    }
                    has_ended = true;
                    name_remaining_at = Some(Instant::now() + NAME_REMAINING_AFTER);
                    // Signals of the terminal must now reach this process too.
                    front::join_job();
                }
                _ = &mut lost => {
                    end_all(&mut processes, self.grace).await;
                    return Ok(Ended::Lost);
                }
                signal = signals.next() => {
                    let is_closed = signal == Signal::HUP && signals.is_terminal_closed();
                    let is_end = matches!(signal, Signal::INT | Signal::QUIT | Signal::TERM) || is_closed;
                    if is_end {
                        before_end().await;
                    }
                    if is_closed || front::was_killed() || (is_end && has_ended) {
                        return Ok(Ended::Command(end_all(&mut processes, self.grace).await));
                    }
                    processes.send(signal);
                }
                Some(()) = OptionFuture::from(name_remaining_at.map(sleep_until)) => {
                    name_remaining_at = None;
                    let names = names(&processes.all());
                    if !names.is_empty() {
                        note(&format!("the command has ended; waiting for its other processes: {names} (see --leave-running)"));
                    }
                }
            }
        }
    }

    /// The result of `lock` and `elect`. `checked` says whether the hold was lost before its release.
    pub fn result(
        &self,
        ended: Ended,
        checked: quorate::Result<()>,
        released: quorate::Result<()>,
    ) -> Result<(), Failure> {
        match ended {
            Ended::Lost => {
                let text = checked.err().map_or_else(|| "it is lost".to_owned(), |error| error.to_string());
                let consequence = if self.is_empty() { "" } else { "; the command was ended" };
                Err(Failure::Lost(format!("{text}{consequence}")))
            }
            Ended::Signal(signal) => Err(ended_by(signal)),
            Ended::Command(status) => match released {
                // The hold was lost while the command still ran, so another client may have held it at the same time.
                Err(error) if error.kind() == ErrorKind::Reacquire => Err(Failure::Lost(error.to_string())),
                _ => result_of(status),
            },
        }
    }
}

/// Starts a long-running command. In a terminal it stays in the shell's job. This process leaves the job.
fn start_in_front(command: Command, in_terminal: bool) -> Result<Processes, Failure> {
    let program = command.get_program().to_owned();
    let start = || {
        let processes = Processes::start(command, !in_terminal)?;
        // From now on the terminal sends its signals only to the command.
        setpgid(None, None)?;
        Ok(processes)
    };
    start().map_err(|error| {
        let failure = unstartable(&program, &error);
        note(&failure.text);
        Failure::Command(failure.code)
    })
}

/// Ends all processes of a command. Returns the status of the command itself.
async fn end_all(processes: &mut Processes, grace: Duration) -> ExitStatus {
    let left = processes.make_end(grace).await;
    if !left.is_empty() {
        note(&format!("these processes of the command cannot be killed: {}", names(&left)));
    }
    processes.status().unwrap_or_else(|| ExitStatus::from_raw(Signal::KILL.as_raw()))
}

fn names(processes: &[Process]) -> String {
    let names: Vec<String> = processes.iter().map(|each| format!("{} ({})", each.name, each.id.as_raw_pid())).collect();
    names.join(", ")
}

fn unstartable(program: &OsStr, error: &std::io::Error) -> HookFailure {
    let code = if error.kind() == std::io::ErrorKind::NotFound { NOT_FOUND } else { NOT_STARTABLE };
    HookFailure { text: format!("cannot start {}: {error}", program.display()), code }
}

/// The exit code of the command, as a shell would return it.
pub fn result_of(status: ExitStatus) -> Result<(), Failure> {
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(Failure::Command(u8::try_from(code).unwrap_or(u8::MAX))),
        (None, Some(signal)) => Err(Failure::Command(code_of_signal(signal))),
        (None, None) => Err(Failure::Failed(format!("the command ended with {status}"))),
    }
}

fn code_of_signal(signal: i32) -> u8 {
    BY_SIGNAL.saturating_add(u8::try_from(signal).unwrap_or_default())
}

/// Converts bytes for an environment variable, which cannot hold a zero byte: the rest is cut off.
pub fn environment_value(bytes: &[u8]) -> OsString {
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    OsStr::from_bytes(&bytes[..end]).to_owned()
}

/// The owner of a lock if the user names none: `host:pid`.
pub fn default_owner() -> String {
    format!("{}:{}", quorate_base::platform::host_name(), front::visible_pid().as_raw_pid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_ends_at_a_zero_byte() {
        assert_eq!(environment_value(b"jobs/\xff"), OsStr::from_bytes(b"jobs/\xff"));
        assert_eq!(environment_value(b"jobs\0more"), OsStr::new("jobs"));
    }

    #[test]
    fn the_exit_code_is_that_of_a_shell() {
        let code = |raw| result_of(ExitStatus::from_raw(raw)).err().map(|failure| failure.exit_code());
        assert_eq!(code(0), None);
        assert_eq!(code(3 << 8), Some(3));
        assert_eq!(code(9), Some(137));
        assert_eq!(ended_by(Signal::INT).exit_code(), 130);
        assert_eq!(ended_by(Signal::TERM).exit_code(), 143);
    }
}
