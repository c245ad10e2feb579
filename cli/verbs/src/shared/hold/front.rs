//! Splits `quorate lock … -- COMMAND` into two processes, the front and the holder.
//!
//! The shell starts the front, and users see and signal it. The front starts the holder and forwards signals to it. The
//! holder keeps the lock and runs the command. So the lock is kept while the shell's job is stopped (Ctrl-Z). If SIGKILL
//! ends one of the two processes, the other one ends the command. For this reason `exec`, `watch` and `render` split too.
//!
//! Invariants:
//! - The front ends after the holder.
//! - A signal that the terminal sends to its whole foreground is not forwarded, because the command has already received it.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, getpid, getppid, kill_process, setpgid, wait};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;

use super::descendants::Descendants;
use super::{HARMLESS, result_of};
use crate::failure::Failure;
use crate::platform::platform;
use crate::signals;

/// Tells the holder that the terminal has asked the command to end. A process ignores this signal unless it listens.
pub const INTERRUPTED: Signal = Signal::URG;
/// The program name of a holder is this prefix and the process id of its front.
const HOLDER: &str = "quorate-holder-of-";
/// Killed processes may take this long to end.
const VANISH_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Runs `verb`. If it has a command, `verb` runs in the holder, and this process becomes the front.
pub fn in_two_processes(has_command: bool, verb: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    if !has_command {
        return verb();
    }
    let cannot = |error: std::io::Error| Failure::io("cannot start the process that runs the command", &error);
    if let Some(front) = front_pid() {
        // `pkill quorate` must find only the front, which forwards the signal.
        platform().rename(c"holder").map_err(cannot)?;
        platform().end_with(front).map_err(cannot)?;
        return if getppid() == Some(front) { verb() } else { Err(Failure::Interrupted) };
    }
    // If the holder is killed, this process must find the command.
    let mut descendants = Descendants::track().map_err(cannot)?;
    let status = run_holder(&mut descendants).map_err(cannot)?;
    if status.code().is_none() && kill_command(&mut descendants) {
        let text = "the process that supervised the command was killed, so the command was killed too";
        return Err(Failure::Lost(text.to_owned()));
    }
    result_of(status)
}

/// The id of the process that users see: the front, if this is a holder.
pub fn visible_pid() -> Pid {
    front_pid().unwrap_or_else(getpid)
}

/// Whether this is a holder whose front was killed.
pub fn was_killed() -> bool {
    front_pid().is_some_and(|front| getppid() != Some(front))
}

/// Joins the process group of the front, which is the shell's job.
pub fn join_job() {
    if let Some(job) = front_pid().and_then(|front| Pid::from_raw(platform().process(front)?.group)) {
        let _ = setpgid(None, Some(job));
    }
}

/// Makes the front search for the processes of the command, on a system where it cannot adopt them.
pub fn ask_to_search() {
    if let Some(front) = front_pid() {
        // Each process ignores this signal by default. The call fails if the front has ended.
        let _ = kill_process(front, Signal::CHILD);
    }
}

fn front_pid() -> Option<Pid> {
    let name = std::env::args_os().next()?;
    let id = std::str::from_utf8(name.as_bytes()).ok()?.strip_prefix(HOLDER)?;
    Pid::from_raw(id.parse().ok()?)
}

/// Starts the holder, and forwards signals to it until it has ended.
fn run_holder(descendants: &mut Descendants) -> std::io::Result<ExitStatus> {
    let forwarded = [&signals::ending(), HARMLESS, &[Signal::CHILD]].concat();
    // The holder must start before this process handles signals, so that it inherits the ignored ones unchanged.
    let holder = Command::new(platform().own_program()?)
        .arg0(format!("{HOLDER}{}", std::process::id()))
        .args(std::env::args_os().skip(1))
        .spawn()
        .map(|holder| Pid::from_child(&holder))?;
    let mut arriving = SignalsInfo::<WithOrigin>::new(forwarded.iter().map(|signal| signal.as_raw()))?;
    loop {
        // The first process of a container inherits all its orphans.
        while let Some((id, status)) = wait(WaitOptions::NOHANG)? {
            if id == holder {
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
        }
        if !descendants.are_adopted() {
            descendants.find();
        }
        for origin in arriving.wait() {
            if let Some(signal) = Signal::from_named_raw(origin.signal).filter(|signal| *signal != Signal::CHILD) {
                forward(signal, platform().is_from_terminal(&origin), holder);
            }
        }
    }
}

fn forward(signal: Signal, is_from_terminal: bool, holder: Pid) {
    // A terminal sends these two only to some processes of the command.
    if !is_from_terminal || matches!(signal, Signal::HUP | Signal::CONT) {
        // This fails if the holder has ended.
        let _ = kill_process(holder, signal);
    } else if matches!(signal, Signal::INT | Signal::QUIT) {
        let _ = kill_process(holder, INTERRUPTED);
    }
    if signal == Signal::TSTP && is_job_of_shell() {
        let _ = kill_process(getpid(), Signal::STOP);
    }
}

/// Whether the parent is a shell that has made this process a job, and so can continue it.
fn is_job_of_shell() -> bool {
    let both = getppid().and_then(|parent| platform().process(parent)).zip(platform().process(getpid()));
    both.is_some_and(|(parent, this)| parent.session == this.session && parent.group != this.group)
}

/// Kills the command after its holder was killed. Returns false if there was no process left.
fn kill_command(descendants: &mut Descendants) -> bool {
    let mut found = false;
    for _ in 0..VANISH_WITHIN.as_millis() / LOOK_EVERY.as_millis() {
        let (has_children, left) = (wait(WaitOptions::NOHANG).is_ok(), descendants.find());
        if !has_children && left.is_empty() {
            break;
        }
        found = true;
        for process in left {
            // This fails if the process has ended.
            let _ = kill_process(process.id, Signal::KILL);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    found
}
