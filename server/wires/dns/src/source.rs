//! Where the answers come from: the store of a member, or the copies of an agent.
//!
//! Invariants:
//! - A source that does not know whether a name exists fails. It never says that the name is absent.

use quorate_services::{DiscoveryError, FoundService, ServiceName};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupFailure {
    /// A right is missing.
    Refused(String),
    /// The cluster does not answer, and the agent has no earlier answer.
    NoCopy,
    Failed(String),
}

pub trait NameSource: Send + Sync {
    fn service(&self, name: &ServiceName) -> impl Future<Output = Result<Option<FoundService>, LookupFailure>> + Send;

    /// `name` is in lower case.
    fn host_address(&self, name: &str) -> impl Future<Output = Result<Option<String>, LookupFailure>> + Send;

    /// Whether the name of a service ends with a dot and this text.
    fn is_parent(&self, name: &str) -> impl Future<Output = Result<bool, LookupFailure>> + Send;

    fn zone_serial(&self) -> u32;
}

impl From<DiscoveryError> for LookupFailure {
    fn from(error: DiscoveryError) -> Self {
        if error.is_refusal() { Self::Refused(error.to_string()) } else { Self::Failed(error.to_string()) }
    }
}
