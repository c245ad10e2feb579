//! Counts one request for the limits, and records its result in the audit log and in the metrics.
//!
//! Invariants:
//! - Work that no client asked for has no meter. It has no limits, and no lines in the audit log.
//! - A refused request has one line, however many parts of the member refuse it. It has this line even if its door
//!   reports no result.

mod claim;
mod load;
mod step;
mod watches;
mod write;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_base::config::{Config, Guests, UsageLimits};
use quorate_base::error::{LimitReached, RequestError};
use quorate_base::telemetry::metrics::Metrics;
use quorate_base::telemetry::requests::{Measurement, Requests};
use quorate_base::tls::certificates::{Facts, user_name};
use quorate_consensus::shares::Party;
use quorate_proto::MemberId;
use quorate_state::command::{Principal, Span};
use quorate_state::outcome::Rejection;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tonic::Code;

use super::audit::{AuditLog, Event, KeyNames, Origin};
use super::budget::{Budget, Portion};
use super::lease_counts::LeaseCounts;
use super::limits::{RequestSource, Resource, Usage, Users};
use crate::load::recording::Recordings;
use crate::{KnownMethod, Login, Method};
pub(crate) use load::first_keys;
pub(crate) use step::OpenStep;
pub use watches::OpenWatches;
pub(crate) use write::PendingWrite;

/// One party may have a quarter of `memory-bytes` in large answers, up to this many bytes. It has the same for events.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The long reads of one party that run at a time, for each client runtime. That is half of its blocking threads.
const LONG_READS_MAX: usize = 4;
/// Each further one needs this much of `memory-bytes`, because a read holds its answer before it knows its size.
const LONG_READ_BYTES: usize = 32 << 20;

/// What the calls of one member share. The default has no limits and no audit log.
#[derive(Default)]
pub struct Meters {
    connection_limits: UsageLimits,
    users: Users,
    leases: Arc<LeaseCounts>,
    audit: Option<AuditLog>,
    audit_reads: bool,
    pub(crate) guests: Guests,
    pub(crate) requests: Requests,
    pub(crate) recordings: Recordings,
    pub(crate) answer_bytes: Budget,
    pub(crate) event_bytes: Budget,
    pub(crate) long_reads: Budget,
}

/// A connection of a client.
pub(crate) struct ClientLink {
    meters: Arc<Meters>,
    address: Option<SocketAddr>,
    /// It has been checked.
    certificate: Option<CertificateDer<'static>>,
    /// These two are read from the certificate when they are first needed.
    subject: OnceLock<Option<String>>,
    user_name: OnceLock<Option<String>>,
    /// The user of the first right password that arrived while access control was disabled. etcd's API has no place for a
    /// session then, so its client sends no credentials until it is refused.
    pub(crate) early_login: OnceLock<Principal>,
    is_broken: AtomicBool,
    usage: Arc<Usage>,
    /// The buffers that its streams keep. They have the same limit of bytes, but do not hold up other requests.
    buffers: Arc<Usage>,
    last_user: Mutex<Option<Arc<Principal>>>,
    /// Received bytes that no recording of the load has counted yet.
    uncounted_bytes: AtomicU64,
}

/// One call of a client, or one request of a stream that carries many.
pub struct Meter {
    client: Arc<ClientLink>,
    method: Option<KnownMethod>,
    who: OnceLock<Arc<Principal>>,
    sender: RequestSource,
    /// Bytes of the request that are counted.
    bytes: AtomicU64,
    /// The answer has begun. Bytes that arrive now belong to later requests of a stream.
    is_answered: AtomicBool,
    /// The names of keys that the call reads, for the audit log.
    reads: Mutex<KeyNames>,
    first_keys: OnceLock<Span>,
    /// What the call changes without a command, for the audit log.
    detail: OnceLock<String>,
    /// The audit log has a line for a write or a login of this call.
    has_written: AtomicBool,
    /// The audit log says already that the call was refused.
    is_refused: AtomicBool,
    measurement: OnceLock<Measurement>,
    /// The first refusal that the call met. It is the result if the door reports none.
    refusal: OnceLock<(Code, String)>,
    has_result: AtomicBool,
    /// The first right that the call would lack with access control. It would not reach its later steps.
    pub(super) would_lack: OnceLock<String>,
    /// The room for a large answer, until the door takes it.
    pub(crate) answer_room: Mutex<Option<Portion>>,
}

impl Meters {
    pub(crate) fn has_audit_log(&self) -> bool {
        self.audit.is_some()
    }

    /// Opens the audit log.
    pub fn open(config: &Config, metrics: Arc<Metrics>) -> io::Result<Arc<Self>> {
        let share = ANSWER_BYTES_MAX.min(config.memory_bytes() / 4);
        let long_reads = (LONG_READS_MAX * config.door_threads).min(config.memory_bytes() / LONG_READ_BYTES);
        Ok(Arc::new(Self {
            connection_limits: config.connection_limits,
            users: Users::new(config.user_limits),
            leases: Arc::default(),
            audit: AuditLog::open(&config.audit_log)?,
            audit_reads: config.audit_reads,
            guests: config.guests.clone(),
            requests: Requests::new(metrics),
            recordings: Recordings::default(),
            answer_bytes: Budget::new(share),
            event_bytes: Budget::new(share),
            long_reads: Budget::new(long_reads.max(LONG_READS_MAX)),
        }))
    }

    /// The counts of leases. They must hear of each lease that ends.
    pub fn leases(&self) -> Arc<LeaseCounts> {
        Arc::clone(&self.leases)
    }

    pub fn requests(&self) -> &Requests {
        &self.requests
    }

    /// The bytes of requests that one connection may have in progress.
    pub(crate) fn connection_bytes_max(&self) -> Option<u64> {
        self.connection_limits.bytes
    }

    /// Waits a moment until the audit log is written.
    pub fn flush(&self) {
        if let Some(audit) = &self.audit {
            audit.flush();
        }
    }

    /// A new connection of a client.
    pub(crate) fn link(
        self: &Arc<Self>,
        address: Option<SocketAddr>,
        certificate: Option<CertificateDer<'static>>,
    ) -> Arc<ClientLink> {
        let [usage, buffers] = [(); 2].map(|()| Arc::new(Usage::of_connection(self.connection_limits)));
        let address = address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        let (meters, (subject, user_name, early_login, is_broken)) = (Arc::clone(self), Default::default());
        Arc::new(ClientLink {
            meters,
            address,
            certificate,
            subject,
            user_name,
            early_login,
            is_broken,
            usage,
            buffers,
            last_user: Mutex::default(),
            uncounted_bytes: AtomicU64::default(),
        })
    }
}

impl ClientLink {
    /// A new call. Without a method, it only counts bytes.
    pub fn meter(self: &Arc<Self>, method: Option<&KnownMethod>) -> Arc<Meter> {
        Meter::new(self, method.cloned(), RequestSource::new(&self.usage), OnceLock::new())
    }

    /// The user that the certificate names. There may be no such user.
    pub fn user_name(&self) -> Option<&str> {
        self.user_name.get_or_init(|| user_name(self.certificate.as_ref()?)).as_deref()
    }

    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    pub fn certificate_der(&self) -> Option<&[u8]> {
        self.certificate.as_deref()
    }

    pub fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Acquire)
    }

    pub fn set_broken(&self) {
        self.is_broken.store(true, Ordering::Release);
    }

    /// The subject of the certificate.
    fn certificate(&self) -> Option<&str> {
        self.subject.get_or_init(|| Facts::of(self.certificate.as_ref()?).map(|facts| facts.subject)).as_deref()
    }
}

impl Meter {
    fn new(
        client: &Arc<ClientLink>,
        method: Option<KnownMethod>,
        sender: RequestSource,
        who: OnceLock<Arc<Principal>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            client: Arc::clone(client),
            method,
            who,
            sender,
            bytes: AtomicU64::default(),
            is_answered: AtomicBool::default(),
            reads: Mutex::default(),
            first_keys: OnceLock::new(),
            detail: OnceLock::new(),
            has_written: AtomicBool::default(),
            is_refused: AtomicBool::default(),
            measurement: OnceLock::new(),
            refusal: OnceLock::new(),
            has_result: AtomicBool::default(),
            would_lack: OnceLock::new(),
            answer_room: Mutex::default(),
        })
    }

    /// Counts bytes without a member, for tests of a door's decoder.
    pub fn unlimited() -> Arc<Self> {
        Arc::new(Meters::default()).link(None, None).meter(None)
    }

    /// A request of the stream that this call has opened. With `None`, the request has the stream's method.
    pub fn request(&self, method: Option<&KnownMethod>) -> Arc<Self> {
        Self::new(&self.client, method.or(self.method.as_ref()).cloned(), self.sender.clone(), self.who.clone())
    }

    /// A request with a method of its own, in the session that this call has opened. It is counted and measured. A
    /// refused one leaves no trace.
    pub(crate) fn admit(&self, method: &KnownMethod, bytes: usize) -> Result<Arc<Self>, LimitReached> {
        let request = self.request(Some(method));
        if !request.is_renewal() {
            request.begin_request(bytes)?;
        }
        request.measure(method, None);
        Ok(request)
    }

    /// Counts the buffer of this stream. The gRPC library keeps it as large as the largest message so far.
    pub fn buffer(&self) -> Arc<Self> {
        Self::new(&self.client, None, RequestSource::new(&self.client.buffers), OnceLock::new())
    }

    /// Counts more bytes, if this call has fewer.
    pub fn grow_to(&self, bytes: usize) -> Result<(), LimitReached> {
        let counted = usize::try_from(self.bytes.load(Ordering::Relaxed)).unwrap_or(usize::MAX);
        self.received(bytes.saturating_sub(counted))
    }

    /// Begins to measure this call, as a request of this method.
    pub(crate) fn measure(&self, method: &KnownMethod, traceparent: Option<&[u8]>) {
        if let Some(series) = method.series() {
            self.measurement.get_or_init(|| series.begin(traceparent, self.client.address));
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
        self.method().map_or("", |method| &method.path)
    }

    pub(crate) fn method(&self) -> Option<&Method> {
        self.method.as_ref().map(KnownMethod::method)
    }

    /// The role whose rights the call has, if its door has no credentials.
    pub(crate) fn role(&self) -> Option<&'static str> {
        if let Login::Role(role) = self.method()?.login { Some(role) } else { None }
    }

    pub(crate) fn link(&self) -> &Arc<ClientLink> {
        &self.client
    }

    /// Where the call came from. `None`: the connection had ended already.
    pub fn address(&self) -> Option<SocketAddr> {
        self.client.address
    }

    /// Whose share of each queue and budget the call takes.
    pub(crate) fn party(&self) -> Party {
        Party::of(self.who.get().map_or(&Principal::Nobody, |who| who), self.address().map(|address| address.ip()))
    }

    /// Counts the call for its connection.
    pub(crate) fn begin(&self) -> Result<(), LimitReached> {
        if self.is_renewal() { Ok(()) } else { self.sender.request_of_connection() }
    }

    /// Sets the sender, and counts the call for it.
    pub(crate) fn identify(&self, who: &Principal) -> Result<(), LimitReached> {
        // A call has one sender.
        let _ = self.who.set(Arc::new(who.clone()));
        *self.client.last_user.lock() = self.who.get().cloned();
        if let Some(user) = self.client.meters.users.usage(who) {
            self.sender.identify(user);
        }
        if self.is_renewal() { Ok(()) } else { self.sender.request_of_user() }
    }

    /// Counts this request of a stream, and its bytes until it is dropped.
    pub(crate) fn begin_request(&self, bytes: usize) -> Result<(), LimitReached> {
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
        self.method().is_some_and(|method| method.renews)
    }

    /// The call has failed. Only a refusal by access control or by a limit is noted. Other texts may quote values.
    pub fn failed(&self, code: Code, message: &str) {
        self.has_result.store(true, Ordering::Relaxed);
        if matches!(code, Code::Unauthenticated | Code::PermissionDenied | Code::ResourceExhausted) {
            self.refused(message);
        }
    }

    /// The call was refused. `reason` must not quote a key's value.
    pub fn refused(&self, reason: &str) {
        if self.is_audited() && !self.is_refused.swap(true, Ordering::Relaxed) {
            self.tell(&Event::refusal(std::mem::take(&mut *self.reads.lock()), reason));
        }
    }

    /// The call has succeeded.
    pub fn succeeded(&self) {
        self.has_result.store(true, Ordering::Relaxed);
        let is_wanted = self.client.meters.audit_reads || self.method().is_some_and(|method| method.always_audited);
        if self.is_audited() && is_wanted && !self.has_written.load(Ordering::Relaxed) {
            self.tell(&Event::call(std::mem::take(&mut *self.reads.lock())).with_detail(self.detail.get().cloned()));
        }
    }

    /// A limit has refused the call. This is its result.
    pub fn limited(&self, reached: &LimitReached) {
        self.refused(&reached.to_string());
        self.ended(Code::ResourceExhausted);
    }

    /// Access control has refused a step of the call. The door may still answer otherwise.
    pub(crate) fn met(&self, error: &RequestError) {
        if let RequestError::Rejected(Rejection::Access(refused)) = error {
            let code = if refused.asks_for_login() { Code::Unauthenticated } else { Code::PermissionDenied };
            self.refusal.get_or_init(|| (code, refused.to_string()));
        }
    }

    /// Notes keys that the call reads.
    pub(crate) fn reads(&self, note: impl FnOnce(&mut KeyNames)) {
        if self.is_audited() {
            let mut names = self.reads.lock();
            note(&mut names);
            names.drop_repetitions();
        }
    }

    /// Notes which member the call removes. Afterwards, nothing else tells the name of its id.
    pub(crate) fn removes_member(&self, id: MemberId, name: &str) {
        self.detail.get_or_init(|| format!("remove the member {name} with the id {id}"));
    }

    pub(crate) fn logged_in(&self, user: &str) {
        self.has_written.store(true, Ordering::Relaxed);
        self.tell(&Event::login(user));
    }

    /// Notes a login that was refused. `None`: no user has the name.
    pub(crate) fn refused_login(&self, user: Option<&str>) {
        if !self.is_refused.swap(true, Ordering::Relaxed) {
            self.tell(&Event::refused_login(user));
        }
    }

    /// Whether there is an audit log.
    pub fn is_audited(&self) -> bool {
        self.client.meters.audit.is_some()
    }

    fn tell(&self, event: &Event) {
        self.tell_for(self.who.get().map(|who| &**who), event);
    }

    fn tell_for(&self, who: Option<&Principal>, event: &Event) {
        if let Some(audit) = &self.client.meters.audit {
            let (address, certificate) = (self.client.address, self.client.certificate());
            audit.write(Origin { who, address, certificate, call: self.path() }, event);
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.answered();
        if let Some((code, reason)) = self.refusal.get().filter(|_| !self.has_result.load(Ordering::Relaxed)) {
            self.failed(*code, reason);
            self.ended(*code);
        }
        self.count_request();
    }
}

#[cfg(test)]
mod tests;
