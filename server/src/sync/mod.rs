//! Channels that replace those of tokio where a simulated run must be repeatable.

pub mod latest;
