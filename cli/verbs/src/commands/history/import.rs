//! `quorate import`: copies a file, or the data of another system, into this cluster.
//!
//! The sources are [`file`], [`etcd`], [`zookeeper`], [`consul`] and another [`cluster`]. The three other systems share
//! [`target`] and [`plan`].

mod access;
mod batches;
mod cluster;
mod consul;
mod digest;
mod etcd;
pub mod file;
mod inspect;
mod last;
mod loss;
mod open;
mod plan;
mod present;
mod target;
mod zookeeper;

use clap::Subcommand;

use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::Output;
pub use zookeeper::back as to_zookeeper;

pub const EXAMPLES: &str = "\
Examples:
  quorate import file config.yaml --to /config
  quorate import etcd --from 10.0.0.5:2379
  quorate import etcd --from 10.0.0.5:2379 --overwrite --dry-run
  quorate import etcd --from etcd.example:2379 --from-ca ca.crt --from-user root --from-password-file root.password
  quorate import zookeeper --from zk1:2181,zk2:2181,zk3:2181
  quorate import consul --from http://10.0.0.5:8500
  quorate --at kafka import quorate /kafka --from-at main";

#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Copy the keys of a running Consul or of its export with their flags, and check the copy
    #[command(after_help = consul::EXAMPLES)]
    Consul(consul::ConsulArgs),
    /// Copy keys, leases, users and roles from a running etcd, and check the copy
    #[command(after_help = etcd::EXAMPLES)]
    Etcd(etcd::EtcdArgs),
    /// Read keys from JSON, YAML, TOML, .env, .properties or a folder of files
    #[command(after_help = file::EXAMPLES)]
    File(file::FileArgs),
    /// Move a closed subtree of another cluster of Quorate here, so that no lock is granted twice
    #[command(after_help = cluster::EXAMPLES)]
    Quorate(cluster::ClusterArgs),
    /// Copy the nodes of a running ZooKeeper with their ACLs and counters, and check the copy
    #[command(name = "zookeeper", after_help = zookeeper::EXAMPLES)]
    ZooKeeper(zookeeper::ZooKeeperArgs),
}

pub async fn run(verb: ImportCommand, connection: &Connection, output: Output) -> Result<(), Failure> {
    match verb {
        ImportCommand::Consul(args) => consul::run(args, connection, output).await,
        ImportCommand::Etcd(args) => etcd::run(args, connection, output).await,
        ImportCommand::File(args) => file::run(args, &connection.client()?, output).await,
        ImportCommand::Quorate(args) => Box::pin(cluster::run(args, connection, output)).await,
        ImportCommand::ZooKeeper(args) => zookeeper::run(args, connection, output).await,
    }
}
