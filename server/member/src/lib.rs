//! One member, as every door uses it.
#![deny(clippy::disallowed_macros)]

pub mod access;
pub mod discovery;
pub mod leader;
pub mod locks;
pub mod member;
pub mod port;
pub mod watch;
