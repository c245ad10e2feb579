//! Single keys, whole subtrees and changes against schemas.

mod bounds;
mod generated;
mod keywords;
mod model;
mod ordinary;
mod readings;
mod sealed;
mod siblings;

use serde_json::{Value as Json, json};

use super::*;

const ORDERS: &str = r##"{
    "type": "object", "required": ["pool", "name"], "additionalProperties": false,
    "properties": {
        "pool": {"$ref": "#/$defs/size"}, "name": {"type": "string", "minLength": 1},
        "db": {"type": "object", "required": ["url"], "properties": {"url": {"pattern": "^postgres://"}}}
    },
    "$defs": {"size": {"type": "integer", "minimum": 1}}
}"##;

fn faults(schema: &str, path: &str, keys: &[(&str, &str)], extent: Extent) -> String {
    let keys = keys.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes()));
    texts(&JsonSchema::compile(schema).unwrap().faults(path.as_bytes(), keys, extent, &mut Allowance::default()))
}

fn texts(faults: &[SchemaFault]) -> String {
    faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// The faults of a file that is the only key of its rule.
fn file_faults(schema: &Json, name: &str, value: &str) -> String {
    faults(&schema.to_string(), name, &[(name, value)], Extent::Key)
}

fn new_faults(schema: &Json, stored: &[(&str, &str)], changes: &[(&str, Option<&str>)]) -> Vec<SchemaFault> {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let stored = stored.iter().map(|(key, value)| (bytes(key), bytes(value))).collect();
    let changes = changes.iter().map(|(key, value)| (bytes(key), value.map(bytes))).collect();
    JsonSchema::compile(&schema.to_string()).unwrap().new_faults(b"/c", &stored, &changes, &mut Allowance::default())
}

fn keys_of(faults: &[SchemaFault]) -> Vec<&str> {
    faults.iter().map(|fault| str::from_utf8(&fault.key).unwrap()).collect()
}

fn teams() -> Json {
    json!({"additionalProperties": {
        "type": "object", "required": ["pool"], "additionalProperties": false,
        "properties": {"pool": {"type": "integer"}, "name": {"type": "string"}, "a.json": {"type": "array"}}
    }})
}

#[test]
fn a_single_key_is_checked_against_its_part() {
    for (key, value, expected) in [
        ("/c/pool", "40", ""),
        ("/c/pool", "\u{feff}40\r\n", ""),
        ("/c/name", "12345", ""),
        ("/c/db/other", "x", ""),
        ("/c/pool", "0", "/c/pool: the value is less than the minimum of 1"),
        ("/c/pool", "hunter2", "/c/pool: the value is not of type \"integer\""),
        ("/c/name", "", "/c/name: the value is shorter than 1 character"),
        ("/c/db/url", "hunter2", "/c/db/url: the value does not match \"^postgres://\""),
        ("/c/db", "{\"hunter2", "/c/db: the value is not JSON"),
        ("/c/db", "{}", "/c/db: \"url\" is a required property"),
        ("/c/pool/deeper", "1", "/c/pool: the value is not of type \"integer\""),
        ("/c/typo", "1", "/c: Additional properties are not allowed ('typo' was unexpected)"),
        ("/c/pool", "", "/c/pool: the value is not of type \"integer\""),
        ("/c", "hunter2", "/c: the value is not of type \"object\""),
        ("/c", "", "/c: \"name\" is a required property"),
    ] {
        let found = faults(ORDERS, "/c", &[(key, value)], Extent::Key);
        assert!(found.starts_with(expected) && found.is_empty() == expected.is_empty(), "{key} = {value}: {found}");
        assert!(!found.contains("hunter"), "{found}");
    }
    for (key, is_valid) in [("/c", true), ("/c/db/", true), ("/c/pool", false), ("/c/name", false)] {
        assert_eq!(faults(ORDERS, "/c", &[(key, "")], Extent::Parent).is_empty(), is_valid, "{key}");
    }
}

#[test]
fn alternatives_and_limits_without_a_type_hold_for_single_keys() {
    let database = json!({
        "type": "object", "required": ["pool"], "additionalProperties": false,
        "properties": {"pool": {"type": "integer", "minimum": 1}, "name": {"type": "string"}}
    });
    let optional = |schema: Json| json!({"anyOf": [schema, {"type": "null"}]});
    let schema = json!({"properties": {
        "db": optional(database), "label": optional(json!({"type": "string"})),
        "size": {"maximum": 100}, "mode": {"not": {"const": 0}}, "level": {"enum": ["1", "2"]}
    }});
    let check = |keys: &[(&str, &str)], extent| faults(&schema.to_string(), "/c", keys, extent);
    for key in [("/c/db/pool", "1"), ("/c/db/name", "7"), ("/c/db", "null"), ("/c/label", "7"), ("/c/level", "1")] {
        assert_eq!(check(&[key], Extent::Key), "", "{key:?}");
    }
    for key in [("/c/db/pool", "abc"), ("/c/db/pool", "0"), ("/c/db/poool", "1"), ("/c/size", "101"), ("/c/mode", "0")]
    {
        assert_ne!(check(&[key], Extent::Key), "", "{key:?}");
    }
    assert_eq!(check(&[("/c/db", "")], Extent::Parent), "");
    assert_eq!(check(&[("/c/db/name", "7"), ("/c/db/pool", "1")], Extent::Whole), "");
    assert_ne!(check(&[("/c/db/name", "a")], Extent::Whole), "");
}

#[test]
fn a_whole_subtree_or_file_needs_its_required_fields() {
    let whole = [("/c", ""), ("/c/db", ""), ("/c/db/url", "postgres://db"), ("/c/name", "true"), ("/c/pool", "1")];
    assert_eq!(faults(ORDERS, "/c", &whole, Extent::Whole), "");
    assert_eq!(faults(ORDERS, "/c", &whole[..4], Extent::Whole), "/c: \"pool\" is a required property");
    assert_eq!(faults(ORDERS, "/", &[("/name", "a"), ("/pool", "1")], Extent::Whole), "");
    for (key, valid, wrong) in [
        ("/c.yaml", "db: &a {url: 'postgres://'}\n<<: {pool: 4}\nname: '1'", "pool: 4\nname: 1"),
        ("/c.TOML", "pool = 4\nname = 'a'", "pool = 4\nname = "),
        ("/c.json", r#"{"pool": 4, "name": "a"}"#, r#"{"pool": "4", "name": "a"}"#),
    ] {
        assert_eq!(faults(ORDERS, key, &[(key, valid)], Extent::Key), "");
        assert!(faults(ORDERS, key, &[(key, wrong)], Extent::Key).starts_with(key), "{wrong}");
    }
}

#[test]
fn a_condition_holds_for_a_single_key_where_that_key_decides_it() {
    let schema = json!({
        "properties": {
            "then": {"type": "integer"}, "else": {"properties": {"then": {"type": "integer"}}},
            "a.json": {"if": {"required": ["tls"]}, "then": {"required": ["key"]}}
        },
        "if": {"properties": {"mode": {"const": "small"}}},
        "then": {"properties": {"size": {"maximum": 10}}}, "else": {"properties": {"size": {"maximum": 100}}}
    });
    let passes = |key, value| faults(&schema.to_string(), "/c", &[(key, value)], Extent::Key).is_empty();
    assert!(
        passes("/c/then", "1") && passes("/c/size", "50") && passes("/c/mode", "small") && passes("/c/a.json", "{}")
    );
    assert!(!passes("/c/then", "x") && !passes("/c/else/then", "x"));
    assert!(!passes("/c/size", "101") && !passes("/c/a.json", r#"{"tls": 1}"#));
}

#[test]
fn each_forbidden_or_missing_name_is_a_fault_of_its_own_key() {
    let changes = [("/c/a/one", Some("1")), ("/c/a/two/x", Some("1")), ("/c/b", Some(r#"{"three": 3}"#))];
    let found = new_faults(&teams(), &[], &changes);
    let shown: Vec<_> =
        keys_of(&found).into_iter().zip(&found).map(|(key, it)| (key, it.is_missing, &*it.text)).collect();
    assert_eq!(
        shown,
        [
            ("/c/a/pool", true, "/c/a: \"pool\" is a required property"),
            ("/c/a/one", false, "/c/a: Additional properties are not allowed ('one' was unexpected)"),
            ("/c/a/two", false, "/c/a: Additional properties are not allowed ('two' was unexpected)"),
            ("/c/b", false, "/c/b: \"pool\" is a required property"),
            ("/c/b", false, "/c/b: Additional properties are not allowed ('three' was unexpected)"),
        ]
    );
    for schema in [json!({"propertyNames": {"maxLength": 2}}), json!({"unevaluatedProperties": false})] {
        let found = new_faults(&schema, &[], &[("/c/one", Some("1")), ("/c/two", Some("2"))]);
        assert_eq!(keys_of(&found), ["/c/one", "/c/two"]);
        assert!(!found[0].text.contains("two") && !found[1].text.contains("one"), "{found:?}");
    }
}

#[test]
fn old_violations_neither_block_nor_hide_a_change() {
    let many: Vec<_> = (0..300).map(|number| (format!("/c/b{number}/pool"), "wrong".to_owned())).collect();
    let large = format!("[{}1]", "1,".repeat(90_000));
    let too_much: Vec<_> = (0..8).map(|number| (format!("/c/b{number}/a.json"), large.clone())).collect();
    let few = [("/c/b/a.json", "{"), ("/c/b/typo", "1"), ("/c/d", "text"), ("/c/d/pool", "1")];
    for old in [many, too_much, few.map(|(key, value)| (key.to_owned(), value.to_owned())).into()] {
        let stored: Vec<_> = old.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        assert_eq!(new_faults(&teams(), &stored, &[("/c/z/pool", Some("1"))]), []);
        assert_eq!(keys_of(&new_faults(&teams(), &stored, &[("/c/z/pool", Some("x"))])), ["/c/z/pool"]);
    }
}

#[test]
fn a_fault_counts_if_it_is_new_or_its_key_is_written() {
    let stored = [("/c/a/name", "a"), ("/c/a/pool", "1"), ("/c/b/pool", "wrong"), ("/c/b/typo/x", "1")];
    let check = |changes: &[_]| keys_of(&new_faults(&teams(), &stored, changes)).join(" ");
    assert_eq!(check(&[("/c/a/pool", None)]), "/c/a/pool");
    assert_eq!(check(&[("/c/b/pool", Some("still wrong"))]), "/c/b/pool");
    assert_eq!(check(&[("/c/b/typo/y", Some("1"))]), "/c/b/typo");
    assert_eq!(check(&[("/c/b/name", Some("b")), ("/c/a/name", None)]), "");
    assert_eq!(check(&stored.map(|(key, _)| (key, None))), "");
    // The old fault of the directory says nothing about the new key.
    let either = json!({"properties": {"n": {"type": "integer"}}, "anyOf": [
        {"additionalProperties": false, "properties": {"a": {}, "n": {}}},
        {"additionalProperties": false, "properties": {"b": {}, "n": {}}}
    ]});
    let stored = [("/c/a", "1"), ("/c/b", "1")];
    assert_eq!(new_faults(&either, &stored, &[("/c/n", Some("1"))]), []);
    assert_eq!(keys_of(&new_faults(&either, &stored, &[("/c/typo", Some("1"))])), ["/c/typo", "/c"]);
    // The old fault of the union stays the same, whichever names it has.
    let with_typo = [("/c/a", "1"), ("/c/b", "1"), ("/c/typo", "1")];
    assert_eq!(new_faults(&either, &with_typo, &[("/c/typo", None)]), []);
    assert_eq!(new_faults(&either, &with_typo[2..], &[("/c/a", Some("1"))]), []);
}
