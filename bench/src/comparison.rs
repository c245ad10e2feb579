//! The comparisons: each has a peer system, its own works, and its own report.
//!
//! Invariants:
//! - One client drives both the peer and Quorate. Only in the comparison of libraries, each system has its own.
//! - Works with the same name do the same in each comparison, as far as the protocol allows.

use crate::cluster::Paths;
use crate::failure::Result;
use crate::figures::Figures;
use crate::plan::Plan;
use crate::stage::Subject;
use crate::works::{self, Selection};
use crate::{consul, eureka, libraries, zookeeper};

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub enum Comparison {
    Etcd,
    ZooKeeper,
    Consul,
    Eureka,
    /// Quorate's libraries and its command line against the clients of etcd and ZooKeeper.
    Libraries,
    /// Quorate with TLS and users against Quorate without them, with the works of etcd.
    #[value(skip)]
    Secured,
}

impl Comparison {
    /// The names of its works, in the order in which they run.
    pub fn works(self) -> Vec<&'static str> {
        match self {
            Self::Etcd | Self::Secured => works::names(),
            Self::ZooKeeper => zookeeper::names(),
            Self::Consul => consul::names(),
            Self::Eureka => eureka::names(),
            Self::Libraries => libraries::names(),
        }
    }

    /// Runs the selected works. If one fails, `figures` still has those of all earlier works.
    pub async fn run(self, paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
        match self {
            Self::Etcd | Self::Secured => works::run(paths, plan, selection, figures).await,
            Self::ZooKeeper => zookeeper::run(paths, plan, selection, figures).await,
            Self::Consul => consul::run(paths, plan, selection, figures).await,
            Self::Eureka => Box::pin(eureka::run(paths, plan, selection, figures)).await,
            Self::Libraries => Box::pin(libraries::run(paths, plan, selection, figures)).await,
        }
    }

    /// The subjects of its table with their headings, the peer first.
    pub fn columns(self) -> &'static [(Subject, &'static str)] {
        use Subject::{Peer, QuorateNative, QuorateSameClient};
        match self {
            Self::Etcd => {
                &[(Peer, "etcd"), (QuorateSameClient, "Quorate, etcd wire"), (QuorateNative, "Quorate, own client")]
            }
            Self::Secured => &[(Peer, "plain"), (QuorateSameClient, "TLS and users"), (QuorateNative, "own client")],
            Self::ZooKeeper => &[(Peer, "ZooKeeper"), (QuorateSameClient, "Quorate")],
            Self::Consul => &[(Peer, "Consul"), (QuorateSameClient, "Quorate")],
            Self::Eureka => &[(Peer, "Eureka"), (QuorateSameClient, "Quorate")],
            Self::Libraries => &[(Peer, "peer"), (QuorateNative, "Quorate")],
        }
    }

    /// The name of its two result files, without `.md` and `.json`.
    pub fn file_stem(self) -> &'static str {
        match self {
            Self::Etcd | Self::Secured => "results",
            Self::ZooKeeper => "zookeeper",
            Self::Consul => "consul",
            Self::Eureka => "eureka",
            Self::Libraries => "libraries",
        }
    }
}
