//! Faults of members: foreign or damaged directories, full and broken disks, torn logs, removed members, and restarts
//! with many keys. Some tests check whole histories of clients while members are killed, paused, cut off or restarted.
//! `QUORATE_SEED=7` repeats a schedule of these.
//!
//! Invariants:
//! - After every fault, all acknowledged writes must exist.

// These tests need `/proc`, many loopback addresses and GNU's tools.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod busy;
mod clients;
mod cluster;
mod consul;
mod cut;
mod disks;
mod dropped;
mod fleet;
mod grey;
mod histories;
mod killed;
mod kubernetes;
mod leader_end;
mod locks;
mod log_disks;
mod many;
mod members;
mod moved;
mod observers;
mod paused;
mod pods;
mod refused;
mod repeated;
mod rolling;
mod tampered;
mod torn;
