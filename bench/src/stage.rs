//! The set-up of a measurement: one cluster of each measured system, and the clients that drive them.
//!
//! Invariants:
//! - Each client has the same number of connections to every member. The kernel's table of connections confirms it.
//! - Before the first measurement, both clusters have the same keys, with values of the same length.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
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
    /// With `--earlier`, it is the earlier Quorate.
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
    /// etcd and Quorate, or Quorate without and with TLS and users. A system without a subject has no cluster.
    clusters: Vec<Cluster>,
    /// One for each subject, etcd's first.
    pub pools: Vec<Pool>,
}

impl Subject {
    pub const ALL: [Self; 3] = [Self::Peer, Self::QuorateSameClient, Self::QuorateNative];
    pub const SAME_CLIENT: [Self; 2] = [Self::Peer, Self::QuorateSameClient];

    pub fn shares_cluster_with(self, other: Self) -> bool {
        (self == Self::Peer) == (other == Self::Peer)
    }
}

impl Stage {
    /// Starts the clusters of the subjects, fills them with `keys` keys, and opens the pools. `run_in` is explained in
    /// [`Plan`](crate::plan::Plan).
    pub async fn open(
        paths: &Paths,
        subjects: &[Subject],
        keys: u64,
        run_in: usize,
        round_trip: Option<Duration>,
    ) -> Result<Self> {
        let systems =
            if paths.peer.is_some() { [System::Peer, System::Quorate] } else { [System::Quorate, System::Secured] };
        let mut stage = Self { clusters: Vec::new(), pools: Vec::new() };
        for subject in [Subject::Peer, Subject::QuorateNative] {
            if !subjects.iter().any(|measured| measured.shares_cluster_with(subject)) {
                continue;
            }
            stage.clusters.push(Cluster::start(subject, systems, paths, round_trip).await?);
            let connections = stage.connect(subject).await?;
            fill::fill(&connections, 0..keys).await?;
            for _ in 0..run_in {
                fill::fill(&connections, 0..KEYS).await?;
            }
        }
        for &subject in subjects {
            let pool = stage.pool(subject).await?;
            stage.pools.push(pool);
        }
        for cluster in &stage.clusters {
            cluster.wait_until_idle().await?;
        }
        Ok(stage)
    }

    /// Opens a stage with the keys that most works use.
    pub async fn usual(paths: &Paths, subjects: &[Subject], run_in: usize) -> Result<Self> {
        Self::open(paths, subjects, KEYS + UNTOUCHED_KEYS, run_in, None).await
    }

    pub fn cluster(&self, subject: Subject) -> &Cluster {
        &self.clusters[self.index_of(subject)]
    }

    pub fn cluster_mut(&mut self, subject: Subject) -> &mut Cluster {
        let index = self.index_of(subject);
        &mut self.clusters[index]
    }

    fn index_of(&self, subject: Subject) -> usize {
        if subject == Subject::Peer { 0 } else { self.clusters.len() - 1 }
    }

    /// The pool that prepares data for `pool`: that of Quorate's own client if it is there, because it writes faster.
    pub fn writer_for<'a>(&'a self, pool: &'a Pool) -> &'a Pool {
        self.pools.iter().rfind(|other| other.subject.shares_cluster_with(pool.subject)).unwrap_or(pool)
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

    /// The Raft term of the cluster of each pool.
    pub async fn terms(&self) -> Result<Vec<u64>> {
        try_join_all(self.pools.iter().map(|pool| self.cluster(pool.subject).term())).await
    }
}
