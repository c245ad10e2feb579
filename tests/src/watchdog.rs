//! Ends the process if a part of it does not end in time. A task that spins blocks all other deadlines.
//!
//! Invariants:
//! - The limit is in real time and far above the normal duration on any machine.
//! - The watchdog kills the child processes, too.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use crate::process;

/// The watched part has time while this value exists.
pub struct Watchdog {
    _done: Sender<()>,
}

impl Watchdog {
    /// Starts to watch a part of the program, which must take much less than `longest`.
    pub fn begin(watched: String, longest: Duration) -> Self {
        let (done, ended) = mpsc::channel();
        std::thread::spawn(move || {
            if ended.recv_timeout(longest) == Err(RecvTimeoutError::Timeout) {
                eprintln!("{watched} has not come to its end in {longest:?}: something in it goes round and round");
                process::kill_children();
                // An ordinary exit could wait for the task that spins.
                std::process::abort();
            }
        });
        Self { _done: done }
    }
}
