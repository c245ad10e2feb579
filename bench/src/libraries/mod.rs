//! The comparison of what applications get: each library of Quorate beside the peers' best clients in its language.
//!
//! A driver is a program that uses one client, and takes commands from the bench: see `bench/drivers.md`.
//!
//! Invariants:
//! - The rounds of a work alternate between the clients of one language.
//! - All works share one cluster of each system.

mod clusters;
mod driver;
mod summary;
mod works;

use std::path::PathBuf;
use std::time::Duration;

use self::clusters::Clusters;
pub use self::clusters::Server;
pub use self::summary::MEAN;
use self::works::{Sample, Side, WORKS, Work};
use crate::cluster::Paths;
use crate::failure::{Result, wrong};
use crate::figures::{Figures, Metric, float};
use crate::plan::Plan;
use crate::stage::Subject;
use crate::works::{Selection, order, progress};

/// The row in which `quorate get` meets `etcdctl get`.
pub const COMMAND_GET: &str = "commands/etcdctl get-1";
/// The name that drivers know for Quorate's library.
const OWN_CLIENT: &str = "quorate";

/// A library, or the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "lower")]
pub enum Interface {
    Python,
    Java,
    Go,
    TypeScript,
    Rust,
    Commands,
}

impl Interface {
    fn name(self) -> &'static str {
        match self {
            Self::Python => "python",
            Self::Java => "java",
            Self::Go => "go",
            Self::TypeScript => "typescript",
            Self::Rust => "rust",
            Self::Commands => "commands",
        }
    }

    fn peers(self) -> &'static [(&'static str, Server)] {
        match self {
            Self::Python => &[("kazoo", Server::ZooKeeper)],
            Self::Java => &[("curator", Server::ZooKeeper), ("jetcd", Server::Etcd)],
            Self::Go => &[("etcd", Server::Etcd)],
            Self::TypeScript => &[("etcd3", Server::Etcd)],
            Self::Rust => &[("etcd-client", Server::Etcd)],
            Self::Commands => &[("etcdctl", Server::Etcd)],
        }
    }

    /// The selected clients, Quorate's last. An earlier Quorate takes the place of all peers.
    fn clients(self, paths: &Paths, selection: &Selection) -> Vec<(&'static str, Server)> {
        let peers = if paths.earlier.is_some() { &[(OWN_CLIENT, Server::Earlier)] } else { self.peers() };
        let all = peers.iter().copied().chain([(OWN_CLIENT, Server::Quorate)]);
        all.filter(|(_, server)| !selection.among(&[server.subject()]).is_empty()).collect()
    }

    fn program(self, server: Server, paths: &Paths) -> PathBuf {
        match (self, server, &paths.earlier) {
            (Self::Commands, Server::Earlier, Some(earlier)) => earlier.clone(),
            (Self::Commands, Server::Etcd, _) => paths.etcdctl.clone(),
            (Self::Commands, ..) => paths.quorate.clone(),
            _ => {
                let earlier = paths.earlier_drivers.as_ref().filter(|_| server == Server::Earlier);
                earlier.unwrap_or(&paths.drivers).join(self.name()).join("bench-driver")
            }
        }
    }
}

pub fn names() -> Vec<&'static str> {
    WORKS.iter().map(|(name, _)| *name).collect()
}

/// Whether the peer's client in this row uses this system.
pub fn has_peer_on(row: &str, server: Server) -> bool {
    let mut peers = <Interface as clap::ValueEnum>::value_variants().iter().flat_map(|interface| interface.peers());
    peers.any(|(client, used)| *used == server && row.contains(&format!("/{client} ")))
}

pub async fn run(paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    let mut clusters = Clusters::default();
    for &interface in &selection.interfaces {
        let works = WORKS.into_iter().filter(|(name, work)| selection.has(name) && work.fits(interface));
        if works.clone().next().is_none() {
            continue;
        }
        let clients = interface.clients(paths, selection);
        for (_, server) in &clients {
            clusters.start(*server, paths, plan).await?;
        }
        let mut sides = Vec::new();
        for (client, server) in clients {
            let (cluster, leader) = clusters.get(server)?;
            let program = interface.program(server, paths);
            sides.push(Side::open(interface, client, server, program, cluster, leader).await?);
        }
        for (name, work) in works {
            progress(&format!("{} {name}", interface.name()));
            let samples = rounds(&mut sides, work, plan).await?;
            add_rows(interface, name, &sides, &samples, figures);
        }
        for side in sides {
            side.close().await?;
        }
    }
    summary::add(figures);
    Ok(())
}

/// Returns the samples of each side.
async fn rounds(sides: &mut [Side<'_>], work: Work, plan: &Plan) -> Result<Vec<Vec<Sample>>> {
    for side in &mut *sides {
        side.prepare(work).await?;
        let compiles = side.interface == Interface::Java && work != Work::Start;
        let warm_up = if compiles { plan.measured.mul_f64(float(plan.jvm_passes as u64)) } else { plan.warm_up };
        side.measure(work, warm_up).await?;
    }
    let (numbers, mut samples): (Vec<_>, Vec<_>) = (0..sides.len()).map(|number| (number, Vec::new())).unzip();
    for round in 0..plan.rounds {
        for &number in order(&numbers, round) {
            let sample = sides[number].measure(work, plan.measured).await?;
            if sample.operations == 0 {
                return wrong(format!("{} has finished no operation in a round", sides[number].client));
            }
            samples[number].push(sample);
        }
    }
    for side in sides {
        side.clean_up(work).await?;
    }
    Ok(samples)
}

/// Adds the rows of a work for each peer, with Quorate's samples in each.
fn add_rows(interface: Interface, work: &str, sides: &[Side<'_>], samples: &[Vec<Sample>], figures: &mut Figures) {
    let (own, peers): (Vec<_>, Vec<_>) =
        sides.iter().zip(samples).partition(|(side, _)| side.server == Server::Quorate);
    let rows = if peers.is_empty() { &own } else { &peers };
    for peer in rows {
        let name = format!("{}/{} {work}", interface.name(), peer.0.client);
        let pair = std::iter::once(peer).chain(own.iter().filter(|_| !peers.is_empty()));
        for (side, samples) in pair {
            for sample in *samples {
                add_sample(&name, side.server.subject(), sample, figures);
            }
        }
    }
}

fn add_sample(name: &str, subject: Subject, sample: &Sample, figures: &mut Figures) {
    let operations = float(sample.operations);
    figures.add(name, Metric::Rate, subject, operations / sample.elapsed.as_secs_f64());
    let each = |cpu: Duration| cpu.as_secs_f64() * 1e6 / operations;
    figures.add(name, Metric::ClientCpu, subject, each(sample.client_cpu));
    figures.add(name, Metric::Cpu, subject, each(sample.server_cpu));
}
