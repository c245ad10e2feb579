//! The clusters that the drivers use, with the keys that `bench/drivers.md` promises.
//!
//! Invariants:
//! - All systems have the same keys, with values of the same length.

use std::net::SocketAddrV4;

use bytes::Bytes;

use crate::cluster::{Cluster, Member, Paths, System};
use crate::failure::{Result, wrong};
use crate::fill::FILL_ROUND;
use crate::keys::{Values, random};
use crate::load::with_timeout;
use crate::plan::{CACHED_KEYS, FILL_TXN_KEYS, KEYS, Plan};
use crate::stage::Subject;
use crate::wire::Connection;
use crate::works::progress;
use crate::zookeeper::{self, session::Session};

pub const SERVICE: &str = "orders";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Server {
    Quorate,
    /// An earlier program of Quorate.
    Earlier,
    Etcd,
    ZooKeeper,
}

impl Server {
    pub fn subject(self) -> Subject {
        if self == Self::Quorate { Subject::QuorateNative } else { Subject::Peer }
    }

    pub fn address_of(self, member: &Member) -> SocketAddrV4 {
        if self == Self::ZooKeeper { member.zookeeper_address() } else { member.client_address() }
    }
}

/// Each running cluster, with the index of its leader.
#[derive(Default)]
pub struct Clusters(Vec<(Server, Cluster, usize)>);

impl Clusters {
    /// Does nothing if the cluster runs already.
    pub async fn start(&mut self, server: Server, paths: &Paths, plan: &Plan) -> Result<()> {
        if self.get(server).is_ok() {
            return Ok(());
        }
        progress(&format!("start of {server:?}"));
        let mut cluster = if server == Server::ZooKeeper {
            zookeeper::warm_cluster(paths, plan).await?
        } else {
            Cluster::start(server.subject(), [System::Peer, System::Quorate], paths, None).await?
        };
        let leader = cluster.wait_for_leader().await?;
        let address = server.address_of(&cluster.members()[leader]);
        if server == Server::ZooKeeper {
            fill_nodes(address).await?;
        } else {
            fill_keys(address, plan).await?;
        }
        cluster.wait_until_idle().await?;
        self.0.push((server, cluster, leader));
        Ok(())
    }

    pub fn get(&self, server: Server) -> Result<(&Cluster, usize)> {
        let found = self.0.iter().find(|(running, ..)| *running == server);
        found.map_or_else(|| wrong(format!("{server:?} does not run")), |(_, cluster, leader)| Ok((cluster, *leader)))
    }
}

/// The subtree with this number of keys.
pub fn cache_path(keys: u64) -> String {
    format!("/bench/cache-{keys}")
}

pub fn key_path(number: u64) -> String {
    format!("/bench/keys/{number}")
}

/// All keys with their values, in groups that fit into a transaction.
fn transactions() -> Vec<Vec<(String, Bytes)>> {
    let cached = CACHED_KEYS.into_iter().flat_map(|keys| (0..keys).map(move |n| format!("{}/{n}", cache_path(keys))));
    let all = (0..KEYS).map(key_path).chain(cached).chain(["/bench/started".to_owned()]);
    let mut values = Values::new(&mut random(FILL_ROUND, 0));
    let pairs: Vec<_> = all.map(|key| (key, values.fresh())).collect();
    pairs.chunks(usize::try_from(FILL_TXN_KEYS).unwrap_or(1)).map(<[_]>::to_vec).collect()
}

async fn fill_keys(member: SocketAddrV4, plan: &Plan) -> Result<()> {
    let connection = Connection::open(Subject::Peer, member, None).await?;
    // Each pass writes twice as many keys as a pass of the run-in.
    for _ in 0..=plan.run_in / 2 {
        for pairs in transactions() {
            let pairs = pairs.into_iter().map(|(key, value)| (key.into(), value)).collect();
            with_timeout(connection.fill(pairs)).await?;
        }
    }
    Ok(())
}

async fn fill_nodes(member: SocketAddrV4) -> Result<()> {
    let mut session = Session::new(member);
    let parents = ["/bench/locks".to_owned(), "/bench/services".to_owned(), format!("/bench/services/{SERVICE}")];
    let parents = parents.into_iter().chain(CACHED_KEYS.map(cache_path));
    with_timeout(session.create(parents.map(|parent| (parent, Bytes::new())))).await?;
    for pairs in transactions() {
        with_timeout(session.create(pairs.into_iter())).await?;
    }
    with_timeout(session.close()).await
}
