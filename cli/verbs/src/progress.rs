//! A progress line for long commands.
//!
//! Invariants:
//! - The line appears only if stderr is a terminal.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// One line on stderr that each update overwrites.
pub struct Progress {
    shown_at: Option<Instant>,
    enabled: bool,
}

impl Progress {
    const EVERY: Duration = Duration::from_millis(100);

    #[expect(clippy::new_without_default, reason = "it looks at the terminal")]
    pub fn new() -> Self {
        Self { shown_at: None, enabled: std::io::stderr().is_terminal() }
    }

    /// Replaces the line by `text`, but at most once in each `EVERY`.
    pub fn show(&mut self, text: impl FnOnce() -> String) {
        if self.enabled && self.shown_at.is_none_or(|shown_at| shown_at.elapsed() >= Self::EVERY) {
            self.shown_at = Some(Instant::now());
            let _ = write!(std::io::stderr(), "\r\x1b[K{}", text());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown_at.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
