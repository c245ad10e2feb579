//! One system in the comparison with ZooKeeper: its cluster, its nodes and its sessions.
//!
//! Invariants:
//! - Both systems get the same nodes, through the same requests.
//! - Sessions are spread evenly over the members, and the first is at a follower. So a single caller has the same
//!   distance from the leader in both systems.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::sync::Mutex;

use super::session::Session;
use crate::cluster::{Cluster, Paths, System};
use crate::failure::Result;
use crate::fill::FILL_ROUND;
use crate::keys::{DIRECTORY_KEYS, Values, directory, path, random};
use crate::load::with_timeout;
use crate::plan::{FILL_CALLERS, FILL_TXN_KEYS, KEYS, MEMBERS, SESSIONS_OPENING};
use crate::stage::{Pool, Subject};

/// A session that outlives the rounds of its caller.
pub type PooledSession = Arc<Mutex<Session>>;

pub struct Side {
    pub subject: Subject,
    pub cluster: Cluster,
}

impl Side {
    /// Starts a cluster with [`KEYS`] nodes.
    pub async fn start(subject: Subject, paths: &Paths) -> Result<Self> {
        let systems = [System::ZooKeeper, System::QuorateForZooKeeper];
        let mut side = Self { subject, cluster: Cluster::start(subject, systems, paths, None).await? };
        // A young cluster of Quorate 0.6.0 serves no session before its leader has raised the state version.
        for member in side.cluster.members() {
            let mut session = Session::new(member.zookeeper_address());
            session.repeat(Session::sync).await?;
            with_timeout(session.close()).await?;
        }
        let mut session = Session::new(side.cluster.members()[0].zookeeper_address());
        let parents = ["/bench", "/bench/keys"].map(|parent| (parent.to_owned(), Bytes::new()));
        with_timeout(session.create(parents.into_iter())).await?;
        with_timeout(session.close()).await?;
        side.fill(0..KEYS).await?;
        Ok(side)
    }

    /// Creates the nodes with these numbers, and their parents. The range must consist of whole directories.
    pub async fn fill(&mut self, nodes: Range<u64>) -> Result<()> {
        let pool = self.open(FILL_CALLERS).await?;
        let callers = pool.connections.iter().enumerate().map(async |(caller, session)| {
            let (mut session, mut values) = (session.lock().await, Values::new(&mut random(FILL_ROUND, caller)));
            let directories = nodes.start / DIRECTORY_KEYS..nodes.end / DIRECTORY_KEYS;
            for first in directories.skip(caller).step_by(FILL_CALLERS).map(|number| number * DIRECTORY_KEYS) {
                with_timeout(session.create([(directory(first), Bytes::new())].into_iter())).await?;
                for from in (0..DIRECTORY_KEYS / FILL_TXN_KEYS).map(|multi| first + multi * FILL_TXN_KEYS) {
                    with_timeout(session.create((from..from + FILL_TXN_KEYS).map(|n| (path(n), values.fresh()))))
                        .await?;
                }
            }
            // Callers at the leader finish long before the others, and their idle sessions would expire.
            with_timeout(session.close()).await
        });
        try_join_all(callers).await.map(drop)
    }

    /// Opens one session for each caller. Each session sees all earlier writes.
    pub async fn open(&mut self, callers: usize) -> Result<Pool<PooledSession>> {
        let leader = self.cluster.wait_for_leader().await?;
        let members = self.cluster.members();
        let opening = stream::iter(0..callers).map(async |caller| {
            let mut session = Session::new(members[(leader + 1 + caller) % MEMBERS].zookeeper_address());
            with_timeout(session.sync()).await.map(|()| Arc::new(Mutex::new(session)))
        });
        let sessions: Vec<_> = opening.buffered(SESSIONS_OPENING).try_collect().await?;
        Ok(Pool { subject: self.subject, connections: sessions.into() })
    }
}

/// Closes all sessions, so that their expiry does not disturb a later measurement.
pub async fn close(pool: &Pool<PooledSession>) -> Result<()> {
    let closing = pool.connections.iter().map(async |session| with_timeout(session.lock().await.close()).await);
    try_join_all(closing).await.map(drop)
}
