//! The call that the current task works for: where it came from, who made it, and what it uses. Limits and the audit log
//! need this in places that know only the principal, such as [`Member::write`](crate::member::Member::write).
//!
//! The client port sets the call of each request. A task that is spawned for a call, or a request within a stream,
//! needs [`carry`] or [`within`].
//!
//! Invariants:
//! - Work that no client asked for has no call. It has no limits, and no lines in the audit log.
//! - A refused request has one line, however many parts of the member refuse it.

mod claim;
mod step;
mod write;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use http::uri::PathAndQuery;
use parking_lot::Mutex;
use quorate_base::config::{Config, UsageLimits};
use quorate_base::error::LimitReached;
use quorate_base::telemetry::metrics::Metrics;
use quorate_base::telemetry::requests::{Measurement, Requests};
use quorate_base::tls::certificates::Facts;
use quorate_proto::MemberId;
use quorate_state::command::{Principal, Span, Txn};
use tokio::task::futures::TaskLocalFuture;
use tonic::Code;

use super::audit::{AuditLog, Event, KeyNames, Origin};
use super::lease_counts::LeaseCounts;
use super::limits::{Resource, Sender, Usage, Users};
use crate::port::connection::Connection;
pub use step::step;
pub use write::PendingWrite;

tokio::task_local! {
    static CURRENT: Option<Arc<Call>>;
}

/// Calls that keep leases alive. They are never refused for their rate, because that would cost the leases.
const RENEWALS: [&str; 3] =
    ["/quorate.v1.Lease/KeepAlive", "/quorate.v1.Discovery/Register", "/etcdserverpb.Lease/LeaseKeepAlive"];

/// What the calls of one member share. The default has no limits and no audit log.
#[derive(Default)]
pub struct Calls {
    connection_limits: UsageLimits,
    users: Users,
    leases: Arc<LeaseCounts>,
    audit: Option<AuditLog>,
    audit_reads: bool,
    pub requests: Requests,
}

/// A connection of a client.
pub struct Client {
    calls: Arc<Calls>,
    connection: Connection,
    address: Option<SocketAddr>,
    /// Read from the certificate when it is first needed.
    certificate: OnceLock<Option<String>>,
    usage: Arc<Usage>,
    /// The buffers that its streams keep. They have the same limit of bytes, but do not hold up other requests.
    buffers: Arc<Usage>,
}

/// One call of a client, or one request of a stream that carries many.
pub struct Call {
    client: Arc<Client>,
    path: Option<PathAndQuery>,
    who: OnceLock<Arc<Principal>>,
    sender: Sender,
    /// Bytes of the request that are counted.
    bytes: AtomicU64,
    /// The answer has begun. Bytes that arrive now belong to later requests of a stream.
    is_answered: AtomicBool,
    /// The names of keys that the call reads, for the audit log.
    reads: Mutex<KeyNames>,
    /// What the call changes without a command, for the audit log.
    detail: OnceLock<String>,
    /// The audit log has a line for a write or a login of this call.
    has_written: AtomicBool,
    /// The audit log says already that the call was refused.
    is_refused: AtomicBool,
    measurement: OnceLock<Measurement>,
}

impl Calls {
    /// Opens the audit log.
    pub fn open(config: &Config, metrics: Arc<Metrics>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            connection_limits: config.connection_limits,
            users: Users::new(config.user_limits),
            leases: Arc::default(),
            audit: AuditLog::open(&config.audit_log)?,
            audit_reads: config.audit_reads,
            requests: Requests::new(metrics),
        }))
    }

    /// The counts of leases. They must hear of each lease that ends.
    pub fn leases(&self) -> Arc<LeaseCounts> {
        Arc::clone(&self.leases)
    }

    /// The bytes of requests that one connection may have in progress.
    pub fn connection_bytes_max(&self) -> Option<u64> {
        self.connection_limits.bytes
    }

    /// Waits a moment until the audit log is written.
    pub fn flush(&self) {
        if let Some(audit) = &self.audit {
            audit.flush();
        }
    }

    /// A new connection of a client.
    pub fn client(self: &Arc<Self>, connection: &Connection, address: Option<SocketAddr>) -> Arc<Client> {
        let [usage, buffers] = [(); 2].map(|()| Arc::new(Usage::of_connection(self.connection_limits)));
        let address = address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        let (calls, connection) = (Arc::clone(self), connection.clone());
        Arc::new(Client { calls, connection, address, certificate: OnceLock::new(), usage, buffers })
    }
}

impl Client {
    /// A new call of the method at this path.
    pub fn call(self: &Arc<Self>, path: Option<PathAndQuery>) -> Arc<Call> {
        Call::new(self, path, Sender::new(&self.usage), OnceLock::new())
    }

    /// The subject of the certificate.
    fn certificate(&self) -> Option<&str> {
        let subject = || Facts::of(self.connection.certificate()?).map(|facts| facts.subject);
        self.certificate.get_or_init(subject).as_deref()
    }
}

impl Call {
    fn new(
        client: &Arc<Client>,
        path: Option<PathAndQuery>,
        sender: Sender,
        who: OnceLock<Arc<Principal>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            client: Arc::clone(client),
            path,
            who,
            sender,
            bytes: AtomicU64::default(),
            is_answered: AtomicBool::default(),
            reads: Mutex::default(),
            detail: OnceLock::new(),
            has_written: AtomicBool::default(),
            is_refused: AtomicBool::default(),
            measurement: OnceLock::new(),
        })
    }

    /// A request of the stream that this call has opened.
    pub fn request(&self) -> Arc<Self> {
        Self::new(&self.client, self.path.clone(), self.sender.clone(), self.who.clone())
    }

    /// Counts the buffer of this stream. The gRPC library keeps it as large as the largest message so far.
    pub fn buffer(&self) -> Arc<Self> {
        Self::new(&self.client, None, Sender::new(&self.client.buffers), OnceLock::new())
    }

    /// Counts more bytes, if this call has fewer.
    pub fn grow_to(&self, bytes: usize) -> Result<(), LimitReached> {
        let counted = usize::try_from(self.bytes.load(Ordering::Relaxed)).unwrap_or(usize::MAX);
        self.received(bytes.saturating_sub(counted))
    }

    /// Begins to measure this call, as a request of the method at this path.
    pub fn measure(&self, path: &str, traceparent: Option<&[u8]>) {
        if let Some(measurement) = self.client.calls.requests.begin(path, traceparent, self.client.address) {
            self.measurement.get_or_init(|| measurement);
        }
    }

    /// Whether the result of this call comes at the end of a stream.
    pub fn is_stream(&self) -> bool {
        self.measurement.get().is_some_and(|measurement| !measurement.is_unary())
    }

    /// The client gets this code as the result.
    pub fn ended(&self, code: Code) {
        if let Some(measurement) = self.measurement.get() {
            measurement.end(code);
        }
    }

    pub fn path(&self) -> &str {
        self.path.as_ref().map_or("", PathAndQuery::path)
    }

    /// Where the call came from. `None`: the connection had ended already.
    pub fn address(&self) -> Option<SocketAddr> {
        self.client.address
    }

    /// Counts the call for its connection.
    pub fn begin(&self) -> Result<(), LimitReached> {
        if self.is_renewal() { Ok(()) } else { self.sender.request_of_connection() }
    }

    /// Sets the sender, and counts the call for it.
    pub fn identify(&self, who: &Principal) -> Result<(), LimitReached> {
        // A call has one sender.
        let _ = self.who.set(Arc::new(who.clone()));
        if let Some(user) = self.client.calls.users.usage(who) {
            self.sender.identify(user);
        }
        if self.is_renewal() { Ok(()) } else { self.sender.request_of_user() }
    }

    /// Counts this request of a stream, and its bytes until it is dropped.
    pub fn begin_request(&self, bytes: usize) -> Result<(), LimitReached> {
        self.sender.request_of_connection()?;
        self.sender.request_of_user()?;
        self.received(bytes)
    }

    /// Counts bytes of the request, until it is answered.
    pub fn received(&self, bytes: usize) -> Result<(), LimitReached> {
        if bytes == 0 || self.is_answered.load(Ordering::Relaxed) {
            return Ok(());
        }
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.sender.take(Resource::Bytes, self.bytes.load(Ordering::Relaxed), bytes)?;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// The answer begins, or it is complete.
    pub fn answered(&self) {
        self.is_answered.store(true, Ordering::Relaxed);
        self.sender.give_back(Resource::Bytes, self.bytes.swap(0, Ordering::Relaxed));
    }

    fn is_renewal(&self) -> bool {
        RENEWALS.contains(&self.path())
    }

    /// The call has failed. Only a refusal by access control or by a limit is noted. Other texts may quote values.
    pub fn failed(&self, code: Code, message: &str) {
        if matches!(code, Code::Unauthenticated | Code::PermissionDenied | Code::ResourceExhausted) {
            self.refused(message);
        }
    }

    /// The call was refused. `reason` must have no value.
    pub fn refused(&self, reason: &str) {
        if self.is_audited() && !self.is_refused.swap(true, Ordering::Relaxed) {
            self.tell(&Event::refusal(std::mem::take(&mut *self.reads.lock()), reason));
        }
    }

    /// The call has succeeded.
    pub fn succeeded(&self) {
        let is_wanted = self.client.calls.audit_reads || self.is_grave();
        if self.is_audited() && is_wanted && !self.has_written.load(Ordering::Relaxed) {
            self.tell(&Event::call(std::mem::take(&mut *self.reads.lock())).with_detail(self.detail.get().cloned()));
        }
    }

    /// Changes of members and settings have no command of the state machine, and a snapshot has everything.
    fn is_grave(&self) -> bool {
        let path = self.path();
        let changes_members = path.contains(".Cluster/") && !path.ends_with("/MemberList");
        changes_members || ["/MoveLeader", "/Reload", "/Snapshot"].iter().any(|method| path.ends_with(method))
    }

    /// Whether there is an audit log.
    pub fn is_audited(&self) -> bool {
        self.client.calls.audit.is_some()
    }

    fn tell(&self, event: &Event) {
        self.tell_for(self.who.get().map(|who| &**who), event);
    }

    fn tell_for(&self, who: Option<&Principal>, event: &Event) {
        if let Some(audit) = &self.client.calls.audit {
            let (address, certificate) = (self.client.address, self.client.certificate());
            audit.write(Origin { who, address, certificate, call: self.path() }, event);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.answered();
    }
}

/// The call that the current task works for.
pub fn current() -> Option<Arc<Call>> {
    CURRENT.try_with(Clone::clone).ok().flatten()
}

/// Makes a future a part of a call.
pub fn within<F: Future>(call: Option<Arc<Call>>, future: F) -> TaskLocalFuture<Option<Arc<Call>>, F> {
    CURRENT.scope(call, future)
}

/// Makes a future a part of the current call, wherever it runs.
pub fn carry<F: Future>(future: F) -> TaskLocalFuture<Option<Arc<Call>>, F> {
    within(current(), future)
}

/// Notes keys that the current call reads.
pub fn reads(span: &Span) {
    if let Some(call) = current().filter(|call| call.is_audited()) {
        call.reads.lock().add(span);
    }
}

/// Notes the keys that a transaction of the current call reads.
pub fn reads_by(txn: &Txn) {
    if let Some(call) = current().filter(|call| call.is_audited()) {
        call.reads.lock().add_read(txn);
    }
}

/// Notes which member the current call removes. Afterwards, nothing else tells the name of its id.
pub fn removes_member(id: MemberId, name: &str) {
    if let Some(call) = current() {
        call.detail.get_or_init(|| format!("remove the member {name} with the id {id}"));
    }
}

/// Notes a login that has succeeded.
pub fn logged_in(user: &str) {
    if let Some(call) = current() {
        call.has_written.store(true, Ordering::Relaxed);
        call.tell(&Event::login(user));
    }
}

/// Notes a login that was refused. `None`: no user has the name.
pub fn refused_login(user: Option<&str>) {
    if let Some(call) = current()
        && !call.is_refused.swap(true, Ordering::Relaxed)
    {
        call.tell(&Event::refused_login(user));
    }
}

/// The open watches of one stream.
#[derive(Default)]
pub struct OpenWatches {
    call: Option<Arc<Call>>,
    count: u64,
}

impl OpenWatches {
    /// The watches of the stream that the current call opens.
    pub fn of_current_call() -> Self {
        Self { call: current(), count: 0 }
    }

    /// Counts a new watch, and notes in the audit log what it watches.
    pub fn add(&mut self, watched: impl FnOnce() -> Vec<Span>) -> Result<(), LimitReached> {
        let Some(call) = &self.call else { return Ok(()) };
        let request = call.request();
        if request.is_audited() {
            let mut reads = request.reads.lock();
            for span in &watched() {
                reads.add(span);
            }
        }
        let counted = request.begin_request(0).and_then(|()| call.sender.take(Resource::Watches, 0, 1));
        match &counted {
            Ok(()) => {
                self.count += 1;
                request.succeeded();
            }
            Err(reached) => request.refused(&reached.to_string()),
        }
        counted
    }

    /// A watch has ended.
    pub fn remove(&mut self) {
        if let Some(call) = self.call.as_ref().filter(|_| self.count > 0) {
            self.count -= 1;
            call.sender.give_back(Resource::Watches, 1);
        }
    }

    /// Notes that a watch was refused, or has ended, because a right is missing.
    pub fn refused(&self, reason: &str) {
        if let Some(call) = &self.call {
            call.request().refused(reason);
        }
    }
}

impl Drop for OpenWatches {
    fn drop(&mut self) {
        if let Some(call) = &self.call {
            call.sender.give_back(Resource::Watches, self.count);
        }
    }
}

#[cfg(test)]
mod tests;
