//! A schema reads a value as the importer and the libraries do. Their tests run the same table.

use serde_json::json;

use super::*;

/// Only the libraries accept these. For a schema, a directory is no single value, and two spellings of a name do not merge.
const STRICTER: [&str; 3] =
    ["default_integer: only keys below", "optional_integer: only keys below", "nested: names at each level"];

/// The schema for a type of `sdk/conformance/tables/README.md`.
fn schema_of(name: &str) -> Json {
    let integer = json!({"type": "integer"});
    let nested = |kind| json!({"type": kind, "required": ["size"], "properties": {"size": integer, "idle": integer}});
    let field = match name.strip_prefix("default_").unwrap_or(name) {
        "names" => return json!({"type": "object", "properties": {"max_size": integer, "minSize": integer}}),
        kind @ ("string" | "integer" | "boolean") => json!({"type": kind}),
        "float" => json!({"type": "number"}),
        "long" => json!({"type": "integer", "minimum": i64::MIN, "maximum": i64::MAX}),
        "optional_string" => json!({"type": ["string", "null"]}),
        "optional_integer" => json!({"type": ["integer", "null"]}),
        "integer_list" => json!({"type": "array", "items": integer}),
        "string_list" => json!({"type": "array", "items": {"type": "string"}}),
        "integer_map" => json!({"type": "object", "additionalProperties": integer}),
        "nested" => nested(json!("object")),
        "optional_nested" => nested(json!(["object", "null"])),
        other => panic!("unknown type {other}"),
    };
    let is_required = ["string", "integer", "float", "boolean", "long", "nested", "integer_map"].contains(&name);
    json!({"type": "object", "properties": {"v": field}, "required": if is_required { json!(["v"]) } else { json!([]) }})
}

#[test]
fn the_shared_table_holds() {
    let table: Vec<Json> =
        serde_json::from_str(include_str!("../../../../../sdk/conformance/tables/decoding.json")).unwrap();
    let mut wrong = Vec::new();
    for case in &table {
        let name = case["name"].as_str().unwrap();
        // JSON Schema has no durations, and a subtree without keys fits each schema.
        if case["type"] == "duration" || case["tree"] == json!({}) && case["value"].is_null() {
            continue;
        }
        let mut schema = schema_of(case["type"].as_str().unwrap());
        // The schema must also see the same value.
        if let Some(value) =
            case["value"].get("v").filter(|v| !v.is_object() && !v.is_array() && case["type"] != "long")
        {
            schema["properties"]["v"]["enum"] = json!([value]);
        }
        let tree = case["tree"].as_object().unwrap().iter();
        let keys: Vec<_> = tree.map(|(key, value)| (&key[..], value.as_str().unwrap())).collect();
        let found = faults(&schema.to_string(), "/c", &keys, Extent::Whole);
        let is_valid = case["invalid"].is_null() && !STRICTER.contains(&name);
        if found.is_empty() != is_valid || found.contains("secret") {
            wrong.push(format!("{name}: {found}"));
        }
        for format in ["yaml", "toml"] {
            let Some(file) = case[format].as_str() else { continue };
            let found = file_faults(&schema, &format!("/c.{format}"), file);
            if found.is_empty() != (is_valid != (case["whole_file_differs"] == true)) {
                wrong.push(format!("{name}, as {format}: {found}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[track_caller]
fn assert_judges(schema: &Json, valid: &[(&str, &str)], wrong: &[(&str, &str)]) {
    assert_eq!(faults(&schema.to_string(), "/c", valid, Extent::Whole), "");
    for key in valid {
        assert_eq!(faults(&schema.to_string(), "/c", &[*key], Extent::Key), "");
    }
    assert_ne!(faults(&schema.to_string(), "/c", wrong, Extent::Whole), "");
}

#[test]
fn a_name_with_a_slash_is_found_in_its_directories() {
    let integer = json!({"type": "integer"});
    let service = json!({"type": "object", "required": ["port"], "properties": {"port": integer}});
    let declared = json!({"required": ["a/b"], "properties": {"a/b": integer}, "additionalProperties": false});
    assert_judges(&declared, &[("/c/a/b", "1")], &[("/c/a/b", "x")]);
    assert_judges(&declared, &[("/c/a/b", "1")], &[("/c/a/b", "1"), ("/c/a/c", "1")]);
    assert_judges(&json!({"additionalProperties": integer}), &[("/c/a/b/c", "1"), ("/c/d", "1")], &[("/c/a/b", "x")]);
    assert_judges(&json!({"additionalProperties": service}), &[("/c/a/b/port", "1")], &[("/c/a/port/port", "1")]);
    let either = json!({"additionalProperties": {"anyOf": [{"type": "string"}, service]}});
    assert_judges(&either, &[("/c/a/port", "1")], &[("/c/a/port", "x")]);
    let routes = json!({"patternProperties": {"^/": integer}, "additionalProperties": false});
    let deep = json!({"patternProperties": {"^/js/[a-z]+$": integer}, "additionalProperties": false});
    assert_judges(&deep, &[("/c/js/a", "1")], &[("/c/css/a", "1")]);
    assert_judges(&routes, &[("/c/api/v1", "1"), ("/c/health", "1")], &[("/c/api", "x")]);
    assert_judges(&json!({"propertyNames": {"pattern": "^[a-z]+/[a-z]+$"}}), &[("/c/a/b", "1")], &[("/c/a/B", "1")]);
    assert_judges(&json!({"propertyNames": {"minLength": 2}}), &[("/c/ab/c", "1")], &[("/c/a/b", "1")]);
}

#[test]
fn a_required_object_may_be_missing_only_if_it_may_be_empty() {
    let needs = |name: &str, part: Json| json!({"allOf": [{"required": [name]}], "properties": {name: part}});
    let check = |schema: Json| faults(&schema.to_string(), "/c", &[("/c/other", "1")], Extent::Whole);
    assert_eq!(check(needs("tls", needs("client", json!({"type": "object"})))), "");
    for part in [json!({"type": "object", "minProperties": 1}), needs("key", json!({"type": "string"}))] {
        assert_eq!(check(needs("tls", part)), "/c: \"tls\" is a required property");
    }
    assert_eq!(check(needs("tls", json!({"properties": {"key": {}}}))), "");
    for untyped in [json!({"required": ["tls"]}), needs("tls", json!({"description": "any"}))] {
        assert!(check(untyped).ends_with("passes only with \"type\": \"object\" in the schema"));
    }
    let tls = json!({"properties": {"tls": {"type": "object"}}, "if": {"required": ["tls"]}, "then": false});
    assert_eq!(check(tls), "");
    assert_ne!(file_faults(&needs("tls", json!({"type": "object"})), "/c.json", "{}"), "");
}

#[test]
fn no_other_reading_escapes_a_limit() {
    for (part, valid, wrong) in [
        (json!({"maximum": 100}), "+100", "+101"),
        (json!({"maxLength": 2}), "12", "123"),
        (json!({"type": ["integer", "string"], "minimum": 1}), "x", "0"),
        (json!({"oneOf": [{"type": "integer"}, {"type": "string", "maxLength": 2}]}), "40", "abc"),
        (json!({"type": "string", "minLength": 1}), "null", ""),
        (json!({"type": ["string", "null"], "minLength": 2}), "", "a"),
        (json!({"anyOf": [{"type": "string"}, {"type": "array", "maxItems": 1}]}), "[1]", "[1, 2]"),
        (json!({"enum": ["a", null]}), "", "\"a\""),
        (json!({"type": "array", "items": {"type": "number", "maximum": 1}}), r#"[".5"]"#, r#"["+5"]"#),
    ] {
        assert_judges(&json!({"properties": {"v": part}}), &[("/c/v", valid)], &[("/c/v", wrong)]);
    }
    let debug = json!({"required": ["debug"], "properties": {"debug": {"const": true}}});
    assert_judges(&json!({"not": debug}), &[("/c/debug", "False")], &[("/c/debug", "True")]);
    assert_judges(&json!({"if": debug, "then": false}), &[("/c/debug", "off")], &[("/c/debug", "on")]);
    let elsewhere = json!({"allOf": [{"required": ["v"]}, {"properties": {"v": {"type": "integer"}}}]});
    assert_judges(&elsewhere, &[("/c/v", "1")], &[("/c/v", "")]);
}

#[test]
fn a_string_may_have_the_name_of_a_file() {
    let versions = json!({"additionalProperties": {"type": "string", "pattern": "^[0-9.]+$"}});
    assert_judges(&versions, &[("/c/a.Json", "6.0.4"), ("/c/b.yaml", "1.10")], &[("/c/a.Json", "{")]);
    assert_judges(&json!({}), &[("/c/a.json", "1")], &[("/c/a.json", "6.0.4")]);
}

#[test]
fn a_schema_may_forbid_two_spellings_of_a_name() {
    assert_judges(&json!({"not": {"required": ["a", "A"]}}), &[("/c/a", "1")], &[("/c/A", "1"), ("/c/a", "1")]);
}

#[test]
fn a_directory_is_no_list_where_the_schema_describes_an_object() {
    let either = json!({"anyOf": [{"type": "array"}, {"properties": {"a": {"type": "integer"}}}]});
    assert_judges(&either, &[("/c/a", "1")], &[("/c/a", "x")]);
}

#[test]
fn a_file_is_read_as_the_importer_reads_it() {
    for (name, text, expected) in [
        (
            "/c.yaml",
            "[.5, +5, 0x1F, 0o17, !!int 5, !!float '1.5', 1e3, 010]",
            json!([0.5, 5, 31, 15, 5, 1.5, 1000, 10]),
        ),
        (
            "/c.yaml",
            "[True, ~, !!str 5, '5', .inf, 1.2.3, !Ref 5]",
            json!([true, null, "5", "5", ".inf", "1.2.3", "5"]),
        ),
        ("/c.yaml", "1.10: a\nnull: b\n'<<': c", json!({"1.10": "a", "null": "b", "<<": "c"})),
        ("/c.yaml", "---\na:\n  b: [\n  1,\n  2\n  ]\n---\n", json!({"a": {"b": [1, 2]}})),
        ("/c.json", "// why\r\n{\"a\": /* one */ 1}", json!({"a": 1})),
        ("/c.yaml", &"- [\n1,\n2\n]\n".repeat(400), json!(vec![[1, 2]; 400])),
        ("/c.toml", "a = [inf, -inf, nan, 0x1F, 1_0.5]", json!({"a": ["inf", "-inf", "nan", 31, 10.5]})),
    ] {
        assert_eq!(file_faults(&json!({"const": expected}), name, text), "", "{text}");
    }
    for (text, expected) in [
        ("a: 1\nb: 2\na: 3", "repeats a name in line 3"),
        ("<<: {a: 1}\n<<: {b: 1}", "repeats a name in line 2"),
        ("<<: 1", "`<<` needs a mapping"),
        ("a: {{secret}}", "line 1: a name must be text"),
        ("a: 1\n---\nb: 1", "line 3: a second document"),
    ] {
        let found = file_faults(&json!({}), "/c.yaml", text);
        assert!(found.contains(expected), "{text}: {found}");
    }
}

/// Most programs stop at such a comma, and the libraries read no comment in a key that is no file.
#[test]
fn json_that_only_the_importer_reads_is_refused() {
    for (name, text, expected) in [
        ("/c.json", "{\"a\": 1,\n}", "no comma before"),
        ("/c.json", "{\n\u{a0}\"a\": 1}", "line 2: JSON does not allow this kind of blank"),
        ("/c", "{\"a\": 1 // why\n}", "no comments"),
    ] {
        let found = file_faults(&json!({"type": "object"}), name, text);
        assert!(found.contains(expected), "{text}: {found}");
    }
    assert_eq!(file_faults(&json!({"type": "string"}), "/c", &"1 ".repeat(200_000)), "");
}
