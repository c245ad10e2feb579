//! Hosts: their names and keys, their records, and the copy of a record in each instance.

#[cfg(test)]
mod fuzz;
mod name;
mod on_host;
pub mod proxies;
mod record;

use quorate_proto::Key;

pub use name::{HOSTS_DIRECTORY, HostKey, HostName, scoped_id};
pub use on_host::{HostLoss, OnHost};
pub use record::{AliveKey, HostAgent, HostRecord, address_of};

/// Whether a key is the directory of hosts, or lies in it.
pub fn is_of_hosts(key: &Key) -> bool {
    matches!(key.as_bytes().strip_prefix(HOSTS_DIRECTORY.as_bytes()), Some([] | [b'/', ..]))
}

/// What is wrong with the value of such a key.
pub fn fault(key: &Key, value: &[u8]) -> Option<String> {
    if key.as_bytes() == HOSTS_DIRECTORY.as_bytes() {
        return proxies::read_proxies(value).err().map(|reason| format!("no proxies are in force: {reason}"));
    }
    let reason = match HostKey::parse(key) {
        Some(HostKey::Alive(_)) => None,
        Some(HostKey::Record(_)) => HostRecord::read(value).err(),
        None => Some("its key does not end with its name in lower case".to_owned()),
    };
    reason.map(|reason| format!("no caller sees this host: {reason}"))
}
