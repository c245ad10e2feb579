//! The client library of Quorate, a coordination service: a tree of keys with transactions, leases, watches, locks,
//! elections and service discovery.
//!
//! A [`Client`] talks to one member of the cluster and switches to another when that member fails. Every call has a
//! deadline, and is retried while a retry is safe. Each write of keys or leases carries a request id, so
//! the cluster applies it only once.
//!
//! ```no_run
//! use quorate::Client;
//!
//! # async fn example() -> quorate::Result<()> {
//! let client = Client::connect(["127.0.0.1:2379"]).await?;
//! client.put("/config/db/url", "postgres://db").await?;
//! if let Some(kv) = client.get("/config/db/url").await?.kv {
//!     println!("{} = {}", kv.key_text(), kv.value_text());
//! }
//! # Ok(()) }
//! ```
//!
//! # Which call to use
//!
//! | Task | Call |
//! |---|---|
//! | read, write or delete one key | [`Client::get`], [`Client::put`], [`Client::delete`] |
//! | read many keys in byte order | [`Client::prefix`], [`Client::range`] |
//! | list, inspect, copy or move a directory | [`Client::list`], [`Client::stat`], [`Client::copy`], [`Client::rename`] |
//! | change several keys, all or nothing | [`Client::txn`] with a [`Txn`] |
//! | receive changes as they happen | [`Client::watch`] |
//! | keep a copy of a subtree in memory | [`Client::reflector`] |
//! | follow configuration as a type of your own | [`Client::config`] |
//! | start while the cluster is down | [`ClientBuilder::cache_dir`], [`Client::connection_state`] |
//! | let keys disappear when this process ends | [`Client::lease`] |
//! | run a task in one process at a time, or in at most N | [`Client::lock`], [`Client::with_lock`], [`Client::multi_lock`] |
//! | run a job once in the cluster, or once in each period | [`Client::job`] |
//! | elect a leader | [`Client::election`], [`Election::lead`] |
//! | deregister and release before the program ends | [`Client::close`] |
//! | call without async code | [`ClientBuilder::connect_blocking`] |
//! | write only while a lock is held | [`LockGuard::put`], [`LockGuard::delete`], or a [`Fence`] on any write |
//! | refuse late writes to a resource outside the cluster | [`FenceGate`], with a lock's token |
//! | wait for others, count, hand over work | [`Client::barrier`], [`Client::double_barrier`], [`Client::counter`], [`Client::queue`] |
//! | register an instance of a service | [`Client::register`] |
//! | find and call the instances of a service | [`Client::service`], [`HttpClient`] |
//!
//! [`ClientBuilder::from_env`] takes endpoints, TLS and credentials from the variables of the command line.
//!
//! # TLS
//!
//! A client uses TLS if [`ClientBuilder::tls`] has settings, or if an endpoint begins with `https://`. This holds for all its
//! connections, also to members that it learns from others.
//!
//! The cryptography comes from the provider that the program has installed for rustls. Without one, the feature `aws-lc-rs`
//! or `ring` chooses it. `ring` is a default feature: turn it off if other crates of the program use aws-lc-rs.
//!
//! # Access control
//!
//! If the cluster has access control, a client needs a user ([`ClientBuilder::user`]), an API token
//! ([`ClientBuilder::token`]) or a certificate with the name of a user. [`Client::auth`] changes users, roles and tokens.
//!
//! # Errors
//!
//! Nearly every call returns an [`Error`]. [`Error::kind`] says what the caller should do: see [`ErrorKind`].
//!
//! # Cancellation
//!
//! Any future of this library may be dropped at any time; the client stays usable. Dropping a call stops its retries. A
//! write that was already sent may still be applied.
//!
//! Invariants:
//! - A write that may have been applied is repeated only under the same request id, or if repeating it changes nothing.
#![warn(missing_docs)]
#![forbid(unsafe_code)]

mod admin;
mod auth;
mod batch_stream;
mod blocking;
mod call;
mod claim;
mod client;
mod cluster;
mod config;
mod copies;
mod discovery;
mod election;
mod endpoints;
mod error;
mod fence;
mod fence_source;
mod fenced_write;
mod forward;
mod greeting;
mod import;
mod job;
mod kv;
mod lease;
mod load;
mod lock;
mod login;
mod member_stream;
mod named_file;
mod outage;
mod reader;
mod received;
mod recipes;
mod reflector;
pub mod rules;
mod secrecy;
mod shutdown;
mod staleness;
mod tasks;
#[cfg(feature = "testing")]
pub mod testing;
mod tls;
mod trace;
mod transport;
mod txn;
mod types;
mod watch;
mod write_id;

pub use admin::{Digest, Reloaded, Snapshot, Status};
pub use auth::{
    AcceptedJwt, Access, ApiToken, Auth, AuthStatus, Binding, Decision, Grant, Issuer, IssuerKey, IssuerSource,
    JwtCheck, KeySet, NewApiToken, NewIssuer, RefusedCaller, Role, Session, User,
};
pub use blocking::BlockingClient;
pub use bytes::Bytes;
pub use client::Client;
pub use cluster::{Member, Members, Upgraded};
pub use config::ClientBuilder;
pub use discovery::{
    AgentState, BalancePolicy, Balanced, BreakerState, ChannelSnapshot, CheckKind, Health, HealthCheck, Host,
    HostCheck, HostDescription, Idempotent, Instance, InstanceStatus, Instances, LiveSet, Register, Registration,
    RegistrationState, RegistrationStatus, Resilient, ResilientLayer, Resolved, Service, ServiceChange, ServiceChannel,
    ServiceDiscover, ServiceSummary, ServiceWatch, Services, ServicesPage, Transport,
};
#[cfg(feature = "http")]
pub use discovery::{HttpBody, HttpClient};
pub use election::{Election, Leader, Leaders, Leadership};
pub use error::{Error, ErrorKind, Happened, Lost, Reason, Refusal, Result};
pub use fence::{FenceGate, FenceGates, Fenced};
#[doc(hidden)]
pub use fence_source::FenceSource;
pub use fenced_write::Fence;
pub use http;
pub use job::Job;
pub use kv::{
    Apply, Attributes, Author, ChangeKind, Child, Compact, CompactResponse, CopyTree, CopyTreeResponse, Cursor, Delete,
    DeleteResponse, Directory, Get, GetResponse, History, HistoryPage, InspectResponse, InspectedKey, KeyEdit,
    KeyOwner, KeyValues, KeyVersion, List, ListChildren, ListResponse, Log, LogEntry, LogPage, OwnerKind, Put,
    PutResponse, Range, RangeResponse, Stat, StatResponse,
};
pub use lease::{GrantLease, GrantedLease, LeaseGuard, Leases, LeasesPage, TimeToLive, TimeToLiveResponse};
pub use load::{Load, LoadRow, Sizes, SubtreeSize};
pub use lock::{
    Contender, ForceRelease, ListLocks, ListedLock, Lock, LockGuard, LockInfo, LockInfoCall, LockKind, LockMode,
    LocksPage,
};
pub use outage::ConnectionState;
pub use quorate_proto::{ApiTokenId, ClientId, Key, KeyError, LeaseId, MemberId, Path, PathError, Revision, Token};
pub use reader::{Candidate, Reader, ReaderBuilder};
pub use recipes::{Barrier, Counter, DoubleBarrier, MultiLock, MultiLockGuard, Queue, QueueFull};
pub use reflector::{Change, Changes, Reflector, ReflectorBuilder, Tree};
#[cfg(feature = "serde")]
pub use reflector::{Configuration, Configured, InvalidConfig, SealedText};
pub use tls::{Tls, TlsFault};
pub use tonic;
pub use txn::{Compare, Op, OpResult, Relation, Txn, TxnCall, TxnResponse};
pub use types::{Header, IntoBytes, KeyValue};
pub use watch::{Event, EventKind, Watch, WatchEvents, WatchStream};
pub use write_id::WriteId;

#[cfg(test)]
mod fake;

/// Compiles the program of the guide on locks.
#[cfg(doctest)]
#[doc = include_str!("../../docs/use/locks.md")]
struct LockGuide;

/// Compiles the programs of this crate's own README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct CrateReadme;
