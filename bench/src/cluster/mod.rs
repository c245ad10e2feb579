//! A cluster of local processes, of any system.
//!
//! Invariants:
//! - Each member has its own loopback address and its own directory, and keeps both when it restarts.
//! - The data is on a disk. A file system in memory is refused, because fsync costs nothing there.

pub mod callgrind;
mod consul;
pub mod eureka;
mod flags;
pub mod proc;
pub mod process;
mod secure;
pub mod zookeeper;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use quorate::Tls;
use quorate_chaos::{Forwarder, Route};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::eureka::{DELTA, EurekaClient};
use crate::failure::{Result, io, wrong};
use crate::load::with_timeout;
use crate::plan::{MEMBERS, PATIENCE, POLL_INTERVAL, SETTLING_PATIENCE};
use crate::stage::Subject;
use crate::wire;
use process::Process;
pub use process::allow_connections;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// etcd.
    Peer,
    Quorate,
    /// Quorate with TLS and users.
    Secured,
    ZooKeeper,
    /// Quorate with a port for ZooKeeper's clients.
    QuorateForZooKeeper,
    Consul,
    /// Quorate with a port for Consul's clients.
    QuorateForConsul,
    Eureka,
    /// Quorate with a port for Eureka's clients.
    QuorateForEureka,
    /// Quorate with all these ports, and one for DNS.
    QuorateForAll,
    /// This many members of Quorate under callgrind, with a port for ZooKeeper's clients.
    Counted(usize),
}

#[derive(Debug, Clone)]
pub struct Paths {
    /// The `etcd` binary. `None`: Quorate with TLS and users is compared with Quorate without them.
    pub peer: Option<PathBuf>,
    /// The `quorate` binary.
    pub quorate: PathBuf,
    /// An earlier `quorate` binary, which takes the place of each peer.
    pub earlier: Option<PathBuf>,
    /// The directory with the jars of ZooKeeper's server.
    pub zookeeper_jars: PathBuf,
    /// The `consul` binary.
    pub consul: PathBuf,
    /// The directory with the classes and jars of Eureka's server.
    pub eureka: PathBuf,
    /// The `etcdctl` binary.
    pub etcdctl: PathBuf,
    /// The directory with `LANGUAGE/bench-driver` for each library.
    pub drivers: PathBuf,
    /// The same with earlier libraries, which use the earlier `quorate` binary.
    pub earlier_drivers: Option<PathBuf>,
    /// The directory for the data of all clusters.
    pub data: PathBuf,
}

pub struct Member {
    name: String,
    address: Ipv4Addr,
    /// Delays the traffic from the other members, if they are distant.
    link: Option<Forwarder>,
    data: PathBuf,
    process: Option<Process>,
}

pub struct Cluster {
    system: System,
    program: PathBuf,
    paths: Paths,
    members: Vec<Member>,
    /// How clients connect. `None`: with plain text.
    pub tls: Option<Tls>,
    dir: TempDir,
}

impl Member {
    pub fn client_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, 2379)
    }

    pub fn zookeeper_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, 2181)
    }

    pub fn consul_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, 8500)
    }

    pub fn eureka_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, 8761)
    }

    pub fn dns_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, 8600)
    }

    fn peer_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, 2380)
    }

    /// Differs from the peer address if a forwarder listens there.
    fn peer_listen_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, if self.link.is_some() { 2381 } else { 2380 })
    }

    async fn move_away(&mut self, round_trip: Duration) -> Result<()> {
        let to = SocketAddrV4::new(self.address, 2381).into();
        let route = move |_| Route { to, delay: Arc::new(move |_| round_trip / 2) };
        let link = Forwarder::open(self.peer_address().into(), route).await;
        self.link = Some(link.map_err(io("cannot listen for members"))?);
        Ok(())
    }
}

/// A loopback address that no other run uses, because it contains the process id.
fn loopback() -> Ipv4Addr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [_, _, high, low] = (std::process::id() % 0x3fff).to_be_bytes();
    Ipv4Addr::new(127, 192 + high, low, NEXT.fetch_add(1, Ordering::Relaxed).max(1))
}

fn must_be_a_disk(dir: &Path) -> Result<()> {
    const IN_MEMORY: [u64; 2] = [0x0102_1994, 0x8584_58f6]; // tmpfs, ramfs
    let found = rustix::fs::statfs(dir).map_err(|error| io("cannot look at the file system")(error.into()))?;
    // The field's type differs between architectures.
    if IN_MEMORY.iter().any(|kind| i128::from(found.f_type) == i128::from(*kind)) {
        return wrong(format!("{} is in memory, where fsync costs nothing; choose a disk with --data", dir.display()));
    }
    Ok(())
}

impl Cluster {
    /// Starts the members with empty directories, and waits for a leader. `round_trip` makes them distant.
    ///
    /// The subject chooses one of the two systems of its comparison.
    pub async fn start(
        subject: Subject,
        [peer, quorate]: [System; 2],
        paths: &Paths,
        round_trip: Option<Duration>,
    ) -> Result<Self> {
        let earlier = paths.earlier.as_ref().filter(|_| subject == Subject::Peer);
        let system = if subject == Subject::Peer && earlier.is_none() { peer } else { quorate };
        let dir = tempfile::Builder::new().prefix("quorate-bench-").tempdir_in(&paths.data);
        let dir = dir.map_err(io(format!("cannot create a directory in {}", paths.data.display())))?;
        must_be_a_disk(dir.path())?;
        let member = |i: usize| {
            let name = format!("n{}", i + 1);
            Member { address: loopback(), link: None, data: dir.path().join(&name), name, process: None }
        };
        let size = if let System::Counted(size) = system { size } else { MEMBERS };
        let mut members: Vec<Member> = (0..size).map(member).collect();
        if let Some(round_trip) = round_trip {
            for member in &mut members {
                member.move_away(round_trip).await?;
            }
        }
        let program = match (system, &paths.peer) {
            (System::Peer, Some(etcd)) => etcd.clone(),
            (System::ZooKeeper | System::Eureka, _) => zookeeper::JAVA.into(),
            (System::Consul, _) => paths.consul.clone(),
            (System::Counted(_), _) => callgrind::LAUNCHER.into(),
            _ => earlier.unwrap_or(&paths.quorate).clone(),
        };
        if system == System::ZooKeeper {
            (0..MEMBERS).try_for_each(|i| zookeeper::configure(&members, i))?;
        }
        let is_secured = system == System::Secured;
        let tls = is_secured.then(|| secure::make_certificates(&program, dir.path(), &members)).transpose()?;
        let mut cluster = Self { system, program, paths: paths.clone(), members, tls, dir };
        for i in 0..size {
            cluster.run(i)?;
        }
        let leader = cluster.wait_for_leader().await?;
        if is_secured {
            let client = wire::native(cluster.members[leader].client_address(), cluster.tls.as_ref())?;
            secure::enable_access_control(&client).await?;
        }
        Ok(cluster)
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_address().to_string()).collect()
    }

    /// A directory that is removed with the cluster.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts `quorate agent` with a service file. Also returns the address of its HTTP API.
    pub fn start_agent(&self, services: &Path) -> Result<(Process, SocketAddrV4)> {
        let http = SocketAddrV4::new(loopback(), 8500);
        let arguments = [
            "agent".to_owned(),
            "--name=real".to_owned(),
            format!("--endpoints={}", self.endpoints().join(",")),
            format!("--data-dir={}", self.dir().join("agent").display()),
            format!("--config-file={}", services.display()),
            format!("--address={}", http.ip()),
            format!("--listen={http}"),
            format!("--dns-listen={}:8600", http.ip()),
        ];
        Ok((Process::start(&self.program, &arguments, &self.dir().join("agent.log"))?, http))
    }

    pub fn runs_in_jvm(&self) -> bool {
        matches!(self.system, System::ZooKeeper | System::Eureka)
    }

    /// Whether the members keep old values until a client of etcd's API compacts them.
    pub fn has_history(&self) -> bool {
        !matches!(self.system, System::ZooKeeper | System::Consul | System::Eureka)
    }

    /// Starts or restarts member `i`.
    pub fn run(&mut self, i: usize) -> Result<()> {
        let arguments = flags::of(self.system, &self.paths, &self.members, i);
        let output = self.dir.path().join(format!("{}.log", self.members[i].name));
        self.members[i].process = Some(Process::start(&self.program, &arguments, &output)?);
        Ok(())
    }

    /// Kills member `i` with SIGKILL.
    pub fn kill(&mut self, i: usize) -> Result<()> {
        self.members[i].process.take().map_or(Ok(()), |mut process| process.kill())
    }

    /// Stops member `i` with SIGTERM.
    pub fn stop(&mut self, i: usize) -> Result<()> {
        self.members[i].process.take().map_or(Ok(()), |mut process| process.stop())
    }

    fn running(&self) -> impl Iterator<Item = &Process> {
        self.members.iter().filter_map(|member| member.process.as_ref())
    }

    /// Gives the same command to the callgrind of each member.
    pub async fn tell_callgrind(&self, command: &str) -> Result<()> {
        try_join_all(self.running().map(|process| callgrind::tell(process.id(), command))).await.map(drop)
    }

    /// The CPU time that all members have used so far.
    pub fn cpu(&self) -> Result<Duration> {
        self.running().map(|process| proc::cpu(process.id())).sum()
    }

    /// The bytes that all members have written to disk so far.
    pub fn written_bytes(&self) -> Result<u64> {
        self.running().map(|process| proc::written_bytes(process.id())).sum()
    }

    /// The bytes that all members have read from disk so far.
    pub fn read_bytes(&self) -> Result<u64> {
        self.running().map(|process| proc::read_bytes(process.id())).sum()
    }

    /// The highest resident memory that one of the members has had.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        self.running().try_fold(0_u64, |peak, process| Ok(peak.max(proc::peak_resident_bytes(process.id())?)))
    }

    /// Resident memory of all members.
    pub fn resident_bytes(&self) -> Result<u64> {
        self.running().map(|process| proc::resident_bytes(process.id())).sum()
    }

    /// Resident memory of member `i`.
    pub fn resident_bytes_of(&self, i: usize) -> Result<u64> {
        self.members[i].process.as_ref().map_or(Ok(0), |process| proc::resident_bytes(process.id()))
    }

    /// The live heap of all members, if they run in a JVM. This forces a full garbage collection.
    pub fn live_heap_bytes(&self) -> Result<Option<u64>> {
        let sum = || self.running().map(|process| zookeeper::live_heap_bytes(process.id())).sum();
        self.runs_in_jvm().then(sum).transpose()
    }

    /// Waits until all running members know the same running leader, and returns its index.
    pub async fn wait_for_leader(&mut self) -> Result<usize> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let state = match self.leader().await {
                Ok(Some(leader)) => return Ok(leader),
                Ok(None) => "they disagree".to_owned(),
                Err(failure) => failure.to_string(),
            };
            for process in self.members.iter_mut().filter_map(|member| member.process.as_mut()) {
                process.check()?;
            }
            if Instant::now() > deadline {
                return wrong(format!("the members have not agreed on a leader within {PATIENCE:?}: {state}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn leader(&self) -> Result<Option<usize>> {
        let mut found = None;
        let mut leaders = Vec::new();
        for (i, member) in self.members.iter().enumerate().filter(|(_, member)| member.process.is_some()) {
            if self.system == System::ZooKeeper {
                // A member has a role only while it leads, or follows the leader.
                found = zookeeper::role(member.zookeeper_address()).await?.is_leader.then_some(i).or(found);
                continue;
            }
            if self.system == System::Eureka {
                // Eureka has no leader, so it is enough that all members serve.
                with_timeout(EurekaClient::new(member).fetch(DELTA)).await?;
                found = Some(i);
                continue;
            }
            if self.system == System::Consul {
                let leader = consul::leader(member).await?;
                found = (leader == member.address).then_some(i).or(found);
                leaders.push(u64::from(leader.to_bits()));
                continue;
            }
            let status = wire::status(member.client_address(), self.tls.as_ref()).await?;
            if status.leader != 0 && status.leader == status.member {
                found = Some(i);
            }
            leaders.push(status.leader);
        }
        Ok(found.filter(|_| leaders.iter().all(|leader| *leader == leaders[0])))
    }

    /// The highest Raft term, or ZooKeeper's epoch, among the members.
    pub async fn term(&self) -> Result<u64> {
        let mut term = 0;
        for member in &self.members {
            term = term.max(match self.system {
                System::ZooKeeper => zookeeper::role(member.zookeeper_address()).await?.epoch,
                System::Consul => consul::term(member).await?,
                _ => wire::status(member.client_address(), self.tls.as_ref()).await?.term,
            });
        }
        Ok(term)
    }

    /// Waits until the members have finished their background work: they use hardly any CPU for half a second.
    pub async fn wait_until_idle(&self) -> Result<()> {
        const SLICE: Duration = Duration::from_millis(500);
        const BUSY: Duration = Duration::from_millis(50);
        let deadline = Instant::now() + SETTLING_PATIENCE;
        let mut before = self.cpu()?;
        while Instant::now() < deadline {
            sleep(SLICE).await;
            let now = self.cpu()?;
            if now.saturating_sub(before) < BUSY {
                return Ok(());
            }
            before = now;
        }
        wrong(format!("the members of {:?} are still busy after {SETTLING_PATIENCE:?} without load", self.system))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_in_memory_is_refused() {
        assert!(must_be_a_disk(Path::new("/dev/shm")).is_err());
        assert!(must_be_a_disk(&std::env::current_dir().unwrap()).is_ok());
    }
}
