//! Clusters of three members that serve all APIs, over a network that can be cut.
//!
//! Invariants:
//! - The directory of the members is deleted after they have ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::store::snapshotter::SnapshotRules;
use tokio::time::{sleep, timeout};

use super::{ServerSetup, TestServer};
use crate::harness::net::Net;
use crate::support::{member_id, node};

/// A cluster of the members 1, 2 and 3.
pub struct TestCluster {
    pub members: BTreeMap<u64, TestServer>,
    pub net: Arc<Net>,
    dir: tempfile::TempDir,
}

impl TestCluster {
    /// Starts a cluster and waits for its leader.
    pub async fn start() -> Self {
        Self::with_rules(SnapshotRules::default()).await
    }

    /// Starts a cluster with these rules for snapshots.
    pub async fn with_rules(snapshot_rules: SnapshotRules) -> Self {
        quorate_tests::turn::for_members(3);
        let (dir, net) = (tempfile::tempdir().unwrap(), Net::new());
        let mut members = BTreeMap::new();
        for id in 1..=3 {
            let start = ServerSetup { snapshot_rules, ..ServerSetup::new(id, &dir.path().join(id.to_string()), &net) };
            members.insert(id, start.run().await);
        }
        let nodes = (1..=3).map(|id| (member_id(id), node(id))).collect();
        members[&1].consensus.initialise(nodes).await.unwrap();
        let cluster = Self { members, net, dir };
        cluster.leader().await;
        cluster
    }

    /// Waits for a leader.
    pub async fn leader(&self) -> u64 {
        self.leader_among(&self.members.keys().copied().collect::<Vec<_>>()).await
    }

    /// Waits until one of these members leads.
    pub async fn leader_among(&self, ids: &[u64]) -> u64 {
        let find = async {
            loop {
                if let Some(id) = ids.iter().find(|id| self.members[id].is_leader()) {
                    return *id;
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_secs(20), find).await.expect("a member leads")
    }

    /// The other running members.
    pub fn others(&self, id: u64) -> Vec<u64> {
        self.members.keys().copied().filter(|other| *other != id).collect()
    }

    /// Waits for a leader, and returns the two followers.
    pub async fn followers(&self) -> [&TestServer; 2] {
        let others = self.others(self.leader().await);
        [&self.members[&others[0]], &self.members[&others[1]]]
    }

    /// Stops a member for good. It stays in the list of members.
    pub async fn stop_member(&mut self, id: u64) {
        self.net.remove(id);
        self.members.remove(&id).unwrap().stop().await;
    }

    /// Stops a member in an orderly way and starts it again.
    pub async fn restart(&mut self, id: u64) {
        self.stop_member(id).await;
        let start = ServerSetup::new(id, &self.dir.path().join(id.to_string()), &self.net);
        self.members.insert(id, start.run().await);
    }

    pub async fn stop(self) {
        futures::future::join_all(self.members.into_values().map(TestServer::stop)).await;
    }
}
