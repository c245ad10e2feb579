//! Why a member did not start.

use std::io;

use quorate_base::error::ConsensusError;
use quorate_base::net::addresses::UnknownAddress;
use quorate_base::tls::pem::Unusable;
use quorate_consensus::ConsensusStartError;
use quorate_consensus::cluster::bootstrap::BootstrapError;
use quorate_consensus::data_dir::DataDirError;
use quorate_consensus::store::state_dir::with_advice;

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The certificates of the member cannot be used.
    #[error(transparent)]
    Certificates(#[from] Unusable),
    /// The settings of a new member leave its cluster open to strangers, or name no usable password.
    #[error("{0}")]
    Access(String),
    /// A setting or an older member keeps the cluster below the lowest state version that this release serves.
    #[error("{0}")]
    BelowFloor(String),
    /// The data directory belongs to another member, is damaged, or is in use.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The member cannot listen on an address.
    #[error("cannot listen on {address}: {error}; is another process there, or is it not an address of this machine?")]
    Listen {
        /// The address, as the configuration has it.
        address: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// A new member does not know the address at which others reach it.
    #[error(transparent)]
    Address(#[from] UnknownAddress),
    /// The store, the log or openraft did not start.
    #[error(transparent)]
    Consensus(#[from] ConsensusStartError),
    /// The member could not join or form its cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The committed entries could not be applied.
    #[error("recovery did not end: {0}")]
    Recovery(ConsensusError),
    /// A part of the member failed during the start.
    #[error("{0}")]
    Failed(String),
    /// The operating system refused something.
    #[error("{}", with_advice(&.0.to_string()))]
    Io(#[from] io::Error),
    /// The gRPC services could not be built.
    #[error("the services could not be put together: {0}")]
    Services(String),
}

impl StartError {
    pub(crate) fn listen(address: &str, error: io::Error) -> Self {
        Self::Listen { address: address.to_owned(), error }
    }
}
