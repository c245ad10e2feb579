//! The errors that end a run.
//!
//! Invariants:
//! - A work that returns an error has no figures, and ends the run. Each step of the work `fleet` counts as a work.

use std::fmt::Display;

/// What failed, or an unexpected answer or state that makes the measurement invalid.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub String);

pub type Result<T> = std::result::Result<T, Failure>;

/// Adds the failed action to an I/O error.
pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Failure {
    let what = what.into();
    move |error| Failure(format!("{what}: {error}"))
}

/// Adds the name of the call to its error.
pub fn call<E: Display>(call: &'static str) -> impl FnOnce(E) -> Failure {
    move |error| Failure(format!("{call} failed: {error}"))
}

pub fn wrong<T>(message: impl Into<String>) -> Result<T> {
    Err(Failure(message.into()))
}
