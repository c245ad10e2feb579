//! Notices that clients of ZooKeeper read instances as nodes. Curator's discovery does so below `/services`, and hands out
//! each instance whatever its health is.
//!
//! Invariants:
//! - Only a document with `health` counts. The cluster writes that field, and Curator does not.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::Key;
use quorate_services::Document;
use quorate_services::names::ROOT;
use tokio::time::Instant;

use crate::Member;

/// The alarm lasts this long after a read. Curator reads an instance again only when it changes.
const ALARM_DURATION: Duration = Duration::from_hours(1);

/// When an instance was last read as a node.
#[derive(Default)]
pub(crate) struct InstanceReadAsNode(Mutex<Option<Instant>>);

impl Member {
    /// A client of ZooKeeper has read the data of this key.
    pub fn note_node_read(&self, key: &Key, data: &[u8]) {
        let is_below = key.as_bytes().strip_prefix(ROOT.as_bytes()).is_some_and(|rest| rest.starts_with(b"/"));
        if is_below && Document::read(data).is_ok_and(|document| document.health.is_some()) {
            *self.node_readers.0.lock() = Some(Instant::now());
        }
    }
}

impl InstanceReadAsNode {
    pub(crate) fn alarm(&self) -> Option<String> {
        let text = "a client of the ZooKeeper port has read an instance of Quorate's discovery within the last hour; \
            Curator hands out such instances even if they are critical. Set zookeeper-root, such as to /zk, or give \
            Curator another base path than /services";
        self.0.lock().filter(|at| at.elapsed() < ALARM_DURATION).map(|_| text.to_owned())
    }
}
