//! Hosts: the machines on which instances run. The ids of Consul's API belong to a host.
//!
//! | file | content |
//! |---|---|
//! | `caller.rs` | the host of a caller: header, proxies and aliases |
//! | `writes.rs` | maintenance and removal |
//! | `sessions.rs` | sessions that depend on an agent or on checks |
//! | `job.rs` | the leader's job: failed agents, copies, protection and sessions |
//!
//! Invariants:
//! - The name of a host is a scope, and no credential. An instance needs only the right on its service.
//! - Instances do not share the lease of the agent. So each may have its own token, and stays listed when its host fails.

mod caller;

pub(super) mod job;

mod sessions;
mod writes;

use quorate_member::{Freshness, Needs, StoreView, Weight};
use quorate_proto::{Key, Revision};
use quorate_services::DiscoveryError;
use quorate_services::document::check_address;
use quorate_services::hosts::{AliveKey, HostName, HostRecord, address_of};
use quorate_state::accounts::{Access, Right};
use quorate_state::command::{Compare, Owner, Put, Span, Target, TxnOp};
use quorate_state::outcome::Meta;
use quorate_state::versions;
use quorate_state::view::ReadError;

use super::Services;
pub(super) use caller::StrayReports;

/// The keys of a host, as the store has them.
pub(super) struct StoredHost {
    /// `None` also for an alias, and for a value that cannot be read.
    pub record: Option<HostRecord>,
    alias_of: Option<HostName>,
    /// In the case of the record.
    pub name: HostName,
    pub meta: Option<Meta>,
    pub alive: Option<AliveKey>,
}

impl StoredHost {
    fn read(view: &StoreView<'_>, name: &HostName) -> Result<Self, ReadError> {
        let kv = view.get(&name.key(), None)?;
        let (shown, mut record) = kv.as_ref().and_then(|kv| HostRecord::read_named(&kv.value).ok()).unzip();
        let alias_of = record.take_if(|record| record.alias_of.is_some()).and_then(|alias| alias.alias_of);
        let alive = view.get(&name.alive_key(), None)?.map(|kv| AliveKey::new(&kv.value, kv.meta));
        let name = shown.flatten().filter(|shown| shown == name).unwrap_or_else(|| name.clone());
        Ok(Self { record, alias_of, name, meta: kv.map(|kv| kv.meta), alive })
    }

    pub fn unchanged(&self) -> Compare {
        as_read(self.name.key(), self.meta)
    }
}

impl Services {
    /// The record of the caller's own host as instances get it, from this member's store. Each caller may name any host,
    /// so it needs no right.
    pub async fn host_record(&self, host: &HostName) -> Result<Option<HostRecord>, DiscoveryError> {
        Ok(self.read_host(host, Freshness::LOCAL, Needs::Login).await?.record.map(|record| self.copy_of(record)))
    }

    /// The address of a host for DNS, from this member's store. Refused if the caller may not read its record.
    pub async fn find_node(&self, name: &str) -> Result<Option<String>, DiscoveryError> {
        let Ok(host) = HostName::new(name) else { return Ok(None) };
        let stored = self.read_host(&host, Freshness::LOCAL, Needs::Keys(Span::Key(host.key()))).await?;
        let address = stored.record.as_ref().and_then(|record| address_of(&host, Some(record)));
        Ok(address.filter(|address| check_address(address).is_ok()).map(str::to_owned))
    }

    /// The record for the copy in an instance. The write of the instance checks the rights.
    pub(super) async fn record_for(&self, host: Option<&HostName>) -> Result<Option<HostRecord>, DiscoveryError> {
        let Some(host) = host else { return Ok(None) };
        Ok(self.read_host(host, Freshness::LOCAL, Needs::Nothing).await?.record.map(|record| self.copy_of(record)))
    }

    /// The part of a record that instances get.
    pub(super) fn copy_of(&self, record: HostRecord) -> HostRecord {
        if self.hides_host_metadata() { record.without_metadata() } else { record }
    }

    /// Each team may register on any host, and reads its own instances.
    pub(super) fn hides_host_metadata(&self) -> bool {
        let member = self.call.member();
        member.has_access_control() && member.state_version() >= versions::HOST_METADATA
    }

    pub(super) async fn read_host(
        &self,
        host: &HostName,
        fresh: Freshness,
        needs: Needs,
    ) -> Result<StoredHost, DiscoveryError> {
        let host = host.clone();
        Ok(self.call.read(fresh, needs, Weight::Light, move |view| StoredHost::read(view, &host)).await?)
    }
}

/// The right to change the record of a host, and to list and remove its instances.
pub(super) fn owning(host: &HostName) -> Needs {
    Needs::Right(Right::Keys { span: Span::Key(host.key()), access: Access::ReadWrite })
}

pub(super) fn put_record(host: &HostName, record: &HostRecord) -> Result<TxnOp, DiscoveryError> {
    let value = record.write(host).map_err(DiscoveryError::Invalid)?;
    Ok(TxnOp::Put(Put::new(host.key(), value.into(), Owner::None)))
}

/// The key was not written since it was read. `None`: it did not exist.
fn as_read(key: Key, meta: Option<Meta>) -> Compare {
    Compare::equal(key, Target::ModRevision(meta.map_or(Revision::ZERO, |meta| meta.mod_revision)))
}
