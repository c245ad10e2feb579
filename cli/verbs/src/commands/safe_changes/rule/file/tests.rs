//! Tests of reading and writing the file of rules.

use super::*;
use crate::commands::safe_changes::rule::limits::difference;

fn parse(bytes: &[u8]) -> Result<RulesFile, String> {
    RulesFile::parse(bytes, false, Path::new("/no/such/folder")).map_err(|fault| fault.to_string())
}

#[test]
fn a_file_is_read_as_editors_save_it() {
    let yaml = "path: /a/\nrules:\n  /a: &both\n    keys: 1_000\n    warn: True\n  /a/b/: *both\n";
    let limits = Limits { keys: Some(1_000), warn: Some(true), ..Limits::default() };
    let rules = ["/a", "/a/b"].map(|path| (path.to_owned(), limits.clone())).into();
    let expected = RulesFile { path: "/a".to_owned(), rules };
    let windows = format!("\u{feff}{}", yaml.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let json = format!("// rules\n{:#}", expected.json());
    for bytes in [yaml.as_bytes(), windows.as_bytes(), &utf16, json.as_bytes()] {
        assert_eq!(parse(bytes).unwrap(), expected);
    }
}

#[test]
fn each_fault_names_its_line_and_the_next_step() {
    for (text, expected) in [
        ("", "line 1: a file of rules has the fields"),
        ("rules: {}", "line 1: `path` is missing"),
        ("path: /a", "line 1: `rules` is missing"),
        ("path: /a\nrules:", "line 2: `rules` needs a path"),
        ("path: /a\nrules:\n- /a", "line 2: `rules` needs a path"),
        ("path: /a\nrule: {}", "line 2: `rule`: the field is unknown"),
        ("path: /a/*\nrules: {}", "line 1: `path`: a rule has no patterns"),
        ("path: /a\nrules: {}\n---\npath: /b", "line 4: a second document"),
        ("path: /a\nrules:\n  /ab: {}", "line 3: `/ab`: the rule is outside /a; move it"),
        ("path: /a\nrules:\n  /a: {}\n  /a: {}", "line 4: `/a` is repeated, line 3"),
        ("path: /a\nrules:\n  /a: {}\n  /a/: {}", "line 4: `/a/`: an earlier rule has the same path"),
        ("path: /a\nrules:\n  /a:", "line 3: `/a` needs its limits"),
        ("path: /a\nrules:\n  /a:\n    keys:", "line 4: `keys`: write one value"),
        ("path: /a\nrules:\n  /a:\n    keys: 0", "line 4: `keys`: write at least 1"),
        ("path: /a\nrules:\n  /a:\n    value_bytes: 1", "line 4: `value_bytes`: the field is unknown; a rule has"),
        ("path: /a\nrules:\n  /a:\n    frozen: false", "line 4: `frozen`: a file has no freeze"),
        ("path: /a\nrules:\n  /a:\n    warn: maybe", "line 4: `warn`: write true or false"),
        ("path: /a\nrules:\n  /a:\n    schema: s.json", "line 4: `schema`: cannot read /no/such/folder/s.json"),
        ("path: /a\nrules:\n  /a:\n    \"\\e[2J\": 1", "line 4: `\\u{1b}[2J`: the field is unknown"),
    ] {
        let fault = parse(text.as_bytes()).unwrap_err();
        assert!(fault.starts_with(expected), "{text}: {fault}");
    }
}

#[test]
fn a_written_file_gives_the_same_limits() {
    let deep = format!("{}true{}", r#"{"not":"#.repeat(70), "}".repeat(70));
    let schemas = [
        "",
        "false",
        " {}\n",
        r#"{"<<": {"enum": ["no", "1", 1.50, null, "a: b\n\u001b", [[]]]}, "anyOf": [{"a": {}, "b": [{}]}, true, [{"c": ""}]]}"#,
        r#"{"a": 1, "a": 2}"#,
        &deep,
    ];
    let paths = ["/".to_owned(), "/a: #b\"".to_owned(), format!("/{}", "long".repeat(300))];
    for (schema, path) in schemas.into_iter().flat_map(|schema| paths.iter().map(move |path| (schema, path))) {
        let deletes = Some(budget("0/90m", "COUNT").unwrap());
        let limits = Limits { bytes: Some(1_537), deletes, schema: Some(schema.to_owned()), ..Limits::default() };
        let rules = [(path.clone(), limits.clone()), ("/empty".to_owned(), Limits::default())].into();
        let file = RulesFile { path: "/".to_owned(), rules };
        for text in [file.yaml(), file.json().to_string()] {
            let read = parse(text.as_bytes()).unwrap_or_else(|fault| panic!("{fault}: {text}"));
            assert_eq!((read.rules.len(), difference(&read.rules[path], &limits)), (2, Limits::default()), "{text}");
        }
    }
    assert!(inline_yaml(schemas[3]).is_some(), "an ordinary schema is written as YAML");
}
