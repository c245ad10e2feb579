//! A cluster of members with the numbers 1, 2, 3 and so on. `cluster[number]` is a running member.
//!
//! Invariants:
//! - On the direct network, a member's number is also its id. Over sockets, ids are random.
//! - A killed member transfers no leadership, and its connections break at once.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::Index;
use std::path::Path;
use std::sync::Arc;

use quorate_consensus::Leadership;
use quorate_consensus::data_dir::DataDirError;
use quorate_server::config::{Config, Start};
use quorate_state::command::{Command, Envelope, Principal};
use quorate_tests::address::free;
use quorate_tests::chaos::Forwarder;
use quorate_tests::copy::copy_if_unchanged;
use quorate_tests::wait::until;
use tempfile::TempDir;

use super::net::Net;
use super::{Options, TestServer, member_id, node, soon, until_equal, until_true};

pub struct TestCluster {
    /// The members that run.
    pub members: BTreeMap<u64, TestServer>,
    /// The direct network. Members that talk over sockets do not use it.
    pub net: Arc<Net>,
    configs: BTreeMap<u64, Config>,
    options: Options,
    root: Arc<TempDir>,
}

impl Index<u64> for TestCluster {
    type Output = TestServer;

    fn index(&self, number: u64) -> &TestServer {
        &self.members[&number]
    }
}

impl TestCluster {
    /// Starts three members with the usual options.
    pub async fn start() -> Self {
        Self::with(Options::default()).await
    }

    /// Starts all members, and waits for their leader and their state version.
    pub async fn with(options: Options) -> Self {
        let mut cluster = Self::plan(options);
        cluster.form().await;
        cluster
    }

    /// Starts no member yet, so that a test can change the settings of each, or start them in its own order.
    pub fn plan(options: Options) -> Self {
        quorate_tests::turn::for_members(usize::try_from(options.members).unwrap());
        let root = Arc::new(tempfile::tempdir().unwrap());
        Self { members: BTreeMap::new(), net: Arc::default(), configs: BTreeMap::new(), options, root }
    }

    /// The settings for the next start of a member. The number may also be that of a member which joins later.
    pub fn config(&mut self, number: u64) -> &mut Config {
        self.configs.entry(number).or_insert_with(|| Config {
            name: node(number).name,
            data_dir: self.root.path().join(number.to_string()),
            listen: if self.options.over_sockets { free().to_string() } else { "127.0.0.1:0".to_owned() },
            peer_listen: free().to_string(),
            ..self.options.config.clone()
        })
    }

    /// The folder above the members' data.
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    /// Lets the other members reach this one through a forwarder, from its next start on.
    pub async fn forwarder_to(&mut self, number: u64) -> Forwarder {
        let config = self.config(number);
        let forwarder = Forwarder::direct(free().into(), config.peer_listen.parse().unwrap()).await.unwrap();
        config.peer_advertise = Some(forwarder.address().to_string());
        forwarder
    }

    /// The setting `--cluster` that lists the planned members.
    pub fn initial_list(&mut self) -> Start {
        let listed = (1..=self.options.members).map(|number| {
            let config = self.config(number).clone();
            (config.name, config.peer_advertise.unwrap_or(config.peer_listen))
        });
        Start::Cluster(listed.collect())
    }

    /// The setting `--join` that names this member.
    pub fn join_at(&self, number: u64) -> Start {
        Start::Join(self.configs[&number].listen.clone())
    }

    /// Starts the planned members as a new cluster, and waits for their leader and their state version.
    pub async fn form(&mut self) {
        self.start_all().await;
        self.until_formed().await;
    }

    /// Starts the planned members, and does not wait for them.
    pub async fn start_all(&mut self) {
        let list = self.initial_list();
        for number in 1..=self.options.members {
            self.start_as(number, list.clone()).await.unwrap();
        }
        if !self.options.over_sockets {
            let nodes = self.members.keys().map(|id| (member_id(*id), node(*id))).collect();
            self[1].consensus.initialise(nodes).await.unwrap();
        }
    }

    /// Starts a member with the data in its folder.
    pub async fn start_member(&mut self, number: u64) -> &TestServer {
        self.start_as(number, Start::Single).await.unwrap()
    }

    /// Starts a member that begins in this way if it has no data. [`TestServer::joined_cluster`] has the result.
    pub async fn start_as(&mut self, number: u64, start: Start) -> Result<&TestServer, DataDirError> {
        let config = Config { start, ..self.config(number).clone() };
        let net = (!self.options.over_sockets).then(|| self.net.clone());
        let member = TestServer::start(number, config, self.options.snapshots, net, self.root.clone()).await?;
        Ok(self.members.entry(number).insert_entry(member).into_mut())
    }

    /// Waits until the running members are the voters of one cluster, with a leader and the state version.
    pub async fn until_formed(&self) {
        let ids: BTreeSet<_> = self.members.values().map(TestServer::id).collect();
        let mut clusters = BTreeSet::new();
        for member in self.members.values() {
            clusters.insert(member.joined_cluster().await.unwrap());
            assert_eq!(clusters.len(), 1, "the members are in different clusters");
            until_equal("all members vote", || member.voters(), ids.clone()).await;
        }
        let leader = &self[self.leader().await];
        let Some(version) = self.options.state_version else { return };
        if !self.options.over_sockets {
            let command = Command::SetStateVersion(version);
            let raise = Envelope::new(None, Principal::Cluster, command);
            until("the state version is raised", || leader.consensus.submit(raise.clone(), soon())).await;
        }
        self.until_state_version(version).await;
    }

    pub async fn until_state_version(&self, version: u32) {
        for member in self.members.values() {
            until_true("the state version rises", || member.consensus.applied_now().state_version >= version).await;
        }
    }

    /// Waits until a member leads and all running members know it.
    pub async fn leader(&self) -> u64 {
        let numbers: Vec<_> = self.members.keys().copied().collect();
        until("all members know their leader", async || {
            let leader = self.leader_among(&numbers).await;
            let named: Vec<_> = self.members.values().map(|member| member.consensus.status().leader).collect();
            if named.iter().all(|named| *named == Some(self[leader].id())) { Ok(leader) } else { Err(named) }
        })
        .await
    }

    /// Waits until one of these members leads. If several claim it, the one with the highest term counts.
    pub async fn leader_among(&self, numbers: &[u64]) -> u64 {
        let claim = |number: &u64| match *self[*number].consensus.leadership().borrow() {
            Leadership::Leading { term } => Some((term, *number)),
            Leadership::Following { .. } => None,
        };
        until("a member leads", || ready(numbers.iter().filter_map(claim).max().ok_or("none"))).await.1
    }

    /// Turns the election timeouts of the running members off, so that no stall of the machine costs them their leader.
    pub async fn keep_leader(&self) {
        self.leader().await;
        for member in self.members.values() {
            member.consensus.raft().runtime_config().elect(false);
        }
    }

    /// The other running members.
    pub fn others(&self, number: u64) -> Vec<u64> {
        self.members.keys().copied().filter(|other| *other != number).collect()
    }

    /// Waits for the leader of three members. Returns it, and then its followers.
    pub async fn roles(&self) -> [u64; 3] {
        let leader = self.leader().await;
        [vec![leader], self.others(leader)].concat().try_into().expect("three members run")
    }

    pub async fn followers(&self) -> [&TestServer; 2] {
        let [_, followers @ ..] = self.roles().await;
        followers.map(|number| &self[number])
    }

    /// Waits until all running members have applied the same log index, and compares their digests.
    pub async fn agree(&self) {
        let look = || {
            let marks: Vec<_> = self.members.values().map(TestServer::digest).collect();
            ready(if marks.iter().all(|(index, _)| *index == marks[0].0) { Ok(marks) } else { Err(marks) })
        };
        let marks = until("the members reach the same index", look).await;
        assert!(marks.iter().all(|mark| *mark == marks[0]), "the members differ: {marks:?}");
    }

    /// Ends a member like a crash. On the direct network, it also loses the state that it had not flushed: its next
    /// start uses a copy of its files, made while it was cut off and still ran.
    pub async fn kill(&mut self, number: u64) {
        let _ends = self.members.remove(&number).unwrap();
        if !self.options.over_sockets {
            self.net.remove(number);
            let dir = &mut self.config(number).data_dir;
            let copy = dir.with_added_extension("killed");
            until_true("no file changes during the copy", || copy_if_unchanged(dir, &copy)).await;
            *dir = copy;
        }
    }

    /// Stops a member in an orderly way. It stays in the list of members.
    pub async fn stop_member(&mut self, number: u64) {
        self.members.remove(&number).unwrap().stop().await;
    }

    pub async fn restart(&mut self, number: u64) {
        self.stop_member(number).await;
        self.start_member(number).await;
    }

    /// Stops all members, and checks that their tasks end.
    pub async fn stop(self) {
        futures::future::join_all(self.members.into_values().map(TestServer::end)).await;
    }
}
