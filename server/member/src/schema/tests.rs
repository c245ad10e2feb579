//! Keys against schemas, and schemas and values that would take too much time or memory.

use serde_json::json;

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
    JsonSchema::compile(schema).unwrap().faults(path.as_bytes(), keys, extent, &mut Allowance::default()).join("\n")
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
        ("/c", "", "/c: the value is not of type \"object\""),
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
fn a_schema_without_a_bound_on_its_work_is_refused() {
    let doubling: Map<_, _> = (0..60)
        .map(|level| {
            (format!("l{level}"), json!({"allOf": vec![json!({"$ref": format!("#/$defs/l{}", level + 1)}); 2]}))
        })
        .chain([("l60".to_owned(), json!(true))])
        .collect();
    for (schema, expected) in [
        (json!({"$ref": "#/$defs/l0", "$defs": doubling}), "refers to itself, or"),
        (json!({"properties": {"a": {"$ref": "#"}}}), "refers to itself"),
        (json!({"$ref": "file:///schema.json"}), "refer only to its own parts"),
        (json!({"properties": {"a": {"$id": "b"}}}), "below its top"),
        (json!({"unevaluatedProperties": false}), "no bound"),
        (json!({"pattern": "((a{999}){999}){999}"}), "not valid"),
        (json!({"pattern": "^(?=a)(a+)+\\1$"}), "not valid"),
        (json!({"type": "numbr"}), "not valid"),
        (json!({"description": "a".repeat(70_000)}), "more than 65536 bytes"),
    ] {
        let mut refusal = String::new();
        let memory = allocation_counter::measure(|| refusal = JsonSchema::compile(&schema.to_string()).err().unwrap());
        assert!(refusal.contains(expected) && memory.bytes_max < 32 << 20, "{refusal}: {memory:?}");
    }
    JsonSchema::compile(r#"{"properties": {"$id": {}, "pattern": {}, "unevaluatedItems": {}}}"#).unwrap();
}

#[test]
fn a_value_without_a_bound_on_its_work_is_refused() {
    let laughs =
        (1..40).fold("a0: &a0 [x, x]\n".to_owned(), |text, n| format!("{text}a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    let wide = json!({"items": {"anyOf": vec![json!({"type": "null"}); 3_000]}}).to_string();
    for (schema, key, value, expected) in [
        ("{}", "/c.yaml", laughs, "more than 100000 parts"),
        ("{}", "/c.yaml", "[".repeat(1_000_000), "more than 100000 parts"),
        ("{}", "/c.yaml", "- ".repeat(10_000), "64 levels"),
        ("{}", "/c.toml", format!("a = {}", "[".repeat(50_000)), "not TOML"),
        ("{}", "/c.json", "[".repeat(50_000), "not JSON"),
        ("{}", "/c.json", format!("[{}1]", "1,".repeat(700_000)), "more than 100000 parts"),
        (&wide, "/c", format!("[{}1]", "1,".repeat(5_000)), "too long"),
        (r#"{"pattern": "a[ab]{900}c"}"#, "/c", "ab".repeat(700_000), "too long"),
    ] {
        let mut found = String::new();
        let memory = allocation_counter::measure(|| found = faults(schema, key, &[(key, &value)], Extent::Key));
        assert!(found.contains(expected) && memory.bytes_max < 64 << 20, "{key}: {found}: {memory:?}");
    }
    assert!(faults("{}", "/c", &[(&"/c".repeat(2_000), "")], Extent::Key).contains("64 levels"));
}
