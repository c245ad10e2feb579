//! The verbs for the shell.

pub mod at;
