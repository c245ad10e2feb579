//! Remembers why a reflector or a live set does not follow the cluster.
//!
//! Invariants:
//! - A refusal is logged once until the handle follows again. An outage is not logged here, because the client logs it.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::error::Error;

#[derive(Debug)]
pub(crate) struct Staleness {
    /// The handle in a log line, such as "the service orders".
    pub(crate) name: String,
    cause: Mutex<Option<Error>>,
    is_logged: AtomicBool,
}

impl Staleness {
    pub(crate) fn new(name: String) -> Self {
        Self { name, cause: Mutex::new(None), is_logged: AtomicBool::new(false) }
    }

    pub(crate) fn cause(&self) -> Option<Error> {
        self.cause.lock().clone()
    }

    pub(crate) fn set(&self, cause: Error) {
        if needs_operator(&cause) && !self.is_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!("{} is stale, and the client keeps trying: {cause}", self.name);
        }
        *self.cause.lock() = Some(cause);
    }

    pub(crate) fn clear(&self) {
        self.is_logged.store(false, Ordering::Relaxed);
        *self.cause.lock() = None;
    }
}

fn needs_operator(error: &Error) -> bool {
    match error {
        Error::Tls { .. } => true,
        Error::Compacted { .. } | Error::Deadline { .. } | Error::Closed => false,
        _ => !error.is_temporary(),
    }
}
