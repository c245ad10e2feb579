//! Calls with limits and an audit log in a file.

use std::path::PathBuf;

use quorate_base::config::AuditTarget;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_proto::{Key, LeaseId};
use quorate_state::command::{Command, Owner, Put};
use quorate_state::outcome::{AccessError, Done, LeaseChange, PutDone, Rejection};
use serde_json::Value;

use super::*;

struct Test {
    dir: tempfile::TempDir,
    calls: Arc<Meters>,
    client: Arc<ClientLink>,
}

impl Test {
    fn new(limits: UsageLimits, audit_reads: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let audit_log = AuditTarget::File(Self::file(&dir));
        let config = Config { connection_limits: limits, audit_log, audit_reads, ..Config::default() };
        let calls = Meters::open(&config, Arc::default()).unwrap();
        let client = calls.link(Some("[::ffff:10.0.0.8]:5000".parse().unwrap()), None);
        Self { dir, calls, client }
    }

    fn file(dir: &tempfile::TempDir) -> PathBuf {
        dir.path().join("audit.log")
    }

    fn call(&self, path: &'static str) -> Arc<Meter> {
        self.call_of(Method::new(path))
    }

    fn call_of(&self, method: Method) -> Arc<Meter> {
        self.client.meter(Some(&KnownMethod::new(method, &self.calls.requests)))
    }

    /// The lines of the audit log so far.
    fn lines(&self) -> Vec<Value> {
        self.calls.flush();
        let text = std::fs::read_to_string(Self::file(&self.dir)).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

fn key() -> Key {
    Key::new("/a").unwrap()
}

fn lease(id: i64) -> LeaseId {
    LeaseId::new(id).unwrap()
}

/// A put that grants a lease.
fn put(id: i64) -> Command {
    Command::Put(Put::new(key(), "value".into(), Owner::Ttl { lease: lease(id), ttl_ms: 500 }))
}

fn done(id: i64) -> Done {
    Done::Put(PutDone { key: key(), lease: Some(lease(id)), previous: None })
}

#[tokio::test]
async fn a_refusal_is_recorded_even_if_the_door_reports_no_result() {
    let test = Test::new(UsageLimits::default(), false);
    let denied = RequestError::from(Rejection::Access(AccessError::Denied("bob may not".to_owned())));
    test.call("/forgetful").met(&denied);
    let answered = test.call("/answered-otherwise");
    answered.met(&denied);
    answered.succeeded();
    drop(answered);
    let lines = test.lines();
    assert!(lines.len() == 1 && lines[0]["call"] == "/forgetful" && lines[0]["result"] == "refused", "{lines:?}");
}

#[tokio::test]
async fn the_leases_of_a_connection_are_counted_while_they_exist() {
    let test = Test::new(UsageLimits { leases: Some(2), ..UsageLimits::default() }, false);
    let call = test.call("/put");
    let begin = |command: &Command| PendingWrite::begin(Some(&call), &Principal::Nobody, command);
    begin(&put(1)).unwrap().end(Ok((7, &done(1))));
    // The client has gone before the answer.
    drop(begin(&put(2)).unwrap());
    let reached = begin(&put(3)).map(|_| ()).unwrap_err();
    assert!(reached.to_string().contains("connection-limits: leases"), "{reached}");
    test.calls.leases().applied(&[LeaseChange::Ended { lease: lease(1) }]);
    // Nothing was granted, so the next one has room.
    for error in [Rejection::KeyNotFound { key: key() }, Rejection::Access(AccessError::NoUser)] {
        begin(&put(3)).unwrap().end(Err(&error.into()));
    }
    let late = ConsensusError::Deadline { waiting_for: "it", happened: Happened::Unknown };
    begin(&put(3)).unwrap().end(Err(&late.into()));
    begin(&put(4)).map(|_| ()).unwrap_err();
    PendingWrite::begin(None, &Principal::Cluster, &put(5)).unwrap().end(Ok((8, &done(5))));
    let results: Vec<_> = test.lines().iter().map(|line| line["result"].as_str().unwrap().to_owned()).collect();
    assert_eq!(results, ["ok", "unknown", "refused", "refused", "refused", "unknown", "refused"]);
}

#[tokio::test]
async fn bytes_count_until_the_answer_and_each_request_of_a_stream_by_itself() {
    let test = Test::new(UsageLimits { bytes: Some(100), ..UsageLimits::default() }, false);
    let (stream, other) = (test.call("/stream"), test.call("/other"));
    stream.received(90).unwrap();
    other.received(20).unwrap_err();
    stream.answered();
    stream.received(90).unwrap();
    other.received(20).unwrap();
    let request = stream.request(None);
    request.begin_request(80).unwrap();
    stream.request(None).begin_request(1).unwrap_err();
    drop(request);
    stream.request(None).begin_request(80).unwrap();
}

#[tokio::test]
async fn a_refused_call_has_one_line_and_a_read_only_on_request() {
    for audit_reads in [false, true] {
        let test = Test::new(UsageLimits::default(), audit_reads);
        let who = Principal::user("bob".to_owned(), 1);
        let get = test.call("/quorate.v1.Kv/Get");
        get.identify(&who).unwrap();
        get.reads(|names| names.add(&Span::Key(key())));
        get.succeeded();

        let put_call = test.call("/quorate.v1.Kv/Put");
        put_call.identify(&who).unwrap();
        let denied = RequestError::from(Rejection::Access(AccessError::Denied("bob may not".to_owned())));
        PendingWrite::begin(Some(&put_call), &who, &put(1)).unwrap().end(Err(&denied));
        put_call.failed(Code::PermissionDenied, "bob may not");
        put_call.failed(Code::InvalidArgument, "this text may quote a value");
        test.call_of(Method { always_audited: true, ..Method::new("/quorate.v1.Cluster/MemberRemove") }).succeeded();
        test.call("/quorate.v1.Cluster/MemberList").failed(Code::Unauthenticated, "log in");
        test.call("/login").refused_login(None);

        let mut lines = test.lines();
        if audit_reads {
            let read = lines.remove(0);
            assert_eq!((&read["user"], &read["keys"][0]), (&"bob".into(), &"/a".into()));
        }
        let told: Vec<_> =
            lines.iter().map(|line| [&line["call"], &line["result"]].map(|text| text.as_str().unwrap())).collect();
        let expected = [
            ["/quorate.v1.Kv/Put", "refused"],
            ["/quorate.v1.Cluster/MemberRemove", "ok"],
            ["/quorate.v1.Cluster/MemberList", "refused"],
            ["/login", "refused"],
        ];
        assert_eq!(told, expected);
        assert!(lines.iter().all(|line| line["from"] == "10.0.0.8:5000"), "{lines:?}");
    }
}

#[tokio::test]
async fn renewals_pass_at_any_rate() {
    let test = Test::new(UsageLimits { requests: Some(1), ..UsageLimits::default() }, false);
    test.call("/quorate.v1.Kv/Get").begin().unwrap();
    test.call("/quorate.v1.Kv/Get").begin().unwrap_err();
    test.call_of(Method { renews: true, ..Method::new("/renew") }).begin().unwrap();
}

#[tokio::test]
async fn the_watches_of_a_stream_end_with_it() {
    let test = Test::new(UsageLimits { watches: Some(2), ..UsageLimits::default() }, false);
    let open = || OpenWatches::new(Some(test.call("/watch")));
    let (mut one, mut two) = (open(), open());
    let add = |watches: &mut OpenWatches| watches.add(|| vec![Span::Key(key())]);
    add(&mut one).unwrap();
    add(&mut one).unwrap();
    add(&mut two).unwrap_err();
    one.remove();
    add(&mut two).unwrap();
    drop(one);
    add(&mut two).unwrap();
    add(&mut two).unwrap_err();
    let refused = test.lines();
    assert!(refused.len() == 2 && refused.iter().all(|line| line["keys"][0] == "/a"), "{refused:?}");
}
