//! The host of a caller of Consul's API. The first matching row counts.
//!
//! | request | host |
//! |---|---|
//! | with a name | that name |
//! | from a proxy | none: its ids are those of all instances without an agent |
//! | from an address whose record is an alias | the named host, unless that has an agent |
//! | any other | its address |
//!
//! Invariants:
//! - The lookup needs no quorum, because reports of health must not wait for one.

use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::config::Networks;
use quorate_member::{Freshness, Needs, StoreView, Weight};
use quorate_proto::{Key, v1};
use quorate_services::hosts::proxies::{parse, read_proxies};
use quorate_services::{DiscoveryError, HOSTS_DIRECTORY, HostName, HostRecord, names};
use quorate_state::command::{Command, Owner, Put, Span};
use quorate_state::view::ReadError;
use serde_json::json;
use tokio::time::Instant;

use super::StoredHost;
use crate::Services;

/// The alarm lasts this long after a report.
const ALARM_DURATION: Duration = Duration::from_mins(10);
/// An operator at another machine sends fewer reports.
const ALARM_REPORTS: u32 = 10;

/// The reports that came from another host than their instance: the time of the last one, and their number.
#[derive(Default)]
pub(crate) struct StrayReports(Mutex<Option<(Instant, u32)>>);

impl StrayReports {
    pub(crate) fn count(&self) {
        let mut last = self.0.lock();
        let before = last.filter(|(at, _)| at.elapsed() < ALARM_DURATION).map_or(0, |(_, count)| count);
        *last = Some((Instant::now(), before.saturating_add(1)));
    }

    pub(crate) fn alarm(&self) -> Option<String> {
        let text = "an instance of Consul's API is reported from several addresses, and each counts as a host; name \
            balancers with `quorate host configure --proxies`, or join addresses with `quorate host alias`";
        self.0
            .lock()
            .filter(|(at, count)| at.elapsed() < ALARM_DURATION && *count >= ALARM_REPORTS)
            .map(|_| text.into())
    }
}

impl Services {
    /// The same for a caller on this host, to which its ids of instances and checks belong.
    #[must_use]
    pub fn of_host(self, host: Option<HostName>) -> Self {
        Self { host, ..self }
    }

    pub async fn caller_host(
        &self,
        header: Option<&str>,
        source: Option<IpAddr>,
    ) -> Result<Option<HostName>, DiscoveryError> {
        if let Some(name) = header {
            return Ok(Some(HostName::new(name)?));
        }
        let Some(source) = source else {
            return Ok(None);
        };
        let read = self.call.read(Freshness::LOCAL, Needs::Nothing, Weight::Light, move |view| {
            if proxies(view)?.allow(source) {
                return Ok(None);
            }
            let own = HostName::of_address(source);
            let alias = view.get(&own.key(), None)?.and_then(|kv| HostRecord::read(&kv.value).ok()?.alias_of);
            let named = alias.map(|named| StoredHost::read(view, &named)).transpose()?;
            // An agent would remove the instances that it does not know.
            let named = named.filter(|named| named.record.as_ref().is_none_or(|record| record.agent.is_none()));
            Ok(Some(named.map_or(own, |named| named.name)))
        });
        Ok(read.await?)
    }

    /// Lets callers from an address belong to a host. `None` ends that.
    pub async fn set_alias(&self, address: IpAddr, host: Option<&HostName>) -> Result<v1::Header, DiscoveryError> {
        let own = HostName::of_address(address);
        if let Some(host) = host
            && (*host == own || self.read_host(host, Freshness::LINEARIZABLE, Needs::Login).await?.alias_of.is_some())
        {
            return Err(DiscoveryError::invalid(format!("{host} is an alias or the address itself; name a host")));
        }
        let change = |stored: &StoredHost| match stored.record {
            Some(_) => Err(DiscoveryError::invalid(format!("{own} is a host, and no alias; remove that host first"))),
            None => Ok(host.map(|host| HostRecord { alias_of: Some(host.clone()), ..HostRecord::default() })),
        };
        self.change_record(&own, change).await
    }

    /// The networks whose callers have no host.
    pub async fn proxies(&self, fresh: Freshness) -> Result<Vec<String>, DiscoveryError> {
        let networks = self.call.read(fresh, Needs::Keys(Span::Key(settings_key())), Weight::Light, proxies).await?;
        Ok(texts(&networks))
    }

    pub async fn set_proxies(&self, networks: &[String]) -> Result<v1::Header, DiscoveryError> {
        let value = json!({"proxies": texts(&parse(networks).map_err(DiscoveryError::Invalid)?)}).to_string();
        let put = Put::new(settings_key(), value.into(), Owner::None);
        Ok(self.call.write_decided(Command::Put(put)).await?.header)
    }
}

fn settings_key() -> Key {
    names::key(HOSTS_DIRECTORY.to_owned())
}

fn proxies(view: &StoreView<'_>) -> Result<Networks, ReadError> {
    Ok(view.get(&settings_key(), None)?.and_then(|kv| read_proxies(&kv.value).ok()).unwrap_or_default())
}

fn texts(networks: &Networks) -> Vec<String> {
    networks.0.iter().map(ToString::to_string).collect()
}
