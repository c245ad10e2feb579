//! Compares Quorate with etcd, ZooKeeper, Consul and Eureka on this machine: three members of each, one load, and a table of ratios.
//!
//! A comparison starts a cluster of each system, with data on the same disk. It then drives them alternately in short rounds, with
//! callers in a closed loop, and reads the CPU time and memory of the members from /proc. A measured workload is called a
//! work. `works/` has those for etcd, and `zookeeper/`, `consul/`, `eureka/` and `libraries/` the others. `plan.rs` has all numbers that
//! define them, and `targets.rs` the targets. `cost.rs` counts instructions instead of time.
//!
//! Invariants:
//! - An error ends the run. Its table names the error, and has the figures of all works that were complete before.
//!   Only a failed put or read of a ZooKeeper or Consul client is counted instead, because these clients go on. So is a
//!   failed call of the steady work, and a failed heartbeat or fetch of Eureka's API.

mod cluster;
mod comparison;
mod consul;
mod cost;
mod eureka;
mod failure;
mod figures;
mod fill;
mod http;
mod keys;
mod libraries;
mod load;
mod plan;
mod report;
mod stage;
mod steady;
mod targets;
mod training;
mod wire;
mod works;
mod zookeeper;

use std::num::{NonZeroU16, NonZeroUsize};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::Paths;
use crate::comparison::Comparison;
use crate::failure::{Result, io, wrong};
use crate::figures::Figures;
use crate::libraries::Interface;
use crate::report::Report;
use crate::stage::Subject;
use crate::works::{Selection, progress};

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Threads of the load generator, which shares two cores with the members.
const THREADS: usize = 2;

/// Compares Quorate with etcd, ZooKeeper, Consul and Eureka on this machine
#[derive(Debug, Parser)]
#[expect(clippy::struct_excessive_bools, reason = "flags")]
struct Args {
    /// The quorate binary
    #[arg(long, value_name = "FILE")]
    quorate: PathBuf,
    /// The etcd binary
    #[arg(long, value_name = "FILE", default_value = "etcd")]
    peer: PathBuf,
    /// Directory with the jars of ZooKeeper's server, as scripts/foreign-clients installs them
    #[arg(long, value_name = "DIR", default_value = "target/foreign-clients/zookeeper/lib")]
    zookeeper_jars: PathBuf,
    /// The consul binary
    #[arg(long, value_name = "FILE", default_value = "target/foreign-clients/consul/bin/consul")]
    consul: PathBuf,
    /// Directory with Eureka's server, as scripts/foreign-clients installs it
    #[arg(long, value_name = "DIR", default_value = "target/foreign-clients/eureka")]
    eureka: PathBuf,
    /// The etcdctl binary
    #[arg(long, value_name = "FILE", default_value = "etcdctl")]
    etcdctl: PathBuf,
    /// Directory with LANGUAGE/bench-driver for each library
    #[arg(long, value_name = "DIR", default_value = "target/sdk")]
    drivers: PathBuf,
    /// Measure only these libraries, separated by commas
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "python,java,go,typescript,rust,commands"
    )]
    interfaces: Vec<Interface>,
    /// Compare with these systems, one after the other, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "etcd,zookeeper,consul,eureka,libraries")]
    against: Vec<Comparison>,
    /// Run only these works, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    works: Vec<String>,
    /// Measure only these systems and clients, separated by commas; without the peer there are no ratios
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    subjects: Vec<Subject>,
    /// Compare Quorate with TLS and users with Quorate without them, both on etcd's wire, instead of with etcd
    #[arg(long, conflicts_with_all = ["earlier", "against"])]
    secured: bool,
    /// An earlier quorate binary, which takes the place of the other system in each comparison
    #[arg(long, value_name = "FILE")]
    earlier: Option<PathBuf>,
    /// Directory like that of --drivers, with the earlier libraries
    #[arg(long, value_name = "DIR", requires = "earlier")]
    earlier_drivers: Option<PathBuf>,
    /// Rounds of each work; also the most compactions, kills, restarts and runs of the work steady
    #[arg(long, value_name = "COUNT")]
    rounds: Option<NonZeroUsize>,
    /// Length of the idle window of the work fleet
    #[arg(long, value_name = "SECONDS")]
    idle_seconds: Option<NonZeroU16>,
    /// Length of each run of the work steady, rounded up to whole windows
    #[arg(long, value_name = "SECONDS")]
    steady_seconds: Option<NonZeroU16>,
    /// Use short windows and small stores, as a test of the bench; the figures mean little
    #[arg(long)]
    quick: bool,
    /// Count Quorate's instructions and allocations under valgrind instead, and compare them with those in this file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["earlier", "against", "secured"])]
    cost: Option<PathBuf>,
    /// Write the counts into that file
    #[arg(long, requires = "cost")]
    record: bool,
    /// Measure nothing, and run the load for profile-guided optimisation
    #[arg(long, conflicts_with_all = ["earlier", "against", "secured", "cost"])]
    train: bool,
    /// Directory for the results, as Markdown and JSON
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Directory for the data of the members, on a disk
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
}

fn main() -> ExitCode {
    match run(Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("bench: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: Args) -> Result<()> {
    let plan = if args.quick { plan::QUICK } else { plan::FULL };
    let plan = args.steady_seconds.map_or(plan, |seconds| plan.with_steady_seconds(seconds.get()));
    let mut plan = args.rounds.map_or(plan, |rounds| plan.with_rounds(rounds.get()));
    plan.idle_window = args.idle_seconds.map_or(plan.idle_window, |seconds| Duration::from_secs(seconds.get().into()));
    let against_itself = args.secured || args.earlier.is_some();
    let comparisons = if args.secured { vec![Comparison::Secured] } else { args.against };
    let peer = Some(args.peer).filter(|_| !args.secured);
    let paths = Paths {
        peer,
        quorate: args.quorate,
        earlier: args.earlier,
        zookeeper_jars: args.zookeeper_jars,
        consul: args.consul,
        eureka: args.eureka,
        etcdctl: args.etcdctl,
        drivers: args.drivers,
        earlier_drivers: args.earlier_drivers,
        data: args.data,
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build();
    let runtime = runtime.map_err(io("cannot start"))?;
    if let Some(file) = &args.cost {
        return runtime.block_on(unless_stopped(cost::run(&paths, &args.works, file, args.record, &args.out)));
    }
    if args.train {
        return runtime.block_on(unless_stopped(training::run(&paths)));
    }
    for &comparison in &comparisons {
        let has_one_client = against_itself && args.subjects.is_empty() && comparison != Comparison::Libraries;
        let subjects = if has_one_client { Subject::SAME_CLIENT.to_vec() } else { args.subjects.clone() };
        let mut selection = Selection::new(&comparisons, &args.works, subjects)?;
        selection.interfaces.clone_from(&args.interfaces);
        let mut figures = Figures::default();
        let result = runtime.block_on(unless_stopped(comparison.run(&paths, &plan, &selection, &mut figures)));
        if !figures.rows().is_empty() {
            progress("report");
            let report = Report::new(comparison, &paths, &plan, figures, result.as_ref().err())?;
            println!("{}", report.table());
            report.write(&args.out)?;
            println!("Written to {}.", args.out.display());
        }
        result?;
    }
    Ok(())
}

/// Ends at SIGINT and SIGTERM, so that the members are killed and their data is removed.
async fn unless_stopped<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut terminate = signal(SignalKind::terminate()).map_err(io("cannot listen for signals"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io("cannot listen for signals"))?;
    tokio::select! {
        done = work => done,
        _ = terminate.recv() => wrong("stopped"),
        _ = interrupt.recv() => wrong("stopped"),
    }
}
