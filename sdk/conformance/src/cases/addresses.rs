//! Each usual form of address, crossed with each way in which one of three members can be ill.
//!
//! Invariants:
//! - Each adapter and the command line use each form, all at the same time. Each of them holds a lock from start to end.
//! - Each member gets each fault in turn, so each fault hits each client.
//! - A fault lasts longer than a lock's TTL, so a client that stays with the ill member loses its lock.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::future::try_join_all;
use quorate::Client;
use quorate_tests::certificates::Authority;
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::netns::Network;
use quorate_tests::process::{binary, without_settings};
use serde_json::json;
use tokio::process::Child;
use tokio::time::{Instant, sleep, sleep_until};

use super::access::write;
use super::endpoints::SILENCE_NOTICED_WITHIN;
use crate::check::{Outcome, PATIENCE, ensure, eventually};
use crate::driver::{Adapter, Program};
use crate::names::{FORMS, Form, NAMES, Names};
use crate::scene::{SHORT_TTL_MS, Scene, started};

const LOCK_TTL: Duration = Duration::from_secs(10);
const WATCHED: &str = "/watched";

#[derive(Clone, Copy, Debug)]
enum Illness {
    Dead,
    Paused,
    /// Only its clients reach it.
    CutOff,
    /// All its packets are dropped.
    Unplugged,
}

impl Illness {
    fn begin(self, cluster: &mut Cluster, network: &Network, member: usize) {
        match self {
            Self::Dead => cluster.kill(member),
            Self::Paused => cluster.process(member).pause(),
            Self::CutOff => links_of(member).for_each(|(from, to)| network.sever(from, to)),
            Self::Unplugged => network.cut(member),
        }
    }

    async fn end(self, cluster: &mut Cluster, network: &Network, member: usize) {
        match self {
            Self::Dead => {}
            Self::Paused => cluster.process(member).resume(),
            Self::CutOff => links_of(member).for_each(|(from, to)| network.rejoin(from, to)),
            Self::Unplugged => network.mend(member),
        }
        cluster.run_all().await;
    }
}

fn links_of(member: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..3).filter(move |peer| *peer != member).flat_map(move |peer| [(member, peer), (peer, member)])
}

/// A program with one form of address. Its name is that of its lock, such as `/go/Balancer`.
struct Caller {
    name: String,
    form: Form,
    door: Door,
}

enum Door {
    Library { adapter: Adapter, guard: u64, watch: u64 },
    CommandLine { commands: Commands, holder: Child },
}

/// Starts commands of `quorate`.
struct Commands {
    launcher: Vec<String>,
    variables: Vec<(&'static str, String)>,
}

impl Commands {
    fn command(&self, arguments: &[&str]) -> tokio::process::Command {
        let mut command = tokio::process::Command::from(without_settings(Command::new(&self.launcher[0])));
        command.args(&self.launcher[1..]).arg(binary()).args(arguments).envs(self.variables.clone()).kill_on_drop(true);
        command
    }
}

impl Caller {
    async fn library(
        scene: &Scene,
        program: &Program,
        form: Form,
        names: &mut Names,
        ca: Option<&str>,
    ) -> Outcome<Self> {
        let name = format!("/{}/{form:?}", program.name);
        let program = Program { name: name.clone(), launcher: names.launcher(), ..program.clone() };
        let variables = variables(names, form, ca).await?;
        let variables: Vec<(&str, &str)> = variables.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let adapter = scene.connect_program(&program, &variables, None).await?;
        let watch = adapter.open("watch", json!({"key": WATCHED, "scope": "key"})).await?;
        let guard = adapter.open("lock", json!({"name": name, "ttl_ms": LOCK_TTL.as_millis()})).await?;
        Ok(Self { name, form, door: Door::Library { adapter, guard, watch } })
    }

    async fn command_line(scene: &Scene, form: Form, names: &mut Names, ca: Option<&str>) -> Outcome<Self> {
        let name = format!("/command/{form:?}");
        let holding = Commands { launcher: names.launcher(), variables: variables(names, form, ca).await? };
        let arguments = ["lock", &name, "--ttl", &format!("{}s", LOCK_TTL.as_secs()), "--", "cat"];
        let holder = holding.command(&arguments).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let is_held = async || Ok(!scene.store.lock_info(name.as_str()).await?.holders.is_empty());
        eventually(&format!("the command holds {name}"), is_held).await?;
        // The calls get a balancer of their own.
        let commands = Commands { variables: variables(names, form, ca).await?, ..holding };
        Ok(Self { name, form, door: Door::CommandLine { commands, holder } })
    }

    /// Writes a key. Returns the error of a call that has failed.
    async fn put(&self) -> Outcome<Option<String>> {
        let key = format!("{}.key", self.name);
        Ok(match &self.door {
            Door::Library { adapter, .. } => {
                let error = adapter.ask("put", json!({"key": key, "value": "01"})).await?["error"].take();
                (!error.is_null()).then(|| error.to_string())
            }
            Door::CommandLine { commands, .. } => {
                let output = commands.command(&["put", &key, "1"]).output().await?;
                (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
            }
        })
    }

    /// The time from `since` until a call succeeds.
    async fn recovery(&self, since: Instant, limit: Duration, fault: &str) -> Outcome<(Duration, &str)> {
        loop {
            let (error, took) = (self.put().await?, since.elapsed());
            let last = error.as_deref().unwrap_or("it has succeeded");
            ensure!(
                took < limit,
                "{fault}: expected calls of {} to go on, but one ended after {took:?}: {last}",
                self.name
            );
            if error.is_none() {
                return Ok((took, &self.name));
            }
        }
    }

    /// The lock must be held, and the watch must deliver this revision.
    async fn check(&mut self, revision: &str, fault: &str) -> Outcome {
        let lost = match &mut self.door {
            Door::Library { adapter, guard, watch } => {
                let delivered = adapter.next_event(*watch, json!({"revision": revision})).await;
                delivered.map_err(|error| format!("{fault}: the watch of {}: {error}", self.name))?;
                !adapter.ask("check", json!({"handle": guard})).await?["error"].is_null()
            }
            Door::CommandLine { holder, .. } => holder.try_wait()?.is_some(),
        };
        ensure!(!lost, "{fault}: expected {} to keep its lock", self.name);
        Ok(())
    }

    async fn finish(self) -> Outcome {
        match self.door {
            Door::Library { adapter, guard, .. } => {
                adapter.close(guard).await?;
                adapter.finish().await
            }
            Door::CommandLine { holder, .. } => {
                // This closes the stdin of `cat`.
                let output = holder.wait_with_output().await?;
                ensure!(output.status.success(), "expected {} to end well, but got {output:?}", self.name);
                Ok(())
            }
        }
    }
}

async fn variables(names: &mut Names, form: Form, ca: Option<&str>) -> Outcome<Vec<(&'static str, String)>> {
    let endpoints = ("QUORATE_ENDPOINTS", names.endpoints(form).await?);
    Ok([endpoints].into_iter().chain(ca.map(|file| ("QUORATE_CA", file.to_owned()))).collect())
}

pub async fn plain(scene: &mut Scene) -> Outcome {
    addresses(scene, false).await
}

pub async fn tls(scene: &mut Scene) -> Outcome {
    addresses(scene, true).await
}

/// Each adapter registers without an address: first on a separate host, and then beside the member, over loopback.
pub async fn own(scene: &mut Scene) -> Outcome {
    let network = Network::new(1 + scene.programs.len());
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.move_into(&network);
    let advertised = cluster.places[0].client.clone();
    let mut flags = cluster.arguments(0);
    flags.iter_mut().filter(|flag| **flag == advertised).for_each(|flag| "0.0.0.0:2379".clone_into(flag));
    cluster.run_with(0, &[flags, vec!["--advertise".to_owned(), advertised.clone()]].concat());
    let cluster = started(cluster).await?;
    scene.store = cluster.client().await;

    let mut beside = Vec::new();
    for (host, program) in (1..).zip(&scene.programs) {
        network.add_private_bridge(host);
        let adapter = register_at(scene, program, &network.namespace(host), &advertised).await?;
        until_at(scene, &program.name, &network.address(host)).await?;
        until_at(scene, &program.name, &network.renumber(host, 100 + host).to_string()).await?;
        adapter.disconnect().await?;
        adapter.finish().await?;
        beside.push(register_at(scene, program, &network.namespace(0), "127.0.0.1:2379").await?);
        until_at(scene, &program.name, &network.address(0)).await?;
    }

    // The time without an address is the test: each library finds only loopback at a heartbeat.
    network.remove_address(0);
    sleep(Duration::from_millis(SHORT_TTL_MS)).await;
    let moved = network.renumber(0, 100).to_string();
    scene.store = Client::builder().endpoints([format!("{moved}:2379")]).deadline(PATIENCE).build()?;
    for (program, adapter) in scene.programs.iter().zip(beside) {
        until_at(scene, &program.name, &moved).await?;
        adapter.finish().await?;
    }
    Ok(())
}

async fn register_at(scene: &Scene, program: &Program, namespace: &str, endpoint: &str) -> Outcome<Adapter> {
    let launcher = ["ip", "netns", "exec", namespace].map(str::to_owned).into();
    let there = Program { launcher, ..program.clone() };
    let adapter = scene.connect_program(&there, &[("QUORATE_ENDPOINTS", endpoint)], None).await?;
    let fields = json!({"service": scene.service, "instance": program.name, "port": 8080, "ttl_ms": SHORT_TTL_MS});
    adapter.open("register", fields).await?;
    Ok(adapter)
}

async fn until_at(scene: &Scene, id: &str, address: &str) -> Outcome {
    let is_listed = async || {
        let all = scene.store.service(&scene.service).resolve().await?.instances;
        Ok(all.iter().any(|instance| instance.id == id && instance.address == address))
    };
    eventually(&format!("the instance of {id} has the address {address}"), is_listed).await
}

async fn addresses(scene: &mut Scene, is_secure: bool) -> Outcome {
    let (network, folder, ca) = (Network::new(3), tempfile::tempdir()?, Authority::new("ca"));
    let mut cluster = members(&network, folder.path().join("member"), &ca).await?;
    scene.store = cluster.client().await;
    let addresses: Result<Vec<SocketAddr>, _> = cluster.places.iter().map(|place| place.client.parse()).collect();
    let mut names = Names::new(folder.path().join("hosts"), addresses?).await?;
    let trusted = write(folder.path(), "ca.crt", &ca.certificate())?;
    let (ca, mut callers) = (is_secure.then_some(trusted.as_str()), Vec::new());
    for form in FORMS {
        for program in &scene.programs {
            callers.push(Caller::library(scene, program, form, &mut names, ca).await?);
        }
        callers.push(Caller::command_line(scene, form, &mut names, ca).await?);
    }
    for illness in [Illness::Paused, Illness::CutOff, Illness::Dead, Illness::Unplugged] {
        let mut slowest = (Duration::ZERO, String::new());
        for member in 0..3 {
            let fault = format!("member {member} is {illness:?}");
            scene.transcript.note("runner", &fault);
            illness.begin(&mut cluster, &network, member);
            slowest = slowest.max(outlast(scene, &mut callers, &fault).await?);
            names.move_member(member).await?;
            illness.end(&mut cluster, &network, member).await;
        }
        scene.figures.push(format!("{illness:?}: calls went on after at most {:.1?} ({})", slowest.0, slowest.1));
    }
    names.keep_only_ipv6()?;
    for caller in callers.iter().filter(|caller| caller.form == Form::ChangingName) {
        caller.recovery(Instant::now(), PATIENCE, "the name has only an address of IPv6").await?;
    }
    try_join_all(callers.into_iter().map(Caller::finish)).await.map(drop)
}

/// The runner's own client needs no TLS. The certificate has no address that a name leads to, except those of the list.
async fn members(network: &Network, tls: PathBuf, ca: &Authority) -> Outcome<Cluster> {
    let addresses: Vec<String> = (0..3).map(|member| network.address(member)).collect();
    ca.write_member(&tls, &addresses.iter().map(String::as_str).chain(NAMES).collect::<Vec<_>>());
    let flags = ["--client-tls-dir", &tls.display().to_string(), "--tls", "optional"];
    let mut cluster = Cluster::prepare(3, &[flags, DEFAULT_ELECTIONS].concat());
    cluster.move_into(network);
    started(cluster).await
}

/// Takes the callers through a fault that has just begun. Returns the caller whose calls went on last, with that time.
async fn outlast(scene: &Scene, callers: &mut [Caller], fault: &str) -> Outcome<(Duration, String)> {
    let since = Instant::now();
    let recoveries = try_join_all(callers.iter().map(|caller| caller.recovery(since, SILENCE_NOTICED_WITHIN, fault)));
    let (took, name) = recoveries.await?.into_iter().max().unwrap_or_default();
    let (slowest, revision) = ((took, name.to_owned()), scene.put(WATCHED, fault).await?.to_string());
    // The length of the fault is the test.
    sleep_until(since + LOCK_TTL).await;
    try_join_all(callers.iter_mut().map(|caller| caller.check(&revision, fault))).await?;
    Ok(slowest)
}
