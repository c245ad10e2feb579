//! Lines of the audit log, compared as a whole.

use quorate_base::error::ConsensusError;
use quorate_proto::{ApiTokenId, Key, LeaseId, Path, Revision};
use quorate_state::accounts::{Access, AccountChange, ApiToken, Right, SecretHash};
use quorate_state::command::{CopyTree, Delete, LeaseEnd, Owner, Put, Span, Txn, TxnOp};
use quorate_state::nodes::{
    AccessEntry, AccessList, Claim, Create, Identity, LeaseClaim, LeaseSecret, NodeStat, Nodes, Step, StepDone,
};
use quorate_state::outcome::{AccessError, DeleteDone, PutDone, TxnDone, TxnResult};
use serde_json::{Value, json};

use super::*;

const SECRET: &str = "hunter2";

fn key(key: &str) -> Key {
    Key::new(key.to_owned()).unwrap()
}

fn put(name: &str) -> Put {
    Put::new(key(name), SECRET.into(), Owner::None)
}

fn put_done(name: &str) -> PutDone {
    PutDone { key: key(name), lease: None, previous: None }
}

/// The line of an event, without its time and origin.
fn told(event: &Event) -> Value {
    let origin = Origin { who: None, address: None, certificate: None, call: "c" };
    let line = String::from_utf8(line(origin, event)).unwrap();
    assert!(line.ends_with('\n') && line.lines().count() == 1 && !line.contains(SECRET), "{line}");
    let mut line: Value = serde_json::from_str(&line).unwrap();
    let fields = line.as_object_mut().unwrap();
    assert!(fields.remove("time").is_some() && fields.remove("call").is_some());
    line
}

#[test]
fn a_line_says_who_did_what_when_and_from_where() {
    let who = Principal::user("alice".to_owned(), 1);
    let address = "10.0.0.8:5000".parse().unwrap();
    let origin =
        Origin { who: Some(&who), address: Some(address), certificate: Some("CN=a"), call: "/quorate.v1.Kv/Put" };
    let event = Event::write(&Command::Put(put("/a")), Ok((7, &Done::Put(put_done("/a")))));
    let line = String::from_utf8(line(origin, &event)).unwrap();
    let (time, rest) = line.strip_prefix("{\"time\":\"").unwrap().split_once('"').unwrap();
    assert!(time.len() == 24 && time.starts_with("20") && time.ends_with('Z') && &time[10..11] == "T", "{time}");
    assert_eq!(
        rest,
        ",\"user\":\"alice\",\"from\":\"10.0.0.8:5000\",\"certificate\":\"CN=a\",\"call\":\"/quorate.v1.Kv/Put\",\
         \"write\":\"put\",\"keys\":[\"/a\"],\"result\":\"ok\",\"revision\":7}\n"
    );
    let token = Principal::ApiToken(ApiTokenId::new(7).unwrap());
    let line = String::from_utf8(super::line(Origin { who: Some(&token), ..origin }, &event)).unwrap();
    assert!(line.contains("\"api_token\":\"0000000000000007\"") && !line.contains("user"), "{line}");
}

#[test]
fn a_failed_write_is_refused_or_unknown() {
    let (command, keys) = (Command::Put(put("/a")), json!(["/a"]));
    let denied = RequestError::Rejected(Rejection::Access(AccessError::Denied("bob may not write /a".to_owned())));
    let expected = json!({"write": "put", "keys": keys, "result": "refused", "reason": "bob may not write /a"});
    assert_eq!(told(&Event::write(&command, Err(&denied))), expected);
    let late = ConsensusError::Deadline { waiting_for: "it", happened: Happened::Unknown }.into();
    assert_eq!(told(&Event::write(&command, Err(&late)))["result"], "unknown");
    assert_eq!(told(&Event::write(&command, Err(&Rejection::RequestExpired.into())))["result"], "unknown");
    assert_eq!(told(&Event::abandoned(&command))["result"], "unknown");
}

#[test]
fn a_line_names_the_keys_of_the_operations_that_ran() {
    let range =
        |start: &str, end: &str| Span::Range { start: start.to_owned().into(), end: Some(end.to_owned().into()) };
    let nested = Txn { compares: vec![], then: vec![TxnOp::Put(put("/n"))], otherwise: vec![TxnOp::Put(put("/o"))] };
    let txn = Txn {
        compares: vec![],
        then: vec![
            TxnOp::Put(Put { sequential: true, ..put("/queue") }),
            TxnOp::Delete(Delete::new(range("/a", "/b"))),
            TxnOp::Txn(nested),
        ],
        otherwise: vec![TxnOp::Put(put("/never"))],
    };
    let inner = TxnDone { succeeded: false, results: vec![TxnResult::Put(put_done("/o"))] };
    let results =
        vec![TxnResult::Put(put_done("/queue/1")), TxnResult::Delete(DeleteDone::default()), TxnResult::Txn(inner)];
    let done = Done::Txn(TxnDone { succeeded: true, results });
    let command = Command::Txn(txn);
    assert_eq!(told(&Event::write(&command, Ok((7, &done))))["keys"], json!(["/queue/1", "/a*", "/o"]));
    let all = json!(["/queue", "/a*", "/n", "/o", "/never"]);
    assert_eq!(told(&Event::abandoned(&command))["keys"], all);

    let many = Txn { then: (0..40).map(|i| TxnOp::Put(put(&format!("/{i}")))).collect(), ..Txn::default() };
    let line = told(&Event::abandoned(&Command::Txn(many)));
    assert_eq!((line["keys"].as_array().unwrap().len(), &line["more_keys"]), (32, &json!(8)));
}

#[test]
fn keys_are_written_as_text() {
    let path = |path: &str| Path::new(path.to_owned()).unwrap();
    let copy = CopyTree { from: path("/a"), to: path("/b"), keep_leases: false, remove_source: true, limit: 1 };
    for (command, keys) in [
        (Command::CopyTree(copy), json!(["/b/", "/a/"])),
        (Command::Put(put("a\n\"b\u{1b}[0m")), json!(["a\n\"b\u{1b}[0m"])),
        (Command::Put(Put { key: Key::new(&b"\xff\x00"[..]).unwrap(), ..put("x") }), json!(["\\xff\\x00"])),
        (Command::Delete(Delete::new(Span::Range { start: "b".into(), end: None })), json!(["b.."])),
        (Command::Delete(Delete::new(Span::Range { start: "b".into(), end: Some("d".into()) })), json!(["b..d"])),
    ] {
        assert_eq!(told(&Event::abandoned(&command))["keys"], keys);
    }
}

#[test]
fn a_line_is_bounded_whatever_a_request_has() {
    let long = "\u{1}".repeat(900_000);
    let delete = TxnOp::Delete(Delete::new(Span::Range { start: "z".into(), end: Some(long.clone().into()) }));
    let then = std::iter::once(TxnOp::Put(put("/a"))).chain(std::iter::repeat_n(delete, 40)).collect();
    let denied = RequestError::Rejected(Rejection::Access(AccessError::Denied(long.clone())));
    let event = Event::write(&Command::Txn(Txn { then, ..Txn::default() }), Err(&denied));
    let who = Principal::user(long.clone(), 1);
    let origin = Origin { who: Some(&who), address: None, certificate: Some(&long), call: &long };
    let line = String::from_utf8(line(origin, &event.with_detail(Some(long.clone())))).unwrap();
    assert!(line.len() <= 16 << 10 && line.contains(r#""keys":["/a","z..\u0001"#), "{}", line.len());
}

#[test]
fn other_changes_are_told_without_secrets() {
    let secret = || SecretHash(SECRET.into());
    let (alice, ops) = (|| "alice".to_owned(), || "ops".to_owned());
    let token = ApiToken { hash: secret(), role: ops(), expires_ms: None, note: SECRET.to_owned() };
    let right = Right::Keys { span: Span::Key(key("/a")), access: Access::Read };
    let lease = LeaseId::new(7).unwrap();
    for (command, detail) in [
        (Command::Accounts(AccountChange::UserAdd { name: alice(), password: Some(secret()) }), "add the user alice"),
        (
            Command::Accounts(AccountChange::UserPassword { name: alice(), password: Some(secret()) }),
            "set the password of alice",
        ),
        (Command::Accounts(AccountChange::RoleGrant { name: ops(), right }), "allow the role ops to read /a"),
        (
            Command::Accounts(AccountChange::TokenAdd { id: ApiTokenId::new(9).unwrap(), token }),
            "add the API token 0000000000000009 with the role ops",
        ),
        (Command::LeaseRevoke { leases: vec![lease], cause: LeaseEnd::Asked }, "lease 0000000000000007"),
        (Command::Compact { revision: Revision(9), only_forward: true }, "up to revision 9"),
    ] {
        assert_eq!(told(&Event::abandoned(&command))["detail"], detail);
    }
    let login = told(&Event::refused_login(Some("alice")));
    assert_eq!((&login["detail"], &login["result"]), (&json!("log in as alice"), &json!("refused")));
}

#[test]
fn a_file_gets_all_lines_before_the_member_stops() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit.log");
    let log = AuditLog::open(&AuditTarget::File(file.clone())).unwrap().unwrap();
    let origin = Origin { who: None, address: None, certificate: None, call: "c" };
    for _ in 0..100 {
        log.write(origin, &Event::call(KeyNames::default()));
    }
    log.flush();
    assert_eq!(std::fs::read_to_string(file).unwrap().lines().count(), 100);
    let error = AuditLog::open(&AuditTarget::File(dir.path().join("none/audit.log"))).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("none/audit.log"), "{error}");
    assert!(AuditLog::open(&AuditTarget::Off).unwrap().is_none());
}

#[test]
fn a_line_of_nodes_has_their_paths_but_no_data_and_no_identities() {
    let (scheme, id) = ("digest".to_owned(), SECRET.to_owned());
    let access = AccessList::new(vec![AccessEntry { permissions: 1, scheme: scheme.clone(), id: id.clone() }]);
    let create = Create { sequential: true, access, ..Create::new(key("/q/n-"), Some(SECRET.into())) };
    let steps = vec![Step::Check { path: key("/q"), version: None }, Step::Create(create)];
    let command = Command::Nodes(Nodes {
        root: key("/"),
        session: None,
        identities: [Identity { scheme, id }].into_iter().collect(),
        steps,
    });
    let created = StepDone::Created { path: key("/q/n-0000000007"), stat: NodeStat::default() };
    let line = told(&Event::write(&command, Ok((9, &Done::Nodes(vec![StepDone::Passed, created])))));
    assert_eq!(line, json!({"write": "nodes", "keys": ["/q/n-0000000007"], "result": "ok", "revision": 9}));
    assert_eq!(told(&Event::abandoned(&command))["keys"], json!(["/q/n-"]));

    let from = Claim { lease: LeaseId::new(7).unwrap(), holder: 1 };
    let resume = Command::LeaseClaim(LeaseClaim::Resume { from, secret: LeaseSecret([7; 32]) });
    let line = told(&Event::abandoned(&resume));
    assert_eq!((&line["write"], &line["detail"]), (&json!("claim-lease"), &json!(format!("lease {}", from.lease))));
}
