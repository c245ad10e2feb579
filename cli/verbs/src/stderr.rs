//! Writes messages of all commands, and the log of `serve`, to stderr.
//!
//! Invariants:
//! - If text cannot be written, it is lost and the program goes on. `eprintln!` would panic, for example on a full disk.
//! - After [`write_in_background`], no caller waits for the reader of stderr. Otherwise a full pipe would stop a member,
//!   or the holder of a lock.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_base::telemetry::log_queue::{self, LogQueue};

/// The queue, and how long [`flush`] waits for it.
static QUEUE: OnceLock<(Arc<LogQueue>, Duration)> = OnceLock::new();

/// Prints text to stderr and ignores failures.
pub fn print(text: fmt::Arguments<'_>) {
    // `write` below never fails.
    let _ = LogWriter.write(text.to_string().as_bytes());
}

/// Starts a thread that writes to stderr, so that no caller has to wait. Panic messages also go through this thread.
/// At its end, the process waits at most `patience` for the reader.
pub fn write_in_background(patience: Duration) -> io::Result<()> {
    // This fails only in a second call.
    let _ = QUEUE.set((log_queue::stderr()?, patience));
    std::panic::set_hook(Box::new(report_panic));
    Ok(())
}

/// Waits until all text is written, because the process is about to end.
pub fn flush() {
    if let Some((queue, patience)) = QUEUE.get() {
        queue.flush_within(*patience);
    }
}

/// Writes the message before it returns, because the process may abort after a panic.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    print(format_args!("thread {:?} {panic}\n", thread.name().unwrap_or("without a name")));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print(format_args!("{backtrace}\n"));
    }
    flush();
}

/// Stderr for `tracing`: writing to it never fails.
#[derive(Debug, Clone, Copy)]
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        match QUEUE.get() {
            Some((queue, _)) => queue.add(text),
            None => drop(io::stderr().lock().write_all(text)),
        }
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
