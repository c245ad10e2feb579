//! The harness of these tests: members in this process that serve all APIs, alone or as a cluster.
//!
//! Invariants:
//! - Only the direct network belongs to the tests. All other parts of a member are those of the product.
//! - A wait ends with the state that it waits for. Its limit only keeps a test from hanging.

mod cluster;
pub mod etcd;
mod native;
mod net;
pub mod raw_channel;
mod server;

use std::fmt::Debug;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_proto::{ClientId, Key};
use quorate_server::config::{AutoCompaction, Config, Networks};
use quorate_state::command::{Command, Envelope, Owner, Principal, Put, RequestId};
use quorate_state::versions::STATE_VERSION;
use quorate_tests::wait::{PATIENCE, until};
use tokio::time::Instant;

pub use cluster::TestCluster;
pub use native::{WatchStream, answered_in_time, detail, with_timeout};
pub use net::{member_id, node};
pub use server::TestServer;

/// How a cluster differs from the usual one.
pub struct Options {
    pub members: u64,
    /// Members use their peer ports and bootstrap, and raise the state version themselves. Otherwise they call each
    /// other directly, over a network that can be cut.
    pub over_sockets: bool,
    /// The settings of all members, except names, folders and addresses. [`TestCluster::config`] changes those of one.
    pub config: Config,
    pub snapshots: SnapshotRules,
    /// The start waits until this state version is in force at all members.
    pub state_version: Option<u32>,
}

impl Default for Options {
    fn default() -> Self {
        let (config, snapshots) = (test_config(), SnapshotRules::default());
        Self { members: 3, over_sockets: false, config, snapshots, state_version: Some(STATE_VERSION) }
    }
}

impl Options {
    pub fn sockets(members: u64) -> Self {
        Self { members, over_sockets: true, ..Self::default() }
    }
}

/// A small member that compacts nothing by itself. Its health checks reach only the tests' own listeners.
pub fn test_config() -> Config {
    Config {
        auto_compaction: AutoCompaction { age: None, revisions: None },
        check_networks: Networks(vec!["127.0.0.0/8".parse().unwrap()]),
        cache_bytes: 16 << 20,
        disk_reserve_bytes: 1 << 20,
        door_threads: 2,
        ..Config::default()
    }
}

/// Takes a snapshot after this many log entries, and then keeps little of the log.
pub fn snapshots_every(every_entries: u64) -> SnapshotRules {
    let interval = Duration::from_millis(20);
    SnapshotRules { every_entries, keep_entries: 5, keep_bytes: 1, interval, ..SnapshotRules::default() }
}

/// Takes snapshots and purges the log very often.
pub fn frequent_snapshots() -> SnapshotRules {
    SnapshotRules { every_bytes: 64 << 10, keep_bytes: 0, keep_entries: 1, ..snapshots_every(50) }
}

/// The deadline of a call that must succeed.
pub fn soon() -> Instant {
    Instant::now() + PATIENCE
}

/// The deadline of a call that must fail.
pub fn within(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

/// Waits until `look` returns the wanted value.
pub async fn until_equal<T: PartialEq + Debug>(what: &str, mut look: impl FnMut() -> T, wanted: T) {
    until(what, || ready(Some(look()).filter(|seen| *seen != wanted).map_or(Ok(()), Err))).await;
}

pub async fn until_true(what: &str, look: impl FnMut() -> bool) {
    until_equal(what, look, true).await;
}

pub fn put(key: &str, value: &str, request: Option<RequestId>) -> Envelope {
    let put = Put::new(Key::new(key.to_owned()).unwrap(), Bytes::from(value.to_owned()), Owner::None);
    Envelope { request, ..without_request_id(Command::Put(put)) }
}

pub fn without_request_id(command: Command) -> Envelope {
    Envelope::new(None, Principal::default(), command)
}

/// The id of a request whose client has acknowledged no answer yet.
pub fn request(client: u64, sequence: u64) -> RequestId {
    RequestId { client: ClientId::new(client).unwrap(), sequence, lowest_unacknowledged: 1, seen_index: 0 }
}
