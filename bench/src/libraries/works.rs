//! The works of the libraries and of the command line, for one client on its cluster.
//!
//! Invariants:
//! - A client that stays at one member is at a follower, as two of three programs are. So chance decides no figure.
//! - The time of a step ends when its effect is seen. Its CPU time also has the clean-up after that.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::process::Command;

use super::Interface;
use super::clusters::{SERVICE, Server, cache_path, key_path};
use super::driver::Driver;
use crate::cluster::process::without_settings;
use crate::cluster::{Cluster, proc};
use crate::failure::{Result, io, wrong};
use crate::load::with_timeout;
use crate::plan::{CACHED_KEYS, INSTANCES, KEYS, VALUE_BYTES};

/// A third of all starts end at the leader, so this many in a row show a client that always goes there.
const STARTS_MAX: usize = 20;
/// The instances of the service besides the one that comes and goes.
const STANDING: u64 = INSTANCES as u64 - 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// This many callers of one program repeat a command.
    Repeat(&'static str, usize),
    /// This many callers in each of two programs wait for one lock.
    Handover(usize),
    /// A put, until another program's cache of this many keys has it.
    Change(u64),
    /// A registration, until another program sees it.
    Registration,
    /// Loading a cache of this many keys.
    Load(u64),
    /// The start of a program, until its first write.
    Start,
}

pub const WORKS: [(&str, Work); 14] = [
    ("put-1", Work::Repeat("put", 1)),
    ("put-64", Work::Repeat("put", 64)),
    ("get-1", Work::Repeat("get", 1)),
    ("get-64", Work::Repeat("get", 64)),
    ("lock-1", Work::Repeat("lock", 1)),
    ("lock-64", Work::Repeat("lock", 64)),
    ("handover-2", Work::Handover(1)),
    ("handover-64", Work::Handover(32)),
    ("change-10", Work::Change(CACHED_KEYS[0])),
    ("change-10000", Work::Change(CACHED_KEYS[1])),
    ("registration", Work::Registration),
    ("load-10", Work::Load(CACHED_KEYS[0])),
    ("load-10000", Work::Load(CACHED_KEYS[1])),
    ("start", Work::Start),
];

impl Work {
    /// The command line starts a process for each operation.
    pub fn fits(self, interface: Interface) -> bool {
        interface != Interface::Commands || matches!(self, Self::Repeat(_, 1))
    }
}

/// One round of one client.
pub struct Sample {
    pub operations: u64,
    pub elapsed: Duration,
    pub client_cpu: Duration,
    pub server_cpu: Duration,
}

/// One client with its cluster.
pub struct Side<'a> {
    pub interface: Interface,
    pub client: &'static str,
    pub server: Server,
    program: PathBuf,
    cluster: &'a Cluster,
    endpoints: String,
    /// The first one acts, and the second one observes or contends. The command line has none.
    drivers: Vec<Driver>,
    /// Makes the values and ids of steps unique.
    steps: u64,
}

impl<'a> Side<'a> {
    pub async fn open(
        interface: Interface,
        client: &'static str,
        server: Server,
        program: PathBuf,
        cluster: &'a Cluster,
        leader: usize,
    ) -> Result<Self> {
        let addresses: Vec<_> = cluster.members().iter().map(|member| server.address_of(member).to_string()).collect();
        let endpoints = addresses.join(",");
        let mut side = Self { interface, client, server, program, cluster, endpoints, drivers: Vec::new(), steps: 0 };
        while interface != Interface::Commands && side.drivers.len() < 2 {
            let driver = side.start_at_follower(leader).await?;
            side.drivers.push(driver);
        }
        Ok(side)
    }

    async fn start_at_follower(&self, leader: usize) -> Result<Driver> {
        let members = self.cluster.members().iter().enumerate();
        let followers: Vec<_> =
            members.filter(|(i, _)| *i != leader).map(|(_, member)| self.server.address_of(member)).collect();
        for _ in 0..STARTS_MAX {
            let driver = Driver::start(&self.program, self.client, &self.endpoints).await?;
            if proc::is_connected(driver.id, &followers)? {
                return Ok(driver);
            }
            driver.close().await?;
        }
        wrong(format!("{} has not connected to a follower in {STARTS_MAX} starts", self.client))
    }

    pub async fn close(self) -> Result<()> {
        for driver in self.drivers {
            driver.close().await?;
        }
        Ok(())
    }

    pub async fn prepare(&mut self, work: Work) -> Result<()> {
        match work {
            Work::Change(keys) => self.follow(keys).await,
            Work::Registration => {
                self.drivers[1].ask(&format!("resolve {SERVICE}")).await?;
                for number in 0..STANDING {
                    self.drivers[0].ask(&format!("register {SERVICE} standing-{number}")).await?;
                }
                self.drivers[1].until_seen(STANDING).await
            }
            _ => Ok(()),
        }
    }

    pub async fn clean_up(&mut self, work: Work) -> Result<()> {
        if work == Work::Registration {
            for _ in 0..STANDING {
                self.drivers[0].ask("deregister").await?;
            }
        }
        if matches!(work, Work::Change(_) | Work::Registration) {
            self.drivers[1].ask("unfollow").await?;
        }
        Ok(())
    }

    /// Runs the work for this time. A work of steps makes at least one.
    pub async fn measure(&mut self, work: Work, time: Duration) -> Result<Sample> {
        let (client_before, server_before) = (self.client_cpu()?, self.cluster.cpu()?);
        let (mut operations, mut elapsed) = (0, time);
        match work {
            Work::Repeat(command, callers) if self.interface != Interface::Commands => {
                operations = self.drivers[0].ask(&format!("{command} {callers} {}", time.as_millis())).await?;
            }
            Work::Handover(callers) => {
                for driver in &mut self.drivers {
                    driver.send(&format!("handover {callers} {}", time.as_millis())).await?;
                }
                for driver in &mut self.drivers {
                    operations += driver.until_done().await?;
                }
            }
            _ => {
                let begun = Instant::now();
                elapsed = Duration::ZERO;
                while operations == 0 || begun.elapsed() < time {
                    elapsed += self.step(work).await?;
                    operations += 1;
                }
            }
        }
        let client_cpu = self.client_cpu()?.saturating_sub(client_before);
        Ok(Sample { operations, elapsed, client_cpu, server_cpu: self.cluster.cpu()?.saturating_sub(server_before) })
    }

    /// Makes one step, and returns its time without the clean-up.
    async fn step(&mut self, work: Work) -> Result<Duration> {
        self.steps += 1;
        let (number, begun) = (self.steps, Instant::now());
        let taken;
        match work {
            Work::Change(keys) => {
                self.drivers[0].send(&format!("set {}/0 {number}", cache_path(keys))).await?;
                self.drivers[1].until_seen(number).await?;
                taken = begun.elapsed();
                self.drivers[0].until_done().await?;
            }
            Work::Registration => {
                self.drivers[0].send(&format!("register {SERVICE} new-{number}")).await?;
                self.drivers[1].until_seen(STANDING + 1).await?;
                taken = begun.elapsed();
                self.drivers[0].until_done().await?;
                self.drivers[0].ask("deregister").await?;
                self.drivers[1].until_seen(STANDING).await?;
            }
            Work::Load(keys) => {
                self.follow(keys).await?;
                taken = begun.elapsed();
                self.drivers[1].ask("unfollow").await?;
            }
            Work::Start => {
                let driver = Driver::start(&self.program, self.client, &self.endpoints).await?;
                taken = begun.elapsed();
                driver.close().await?;
            }
            Work::Repeat(verb, _) => {
                self.run_verb(verb).await?;
                taken = begun.elapsed();
            }
            Work::Handover(_) => return wrong("a handover has no steps"),
        }
        Ok(taken)
    }

    async fn follow(&mut self, keys: u64) -> Result<()> {
        let loaded = self.drivers[1].ask(&format!("follow {}", cache_path(keys))).await?;
        if loaded == keys { Ok(()) } else { wrong(format!("{} has loaded {loaded} of {keys} keys", self.client)) }
    }

    /// Both programs take the same arguments.
    async fn run_verb(&self, verb: &str) -> Result<()> {
        let mut command = Command::from(without_settings(&self.program));
        command.args([verb, "--endpoints", &self.endpoints]).stdin(Stdio::null()).kill_on_drop(true);
        match verb {
            "lock" => command.args(["/bench/locks/0", "--", "true"]),
            "put" => command.args([key_path(self.steps % KEYS), "x".repeat(VALUE_BYTES)]),
            _ => command.arg(key_path(self.steps % KEYS)),
        };
        let cannot = io(format!("cannot run {}", self.program.display()));
        let output = with_timeout(async { command.output().await.map_err(cannot) }).await?;
        if !output.status.success() || (verb == "get" && output.stdout.len() < VALUE_BYTES) {
            return wrong(format!("{} {verb} has failed: {}", self.client, String::from_utf8_lossy(&output.stderr)));
        }
        Ok(())
    }

    /// The CPU time of the drivers, and of all programs that have ended.
    fn client_cpu(&self) -> Result<Duration> {
        self.drivers.iter().map(|driver| proc::cpu(driver.id)).chain([proc::cpu_of_ended_children()]).sum()
    }
}
