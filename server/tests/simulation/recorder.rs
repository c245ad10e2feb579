//! Records the requests and responses of clients in the form that the checkers read.
//!
//! Invariants:
//! - An operation starts before anything leaves the client, and ends after its response has arrived.
//! - An outcome that is not provably a refusal is recorded as unknown.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_proto::{etcd::mvccpb, v1};
use quorate_state::outcome::{ChangeKind, RevisionChanges};
use quorate_tests::checkers::history::{
    Change, ChangeLog, Compaction, Directory, ElectionEvent, ElectionFact, History, Hold, Input, Kv, LeaseEvent,
    LeaseFact, Operation, Outcome, RequestId, Response, RightEvent, RightFact, Watch,
};
use quorate_tests::checkers::zookeeper::Session;
use tokio::sync::Notify;
use tonic::{Code, Status};

use crate::candidates;
use crate::channel::is_not_sent;
use crate::trace::Trace;

#[derive(Clone)]
pub struct Recorder {
    pub trace: Trace,
    history: Arc<Mutex<History>>,
    /// The sessions of ZooKeeper's protocol, by id.
    sessions: Arc<Mutex<BTreeMap<i64, Session>>>,
    /// Responses that no member may send, whatever fails around it.
    faulty: Arc<Mutex<Vec<String>>>,
    /// Notified when a write succeeds.
    pub written: Arc<Notify>,
}

pub struct Begun {
    client: u64,
    request: Option<RequestId>,
    invoked: u64,
    input: Input,
}

impl Recorder {
    pub fn new(trace: Trace) -> Self {
        Self {
            trace,
            history: Arc::default(),
            sessions: Arc::default(),
            faulty: Arc::default(),
            written: Arc::default(),
        }
    }

    pub fn begin(&self, client: u64, request: Option<RequestId>, input: Input) -> Begun {
        Begun { client, request, invoked: self.trace.moment(), input }
    }

    pub fn end(&self, begun: Begun, outcome: Outcome) {
        let Begun { client, request, invoked, input } = begun;
        self.trace.note(format!("client {client}: {input:?} → {outcome:?}"));
        let completed = self.trace.moment();
        if matches!(&outcome, Outcome::Done { response, .. } if response.changed()) {
            self.written.notify_waiters();
        }
        self.history.lock().operations.push(Operation { client, request, invoked, completed, input, outcome });
    }

    pub fn lease(&self, lease: i64, invoked: u64, what: LeaseEvent) {
        self.trace.note(format!("lease {lease}: {what:?}"));
        let fact = LeaseFact { lease, invoked, completed: self.trace.moment(), what };
        self.history.lock().leases.push(fact);
    }

    /// Notes that leases may have restarted their time.
    pub fn leader(&self) {
        let moment = self.trace.moment();
        self.history.lock().leaders.push(moment);
    }

    pub fn watch(&self, watch: Watch) {
        self.trace.note(format!("watch {} received {} messages", watch.name, watch.messages.len()));
        self.history.lock().watches.push(watch);
    }

    pub fn hold(&self, hold: Hold) {
        self.trace.note(format!("{hold:?}"));
        self.history.lock().holds.push(hold);
    }

    /// Records an event of the election that is complete now.
    pub fn election(&self, client: u64, invoked: u64, what: ElectionEvent) {
        self.trace.note(format!("client {client}: {what:?}"));
        let (election, completed) = (candidates::election().into(), self.trace.moment());
        self.with(|history| history.elections.push(ElectionFact { election, client, invoked, completed, what }));
    }

    /// Records a change of a right, or a call that needed it. It is complete now.
    pub fn right(&self, client: u64, directory: &str, invoked: u64, what: RightEvent) {
        let fact = RightFact { directory: directory.into(), client, invoked, completed: self.trace.moment(), what };
        self.trace.note(format!("{fact:?}"));
        self.with(|history| history.rights.push(fact));
    }

    pub fn directory(&self, directory: Directory) {
        self.trace.note(format!("{directory:?}"));
        self.history.lock().directories.push(directory);
    }

    /// Records a session, or replaces its earlier record.
    pub fn session(&self, session: Session) {
        self.sessions.lock().insert(session.id, session);
    }

    pub fn sessions(&self) -> Vec<Session> {
        self.sessions.lock().values().cloned().collect()
    }

    /// Notes errors that no member may return. The clients that use this have all rights.
    pub fn inspect(&self, status: &Status) {
        let codes = [Code::Internal, Code::DataLoss, Code::PermissionDenied, Code::Unauthenticated];
        if codes.contains(&status.code()) {
            self.trace.note(format!("a response that no member may send: {status}"));
            self.faulty.lock().push(format!("a client received {:?}: {}", status.code(), status.message()));
        }
    }

    /// Notes a response that is wrong by itself.
    pub fn faulty(&self, text: String) {
        self.trace.note(&text);
        self.faulty.lock().push(text);
    }

    pub fn compacting(&self, revision: i64) {
        self.with(|history| history.compacted = history.compacted.max(revision));
    }

    pub fn compacted(&self, revision: i64) {
        self.trace.note(format!("compacted to {revision}"));
        let completed = self.trace.moment();
        self.with(|history| history.compactions.push(Compaction { revision, completed }));
    }

    pub fn faulty_responses(&self) -> Vec<String> {
        self.faulty.lock().clone()
    }

    pub fn with(&self, change: impl FnOnce(&mut History)) {
        change(&mut self.history.lock());
    }

    pub fn history(&self) -> History {
        self.history.lock().clone()
    }
}

pub fn outcome(recorder: &Recorder, answer: Result<(i64, Response), Status>) -> Outcome {
    if let Err(status) = &answer {
        recorder.inspect(status);
    }
    match answer {
        Ok((revision, response)) => Outcome::Done { revision, response },
        Err(status) if is_refusal(&status) => Outcome::Refused(status.message().to_owned()),
        Err(status) => Outcome::Unknown(status.message().to_owned()),
    }
}

/// Whether the error says that nothing happened.
pub fn is_refusal(status: &Status) -> bool {
    if is_not_sent(status) {
        return true;
    }
    match detail(status) {
        Some(detail) => detail.happened == i32::from(v1::error_detail::Happened::No),
        // Etcd's API says it by the status code alone.
        None => matches!(
            status.code(),
            Code::InvalidArgument | Code::FailedPrecondition | Code::NotFound | Code::OutOfRange | Code::AlreadyExists
        ),
    }
}

/// The details that the native API adds to an error.
pub fn detail(status: &Status) -> Option<v1::ErrorDetail> {
    v1::ErrorDetail::from_status_details(status.details())
}

pub fn kv(kv: v1::KeyValue) -> Kv {
    Kv {
        key: kv.key.to_vec().into(),
        value: kv.value.to_vec().into(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease_id,
    }
}

pub fn etcd_kv(kv: mvccpb::KeyValue) -> Kv {
    Kv {
        key: kv.key.to_vec().into(),
        value: kv.value.to_vec().into(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

/// All changes that the members have applied.
pub fn log_of(revisions: &[RevisionChanges], end: i64) -> ChangeLog {
    let changes = revisions.iter().flat_map(|revision| {
        revision.changes.iter().map(|change| {
            let key = change.key.as_bytes().to_vec().into();
            match &change.kind {
                ChangeKind::Put { meta, value } => Change::Put(Kv {
                    key,
                    value: value.to_vec().into(),
                    create_revision: meta.create_revision.get(),
                    mod_revision: meta.mod_revision.get(),
                    version: meta.version,
                    lease: meta.lease.map_or(0, quorate_proto::LeaseId::get),
                }),
                ChangeKind::Delete { .. } => Change::Delete { key, revision: revision.revision.get() },
            }
        })
    });
    ChangeLog { from: 2, to: end, changes: changes.collect() }
}
