//! Histories as lines of JSON.

use super::*;

#[test]
fn a_history_is_written_as_readable_lines_and_read_back() {
    let operation = Operation {
        client: 1,
        request: None,
        invoked: 3,
        completed: 9,
        input: Input::put("/a", &[0xff, 0x00][..]),
        outcome: Outcome::Done {
            revision: 2,
            response: Response::of(vec![ActionResult::Put { key: "/a".into(), previous: Some(None) }]),
        },
    };
    let history = History { operations: vec![operation], compacted: 7, ..History::default() };
    let mut written = Vec::new();
    history.write(&mut written).unwrap();
    let text = String::from_utf8(written).unwrap();
    let line = r#"{"operation":{"client":1,"invoked":3,"completed":9,"input":{"txn":{"then":[{"put":{"key":"/a","value":"hex:ff00"}}]}},"outcome":{"done":{"revision":2,"answer":{"succeeded":true,"results":[{"put":{"key":"/a","previous":null}}]}}}}}"#;
    assert_eq!(text, format!("{line}\n{{\"compacted\":7}}\n"));
    assert_eq!(History::read(text.as_bytes()).unwrap(), history);
}

/// Files that earlier versions wrote must stay readable.
#[test]
fn the_names_in_a_written_history_do_not_change() {
    let leader = Leader { key: "/e/1".into(), term: 5, value: "v".into() };
    let fact = |what| ElectionFact { election: "/e".into(), client: 1, invoked: 2, completed: 3, what };
    let right = |what| RightFact { directory: "/r".into(), client: 1, invoked: 2, completed: 3, what };
    let outcome = LeaderOutcome::Lost;
    let history = History {
        watches: vec![Watch {
            messages: vec![WatchMessage::Progress(4)],
            ..Watch::new("w".into(), Span::Key("k".into()), 0)
        }],
        elections: vec![
            fact(ElectionEvent::Campaigned { value: "v".into(), won: Some(("/e/1".into(), 5)) }),
            fact(ElectionEvent::Resigned { term: 5, outcome }),
            fact(ElectionEvent::Observed(Some(leader))),
        ],
        rights: vec![
            right(RightEvent::Changed { granted: true }),
            right(RightEvent::MaybeChanged { granted: false }),
            right(RightEvent::Denied),
        ],
        unrecorded: vec![Span::Subtree("/l".into())],
        ..History::default()
    };
    let mut written = Vec::new();
    history.write(&mut written).unwrap();
    let expected = r#"{"watch":{"name":"w","span":{"key":"k"},"previous":false,"no_puts":false,"no_deletes":false,"told":[{"progress":4}]}}
{"election":{"election":"/e","client":1,"invoked":2,"completed":3,"what":{"campaigned":{"value":"v","leads":["/e/1",5]}}}}
{"election":{"election":"/e","client":1,"invoked":2,"completed":3,"what":{"resigned":{"term":5,"said":"lost"}}}}
{"election":{"election":"/e","client":1,"invoked":2,"completed":3,"what":{"observed":{"key":"/e/1","term":5,"value":"v"}}}}
{"right":{"directory":"/r","client":1,"invoked":2,"completed":3,"what":{"changed":{"granted":true}}}}
{"right":{"directory":"/r","client":1,"invoked":2,"completed":3,"what":{"maybe_changed":{"granted":false}}}}
{"right":{"directory":"/r","client":1,"invoked":2,"completed":3,"what":"denied"}}
{"others":{"subtree":"/l"}}
"#;
    assert_eq!(String::from_utf8(written).unwrap(), expected);
}

#[test]
fn an_error_names_the_invalid_line() {
    let error = History::read(&b"{\"leader\":5}\n\n{\"leader\":}\n"[..]).unwrap_err();
    assert!(error.to_string().starts_with("line 3: "), "{error}");
}

#[test]
fn any_bytes_are_read_back_unchanged() {
    for bytes in [&b"hex:zz"[..], b"hex:", b"", b"\xff", "ä".as_bytes()] {
        let octets = Octets::from(bytes);
        let line = serde_json::to_string(&octets).unwrap();
        assert_eq!(serde_json::from_str::<Octets>(&line).unwrap(), octets, "{line}");
    }
    for invalid in ["\"hex:f\"", "\"hex:+f\"", "\"hex:é\""] {
        let error = serde_json::from_str::<Octets>(invalid).unwrap_err().to_string();
        assert!(error.contains("pairs of hexadecimal digits"), "{invalid}: {error}");
    }
}
