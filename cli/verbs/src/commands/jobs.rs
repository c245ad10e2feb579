//! The verbs for services, locks and configuration.

pub mod lock;
pub mod service;
pub mod watch;
