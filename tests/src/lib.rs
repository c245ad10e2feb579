//! The harness of the whole-system tests: clusters of real processes on separate loopback addresses.
//!
//! Invariants:
//! - Dropping a value kills its processes and removes its directories, also when a test fails.
//! - Tests wait for a state, not for time to pass. If the state does not come, the test fails and reports the last one.

#![expect(clippy::expect_used, clippy::missing_panics_doc, reason = "a harness of tests: it fails them by panicking")]

pub use quorate_chaos as chaos;
pub use quorate_checkers as checkers;

pub mod address;
pub mod agent;
pub mod certificates;
pub mod cluster;
pub mod consul;
pub mod copy;
pub mod deposed;
pub mod etcd;
pub mod eureka;
pub mod findings;
pub mod foreign;
pub mod jwt;
pub mod kubernetes;
pub mod load;
pub mod netns;
pub mod pauses;
pub mod pods;
pub mod process;
pub mod restart;
pub mod search;
pub mod segments;
pub mod tmpfs;
pub mod turn;
pub mod wait;
pub mod watchdog;
pub mod web;
pub mod zookeeper;
