//! Every public type of the crate `quorate` at 737f6eb: its fields with their types, its variants, its derived traits.

use std::collections::BTreeMap;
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
}

fn digest(it: Digest) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<Digest>();
    let Digest { header, log_index, digest } = it;
    let _: Header = header;
    let _: u64 = log_index;
    let _: u64 = digest;
}

fn client(it: Client) {
    fn is<T: Clone>() {}
    is::<Client>();
}

fn member(it: Member) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Member>();
    let Member { id, name, peer_address, client_address, learner } = it;
    let _: Option<MemberId> = id;
    let _: String = name;
    let _: String = peer_address;
    let _: String = client_address;
    let _: bool = learner;
}

fn members(it: Members) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Members>();
    let Members { header, members, leader } = it;
    let _: Header = header;
    let _: Vec<Member> = members;
    let _: Option<MemberId> = leader;
}

fn client_builder(it: ClientBuilder) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<ClientBuilder>();
}

fn idempotent(it: Idempotent) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<Idempotent>();
}

fn channel_snapshot(it: ChannelSnapshot) {
    fn is<T: std::fmt::Debug + Clone + PartialEq>() {}
    is::<ChannelSnapshot>();
    let ChannelSnapshot { instances, protected, following, .. } = it;
    let _: Vec<InstanceStatus> = instances;
    let _: bool = protected;
    let _: bool = following;
}

fn instance_status(it: InstanceStatus) {
    fn is<T: std::fmt::Debug + Clone + PartialEq>() {}
    is::<InstanceStatus>();
    let InstanceStatus { instance, breaker, ejected, in_flight, latency, .. } = it;
    let _: Instance = instance;
    let _: BreakerState = breaker;
    let _: bool = ejected;
    let _: u32 = in_flight;
    let _: Option<Duration> = latency;
}

fn breaker_state(it: BreakerState) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<BreakerState>();
    match it {
        BreakerState::Closed => {}
        BreakerState::Open => {}
        BreakerState::HalfOpen => {}
    }
}

fn resilient_layer(it: ResilientLayer) {
    fn is<T: std::fmt::Debug + Clone + Default>() {}
    is::<ResilientLayer>();
}

fn balance_policy(it: BalancePolicy) {
    fn is<T: std::fmt::Debug + Clone + PartialEq>() {}
    is::<BalancePolicy>();
    let BalancePolicy {
        failures_in_a_row,
        failure_rate,
        failure_rate_calls,
        breaker_window,
        open_min,
        open_max,
        ejected_share_max,
        ejection_calls,
        ejection_time,
        ejection_time_max,
        attempts,
        backoff_min,
        backoff_max,
        retry_share,
        retries_per_second,
        replay_bytes_max,
        connect_timeout,
        ..
    } = it;
    let _: u32 = failures_in_a_row;
    let _: f64 = failure_rate;
    let _: u32 = failure_rate_calls;
    let _: Duration = breaker_window;
    let _: Duration = open_min;
    let _: Duration = open_max;
    let _: f64 = ejected_share_max;
    let _: u32 = ejection_calls;
    let _: Duration = ejection_time;
    let _: Duration = ejection_time_max;
    let _: u32 = attempts;
    let _: Duration = backoff_min;
    let _: Duration = backoff_max;
    let _: f32 = retry_share;
    let _: u32 = retries_per_second;
    let _: usize = replay_bytes_max;
    let _: Duration = connect_timeout;
}

fn health(it: Health) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + std::hash::Hash + PartialOrd + Ord>() {}
    is::<Health>();
    match it {
        Health::Unspecified => {}
        Health::Passing => {}
        Health::Warning => {}
        Health::Critical => {}
        Health::Maintenance => {}
        _ => {}
    }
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
}

fn check_kind(it: CheckKind) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<CheckKind>();
    match it {
        CheckKind::Http(inner) => {
            let _: String = inner;
        }
        CheckKind::Tcp(inner) => {
            let _: String = inner;
        }
        CheckKind::Grpc(inner) => {
            let _: String = inner;
        }
        CheckKind::Ttl(inner) => {
            let _: Duration = inner;
        }
        _ => {}
    }
}

fn health_check(it: HealthCheck) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<HealthCheck>();
    let HealthCheck { kind, interval, timeout, passes, failures, remove_after, .. } = it;
    let _: CheckKind = kind;
    let _: Option<Duration> = interval;
    let _: Option<Duration> = timeout;
    let _: u32 = passes;
    let _: u32 = failures;
    let _: Option<Duration> = remove_after;
}

fn live_set(it: LiveSet) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq + Default>() {}
    is::<LiveSet>();
    let LiveSet { instances, revision, protected, following, .. } = it;
    let _: Vec<Instance> = instances;
    let _: Revision = revision;
    let _: bool = protected;
    let _: bool = following;
}

fn instances(it: Instances) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Instances>();
}

fn register(it: Register) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Register>();
}

fn registration_state(it: RegistrationState) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<RegistrationState>();
    match it {
        RegistrationState::Registering => {}
        RegistrationState::Registered => {}
        RegistrationState::Interrupted => {}
        RegistrationState::Lost => {}
        RegistrationState::Ended => {}
        _ => {}
    }
}

fn registration_status(it: RegistrationStatus) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<RegistrationStatus>();
    let RegistrationStatus { state, instance, lease, renewals, last_error, .. } = it;
    let _: RegistrationState = state;
    let _: Instance = instance;
    let _: Option<LeaseId> = lease;
    let _: u64 = renewals;
    let _: Option<Error> = last_error;
}

fn service(it: Service) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Service>();
}

fn resolved(it: Resolved) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Resolved>();
    let Resolved { header, instances, protected, .. } = it;
    let _: Header = header;
    let _: Vec<Instance> = instances;
    let _: bool = protected;
}

fn services(it: Services) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Services>();
}

fn service_summary(it: ServiceSummary) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<ServiceSummary>();
    let ServiceSummary { name, instances, healthy, .. } = it;
    let _: String = name;
    let _: u64 = instances;
    let _: u64 = healthy;
}

fn services_page(it: ServicesPage) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<ServicesPage>();
    let ServicesPage { header, services, next } = it;
    let _: Header = header;
    let _: Vec<ServiceSummary> = services;
    let _: Option<Cursor> = next;
}

fn service_change(it: ServiceChange) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<ServiceChange>();
    let ServiceChange { revision, snapshot, changed, removed, protected, .. } = it;
    let _: Revision = revision;
    let _: bool = snapshot;
    let _: Vec<Instance> = changed;
    let _: Vec<String> = removed;
    let _: bool = protected;
}

fn election(it: Election) {
    fn is<T: Clone>() {}
    is::<Election>();
}

fn leader(it: Leader) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Leader>();
    let Leader { key, lease, term, value } = it;
    let _: Bytes = key;
    let _: Option<LeaseId> = lease;
    let _: Token = term;
    let _: Bytes = value;
}

fn happened(it: Happened) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<Happened>();
    match it {
        Happened::No => {}
        Happened::Yes => {}
        Happened::Unknown => {}
    }
}

fn error_kind(it: ErrorKind) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<ErrorKind>();
    match it {
        ErrorKind::Retry => {}
        ErrorKind::RetrySameId => {}
        ErrorKind::FixRequest => {}
        ErrorKind::Reacquire => {}
        ErrorKind::GiveUp => {}
    }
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
        _ => {}
    }
}

fn refusal(it: Refusal) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Refusal>();
    let Refusal { reason, message, endpoint, happened, retry_after, current_mod_revision, write_id, .. } = it;
    let _: Reason = reason;
    let _: String = message;
    let _: String = endpoint;
    let _: Happened = happened;
    let _: Option<Duration> = retry_after;
    let _: Revision = current_mod_revision;
    let _: Option<WriteId> = write_id;
}

fn lost(it: Lost) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<Lost>();
    match it {
        Lost::Gone => {}
        Lost::NotConfirmed => {}
        Lost::Released => {}
        Lost::Taken => {}
        _ => {}
    }
}

fn error(it: Error) {
    fn is<T: std::fmt::Debug + Clone + std::error::Error>() {}
    is::<Error>();
    match it {
        Error::Refused(inner) => {
            let _: Box<Refusal> = inner;
        }
        Error::Compacted { compact_revision, message } => {
            let _: Revision = compact_revision;
            let _: String = message;
        }
        Error::Unreachable { endpoint, message, happened, write_id } => {
            let _: String = endpoint;
            let _: String = message;
            let _: Happened = happened;
            let _: Option<WriteId> = write_id;
        }
        Error::Deadline { after, happened, write_id, last } => {
            let _: Duration = after;
            let _: Happened = happened;
            let _: Option<WriteId> = write_id;
            let _: Option<Box<Error>> = last;
        }
        Error::LeaseLost { lease, reason } => {
            let _: LeaseId = lease;
            let _: Lost = reason;
        }
        Error::HoldLost { name, reason } => {
            let _: String = name;
            let _: Lost = reason;
        }
        Error::Invalid { what } => {
            let _: String = what;
        }
        Error::Protocol { endpoint, what } => {
            let _: String = endpoint;
            let _: String = what;
        }
        Error::Closed => {}
        _ => {}
    }
}

fn fenced(it: Fenced) {
    let Fenced { token, highest, resource } = it;
    let _: Token = token;
    let _: Token = highest;
    let _: Option<String> = resource;
}

fn fence_gate(it: FenceGate) {
    fn is<T: std::fmt::Debug + Default>() {}
    is::<FenceGate>();
}

fn fence_gates(it: FenceGates) {
    fn is<T: std::fmt::Debug + Default>() {}
    is::<FenceGates>();
}

fn get(it: Get) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Get>();
}

fn get_response(it: GetResponse) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<GetResponse>();
    let GetResponse { header, kv } = it;
    let _: Header = header;
    let _: Option<KeyValue> = kv;
}

fn put(it: Put) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Put>();
}

fn put_response(it: PutResponse) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<PutResponse>();
    let PutResponse { header, key, previous, lease, replayed } = it;
    let _: Header = header;
    let _: Bytes = key;
    let _: Option<KeyValue> = previous;
    let _: Option<LeaseId> = lease;
    let _: bool = replayed;
}

fn delete(it: Delete) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Delete>();
}

fn delete_response(it: DeleteResponse) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<DeleteResponse>();
    let DeleteResponse { header, deleted, previous, replayed } = it;
    let _: Header = header;
    let _: u64 = deleted;
    let _: Vec<KeyValue> = previous;
    let _: bool = replayed;
}

fn range(it: Range) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Range>();
}

fn range_response(it: RangeResponse) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<RangeResponse>();
    let RangeResponse { header, kvs, more } = it;
    let _: Header = header;
    let _: Vec<KeyValue> = kvs;
    let _: bool = more;
}

fn list(it: List) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<List>();
}

fn cursor(it: Cursor) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Cursor>();
}

fn child(it: Child) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Child>();
    let Child { name, is_key, is_directory, kv } = it;
    let _: String = name;
    let _: bool = is_key;
    let _: bool = is_directory;
    let _: Option<KeyValue> = kv;
}

fn list_response(it: ListResponse) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<ListResponse>();
    let ListResponse { header, children, next } = it;
    let _: Header = header;
    let _: Vec<Child> = children;
    let _: Option<Cursor> = next;
}

fn stat(it: Stat) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Stat>();
}

fn stat_response(it: StatResponse) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<StatResponse>();
    let StatResponse { header, kv, directory, value_bytes } = it;
    let _: Header = header;
    let _: Option<KeyValue> = kv;
    let _: Option<Directory> = directory;
    let _: u64 = value_bytes;
}

fn directory(it: Directory) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<Directory>();
    let Directory { children, children_revision, next_sequence } = it;
    let _: u64 = children;
    let _: Revision = children_revision;
    let _: i64 = next_sequence;
}

fn copy_tree(it: CopyTree) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<CopyTree>();
}

fn copy_tree_response(it: CopyTreeResponse) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<CopyTreeResponse>();
    let CopyTreeResponse { header, keys } = it;
    let _: Header = header;
    let _: u64 = keys;
}

fn compact(it: Compact) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Compact>();
}

fn compact_response(it: CompactResponse) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<CompactResponse>();
    let CompactResponse { header } = it;
    let _: Header = header;
}

fn grant_lease(it: GrantLease) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<GrantLease>();
}

fn granted_lease(it: GrantedLease) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<GrantedLease>();
    let GrantedLease { header, id, ttl } = it;
    let _: Header = header;
    let _: LeaseId = id;
    let _: Duration = ttl;
}

fn time_to_live(it: TimeToLive) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<TimeToLive>();
}

fn time_to_live_response(it: TimeToLiveResponse) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<TimeToLiveResponse>();
    let TimeToLiveResponse { header, granted, remaining, keys, next } = it;
    let _: Header = header;
    let _: Duration = granted;
    let _: Option<Duration> = remaining;
    let _: Vec<Bytes> = keys;
    let _: Option<Cursor> = next;
}

fn leases(it: Leases) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Leases>();
}

fn leases_page(it: LeasesPage) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<LeasesPage>();
    let LeasesPage { header, leases, next } = it;
    let _: Header = header;
    let _: Vec<LeaseId> = leases;
    let _: Option<Cursor> = next;
}

fn lock_mode(it: LockMode) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + Default>() {}
    is::<LockMode>();
    match it {
        LockMode::Exclusive => {}
        LockMode::Shared => {}
        LockMode::Permit(inner) => {
            let _: u32 = inner;
        }
    }
}

fn lock(it: Lock) {
    fn is<T: Clone>() {}
    is::<Lock>();
}

fn lock_info_call(it: LockInfoCall) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<LockInfoCall>();
}

fn force_release(it: ForceRelease) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<ForceRelease>();
}

fn lock_info(it: LockInfo) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<LockInfo>();
    let LockInfo { header, holders, waiters, waiting } = it;
    let _: Header = header;
    let _: Vec<Contender> = holders;
    let _: Vec<Contender> = waiters;
    let _: u64 = waiting;
}

fn contender(it: Contender) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Contender>();
    let Contender { key, lease, mode, owner, metadata, token, since_unix_ms, delaying, foreign, .. } = it;
    let _: Bytes = key;
    let _: Option<LeaseId> = lease;
    let _: LockMode = mode;
    let _: String = owner;
    let _: BTreeMap<String, String> = metadata;
    let _: Option<Token> = token;
    let _: i64 = since_unix_ms;
    let _: bool = delaying;
    let _: bool = foreign;
}

fn barrier(it: Barrier) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Barrier>();
}

fn counter(it: Counter) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Counter>();
}

fn double_barrier(it: DoubleBarrier) {
    fn is<T: std::fmt::Debug>() {}
    is::<DoubleBarrier>();
}

fn multi_lock(it: MultiLock) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<MultiLock>();
}

fn multi_lock_guard(it: MultiLockGuard) {
    fn is<T: std::fmt::Debug>() {}
    is::<MultiLockGuard>();
}

fn queue(it: Queue) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Queue>();
}

fn queue_full(it: QueueFull) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + std::error::Error>() {}
    is::<QueueFull>();
    let QueueFull { items } = it;
    let _: u64 = items;
}

fn reflector_builder(it: ReflectorBuilder) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<ReflectorBuilder>();
}

fn reflector(it: Reflector) {
    fn is<T: Clone>() {}
    is::<Reflector>();
}

fn tree(it: Tree) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Tree>();
}

fn change(it: Change) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Change>();
    match it {
        Change::Events(inner) => {
            let _: WatchEvents = inner;
        }
        Change::Reset(inner) => {
            let _: Tree = inner;
        }
    }
}

fn relation(it: Relation) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<Relation>();
    match it {
        Relation::Equal => {}
        Relation::NotEqual => {}
        Relation::Greater => {}
        Relation::Less => {}
    }
}

fn compare(it: Compare) {
    fn is<T: std::fmt::Debug + Clone + PartialEq>() {}
    is::<Compare>();
}

fn op(it: Op) {
    fn is<T: std::fmt::Debug + Clone + PartialEq>() {}
    is::<Op>();
}

fn txn(it: Txn) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Default>() {}
    is::<Txn>();
}

fn txn_call(it: TxnCall) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<TxnCall>();
}

fn txn_response(it: TxnResponse) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<TxnResponse>();
    let TxnResponse { header, succeeded, results, replayed } = it;
    let _: Header = header;
    let _: bool = succeeded;
    let _: Vec<OpResult> = results;
    let _: bool = replayed;
}

fn op_result(it: OpResult) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<OpResult>();
    match it {
        OpResult::Get(inner) => {
            let _: Option<KeyValue> = inner;
        }
        OpResult::Range(inner) => {
            let _: RangeResponse = inner;
        }
        OpResult::Put(inner) => {
            let _: PutResponse = inner;
        }
        OpResult::Delete(inner) => {
            let _: DeleteResponse = inner;
        }
        OpResult::Txn(inner) => {
            let _: TxnResponse = inner;
        }
    }
}

fn header(it: Header) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + Default>() {}
    is::<Header>();
    let Header { cluster_id, member, revision, raft_term } = it;
    let _: u64 = cluster_id;
    let _: Option<MemberId> = member;
    let _: Revision = revision;
    let _: u64 = raft_term;
}

fn key_value(it: KeyValue) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<KeyValue>();
    let KeyValue { key, value, create_revision, mod_revision, version, lease, created_unix_ms, modified_unix_ms } = it;
    let _: Bytes = key;
    let _: Bytes = value;
    let _: Revision = create_revision;
    let _: Revision = mod_revision;
    let _: i64 = version;
    let _: Option<LeaseId> = lease;
    let _: i64 = created_unix_ms;
    let _: i64 = modified_unix_ms;
}

fn watch(it: Watch) {
    fn is<T: std::fmt::Debug + Clone>() {}
    is::<Watch>();
}

fn watch_events(it: WatchEvents) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<WatchEvents>();
    let WatchEvents { revision, events } = it;
    let _: Revision = revision;
    let _: Vec<Event> = events;
}

fn event(it: Event) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq>() {}
    is::<Event>();
    let Event { kind, kv, previous, lease_ended } = it;
    let _: EventKind = kind;
    let _: KeyValue = kv;
    let _: Option<KeyValue> = previous;
    let _: bool = lease_ended;
}

fn event_kind(it: EventKind) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq>() {}
    is::<EventKind>();
    match it {
        EventKind::Put => {}
        EventKind::Delete => {}
    }
}

fn write_id(it: WriteId) {
    fn is<T: Clone>() {}
    is::<WriteId>();
}

fn revision(it: Revision) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + PartialOrd + Ord + std::hash::Hash + Default>() {}
    is::<Revision>();
    let Revision(inner) = it;
    let _: i64 = inner;
}

fn lease_id(it: LeaseId) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + PartialOrd + Ord + std::hash::Hash>() {}
    is::<LeaseId>();
}

fn token(it: Token) {
    fn is<T: std::fmt::Debug + Clone + Copy + PartialEq + Eq + PartialOrd + Ord + std::hash::Hash + Default>() {}
    is::<Token>();
    let Token(inner) = it;
    let _: i64 = inner;
}

fn key(it: Key) {
    fn is<T: Clone + PartialEq + Eq + PartialOrd + Ord + std::hash::Hash>() {}
    is::<Key>();
}

fn key_error(it: KeyError) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error>() {}
    is::<KeyError>();
    match it {
        KeyError::Empty => {}
        KeyError::TooLong { bytes } => {
            let _: usize = bytes;
        }
    }
}

fn path(it: Path) {
    fn is<T: Clone + PartialEq + Eq + PartialOrd + Ord + std::hash::Hash>() {}
    is::<Path>();
}

fn path_error(it: PathError) {
    fn is<T: std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error>() {}
    is::<PathError>();
    match it {
        PathError::Key(inner) => {
            let _: KeyError = inner;
        }
        PathError::NotUtf8 { at } => {
            let _: usize = at;
        }
        PathError::NotAbsolute { path } => {
            let _: String = path;
        }
        PathError::EmptySegment { path } => {
            let _: String = path;
        }
        PathError::TrailingSlash { path } => {
            let _: String = path;
        }
        PathError::Root => {}
    }
}
