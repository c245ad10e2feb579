//! The public types of the crate `quorate` that are new or have grown at 9e8ea62, and its new functions without an example.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate::*;

fn status(it: Status) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Status>();
    let Status {
        header,
        member,
        leader,
        applied_index,
        committed_index,
        last_log_index,
        compact_revision,
        digest,
        digest_index,
        store_bytes,
        log_bytes,
        disk_free_bytes,
        version,
        state_version,
        keys,
        leases,
        watches,
        alarms,
        learner,
        now_unix_ms,
        slow_watches,
        disk_reserve_bytes,
        quota_bytes,
        ..
    } = it;
    let _: Header = header;
    let _: Member = member;
    let _: Option<MemberId> = leader;
    let _: u64 = applied_index;
    let _: u64 = committed_index;
    let _: u64 = last_log_index;
    let _: Revision = compact_revision;
    let _: u64 = digest;
    let _: u64 = digest_index;
    let _: u64 = store_bytes;
    let _: u64 = log_bytes;
    let _: u64 = disk_free_bytes;
    let _: String = version;
    let _: u32 = state_version;
    let _: u64 = keys;
    let _: u64 = leases;
    let _: u64 = watches;
    let _: Vec<String> = alarms;
    let _: bool = learner;
    let _: Option<i64> = now_unix_ms;
    let _: u64 = slow_watches;
    let _: u64 = disk_reserve_bytes;
    let _: Option<u64> = quota_bytes;
}

fn reloaded(it: Reloaded) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Reloaded>();
    let Reloaded { applied, need_restart, .. } = it;
    let _: Vec<String> = applied;
    let _: Vec<String> = need_restart;
}

fn auth(it: Auth) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Auth>();
}

fn auth_status(it: AuthStatus) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<AuthStatus>();
    let AuthStatus { header, enabled, revision, user, token, .. } = it;
    let _: Header = header;
    let _: bool = enabled;
    let _: u64 = revision;
    let _: Option<String> = user;
    let _: Option<ApiTokenId> = token;
}

fn session(it: Session) {
    fn is<T: Clone + PartialEq + Eq>() {}
    is::<Session>();
    let Session { token, expires_unix_ms } = it;
    let _: String = token;
    let _: i64 = expires_unix_ms;
}

fn user(it: User) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<User>();
    let User { name, roles, has_password, .. } = it;
    let _: String = name;
    let _: Vec<String> = roles;
    let _: bool = has_password;
}

fn role(it: Role) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Role>();
    let Role { name, grants, .. } = it;
    let _: String = name;
    let _: Vec<Grant> = grants;
}

fn grant(it: Grant) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Grant>();
    match it {
        Grant::Keys(access, keys) => {
            let _: (Access, KeySet) = (access, keys);
        }
        Grant::Cluster => {}
        Grant::Snapshot => {}
        _ => {}
    }
}

fn access(it: Access) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<Access>();
    match it {
        Access::Read => {}
        Access::Write => {}
        Access::ReadWrite => {}
    }
}

fn key_set(it: KeySet) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<KeySet>();
    match it {
        KeySet::Key(value) => {
            let _: Bytes = value;
        }
        KeySet::Subtree(value) => {
            let _: String = value;
        }
        KeySet::Prefix(value) => {
            let _: Bytes = value;
        }
        KeySet::Range { start, end, .. } => {
            let _: Bytes = start;
            let _: Bytes = end;
        }
        _ => {}
    }
}

fn api_token(it: ApiToken) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<ApiToken>();
    let ApiToken { id, role, expires_unix_ms, note, .. } = it;
    let _: ApiTokenId = id;
    let _: String = role;
    let _: Option<i64> = expires_unix_ms;
    let _: String = note;
}

fn new_api_token(it: NewApiToken) {
    fn is<T: Clone + PartialEq + Eq>() {}
    is::<NewApiToken>();
    let NewApiToken { id, token, expires_unix_ms, .. } = it;
    let _: ApiTokenId = id;
    let _: String = token;
    let _: Option<i64> = expires_unix_ms;
}

fn decision(it: Decision) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Decision>();
    let Decision { allowed, reason, .. } = it;
    let _: bool = allowed;
    let _: String = reason;
}

fn instance(it: Instance) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Instance>();
    let Instance {
        service,
        id,
        address,
        port,
        tags,
        metadata,
        weight,
        zone,
        health,
        health_note,
        checks,
        create_revision,
        mod_revision,
        lease,
        malformed,
        expired,
        absent,
        ..
    } = it;
    let _: String = service;
    let _: String = id;
    let _: String = address;
    let _: u16 = port;
    let _: Vec<String> = tags;
    let _: BTreeMap<String, String> = metadata;
    let _: u32 = weight;
    let _: String = zone;
    let _: Health = health;
    let _: String = health_note;
    let _: Vec<HealthCheck> = checks;
    let _: Revision = create_revision;
    let _: Revision = mod_revision;
    let _: Option<LeaseId> = lease;
    let _: Option<String> = malformed;
    let _: bool = expired;
    let _: bool = absent;
}

fn registration_status(it: RegistrationStatus) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<RegistrationStatus>();
    let RegistrationStatus { state, instance, lease, renewals, warnings, last_error, .. } = it;
    let _: RegistrationState = state;
    let _: Instance = instance;
    let _: Option<LeaseId> = lease;
    let _: u64 = renewals;
    let _: Vec<String> = warnings;
    let _: Option<Error> = last_error;
}

fn service_summary(it: ServiceSummary) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<ServiceSummary>();
    let ServiceSummary { name, instances, healthy, unreadable, .. } = it;
    let _: String = name;
    let _: u64 = instances;
    let _: u64 = healthy;
    let _: u64 = unreadable;
}

fn reason(it: Reason) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + std::hash::Hash>() {}
    is::<Reason>();
    match it {
        Reason::InvalidArgument => {}
        Reason::FutureRevision => {}
        Reason::Compacted => {}
        Reason::LeaseNotFound => {}
        Reason::LeaseExists => {}
        Reason::KeyNotFound => {}
        Reason::Precondition => {}
        Reason::NoQuorum => {}
        Reason::RequestExpired => {}
        Reason::Overloaded => {}
        Reason::DiskSpace => {}
        Reason::Deadline => {}
        Reason::ShuttingDown => {}
        Reason::MemberFailed => {}
        Reason::TooLarge => {}
        Reason::Membership => {}
        Reason::StateVersion => {}
        Reason::Internal => {}
        Reason::Unimplemented => {}
        Reason::LockBusy => {}
        Reason::LockLost => {}
        Reason::LockConflict => {}
        Reason::InstanceNotFound => {}
        Reason::InstanceExists => {}
        Reason::Unauthenticated => {}
        Reason::PermissionDenied => {}
        Reason::AccountNotFound => {}
        Reason::AccountExists => {}
        _ => {}
    }
}

fn error(it: Error) {
    fn is<T: std::fmt::Debug + Clone + std::error::Error>() {}
    is::<Error>();
    match it {
        Error::Refused(value) => {
            let _: Box<Refusal> = value;
        }
        Error::Compacted { compact_revision, message, .. } => {
            let _: Revision = compact_revision;
            let _: String = message;
        }
        Error::Unreachable { endpoint, message, happened, write_id, .. } => {
            let _: String = endpoint;
            let _: String = message;
            let _: Happened = happened;
            let _: Option<WriteId> = write_id;
        }
        Error::Tls { endpoint, fault, message, happened, write_id, .. } => {
            let _: String = endpoint;
            let _: TlsFault = fault;
            let _: String = message;
            let _: Happened = happened;
            let _: Option<WriteId> = write_id;
        }
        Error::Deadline { after, happened, write_id, last, .. } => {
            let _: Duration = after;
            let _: Happened = happened;
            let _: Option<WriteId> = write_id;
            let _: Option<Box<Error>> = last;
        }
        Error::LeaseLost { lease, reason, .. } => {
            let _: LeaseId = lease;
            let _: Lost = reason;
        }
        Error::HoldLost { name, reason, .. } => {
            let _: String = name;
            let _: Lost = reason;
        }
        Error::Invalid { what, .. } => {
            let _: String = what;
        }
        Error::Protocol { endpoint, what, .. } => {
            let _: String = endpoint;
            let _: String = what;
        }
        Error::Closed => {}
        _ => {}
    }
}

fn tls(it: Tls) {
    fn is<T: std::fmt::Debug + Clone + Default>() {}
    is::<Tls>();
}

fn tls_fault(it: TlsFault) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + std::hash::Hash>() {}
    is::<TlsFault>();
    match it {
        TlsFault::PlainText => {}
        TlsFault::TlsRequired => {}
        TlsFault::Expired => {}
        TlsFault::NotYetValid => {}
        TlsFault::OtherName => {}
        TlsFault::OtherCa => {}
        TlsFault::BadCertificate => {}
        TlsFault::ClientCertificateMissing => {}
        TlsFault::ClientCertificateRefused => {}
        TlsFault::Handshake => {}
        _ => {}
    }
}

async fn client_measure_disk(it: &Client, address: impl AsRef<str>) -> Result<Duration> {
    Client::measure_disk(it, address).await
}

async fn client_reload(it: &Client, address: impl AsRef<str>) -> Result<Reloaded> {
    Client::reload(it, address).await
}

fn key_set_key(key: impl IntoBytes) -> KeySet {
    KeySet::key(key)
}

fn key_set_subtree(path: impl Into<String>) -> KeySet {
    KeySet::subtree(path)
}

fn key_set_prefix(prefix: impl IntoBytes) -> KeySet {
    KeySet::prefix(prefix)
}

fn key_set_range(start: impl IntoBytes, end: impl IntoBytes) -> KeySet {
    KeySet::range(start, end)
}

fn grant_keys(access: Access, keys: KeySet) -> Grant {
    Grant::keys(access, keys)
}

fn tls_ca_file(it: Tls, path: impl Into<PathBuf>) -> Tls {
    Tls::ca_file(it, path)
}

fn tls_ca_pem(it: Tls, pem: impl AsRef<[u8]>) -> Tls {
    Tls::ca_pem(it, pem)
}

fn tls_system_roots(it: Tls) -> Tls {
    Tls::system_roots(it)
}

fn tls_identity_files(it: Tls, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Tls {
    Tls::identity_files(it, certificate, key)
}

fn tls_identity_pem(it: Tls, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Tls {
    Tls::identity_pem(it, certificate, key)
}
