//! The exact bytes of each record, in both directions, and the frames that must be refused.

use bytes::{Bytes, BytesMut};

use crate::*;

const STAT: Stat = Stat {
    czxid: 1,
    mzxid: 2,
    ctime: 3,
    mtime: 4,
    version: 5,
    cversion: 6,
    aversion: 7,
    ephemeral_owner: -8,
    data_length: 9,
    num_children: 10,
    pzxid: 11,
};

/// Reads words of hexadecimal digits, and text after a `'`. A word in capitals stands for common bytes.
fn bytes(text: &str) -> Bytes {
    let word = |word: &str| match word {
        "PATH" => bytes("00000002 '/a").to_vec(),
        "NULL" => bytes("ffffffff").to_vec(),
        "OPEN" => bytes("00000001 0000001f 00000005 'world 00000006 'anyone").to_vec(),
        "END" => bytes("ffffffff 01 ffffffff").to_vec(),
        "STAT" => bytes(
            "0000000000000001 0000000000000002 0000000000000003 0000000000000004 00000005 00000006 00000007 \
             fffffffffffffff8 00000009 0000000a 000000000000000b",
        )
        .to_vec(),
        _ => match word.strip_prefix('\'') {
            Some(text) => text.into(),
            None => (0..word.len()).step_by(2).map(|at| u8::from_str_radix(&word[at..at + 2], 16).unwrap()).collect(),
        },
    };
    text.split_whitespace().flat_map(word).collect()
}

/// The body of the one frame that `encode` appends.
pub(crate) fn body(encode: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::from("earlier");
    encode(&mut out);
    assert_eq!(out.split_to(7), "earlier");
    let body = split_frame(&mut out, usize::MAX).unwrap().unwrap();
    assert!(out.is_empty());
    body
}

fn path() -> String {
    "/a".to_owned()
}

fn create(op: CreateOp, data: Option<&'static str>, mode: Mode) -> Create {
    Create { op, ..Create::new("/a", data.map(Bytes::from), mode) }
}

/// Each request with its bytes after the xid.
fn writes() -> Vec<(Request, &'static str)> {
    let items = vec![
        WriteItem::Create(create(CreateOp::Create2, None, Mode::Ephemeral)),
        WriteItem::SetData { path: path(), data: Some("v".into()), version: 0 },
        WriteItem::Check { path: path(), version: 1 },
        WriteItem::Delete { path: path(), version: ANY_VERSION },
    ];
    let creates = [
        (create(CreateOp::Create, Some("v"), Mode::Sequential), "00000001 PATH 00000001 'v OPEN 00000002"),
        (create(CreateOp::Create2, None, Mode::Persistent), "0000000f PATH NULL OPEN 00000000"),
        (Create::new("/a", Some(Bytes::new()), Mode::Container), "00000013 PATH 00000000 OPEN 00000004"),
        (create(CreateOp::Ttl { ttl_ms: 9 }, None, Mode::Ttl), "00000015 PATH NULL OPEN 00000005 0000000000000009"),
    ];
    let others = [
        (Request::Delete { path: path(), version: 3 }, "00000002 PATH 00000003"),
        (Request::SetData { path: path(), data: None, version: ANY_VERSION }, "00000005 PATH NULL ffffffff"),
        (Request::SetAcl { path: path(), acl: Acl::open(), aversion: 2 }, "00000007 PATH OPEN 00000002"),
        (Request::Check { path: path(), version: 3 }, "0000000d PATH 00000003"),
        (Request::Multi(Vec::new()), "0000000e END"),
        (
            Request::Multi(items),
            "0000000e 0000000f 00 ffffffff PATH NULL OPEN 00000001 00000005 00 ffffffff PATH 00000001 'v 00000000 \
             0000000d 00 ffffffff PATH 00000001 00000002 00 ffffffff PATH ffffffff END",
        ),
    ];
    creates.into_iter().map(|(create, bytes)| (Request::Create(create), bytes)).chain(others).collect()
}

fn other_requests() -> Vec<(Request, &'static str)> {
    let one_shot = Watches { zxid: 9, data: vec![path()], child: vec![path(), path()], ..Watches::default() };
    let all = Watches { zxid: 9, exist: vec![path()], recursive: vec![path()], ..Watches::default() };
    let (joining, leaving, members) = ("j".to_owned(), "l".to_owned(), String::new());
    vec![
        (Request::Exists { path: path(), watch: true }, "00000003 PATH 01"),
        (Request::GetData { path: path(), watch: false }, "00000004 PATH 00"),
        (Request::GetAcl { path: path() }, "00000006 PATH"),
        (Request::GetChildren { path: path(), watch: true }, "00000008 PATH 01"),
        (Request::GetChildren2 { path: path(), watch: true }, "0000000c PATH 01"),
        (Request::Sync { path: path() }, "00000009 PATH"),
        (Request::Ping, "0000000b"),
        (Request::CloseSession, "fffffff5"),
        (
            Request::MultiRead(vec![ReadItem::GetData { path: path() }, ReadItem::GetChildren { path: path() }]),
            "00000016 00000004 00 ffffffff PATH 00 00000008 00 ffffffff PATH 00 END",
        ),
        (
            Request::Reconfig { joining, leaving, members, config_id: -1 },
            "00000010 00000001 'j 00000001 'l 00000000 ffffffffffffffff",
        ),
        (Request::CheckWatches { path: path(), kind: WatchKind::Any.number() }, "00000011 PATH 00000003"),
        (Request::RemoveWatches { path: path(), kind: WatchKind::Child.number() }, "00000012 PATH 00000001"),
        (
            Request::Auth { scheme: "digest".to_owned(), credentials: "u:p".into() },
            "00000064 00000000 00000006 'digest 00000003 'u:p",
        ),
        (Request::SetWatches(one_shot), "00000065 0000000000000009 00000001 PATH 00000000 00000002 PATH PATH"),
        (Request::SetWatches2(all), "00000069 0000000000000009 00000000 00000001 PATH 00000000 00000000 00000001 PATH"),
        (Request::Sasl { token: "t".into() }, "00000066 00000001 't"),
        (Request::GetEphemerals { prefix: path() }, "00000067 PATH"),
        (Request::GetAllChildrenNumber { path: path() }, "00000068 PATH"),
        (Request::AddWatch { path: path(), mode: AddWatchMode::Recursive.number() }, "0000006a PATH 00000001"),
        (Request::WhoAmI, "0000006b"),
        (Request::Unknown { op: 20 }, "00000014"),
    ]
}

/// Each response with its operation and the bytes of its record.
fn responses() -> Vec<(Op, Response, &'static str)> {
    use ItemResult::{Checked, Children, Created, Data, DataSet, Deleted, Failed, Path};
    let written = vec![Path(path()), Created { path: path(), stat: STAT }, DataSet(STAT), Checked, Deleted];
    let read = vec![Data { data: None, stat: STAT }, Failed(ErrorCode::NoNode), Children(vec![path()])];
    let identity = Identity { scheme: "ip".to_owned(), user: "::1".to_owned() };
    vec![
        (Op::Delete, Response::Empty, ""),
        (Op::Create, Response::Path(path()), "PATH"),
        (Op::CreateTtl, Response::Created { path: path(), stat: STAT }, "PATH STAT"),
        (Op::Exists, Response::Stat(STAT), "STAT"),
        (Op::GetData, Response::Data { data: None, stat: STAT }, "NULL STAT"),
        (Op::GetData, Response::Data { data: Some(Bytes::new()), stat: STAT }, "00000000 STAT"),
        (Op::GetAcl, Response::Acl { acl: Acl::open(), stat: STAT }, "OPEN STAT"),
        (Op::GetChildren, Response::Children(vec!["ä".to_owned()]), "00000001 00000002 c3a4"),
        (Op::GetChildren2, Response::Children2 { names: Vec::new(), stat: STAT }, "00000000 STAT"),
        (
            Op::Multi,
            Response::Multi(written),
            "00000001 00 00000000 PATH 0000000f 00 00000000 PATH STAT 00000005 00 00000000 STAT \
             0000000d 00 00000000 00000002 00 00000000 END",
        ),
        (
            Op::Multi,
            Response::Multi(ItemResult::failure(3, 1, ErrorCode::BadVersion)),
            "ffffffff 00 00000000 00000000 ffffffff 00 ffffff99 ffffff99 ffffffff 00 fffffffe fffffffe END",
        ),
        (
            Op::MultiRead,
            Response::Multi(read),
            "00000004 00 00000000 NULL STAT ffffffff 00 ffffff9b ffffff9b 00000008 00 00000000 00000001 PATH END",
        ),
        (Op::Sasl, Response::Sasl { token: Some("t".into()) }, "00000001 't"),
        (Op::GetEphemerals, Response::Ephemerals(vec![path()]), "00000001 PATH"),
        (Op::GetAllChildrenNumber, Response::Count(7), "00000007"),
        (Op::AddWatch, Response::WatchAdded, "00000000"),
        (Op::WhoAmI, Response::Identities(vec![identity]), "00000001 00000002 'ip 00000003 '::1"),
    ]
}

fn request(after_xid: &str) -> Result<Request, BadRequest> {
    Request::decode(bytes(&format!("00000007 {after_xid}"))).map(|(_, request)| request)
}

#[test]
fn each_request_has_its_bytes_and_is_cut_without_any_of_them() {
    let mut ops = Vec::new();
    for (request, after_xid) in writes().into_iter().chain(other_requests()) {
        let expected = bytes(&format!("00000007 {after_xid}"));
        assert_eq!(body(|out| request.encode(7, out)), expected, "{request:?}");
        assert_eq!(Request::decode(expected.clone()), Ok((7, request.clone())));
        assert_eq!(Request::decode([&expected[..], b"more"].concat().into()), Ok((7, request.clone())));
        for end in 0..expected.len() {
            let cut = request.op().filter(|_| end >= 8).map(|op| BadRequest::Cut { xid: 7, op });
            assert_eq!(Request::decode(expected.slice(..end)), Err(cut.unwrap_or(BadRequest::NoHeader)));
        }
        ops.extend(request.op());
    }
    assert!(Op::ALL.iter().all(|op| ops.contains(op)));
}

#[test]
fn each_response_has_its_bytes_and_is_cut_without_any_of_them() {
    for (op, response, record) in responses() {
        let reply = Reply { xid: 7, zxid: 9, result: Ok(response) };
        let expected = bytes(&format!("00000007 0000000000000009 00000000 {record}"));
        assert_eq!(body(|out| reply.encode(out)), expected, "{reply:?}");
        assert_eq!(Reply::decode(expected.clone(), Some(op)), Ok(reply));
        for end in 0..expected.len() {
            assert_eq!(Reply::decode(expected.slice(..end), Some(op)), Err(Malformed::Cut));
        }
    }
}

#[test]
fn an_error_has_no_record_except_after_sasl() {
    let (reply, expected) =
        (Reply { xid: 7, zxid: 9, result: Err(ErrorCode::NoNode) }, bytes("00000007 0000000000000009 ffffff9b"));
    assert_eq!(body(|out| reply.encode(out)), expected);
    assert_eq!(Reply::decode(expected, Some(Op::GetData)), Ok(reply));
    assert_eq!(body(|out| Reply::encode_sasl_failure(7, out)), bytes("00000007 0000000000000000 ffffff8d NULL"));
    let unknown = Reply::decode(bytes("00000007 0000000000000009 00000001"), None);
    assert_eq!(unknown, Err(Malformed::Unknown { what: "error code", number: 1 }));
}

#[test]
fn an_event_has_its_bytes() {
    let event = Event { zxid: 9, kind: EventType::ChildrenChanged, path: path() };
    let expected = bytes("ffffffff 0000000000000009 00000000 00000004 00000003 PATH");
    assert_eq!(body(|out| event.encode(out)), expected);
    assert_eq!((Reply::peek_xid(&expected), Event::decode(expected)), (Ok(xid::EVENT), Ok(event)));
}

#[test]
fn the_answer_to_a_handshake_has_read_only_if_the_request_had_it() {
    for (read_only, last) in [(None, ""), (Some(true), "01")] {
        let sent = bytes(&format!("00000000 0000000000000009 00000fa0 0000000000000005 00000002 'pw {last}"));
        let request =
            ConnectRequest { last_zxid_seen: 9, timeout_ms: 4_000, session_id: 5, password: "pw".into(), read_only };
        assert_eq!(
            (body(|out| request.encode(out)), ConnectRequest::decode(sent.clone())),
            (sent, Ok(request.clone()))
        );

        let (answer, last) = (ConnectAnswer::accepted(&request, 4_000, 5, "pw".into()), last.replace('1', "0"));
        let sent = bytes(&format!("00000000 00000fa0 0000000000000005 00000002 'pw {last}"));
        assert_eq!((body(|out| answer.encode(out)), ConnectAnswer::decode(sent.clone())), (sent, Ok(answer.clone())));

        let expired = ConnectAnswer::expired(&request);
        let sent = bytes(&format!("00000000 00000000 0000000000000000 00000010 {} {last}", "00".repeat(16)));
        assert_eq!(body(|out| expired.encode(out)), sent);
        assert!(expired.is_expired() && !answer.is_expired());
    }
    let without_password = ConnectRequest::decode(bytes("00000000 0000000000000000 00000fa0 0000000000000000 NULL"));
    assert_eq!(without_password.unwrap().password, "");
}

#[test]
fn null_is_read_as_empty_except_in_data() {
    let Ok(Request::SetAcl { acl, .. }) = request("00000007 PATH 00000001 0000001f 00000004 'auth NULL ffffffff")
    else {
        panic!("no setACL");
    };
    assert_eq!(acl, [Acl::new(permission::ALL, "auth", "")]);
    assert_eq!(request("00000066 NULL"), Ok(Request::Sasl { token: Bytes::new() }));
    assert_eq!(request("00000065 0000000000000000 NULL NULL NULL"), Ok(Request::SetWatches(Watches::default())));
    let null = Create { op: CreateOp::Create, path: String::new(), data: None, acl: Vec::new(), mode: 9 };
    assert_eq!(request("00000001 NULL NULL NULL 00000009"), Ok(Request::Create(null)));
}

#[test]
fn invalid_text_gets_replacement_characters() {
    assert_eq!(request("00000009 00000005 '/ ff 'a e282"), Ok(Request::Sync { path: "/\u{fffd}a\u{fffd}".to_owned() }));
}

#[test]
fn a_multi_with_a_foreign_item_is_not_taken_for_a_cut_one() {
    let (read, write) = ("00000004 00 ffffffff PATH 00", "00000002 00 ffffffff PATH ffffffff");
    let (multi, multi_read) = (Op::Multi, Op::MultiRead);
    for (op, first, second) in [(multi, write, read), (multi_read, read, write), (multi, write, "0000000e 00 ffffffff")]
    {
        let mixed = request(&format!("{:08x} {first} {second} END", op.number()));
        assert_eq!(mixed, Err(BadRequest::MixedMulti { xid: 7, op }));
    }
}

#[test]
fn a_length_or_count_beyond_the_frame_is_refused_before_memory_is_reserved() {
    for record in ["00000009 7fffffff", "00000009 fffffffe", "00000007 PATH 7fffffff", "00000005 PATH 00100000 00"] {
        let frame = bytes(&format!("00000007 {record}"));
        let decode = || assert!(matches!(Request::decode(frame), Err(BadRequest::Cut { xid: 7, .. })), "{record}");
        assert!(allocation_counter::measure(decode).bytes_max < 100);
    }
}

#[test]
fn the_largest_request_takes_a_small_multiple_of_its_size() {
    let empty_items = |item: &str| bytes(item).repeat((REQUEST_BYTES_MAX - 40) / bytes(item).len());
    let multi = [bytes("00000007 0000000e"), empty_items("00000002 00 ffffffff NULL NULL").into(), bytes("END")];
    let paths = empty_items("00000000");
    let head = bytes(&format!("00000007 00000065 0000000000000000 NULL NULL {:08x}", paths.len() / 4));
    for frame in [multi.concat(), [&head[..], &paths].concat()] {
        let taken = allocation_counter::measure(|| drop(Request::decode(frame.into()).unwrap())).bytes_max;
        assert!(taken < 12 << 20, "{taken} bytes");
    }
}

#[test]
fn a_frame_is_taken_only_when_it_is_whole() {
    let (mut input, mut frames) = (BytesMut::new(), Vec::new());
    for byte in bytes("00000003 'abc 00000000 00000001 'd 00000003 'ef") {
        input.extend_from_slice(&[byte]);
        frames.extend(split_frame(&mut input, 3).unwrap());
    }
    assert_eq!((frames, input.freeze()), (vec!["abc".into(), Bytes::new(), "d".into()], bytes("00000003 'ef")));
}

#[test]
fn a_bad_length_is_refused_at_once_and_a_word_only_opens_a_connection() {
    let opening = |text| split_opening(&mut bytes(text).into(), REQUEST_BYTES_MAX).map_err(|error| error.length);
    assert_eq!(opening("000fffff"), Ok(None));
    assert_eq!(opening("00100000"), Err(1 << 20));
    assert_eq!(opening("ffffffff"), Err(-1));
    assert_eq!(opening("'ruo"), Ok(None));
    assert_eq!(opening("'ruok 0a"), Ok(Some(Opening::Word("ruok".to_owned()))));
    assert_eq!(opening("00000001 'a"), Ok(Some(Opening::Frame("a".into()))));
    assert!(opening("'GET 20").is_err() && split_frame(&mut "ruok".into(), REQUEST_BYTES_MAX).is_err());
}
