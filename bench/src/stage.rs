//! The set-up of a measurement: one cluster of each system, and the clients that drive them.
//!
//! Invariants:
//! - Each client has the same number of connections to every member. The kernel's table of connections confirms it.
//! - Before the first measurement, both clusters have the same keys, with values of the same length.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::cluster::proc::connections_to;
use crate::cluster::{Cluster, Paths, System};
use crate::failure::{Result, wrong};
use crate::fill;
use crate::keys::first_key;
use crate::load::with_timeout;
use crate::plan::{CONNECTIONS_PER_MEMBER, KEYS, MEMBERS, PATIENCE, POLL_INTERVAL, UNTOUCHED_KEYS};
use crate::wire::Connection;

/// A system with one kind of client. Each work measures all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    /// The other system, with the client of its API. In a run with `--secured`, it is Quorate without TLS and users.
    Peer,
    /// Quorate, with the same client.
    #[value(alias = "quorate-etcd-wire")]
    QuorateSameClient,
    /// Quorate with its own client library.
    QuorateNative,
}

/// The connections of one client to one cluster, in the order of the members: 0, 1, 2, 0, 1, 2.
#[derive(Clone)]
pub struct Pool<C = Connection> {
    pub subject: Subject,
    pub connections: Arc<[C]>,
}

pub struct Stage {
    /// etcd and Quorate, or Quorate without and with TLS and users.
    pub clusters: [Cluster; 2],
    /// One for each subject, etcd's first.
    pub pools: Vec<Pool>,
}

impl Subject {
    /// The index of its cluster in [`Stage::clusters`].
    pub fn cluster(self) -> usize {
        usize::from(self != Self::Peer)
    }
}

impl Stage {
    /// Starts both clusters, fills them with `keys` keys, and opens all pools. `run_in` is explained in
    /// [`Plan`](crate::plan::Plan).
    pub async fn open(paths: &Paths, keys: u64, run_in: usize, round_trip: Option<Duration>) -> Result<Self> {
        let systems =
            if paths.peer.is_some() { [System::Peer, System::Quorate] } else { [System::Quorate, System::Secured] };
        let clusters = [
            Cluster::start(systems[0], paths, round_trip).await?,
            Cluster::start(systems[1], paths, round_trip).await?,
        ];
        let mut stage = Self { clusters, pools: Vec::new() };
        for subject in [Subject::Peer, Subject::QuorateNative] {
            let connections = stage.connect(subject).await?;
            fill::fill(&connections, 0..keys).await?;
            for _ in 0..run_in {
                fill::fill(&connections, 0..KEYS).await?;
            }
        }
        for subject in [Subject::Peer, Subject::QuorateSameClient, Subject::QuorateNative] {
            let pool = stage.pool(subject).await?;
            stage.pools.push(pool);
        }
        for cluster in &stage.clusters {
            cluster.wait_until_idle().await?;
        }
        Ok(stage)
    }

    /// Opens a stage with the keys that most works use.
    pub async fn usual(paths: &Paths, run_in: usize) -> Result<Self> {
        Self::open(paths, KEYS + UNTOUCHED_KEYS, run_in, None).await
    }

    pub fn cluster(&self, subject: Subject) -> &Cluster {
        &self.clusters[subject.cluster()]
    }

    pub fn cluster_mut(&mut self, subject: Subject) -> &mut Cluster {
        &mut self.clusters[subject.cluster()]
    }

    async fn connect(&self, subject: Subject) -> Result<Vec<Connection>> {
        let (cluster, mut connections) = (self.cluster(subject), Vec::new());
        for _ in 0..CONNECTIONS_PER_MEMBER {
            for member in cluster.members() {
                connections.push(Connection::open(subject, member.client_address(), cluster.tls.as_ref()).await?);
            }
        }
        Ok(connections)
    }

    /// Opens the connections of a pool, and checks in the kernel's table that every member has the same number.
    async fn pool(&self, subject: Subject) -> Result<Pool> {
        let counts = || -> Result<Vec<usize>> {
            self.cluster(subject).members().iter().map(|member| connections_to(member.client_address())).collect()
        };
        self.wait_for_closed_connections(subject).await?;
        let before = counts()?;
        let connections = self.connect(subject).await?;
        // Quorate's own client connects at its first request.
        for connection in &connections {
            with_timeout(connection.get(first_key(), false)).await?;
        }
        let after = counts()?;
        for i in 0..MEMBERS {
            if after[i] - before[i] != CONNECTIONS_PER_MEMBER {
                let opened = after[i].abs_diff(before[i]);
                return wrong(format!("{subject:?} opened {opened} connections to member {i}"));
            }
        }
        Ok(Pool { subject, connections: connections.into() })
    }

    /// Waits until dropped connections are closed, which is when their number no longer changes.
    async fn wait_for_closed_connections(&self, subject: Subject) -> Result<()> {
        let mut last = usize::MAX;
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let mut now = 0;
            for member in self.cluster(subject).members() {
                now += connections_to(member.client_address())?;
            }
            if now == last {
                return Ok(());
            }
            last = now;
            sleep(POLL_INTERVAL * 5).await;
        }
        wrong(format!("the number of connections to {subject:?} keeps changing"))
    }

    /// The Raft terms of both clusters.
    pub async fn terms(&self) -> Result<[u64; 2]> {
        Ok([self.clusters[0].term().await?, self.clusters[1].term().await?])
    }
}
