//! Puts and deletes together with the stored keys around them.

use serde_json::json;

use super::*;

/// A tagged union, as pydantic writes it.
fn union() -> Json {
    let variant = |kind: &str, field: &str, of: &str| json!({"type": "object", "required": ["kind", field], "properties": {"kind": {"const": kind}, field: {"type": of}}});
    json!({
        "$defs": {"Sqlite": variant("sqlite", "path", "string"), "Pg": variant("pg", "port", "integer")},
        "type": "object", "required": ["db", "name"],
        "properties": {
            "db": {"oneOf": [{"$ref": "#/$defs/Sqlite"}, {"$ref": "#/$defs/Pg"}]}, "name": {"type": "string"},
            "flags": {"additionalProperties": {"anyOf": [{"type": "boolean"}, {"type": "null"}]}}
        }
    })
}

/// Keys are below `/c`, and written as `name=value`. A name alone is a delete.
fn judge(schema: &Json, directory: &str, stored: &str, changes: &str) -> String {
    let entries = |text: &str| -> BTreeMap<Bytes, Option<Bytes>> {
        let entry = |word: &str| {
            let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
            (format!("/c{name}").into(), value.map(|value| value.to_owned().into()))
        };
        text.split_whitespace().map(entry).collect()
    };
    let stored = entries(stored).into_iter().map(|(key, value)| (key, value.unwrap())).collect();
    let (schema, mut allowance) = (JsonSchema::compile(&schema.to_string()).unwrap(), Allowance::default());
    texts(&schema.faults_with_siblings(b"/c", directory.as_bytes(), &stored, &entries(changes), &mut allowance))
}

#[test]
fn a_write_is_refused_for_the_faults_that_it_adds() {
    let (valid, wrong_port) = ("/db/kind=pg /db/port=1 /name=a", "/c/db/port: the value is not of type \"integer\"");
    for (stored, changes, expected) in [
        (valid, "/db/port=x", wrong_port),
        ("/db/kind=pg", "/db/port=x", wrong_port),
        ("/db/port=x", "/db/kind=pg", wrong_port),
        ("/db/kind=pg /db/port=y", "/db/port=x", wrong_port),
        (r#"/db={"kind":"pg","port":1} /name=a"#, "/db/port=x", wrong_port),
        (valid, "/db/kind=sqlite", "/c/db: \"path\" is a required property"),
        (valid, "/db/port", "/c/db: \"port\" is a required property"),
        (valid, "/name", "/c: \"name\" is a required property"),
        (valid, "/db/kind /db/port", "/c: \"db\" is a required property"),
        ("/db/kind=pg /db/port=x /name=a", "/name", "/c: \"name\" is a required property"),
        (valid, "/db/kind=sqlite /pool=5", "/c/db: \"path\" is a required property"),
        (valid, "/db/kind=sqlite /db/path=a", ""),
        (valid, "/db/port=2", ""),
        (valid, "/db/kind=sqlite /db/path=a /db/port", ""),
        // An incomplete tree may change its mind, and old faults stop no other write.
        ("/db/kind=pg", "/db/kind=sqlite", ""),
        ("/db/kind=pg /db/port=x /name=a", "/name=b", ""),
        ("/db/kind=pg /db/port=x /name=a /db/user=a", "/db/user", ""),
        ("/db/kind=pg /db/port=x /name=a", "/db/user=a", ""),
        // Nothing is left, or only the parents that other APIs create.
        (valid, "/db/kind /db/port /name", ""),
        ("= /= /name=a", "/name", ""),
    ] {
        assert_eq!(judge(&union(), "/c", stored, changes), expected, "{stored} and {changes}");
    }
    assert_eq!(judge(&union(), "/c/db", "/db/kind=pg /db/port=1", "/db/port=2"), "");
    assert!(judge(&union(), "/c/db", "/db/kind=pg /db/port=1", "/db/kind=sqlite").contains("\"path\" is a required"));
}

#[test]
fn a_refusal_of_a_union_names_the_tags_or_the_fault_of_all_variants() {
    let mut schema = union();
    for variant in ["Sqlite", "Pg"] {
        schema["$defs"][variant]["additionalProperties"] = false.into();
    }
    let mut optional = schema.clone();
    optional["properties"]["db"] = json!({"anyOf": [schema["properties"]["db"], {"type": "null"}]});
    for schema in [schema, optional] {
        assert_eq!(judge(&schema, "/c", "", "/db/kind=mysql"), "/c/db/kind: the value is not \"sqlite\" or \"pg\"");
        assert!(judge(&schema, "/c", "/db/kind=pg", "/db/port=x").contains("integer"));
        for stored in ["", "/db/kind=pg"] {
            assert!(judge(&schema, "/c", stored, "/db/prot=1").contains("'prot' was unexpected"), "{stored}");
        }
    }
}

#[test]
fn each_keyword_that_relates_keys_holds_while_a_tree_grows() {
    let port = |of: &str| json!({"properties": {"port": {"type": of}}});
    let condition = json!({"if": {"properties": {"kind": {"const": "pg"}}}, "then": port("integer")});
    for (schema, first, valid, wrong) in [
        (condition, "/kind=pg", "/port=1", "/port=x"),
        (json!({"dependentSchemas": {"kind": port("integer")}}), "/kind=pg", "/port=1", "/port=x"),
        (json!({"not": {"required": ["a", "b"]}}), "/a=1", "/c=1", "/b=1"),
        (json!({"oneOf": [{"required": ["a"]}, {"required": ["b"]}]}), "/a=1", "/c=1", "/b=1"),
        (json!({"maxProperties": 1}), "/a/x=1", "/a/y=1", "/b=1"),
        (json!({"type": "array", "uniqueItems": true}), "/0=a", "/1=b", "/1=a"),
    ] {
        for (stored, added) in [(first, valid), (valid, first), ("", wrong)] {
            assert_eq!(judge(&schema, "/c", stored, added), "", "{schema}: {stored} and {added}");
        }
        for (stored, added) in [(first, wrong), (wrong, first)] {
            assert_ne!(judge(&schema, "/c", stored, added), "", "{schema}: {stored} and {added}");
        }
        let compiled = JsonSchema::compile(&schema.to_string()).unwrap();
        assert_eq!(compiled.deciding_directory(b"/c", b"/c/b", None, &mut Allowance::quick()), Some(&b"/c"[..]));
    }
}

#[test]
fn only_the_directory_that_relates_a_key_is_read() {
    let schema = JsonSchema::compile(&union().to_string()).unwrap();
    for (key, shrinking, expected) in [
        ("/c/db/port", None, Some("/c/db")),
        ("/c/DB/port", None, Some("/c/DB")),
        ("/c/db", None, Some("/c/db")),
        ("/c/name", None, None),
        ("/c/flags/dark", None, None),
        ("/c/name", Some("/c"), Some("/c")),
        ("/c/db/port", Some("/c"), Some("/c")),
        ("/c/db/port", Some("/c/db"), Some("/c/db")),
        ("/c/flags/dark", Some("/c"), None),
        ("/c/lock/1f", Some("/c"), None),
    ] {
        let found =
            schema.deciding_directory(b"/c", key.as_bytes(), shrinking.map(str::as_bytes), &mut Allowance::quick());
        assert_eq!(found, expected.map(str::as_bytes), "{key}, {shrinking:?}");
    }
}
