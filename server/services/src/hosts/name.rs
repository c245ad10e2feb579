//! The name of a host, and its keys.
//!
//! Invariants:
//! - A name keeps its case for answers. Comparisons and keys ignore the case of ASCII letters, as DNS and Consul do.

use std::cmp::Ordering;
use std::fmt;
use std::net::IpAddr;

use quorate_proto::Key;
use serde::{Deserialize, Serialize};

use crate::document::{note, text};
use crate::error::DiscoveryError;
use crate::names::key;

/// No service can have this name. The key itself has the settings for all hosts.
pub const HOSTS_DIRECTORY: &str = "/services/@hosts";
const ALIVE: &str = "/alive";
const NAME_BYTES_MAX: usize = 253;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct HostName(String);

#[derive(Debug, PartialEq, Eq)]
pub enum HostKey {
    Record(HostName),
    Alive(HostName),
}

impl HostName {
    pub fn new(name: impl Into<String>) -> Result<Self, DiscoveryError> {
        let name = name.into();
        text("the name of the host", &name, NAME_BYTES_MAX).map_err(DiscoveryError::Invalid)?;
        if matches!(name.trim(), "" | "." | "..") || name.contains('/') {
            let name = note(&name);
            return Err(DiscoveryError::invalid(format!("{name:?} is no name of a host; choose one without '/'")));
        }
        Ok(Self(name))
    }

    /// The host of a caller that states no name.
    pub fn of_address(address: IpAddr) -> Self {
        Self(address.to_canonical().to_string())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The key of its record.
    pub fn key(&self) -> Key {
        self.key_with("")
    }

    /// The key that its agent holds with a lease.
    pub fn alive_key(&self) -> Key {
        self.key_with(ALIVE)
    }

    fn key_with(&self, suffix: &str) -> Key {
        key(format!("{HOSTS_DIRECTORY}/{}{suffix}", self.0.to_ascii_lowercase()))
    }

    fn folded(&self) -> impl Iterator<Item = u8> {
        self.0.bytes().map(|byte| byte.to_ascii_lowercase())
    }
}

/// One text for an id of Consul's API and its host. Stored keys have its hash, so the form must never change.
pub fn scoped_id(host: Option<&HostName>, id: &str) -> String {
    format!("{}/{id}", host.map_or("", HostName::as_str).to_ascii_lowercase())
}

impl HostKey {
    pub fn parse(key: &Key) -> Option<Self> {
        let below = key.as_bytes().strip_prefix(HOSTS_DIRECTORY.as_bytes())?.strip_prefix(b"/")?;
        let below = std::str::from_utf8(below).ok().filter(|_| !below.iter().any(u8::is_ascii_uppercase))?;
        match below.strip_suffix(ALIVE) {
            Some(name) => HostName::new(name).ok().map(Self::Alive),
            None => HostName::new(below).ok().map(Self::Record),
        }
    }
}

impl TryFrom<String> for HostName {
    type Error = DiscoveryError;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::new(name)
    }
}

impl PartialEq for HostName {
    fn eq(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }
}

impl Eq for HostName {}

impl PartialOrd for HostName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for HostName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.folded().cmp(other.folded())
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
