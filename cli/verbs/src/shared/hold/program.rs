//! Runs the program of `quorate exec`, which is started again after a change.
//!
//! Invariants:
//! - No process of a run outlives it, so two runs never overlap.
//! - After a signal that asks for the end, the program is not started again.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use futures::{FutureExt as _, Stream, StreamExt as _};
use rustix::process::Signal;
use tokio::time::timeout;

use super::processes::Processes;
use super::{HARMLESS, end_all, ended_by, front, names, result_of, start_in_front};
use crate::failure::Failure;
use crate::output::note;
use crate::platform::Process;
use crate::signals::{self, Signals};

/// A signal to a whole group can end the program before it reaches this process. It may lag by this time.
const SIGNAL_LAG: Duration = Duration::from_millis(200);

pub struct Program {
    signals: Signals,
    grace: Duration,
    /// The signal for a change. Without one, a change ends the run.
    on_change: Option<Signal>,
    /// A signal has asked this process to end.
    pub is_ending: bool,
}

impl Program {
    pub fn new(grace: Duration, on_change: Option<Signal>) -> Result<Self, Failure> {
        let signals = Signals::listen(&[&signals::ending(), HARMLESS, &[front::INTERRUPTED]].concat())?;
        // A terminal stops a whole job with these. The handlers stay after the drop, so this process is not stopped.
        drop(Signals::listen(&[Signal::TTIN, Signal::TTOU])?);
        Ok(Self { signals, grace, on_change, is_ending: false })
    }

    /// Runs the program until it ends, which gives `None` or its exit code, or until a change ends it.
    ///
    /// If the program ends by itself, `on_fault` learns how, before its other processes get their grace.
    pub async fn run<T>(
        &mut self,
        command: Command,
        changes: &mut (impl Stream<Item = T> + Unpin),
        on_fault: Option<impl Fn(&str)>,
    ) -> Result<Option<T>, Failure> {
        while let Some(signal) = self.signals.next().now_or_never() {
            if is_end(signal) || (signal == Signal::HUP && self.signals.is_terminal_closed()) {
                self.is_ending = true;
                return Err(ended_by(signal));
            }
        }
        let mut processes = start_in_front(command, self.signals.in_terminal).inspect_err(|_| {
            if let Some(on_fault) = &on_fault {
                on_fault("the program cannot be started");
            }
        })?;
        let mut received = Vec::new();
        let change = loop {
            tokio::select! {
                biased;
                status = processes.ended(false) => {
                    if let Some(on_fault) = &on_fault {
                        self.is_ending = self.was_signalled(status, &received).await;
                        if !self.is_ending {
                            on_fault(&fault_of(status));
                        }
                    }
                    note_remaining(&processes.all());
                    break None;
                }
                signal = self.signals.next() => {
                    if front::was_killed() || (signal == Signal::HUP && self.signals.is_terminal_closed()) {
                        break None;
                    }
                    self.is_ending |= is_end(signal);
                    if !received.contains(&signal) {
                        received.push(signal);
                    }
                    if signal != front::INTERRUPTED {
                        forward(signal, &mut processes);
                    }
                }
                Some(change) = changes.next(), if !self.is_ending => match self.on_change {
                    Some(signal) => processes.send_to_main(signal),
                    None => break Some(change),
                },
            }
        };
        // Ctrl-C must reach this process until the next run, and that run must be a part of the job.
        front::join_job();
        let status = end_all(&mut processes, self.grace).await;
        if change.is_some() { Ok(change) } else { result_of(status).map(|()| None) }
    }

    /// Whether a signal to this process explains the end of the program. A SIGHUP that the program survived does not.
    async fn was_signalled(&mut self, status: ExitStatus, received: &[Signal]) -> bool {
        let explains =
            |signal: Signal| is_end(signal) || signal == front::INTERRUPTED || status.signal() == Some(signal.as_raw());
        let late = async { while !explains(self.signals.next().await) {} };
        received.iter().copied().any(explains) || timeout(SIGNAL_LAG, late).await.is_ok()
    }
}

fn fault_of(status: ExitStatus) -> String {
    match status.signal() {
        Some(signal) => format!("the program has ended with signal {signal}"),
        None => format!("the program has ended with exit code {}", status.code().unwrap_or_default()),
    }
}

fn is_end(signal: Signal) -> bool {
    matches!(signal, Signal::INT | Signal::QUIT | Signal::TERM)
}

/// Only the program itself gets signals such as SIGHUP, because they would end workers that do not expect them.
fn forward(signal: Signal, processes: &mut Processes) {
    if is_end(signal) || HARMLESS.contains(&signal) { processes.send(signal) } else { processes.send_to_main(signal) }
}

fn note_remaining(remaining: &[Process]) {
    if !remaining.is_empty() {
        note(&format!("the program has ended, so its other processes are ended too: {}", names(remaining)));
    }
}
