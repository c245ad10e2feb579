//! The verbs for history and files.

pub mod diff;
pub mod export;
pub mod import;
pub mod log;
pub mod revert;
pub mod versions;
