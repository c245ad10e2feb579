//! The verbs for programs.

pub mod elect;
pub mod exec;
pub mod host;
pub mod lease;
pub mod once;
pub mod render;
pub mod wait;
