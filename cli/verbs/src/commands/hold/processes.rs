//! A command with all processes that it started, directly or indirectly, in any session and process group.
//!
//! Invariants:
//! - When the parent of such a process ends, this process becomes the parent. So none of them gets lost.
//! - This process starts no other children while the command runs. Processes of earlier commands are left alone.

use std::collections::HashMap;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, set_child_subreaper, wait};
use tokio::signal::unix::{Signal as Incoming, SignalKind, signal};
use tokio::time::{Instant, timeout};

use crate::signals::ignores;

/// Killed processes may take this long to end. Processes of another user cannot be killed.
const VANISH_WITHIN: Duration = Duration::from_secs(5);
/// The pause between two rounds of SIGKILL. During a round, the command may start further processes.
const KILL_EVERY: Duration = Duration::from_millis(50);

pub struct Processes {
    main: Pid,
    /// Whether the command has its own process group.
    grouped: bool,
    /// The processes that earlier commands have left.
    spared: Vec<Pid>,
    status: Option<ExitStatus>,
    children: Incoming,
}

impl Processes {
    /// Starts `command`. With `grouped` it gets a process group of its own.
    pub fn start(mut command: Command, grouped: bool) -> std::io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        let children = signal(SignalKind::child())?;
        // The search in /proc is slow, and this call fails if there are no children.
        let spared = if wait(WaitOptions::NOHANG).is_ok() { below(getpid()) } else { Vec::new() };
        let spared = spared.into_iter().map(|process| process.id).collect();
        if grouped {
            command.process_group(0);
        }
        let main = Pid::from_child(&command.spawn()?);
        Ok(Self { main, grouped, spared, status: None, children })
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
    pub fn send(&self, signal: Signal) {
        // Errors are ignored, because a process may have ended.
        if self.grouped {
            let _ = kill_process_group(self.main, signal);
        }
        let session = Process::of(getpid()).map_or(0, |this| this.session);
        for process in self.all() {
            if !self.grouped || process.group != self.main.as_raw_pid() {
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
                _ => self.children.recv().await,
            };
        }
    }

    /// Sends SIGTERM to all processes, and SIGKILL after `grace`. Returns processes that could not be killed.
    pub async fn make_end(&mut self, grace: Duration) -> Vec<Process> {
        self.send(Signal::TERM);
        // Interactive shells ignore SIGTERM. After SIGHUP they end and return the terminal to their parent.
        for process in self.all().iter().filter(|process| ignores(process.id, Signal::TERM)) {
            let _ = kill_process(process.id, Signal::HUP);
        }
        // A stopped process must continue before it can handle the other signals.
        self.send(Signal::CONT);
        if timeout(grace, self.ended(true)).await.is_ok() {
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

    fn all(&self) -> Vec<Process> {
        below_except(getpid(), &self.spared)
    }

    /// Collects the status of ended processes. Returns whether any process still runs.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if id == self.main => self.status = Some(ExitStatus::from_raw(status.as_raw())),
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return self.spared.is_empty() || !self.all().is_empty(),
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

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    pub id: Pid,
    /// The name of the program. The kernel keeps only its first 15 bytes.
    pub name: String,
    parent: i32,
    /// The group and the session are 0 if their leader is outside this PID namespace, or if no process has begun one.
    pub group: i32,
    pub session: i32,
}

impl Process {
    /// `None` if the process has ended.
    pub fn of(id: Pid) -> Option<Self> {
        // The name of a process may be any bytes.
        let stat = std::fs::read(format!("/proc/{}/stat", id.as_raw_pid())).ok()?;
        parse(&String::from_utf8_lossy(&stat))
    }
}

/// All processes that descend from `root`.
pub fn below(root: Pid) -> Vec<Process> {
    below_except(root, &[])
}

/// Leaves out the processes of `spared`, and all that descend from them.
fn below_except(root: Pid, spared: &[Pid]) -> Vec<Process> {
    let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        // Some entries are not processes.
        let id = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
        if let Some(process) = id.filter(|id| !spared.contains(id)).and_then(Process::of) {
            children.entry(process.parent).or_default().push(process);
        }
    }
    let mut found = children.remove(&root.as_raw_pid()).unwrap_or_default();
    let mut next = 0;
    while let Some(process) = found.get(next) {
        let more = children.remove(&process.id.as_raw_pid());
        found.extend(more.into_iter().flatten());
        next += 1;
    }
    found
}

/// Parses `4711 (name) S 1 4711 4711 …`: id, name, state, parent, process group, session. The name may have spaces and
/// parentheses.
fn parse(stat: &str) -> Option<Process> {
    let (id, rest) = stat.split_once(" (")?;
    let (name, rest) = rest.rsplit_once(") ")?;
    let mut numbers = rest.split(' ').skip(1).map_while(|field| field.parse().ok());
    let (parent, group, session) = (numbers.next()?, numbers.next()?, numbers.next()?);
    Some(Process { id: Pid::from_raw(id.parse().ok()?)?, name: name.to_owned(), parent, group, session })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_read_whatever_its_name_is() {
        let process = parse("12 (a) S 1) S 7 9 9 0 -1").unwrap();
        assert_eq!((process.id.as_raw_pid(), process.name.as_str()), (12, "a) S 1"));
        assert_eq!((process.parent, process.group, process.session), (7, 9, 9));
        assert_eq!(parse(""), None);
    }
}
