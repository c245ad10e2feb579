//! A cluster of member processes.
//!
//! Invariants:
//! - Member `i` keeps its addresses and its directory across restarts.
//! - In a cluster that begins with several members, each gets calm election timeouts, unless its flags name others.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use quorate::{Client, ClientBuilder};
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::{StatusRequest, StatusResponse};
use quorate_state::versions::STATE_VERSION;
use tempfile::TempDir;

use crate::address::{at, loopback};
use crate::netns::Network;
use crate::process::{Process, binary};
use crate::turn;
use crate::wait::{PATIENCE, until};

/// Flags with the election timeouts of the product, for a test that wants elections or forbids needless ones.
pub const DEFAULT_ELECTIONS: [&str; 4] = ["--election-min-ms", "250", "--election-max-ms", "500"];
/// Flags with election timeouts that outlast a stall of the machine.
const CALM_ELECTIONS: [&str; 4] = ["--election-min-ms", "1500", "--election-max-ms", "2000"];

/// The addresses and the directory of a member, which may run or not.
pub struct Place {
    pub name: String,
    pub client: String,
    pub peer: String,
    /// Where the member listens for members, if not at `peer`.
    pub peer_listen: Option<String>,
    /// Where the member listens for ZooKeeper's clients, if at all.
    pub zookeeper: Option<String>,
    /// Where the member listens for Consul's clients, if at all.
    pub consul: Option<String>,
    /// Where the member listens for Eureka's clients, if at all.
    pub eureka: Option<String>,
    pub data: PathBuf,
    /// The program of the member.
    pub program: PathBuf,
    /// The network namespace; `None`: that of this process.
    pub namespace: Option<String>,
    /// The name of a bug of `server/base/src/flaw.rs`. It is planted only outside a namespace.
    pub flaw: Option<&'static str>,
}

pub struct Cluster {
    pub places: Vec<Place>,
    /// The process of each member; `None`: it does not run.
    pub processes: Vec<Option<Process>>,
    extra: Vec<String>,
    is_calm: bool,
    dir: TempDir,
}

impl Cluster {
    /// Starts `size` members of a new cluster. Waits until all know the leader and have the newest state version. One
    /// member starts without `--cluster`.
    pub async fn start(size: usize) -> Self {
        Self::start_with(size, &[]).await
    }

    /// The same with additional flags for each member.
    pub async fn start_with(size: usize, extra: &[&str]) -> Self {
        Self::prepare(size, extra).started().await
    }

    /// The same with a ZooKeeper port on each member.
    pub async fn start_with_zookeeper(size: usize, extra: &[&str]) -> Self {
        let mut cluster = Self::prepare(size, extra);
        cluster.places.iter_mut().for_each(Place::open_zookeeper_port);
        cluster.started().await
    }

    /// The same with a Consul port on each member.
    pub async fn start_with_consul(size: usize, extra: &[&str]) -> Self {
        let mut cluster = Self::prepare(size, extra);
        cluster.places.iter_mut().for_each(Place::open_consul_port);
        cluster.started().await
    }

    /// The same with a Eureka port on each member.
    pub async fn start_with_eureka(size: usize, extra: &[&str]) -> Self {
        let mut cluster = Self::prepare(size, extra);
        cluster.places.iter_mut().for_each(Place::open_eureka_port);
        cluster.started().await
    }

    /// Starts prepared members, and waits as [`Self::start`] does. Members that stay at an older state version need
    /// [`Self::run_all`] instead.
    pub async fn started(mut self) -> Self {
        self.run_all().await;
        self.wait_for_state_version(STATE_VERSION).await;
        self
    }

    /// Prepares `size` members without starting them, so that a test can change them first.
    pub fn prepare(size: usize, extra: &[&str]) -> Self {
        turn::for_members(size);
        let dir = tempfile::tempdir().expect("make a directory");
        Self {
            places: (0..size).map(|i| Place::new(i, &dir)).collect(),
            processes: (0..size).map(|_| None).collect(),
            extra: extra.iter().map(|flag| (*flag).to_owned()).collect(),
            is_calm: size > 1,
            dir,
        }
    }

    /// Moves all members into a separate network. None may run yet.
    pub fn move_into(&mut self, network: &Network) {
        for (i, place) in self.places.iter_mut().enumerate() {
            let address = network.address(i);
            place.client = format!("{address}:2379");
            place.peer = format!("{address}:2380");
            place.namespace = Some(network.namespace(i));
        }
    }

    /// Starts all members that do not run. Waits until all of them vote and know the leader.
    ///
    /// A majority forms a new cluster, so the last member may become a voter a moment later.
    pub async fn run_all(&mut self) {
        for i in 0..self.places.len() {
            if self.processes[i].is_none() {
                self.run(i);
            }
        }
        until("a vote of every member", || async {
            for i in self.running() {
                match self.status(i).await?.member {
                    Some(member) if member.id != 0 && !member.learner => {}
                    other => return Err(format!("member {i} is {other:?}")),
                }
            }
            Ok(())
        })
        .await;
        self.wait_for_leader().await;
    }

    /// Waits until all running members have at least this state version.
    pub async fn wait_for_state_version(&self, wanted: u32) {
        for i in self.running() {
            until(&format!("state version {wanted}"), || async {
                let version = self.status(i).await?.state_version;
                if version >= wanted { Ok(()) } else { Err(version.to_string()) }
            })
            .await;
        }
    }

    /// `host:port` of the ZooKeeper port of member `i`.
    pub fn zookeeper(&self, i: usize) -> &str {
        self.places[i].zookeeper.as_deref().expect("the member has a ZooKeeper port")
    }

    /// `host:port` of the Consul port of member `i`.
    pub fn consul(&self, i: usize) -> &str {
        self.places[i].consul.as_deref().expect("the member has a Consul port")
    }

    /// `host:port` of the Eureka port of member `i`.
    pub fn eureka(&self, i: usize) -> &str {
        self.places[i].eureka.as_deref().expect("the member has a Eureka port")
    }

    /// The connect string for ZooKeeper's clients, with all members that have such a port.
    pub fn connect_string(&self) -> String {
        self.places.iter().filter_map(|place| place.zookeeper.as_deref()).collect::<Vec<_>>().join(",")
    }

    /// The directory of this cluster.
    pub fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// The client addresses of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.places.iter().map(|place| format!("http://{}", place.client)).collect()
    }

    /// A client of all members. Its deadline is longer than an election.
    pub async fn client(&self) -> Client {
        let builder = ClientBuilder::default().endpoints(self.endpoints()).deadline(Duration::from_secs(30));
        builder.connect().await.expect("connect to the cluster")
    }

    /// The flags of member `i`.
    pub fn arguments(&self, i: usize) -> Vec<String> {
        let place = &self.places[i];
        let mut arguments = place.arguments();
        if self.places.len() > 1 {
            let members: Vec<String> = self.places.iter().map(|p| format!("{}={}", p.name, p.peer)).collect();
            arguments.extend(["--cluster".to_owned(), members.join(",")]);
        }
        arguments.extend(self.extra.iter().cloned());
        arguments
    }

    /// Starts member `i`, which must not run.
    pub fn run(&mut self, i: usize) {
        let arguments = self.arguments(i);
        self.run_with(i, &arguments);
    }

    /// Starts member `i` with these arguments in the place of its usual ones.
    pub fn run_with(&mut self, i: usize, arguments: &[String]) {
        assert!(self.processes[i].is_none(), "member {i} is already running");
        let is_calm = self.is_calm && !arguments.iter().chain(&self.extra).any(|flag| flag.starts_with("--election-"));
        let calm = CALM_ELECTIONS.iter().filter(|_| is_calm).map(|flag| (*flag).to_owned());
        let arguments: &Vec<String> = &arguments.iter().cloned().chain(calm).collect();
        let output = self.dir.path().join(format!("{}.log", self.places[i].name));
        let Place { program, namespace, flaw, .. } = &self.places[i];
        self.processes[i] = Some(match (namespace, flaw) {
            (Some(namespace), _) => Process::start_in(namespace, program, arguments, &output),
            (None, Some(flaw)) => Process::start_with_flaw(program, flaw, arguments, &output),
            (None, None) => Process::start(program, arguments, &output),
        });
    }

    /// Starts a new member that joins through member `through`, and returns its index.
    pub fn join(&mut self, through: usize) -> usize {
        let i = self.add_place();
        self.run_joining(i, through, &[]);
        i
    }

    /// The same for an observer. Waits until it serves.
    pub async fn observe(&mut self, through: usize) -> usize {
        let i = self.add_place();
        self.run_joining(i, through, &["--observer"]);
        self.wait_for_observer(i).await;
        i
    }

    /// Prepares one more member, and returns its index.
    pub fn add_place(&mut self) -> usize {
        self.places.push(Place::new(self.places.len(), &self.dir));
        self.processes.push(None);
        self.places.len() - 1
    }

    /// Starts member `i` with `--join` in the place of `--cluster`, and with more flags.
    pub fn run_joining(&mut self, i: usize, through: usize, more: &[&str]) {
        let mut arguments = self.places[i].arguments();
        arguments.extend(["--join".to_owned(), self.places[through].client.clone()]);
        arguments.extend(self.extra.iter().cloned().chain(more.iter().map(|flag| (*flag).to_owned())));
        self.run_with(i, &arguments);
    }

    /// Waits until member `i` knows that it is an observer, and hears a leader.
    pub async fn wait_for_observer(&self, i: usize) {
        until("an observer with a leader", || async {
            let status = self.status(i).await?;
            let is_ready = status.leader_id != 0 && status.member.as_ref().is_some_and(|member| member.observer);
            if is_ready { Ok(()) } else { Err(format!("{status:?}")) }
        })
        .await;
    }

    /// Starts member `i` with an empty directory as a new member that joins through member `through`. Its old entry
    /// must be removed. Waits until all members vote.
    pub async fn rejoin(&mut self, i: usize, through: usize) {
        // The directory may not exist.
        let _ = std::fs::remove_dir_all(&self.places[i].data);
        let mut arguments = self.places[i].arguments();
        arguments.extend(["--join".to_owned(), self.places[through].client.clone()]);
        self.run_with(i, &arguments);
        self.wait_for_voters(self.places.len()).await;
    }

    /// Waits until the cluster has exactly this many members, all of them voters.
    pub async fn wait_for_voters(&self, count: usize) {
        let client = self.client().await;
        until("the number of voters", || async {
            let members = client.members().await.map_err(|error| error.to_string())?.members;
            let is_done = members.len() == count && members.iter().all(|member| !member.learner);
            if is_done { Ok(()) } else { Err(format!("{members:?}")) }
        })
        .await;
    }

    /// Kills member `i` with SIGKILL.
    pub fn kill(&mut self, i: usize) {
        self.process(i).kill();
        self.processes[i] = None;
    }

    /// Stops member `i`. Its exit code must be 0.
    pub fn stop(&mut self, i: usize) {
        let status = self.process(i).stop();
        assert!(status.success(), "member {i} ended with {status}:\n{}", self.process(i).output());
        self.processes[i] = None;
    }

    /// Waits until member `i` ends by itself, which must be a failure. Returns its output.
    pub async fn ended(&mut self, i: usize) -> String {
        let status = until("the member to end by itself", || {
            let ended = self.process(i).ended().ok_or("it is running");
            async move { ended }
        })
        .await;
        let output = self.process(i).output();
        assert!(!status.success(), "member {i} ended without an error:\n{output}");
        self.processes[i] = None;
        output
    }

    /// The process of member `i`, which must run.
    pub fn process(&mut self, i: usize) -> &mut Process {
        self.processes[i].as_mut().expect("the member is running")
    }

    /// The status that member `i` reports.
    pub async fn status(&self, i: usize) -> Result<StatusResponse, String> {
        let endpoint = format!("http://{}", self.places[i].client);
        let mut admin = AdminClient::connect(endpoint).await.map_err(|error| error.to_string())?;
        // The port of a starting member accepts connections before it serves them.
        let answer = tokio::time::timeout(PATIENCE, admin.status(StatusRequest {})).await;
        let answer = answer.map_err(|_| "no answer")?.map_err(|status| status.to_string())?;
        Ok(answer.into_inner())
    }

    /// Waits until all running members agree on a running leader, and returns its index.
    pub async fn wait_for_leader(&self) -> usize {
        until("a leader known to all", || async {
            let mut leaders = Vec::new();
            let mut ids = Vec::new();
            for i in self.running() {
                let status = self.status(i).await?;
                ids.push((i, status.member.map_or(0, |member| member.id)));
                leaders.push(status.leader_id);
            }
            let leader = leaders[0];
            let place = ids.iter().find(|(_, id)| *id == leader && leader != 0).map(|(i, _)| *i);
            match place {
                Some(i) if leaders.iter().all(|seen| *seen == leader) => Ok(i),
                _ => Err(format!("leaders {leaders:x?} of {ids:x?}")),
            }
        })
        .await
    }

    /// The indexes of the running members.
    pub fn running(&self) -> Vec<usize> {
        (0..self.places.len()).filter(|i| self.processes[*i].is_some()).collect()
    }

    /// Waits until all running members have the same applied index. Their digests must be equal.
    pub async fn assert_same_digests(&self) {
        let digests = until("one applied index on all members", || async {
            let mut seen = Vec::new();
            for i in self.running() {
                let status = self.status(i).await?;
                seen.push((status.digest_index, status.digest, status.header.map_or(0, |header| header.revision)));
            }
            if seen.iter().all(|(index, _, _)| *index == seen[0].0) { Ok(seen) } else { Err(format!("{seen:x?}")) }
        })
        .await;
        assert_ne!(digests[0].0, 0, "with access control, callers without credentials get no digest");
        assert!(digests.iter().all(|one| *one == digests[0]), "digests differ: {digests:x?}");
    }
}

impl Place {
    fn new(i: usize, dir: &TempDir) -> Self {
        let address: Ipv4Addr = loopback();
        let name = format!("n{}", i + 1);
        let data = dir.path().join(&name);
        let (client, peer) = (at(address, 2379), at(address, 2380));
        let program = binary();
        let (zookeeper, consul, eureka) = (None, None, None);
        Self {
            name,
            client,
            peer,
            peer_listen: None,
            zookeeper,
            consul,
            eureka,
            data,
            program,
            namespace: None,
            flaw: None,
        }
    }

    /// Gives the member a ZooKeeper port on its client address, from its next start on.
    pub fn open_zookeeper_port(&mut self) {
        let (host, _) = self.client.rsplit_once(':').expect("an address with a port");
        self.zookeeper = Some(format!("{host}:2181"));
    }

    /// The same for a Consul port.
    pub fn open_consul_port(&mut self) {
        let (host, _) = self.client.rsplit_once(':').expect("an address with a port");
        self.consul = Some(format!("{host}:8500"));
    }

    /// The same for a Eureka port.
    pub fn open_eureka_port(&mut self) {
        let (host, _) = self.client.rsplit_once(':').expect("an address with a port");
        self.eureka = Some(format!("{host}:8761"));
    }

    /// The flags of this member that never change.
    pub fn arguments(&self) -> Vec<String> {
        let data = self.data.display().to_string();
        let mut flags = vec!["--name", &self.name, "--data-dir", &data, "--listen", &self.client];
        match &self.peer_listen {
            Some(listen) => flags.extend(["--peer-listen", listen, "--peer-advertise", &self.peer]),
            None => flags.extend(["--peer-listen", &self.peer]),
        }
        if let Some(zookeeper) = &self.zookeeper {
            flags.extend(["--zookeeper-listen", zookeeper]);
        }
        if let Some(consul) = &self.consul {
            flags.extend(["--consul-listen", consul]);
        }
        if let Some(eureka) = &self.eureka {
            flags.extend(["--eureka-listen", eureka]);
        }
        if self.client.parse::<std::net::SocketAddr>().is_ok_and(|address| !address.ip().is_loopback()) {
            flags.push("--open-access");
        }
        flags.into_iter().map(str::to_owned).collect()
    }
}
