//! The clients of the bench: one for etcd's API, which drives both systems, and Quorate's own client library, as a user
//! has it: concurrent calls share messages.
//!
//! Invariants:
//! - One `Connection` is one TCP connection to one member. Quorate's own client has the address of only this member.
//! - An unexpected answer is a failure: a missing key, a value of another length, a compare that did not hold. So every
//!   counted operation has done its work.

mod etcd;

use std::net::SocketAddrV4;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use quorate::{Client, Compare, Instance, LeaseGuard, LeaseId, Op, Relation, Revision, Tls, Txn};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use tonic::transport::Channel;

pub use self::etcd::{KeepAlives, status};
use crate::failure::{Failure, Result, call, wrong};
use crate::plan::{LEASE_TTL, PATIENCE, VALUE_BYTES};
use crate::stage::Subject;
use crate::works::discovery;

#[derive(Clone)]
pub enum Connection {
    Etcd(Channel),
    Native(Client),
}

/// Events of a watch. Each item has the numbers in the values of one or more events.
pub type Watcher = BoxStream<'static, Result<Vec<u64>>>;

/// The lease with which a caller takes locks.
pub enum LockSession {
    Etcd(i64),
    Native(LeaseGuard),
}

/// Some keys of a range, in order.
pub struct Page {
    pub last: Bytes,
    /// The revision at which the page was read.
    pub revision: i64,
}

/// Quorate's own client, for one member.
pub fn native(address: SocketAddrV4, tls: Option<&Tls>) -> Result<Client> {
    let mut builder = Client::builder().endpoints([address.to_string()]).deadline(PATIENCE);
    if let Some(tls) = tls {
        builder = builder.tls(tls.clone());
    }
    builder.build().map_err(call("making a client"))
}

impl Connection {
    pub async fn open(subject: Subject, address: SocketAddrV4, tls: Option<&Tls>) -> Result<Self> {
        Ok(match subject {
            Subject::Peer | Subject::QuorateSameClient => Self::Etcd(etcd::channel(address, tls).await?),
            Subject::QuorateNative => Self::Native(native(address, tls)?),
        })
    }

    /// Writes a key, and returns the revision of the write. Lease 0 means no lease.
    pub async fn put(&self, key: Bytes, value: Bytes, lease: i64) -> Result<i64> {
        match self {
            Self::Etcd(channel) => {
                let put = KvClient::new(channel.clone()).put(etcd::put(key, value, lease)).await;
                etcd::revision(put.map_err(call("put"))?.into_inner().header)
            }
            Self::Native(client) => {
                let put = client.put(key, value);
                let put = if let Some(lease) = LeaseId::new(lease) { put.lease(lease) } else { put };
                Ok(put.await.map_err(call("put"))?.header.revision.get())
            }
        }
    }

    /// Reads a key that exists.
    pub async fn get(&self, key: Bytes, serializable: bool) -> Result<()> {
        let value = match self {
            Self::Etcd(channel) => {
                let request = pb::RangeRequest { key, serializable, ..Default::default() };
                let answer = KvClient::new(channel.clone()).range(request).await.map_err(call("get"))?;
                answer.into_inner().kvs.into_iter().next().map(|kv| kv.value)
            }
            Self::Native(client) => {
                let get = client.get(key);
                let get = if serializable { get.serializable() } else { get };
                get.await.map_err(call("get"))?.into_value()
            }
        };
        match value {
            Some(value) if value.len() == VALUE_BYTES => Ok(()),
            Some(value) => wrong(format!("a get found a value of {} bytes", value.len())),
            None => wrong("a get found no key"),
        }
    }

    /// Reads the first `limit` keys of a range that has `in_range` keys at `revision`. Revision 0 means the newest.
    pub async fn page(&self, from: Bytes, end: Bytes, limit: u64, revision: i64, in_range: u64) -> Result<Page> {
        let (keys, bytes, last, revision, counted) = match self {
            Self::Etcd(channel) => {
                let answer = etcd::range(channel, from, end, limit, revision).await?;
                let bytes: usize = answer.kvs.iter().map(|kv| kv.value.len()).sum();
                let last = answer.kvs.last().map(|kv| kv.key.clone());
                (answer.kvs.len(), bytes, last, etcd::revision(answer.header)?, answer.count.cast_unsigned())
            }
            Self::Native(client) => {
                let page = client.range(from, end).limit(limit).at(Revision(revision)).page().await;
                let page = page.map_err(call("range"))?;
                let bytes: usize = page.kvs.iter().map(|kv| kv.value.len()).sum();
                let last = page.kvs.last().map(|kv| kv.key.clone());
                // This client does not ask for the number of keys in the range.
                (page.kvs.len(), bytes, last, page.header.revision.get(), in_range)
            }
        };
        if keys as u64 != limit || bytes as u64 != limit * VALUE_BYTES as u64 || counted != in_range {
            return wrong(format!("a page of {limit} of {in_range} keys had {keys} of {counted}, with {bytes} bytes"));
        }
        Ok(Page { last: last.unwrap_or_default(), revision })
    }

    /// Writes a key whose last change was in `expected`, and returns the revision of the write.
    pub async fn compare_and_put(&self, key: Bytes, value: Bytes, expected: i64) -> Result<i64> {
        let (succeeded, revision) = match self {
            Self::Etcd(channel) => {
                let compare = pb::Compare {
                    result: pb::compare::CompareResult::Equal.into(),
                    target: pb::compare::CompareTarget::Mod.into(),
                    key: key.clone(),
                    target_union: Some(pb::compare::TargetUnion::ModRevision(expected)),
                    ..Default::default()
                };
                let success = vec![etcd::op(etcd::put(key, value, 0))];
                let request = pb::TxnRequest { compare: vec![compare], success, failure: vec![] };
                let answer = KvClient::new(channel.clone()).txn(request).await.map_err(call("compare-and-put"))?;
                let answer = answer.into_inner();
                (answer.succeeded, etcd::revision(answer.header)?)
            }
            Self::Native(client) => {
                let compare = Compare::mod_revision(&key, Relation::Equal, Revision(expected));
                let txn = Txn::when(compare).then(Op::put(key, value));
                let answer = client.txn(txn).await.map_err(call("compare-and-put"))?;
                (answer.succeeded, answer.header.revision.get())
            }
        };
        if succeeded { Ok(revision) } else { wrong("a compare that must hold did not hold") }
    }

    /// Writes many keys in one transaction.
    pub async fn fill(&self, pairs: Vec<(Bytes, Bytes)>) -> Result<()> {
        match self {
            Self::Etcd(channel) => {
                let success = pairs.into_iter().map(|(key, value)| etcd::op(etcd::put(key, value, 0))).collect();
                let request = pb::TxnRequest { success, ..Default::default() };
                KvClient::new(channel.clone()).txn(request).await.map_err(call("filling"))?;
            }
            Self::Native(client) => {
                let txn = pairs.into_iter().fold(Txn::new(), |txn, (key, value)| txn.then(Op::put(key, value)));
                client.txn(txn).await.map_err(call("filling"))?;
            }
        }
        Ok(())
    }

    /// Deletes the history before `revision`.
    pub async fn compact(&self, revision: i64) -> Result<()> {
        match self {
            Self::Etcd(channel) => {
                let request = pb::CompactionRequest { revision, physical: false };
                KvClient::new(channel.clone()).compact(request).await.map_err(call("compaction"))?;
            }
            Self::Native(client) => {
                client.compact(Revision(revision)).await.map_err(call("compaction"))?;
            }
        }
        Ok(())
    }

    /// Grants a lease without keep-alives, and returns its id.
    pub async fn grant(&self, ttl: Duration) -> Result<i64> {
        match self {
            Self::Etcd(channel) => {
                let request = pb::LeaseGrantRequest { ttl: ttl.as_secs().cast_signed(), id: 0 };
                let granted = LeaseClient::new(channel.clone()).lease_grant(request).await;
                Ok(granted.map_err(call("lease grant"))?.into_inner().id)
            }
            Self::Native(client) => {
                let granted = client.lease(ttl).grant_unattended().await.map_err(call("lease grant"))?;
                Ok(granted.id.get())
            }
        }
    }

    /// The number of leases in the cluster.
    pub async fn leases(&self) -> Result<usize> {
        match self {
            Self::Etcd(channel) => {
                let leases = LeaseClient::new(channel.clone()).lease_leases(pb::LeaseLeasesRequest {}).await;
                Ok(leases.map_err(call("listing leases"))?.into_inner().leases.len())
            }
            Self::Native(client) => Ok(client.leases().await.map_err(call("listing leases"))?.len()),
        }
    }

    /// A stream of keep-alives. Only the etcd client has one, because Quorate's client renews its leases itself.
    pub fn keep_alives(&self) -> Result<KeepAlives> {
        match self {
            Self::Etcd(channel) => Ok(KeepAlives::new(channel.clone())),
            Self::Native(_) => wrong("Quorate's own client has no stream of keep-alives"),
        }
    }

    pub async fn lock_session(&self) -> Result<LockSession> {
        Ok(match self {
            Self::Etcd(_) => LockSession::Etcd(self.grant(LEASE_TTL).await?),
            Self::Native(client) => {
                LockSession::Native(client.lease(LEASE_TTL).grant().await.map_err(call("lease grant"))?)
            }
        })
    }

    /// Waits for a lock, and releases it.
    pub async fn lock_and_unlock(&self, name: Bytes, session: &LockSession) -> Result<()> {
        match (self, session) {
            (Self::Etcd(channel), LockSession::Etcd(lease)) => {
                let key = etcd::lock(channel, name, *lease).await?;
                etcd::unlock(channel, key).await
            }
            (Self::Native(client), LockSession::Native(lease)) => {
                let guard = client.lock(name).session(lease).acquire().await.map_err(call("lock"))?;
                guard.release().await.map_err(call("unlock"))
            }
            _ => wrong("the session belongs to another client"),
        }
    }

    /// Takes a lock without a session, and releases it.
    pub async fn lock_once(&self, name: Bytes) -> Result<()> {
        match self {
            Self::Etcd(channel) => etcd::lock_once(channel, name).await,
            Self::Native(client) => {
                let guard = client.lock(name).acquire().await.map_err(call("lock"))?;
                guard.release().await.map_err(call("unlock"))
            }
        }
    }

    /// Registers an instance of a service, and deregisters it.
    pub async fn register_and_deregister(&self, service: &str, id: &str) -> Result<()> {
        match self {
            Self::Etcd(channel) => {
                let lease = self.grant(LEASE_TTL).await?;
                self.put(discovery::key(service, id), discovery::document(1), lease).await?;
                etcd::revoke(channel, lease).await
            }
            Self::Native(client) => {
                let instance = Instance::new(service, id).address("127.0.0.1").port(8080);
                let instance = instance.metadata("rest", "x".repeat(150));
                let registration = client.register(instance).drain(Duration::ZERO).await.map_err(call("register"))?;
                let existed = registration.deregister().await.map_err(call("deregister"))?;
                if existed { Ok(()) } else { wrong("an instance was gone before it was deregistered") }
            }
        }
    }

    /// The number of instances of a service.
    pub async fn resolve(&self, service: &str) -> Result<usize> {
        match self {
            Self::Etcd(channel) => {
                let (from, end) = discovery::keys(service);
                Ok(etcd::range(channel, from, end, 0, 0).await?.kvs.len())
            }
            Self::Native(client) => {
                Ok(client.service(service).resolve().await.map_err(call("resolve"))?.instances.len())
            }
        }
    }

    /// Watches the instances of a service. The numbers are their weights.
    pub async fn watch_service(&self, service: &str) -> Result<Watcher> {
        match self {
            Self::Etcd(channel) => {
                let (from, end) = discovery::keys(service);
                etcd::watch(channel, from, end, weight_of).await
            }
            Self::Native(client) => {
                let changes = client.service(service).watch().map(|change| -> Result<Vec<u64>> {
                    let change = change.map_err(call("watching a service"))?;
                    Ok(change.changed.iter().map(|instance| u64::from(instance.weight)).collect())
                });
                let mut changes: Watcher = changes.boxed();
                // The first item is a snapshot of the instances, not a new change.
                changes.next().await.transpose()?;
                Ok(changes)
            }
        }
    }

    /// Watches all keys from `key` up to `end`, or only `key` if `end` is empty. The numbers are the counters of
    /// [`Values`](crate::keys::Values).
    pub async fn watch(&self, key: Bytes, end: Bytes) -> Result<Watcher> {
        match self {
            Self::Etcd(channel) => etcd::watch(channel, key, end, |value| Ok(counter_of(value))).await,
            Self::Native(client) => {
                let watch = client.watch(key);
                let watch = if end.is_empty() { watch } else { watch.range_to(end) };
                let events = watch.start().await.map_err(call("watch"))?;
                let numbers = events.map(|events| -> Result<Vec<u64>> {
                    let events = events.map_err(call("watching"))?.events;
                    Ok(events.iter().map(|event| counter_of(&event.kv.value)).collect())
                });
                Ok(numbers.boxed())
            }
        }
    }
}

fn counter_of(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |counter| u64::from_be_bytes(*counter))
}

fn weight_of(document: &[u8]) -> Result<u64> {
    let document: serde_json::Value = serde_json::from_slice(document).map_err(call("reading a document"))?;
    document["weight"].as_u64().ok_or_else(|| Failure("a document has no weight".to_owned()))
}
