//! A command with all processes that it started, directly or indirectly, in any session and process group.
//!
//! Invariants:
//! - On Linux, none of these processes gets lost. `descendants.rs` says which ones other systems find.
//! - This process starts no other children while the command runs. Processes of earlier commands are left alone.

use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, wait};
use tokio::signal::unix::{Signal as Incoming, SignalKind, signal};
use tokio::time::{Instant, timeout};

use super::descendants::Descendants;
use super::front;
use crate::platform::{Process, platform};

/// Killed processes may take this long to end. Processes of another user cannot be killed.
const VANISH_WITHIN: Duration = Duration::from_secs(5);
/// The pause between two rounds of SIGKILL. During a round, the command may start further processes.
const KILL_EVERY: Duration = Duration::from_millis(50);
/// A system that does not hand over orphans is searched this often.
const SEARCH_EVERY: Duration = Duration::from_millis(500);

pub struct Processes {
    main: Pid,
    /// Whether the command has its own process group.
    grouped: bool,
    descendants: Descendants,
    status: Option<ExitStatus>,
    children: Incoming,
}

impl Processes {
    /// Starts `command`. With `grouped` it gets a process group of its own.
    pub fn start(mut command: Command, grouped: bool) -> std::io::Result<Self> {
        let mut descendants = Descendants::track()?;
        let children = signal(SignalKind::child())?;
        // A search is slow, and this call fails if there are no children.
        if wait(WaitOptions::NOHANG).is_ok() {
            descendants.spare_present();
        }
        if grouped {
            command.process_group(0);
        }
        let main = Pid::from_child(&command.spawn()?);
        if grouped {
            descendants.add_group(main);
        }
        Ok(Self { main, grouped, descendants, status: None, children })
    }

    /// The status of the command itself, if it has ended.
    pub fn status(&self) -> Option<ExitStatus> {
        self.status
    }

    /// Sends `signal` to the command itself.
    pub fn send_to_main(&self, signal: Signal) {
        if self.status.is_none() {
            // This fails if the process belongs to another user.
            let _ = kill_process(self.main, signal);
        }
    }

    /// Sends `signal` to all processes.
    pub fn send(&mut self, signal: Signal) {
        // Without adoption, the signal would hide the children of each process that it ends.
        let found = (!self.descendants.are_adopted() || self.status.is_some()).then(|| self.all());
        // After the command and its group have ended, their id may belong to a stranger.
        let is_in_group = |process: &Process| process.group == self.main.as_raw_pid();
        let has_group = self.grouped && (self.status.is_none() || found.iter().flatten().any(is_in_group));
        // Errors are ignored, because a process may have ended.
        if has_group {
            let _ = kill_process_group(self.main, signal);
        }
        let session = platform().process(getpid()).map_or(0, |this| this.session);
        for process in found.unwrap_or_else(|| self.all()) {
            if !has_group || process.group != self.main.as_raw_pid() {
                // In a session without a shell, the kernel ignores SIGTSTP.
                let ignores_stop = signal == Signal::TSTP && process.session != session;
                let _ = kill_process(process.id, if ignores_stop { Signal::STOP } else { signal });
            }
        }
    }

    /// Waits until the command has ended, or with `all` until every process has. Returns the status of the command itself.
    /// Safe to cancel.
    pub async fn ended(&mut self, all: bool) -> ExitStatus {
        loop {
            let is_running = self.reap();
            match self.status {
                Some(status) if !is_running || !all => return status,
                _ if self.descendants.are_adopted() => drop(self.children.recv().await),
                _ => drop(timeout(SEARCH_EVERY, self.children.recv()).await),
            }
        }
    }

    /// Sends SIGTERM to all processes, and SIGKILL after `grace`. Returns processes that could not be killed.
    pub async fn make_end(&mut self, grace: Duration) -> Vec<Process> {
        // The search for processes counts too, because the next holder waits only for `grace`.
        let began = Instant::now();
        self.send(Signal::TERM);
        // Interactive shells ignore SIGTERM. After SIGHUP they end and return the terminal to their parent.
        for process in self.all().iter().filter(|process| platform().ignores(process.id, Signal::TERM)) {
            let _ = kill_process(process.id, Signal::HUP);
        }
        // A stopped process must continue before it can handle the other signals.
        self.send(Signal::CONT);
        if timeout(grace.saturating_sub(began.elapsed()), self.ended(true)).await.is_ok() {
            return Vec::new();
        }
        let deadline = Instant::now() + VANISH_WITHIN;
        while Instant::now() < deadline {
            self.send(Signal::KILL);
            if timeout(KILL_EVERY, self.ended(true)).await.is_ok() {
                return Vec::new();
            }
        }
        self.all()
    }

    pub fn all(&mut self) -> Vec<Process> {
        self.descendants.find()
    }

    /// Collects the status of ended processes. Returns whether any process still runs.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if id == self.main => self.status = Some(ExitStatus::from_raw(status.as_raw())),
                Ok(Some(_)) | Err(Errno::INTR) => {}
                _ if !self.descendants.are_adopted() => {
                    front::ask_to_search();
                    return self.descendants.is_any_left();
                }
                Ok(None) => return !self.descendants.has_spared() || !self.all().is_empty(),
                Err(_) => return false,
            }
        }
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        if self.status.is_none() {
            self.send(Signal::KILL);
        }
    }
}
