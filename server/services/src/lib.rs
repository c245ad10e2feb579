//! Services, instances, hosts and checks, as members, agents and tools all know them. Nothing here needs a member.
//!
//! | file | content |
//! |---|---|
//! | `names.rs` | names, and their keys |
//! | `document.rs`, `check.rs`, `settings.rs`, `maintenance.rs`, `hosts/` | the JSON documents at these keys |
//! | `origin.rs`, `endpoints.rs`, `eureka.rs` | the fields that only Consul's or Eureka's API has |
//! | `written.rs`, `faults.rs` | tolerant reading of JSON, and reports of documents that cannot be read |
//! | `instance.rs`, `listed.rs`, `kept.rs` | instances in requests, and the rules for what is listed |
//! | `weights.rs` | the share of an instance, in the units of each API |
//! | `probe.rs`, `check_state.rs` | makes one health check, and counts its results |
//! | `holds.rs` | the records of Consul's sessions and flags |
//!
//! This crate may use `quorate-base` and `quorate-state`.
#![deny(clippy::disallowed_macros)]

pub mod check;
mod check_state;
pub mod document;
pub mod endpoints;
pub mod error;
pub mod eureka;
pub mod faults;
pub mod holds;
pub mod hosts;
pub mod instance;
pub mod kept;
pub mod listed;
pub mod maintenance;
pub mod names;
pub mod origin;
pub mod probe;
pub mod settings;
pub mod weights;
mod written;

pub use check::Check;
pub use check_state::CheckState;
pub use document::{Document, Health, Maintenance, Reported, note as cut_note};
pub use error::DiscoveryError;
pub use eureka::{EurekaOrigin, EurekaStatus};
pub use faults::fault;
pub use hosts::{HOSTS_DIRECTORY, HostAgent, HostName, HostRecord, OnHost};
pub use instance::{Registration, maintenance, reported};
pub use listed::{DNS_ROLE, FoundService, ListedInstance, is_healthy};
pub use names::{InstanceName, ServiceName};
pub use origin::{ConsulOrigin, TaggedAddress};
pub use probe::{CheckNetworks, HttpOptions, Outcome, Prober};
pub use settings::ServiceSettings;
