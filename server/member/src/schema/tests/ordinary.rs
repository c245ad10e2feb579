//! The forms that public schemas have, and values of an ordinary size. `make trial NAME=schemas` tries the public schemas themselves.

use serde_json::{Map, json};

use super::*;

const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";

#[track_caller]
fn assert_judges(schema: &Json, valid: &Json, wrong: &Json) {
    assert_eq!(file_faults(schema, "/c.json", &valid.to_string()), "");
    let found = file_faults(schema, "/c.json", &wrong.to_string());
    assert!(!found.is_empty() && !found.contains("the check would"), "{found}");
}

fn fields(count: usize, field: impl Fn(usize) -> Json) -> Json {
    json!({"properties": (0..count).map(|number| (format!("f{number}"), field(number))).collect::<Map<_, _>>()})
}

/// Each with a valid value and a wrong one.
fn new_forms() -> Vec<(Json, Json, Json)> {
    let mut shared = fields(500, |_| json!({"$ref": "#/$defs/name"}));
    shared["$defs"] = json!({"name": {"pattern": "^[a-z]+$"}});
    let large = fields(4_000, |number| json!({"description": "d".repeat(80), "const": number}));
    let anchor =
        json!({"$schema": DRAFT_7, "items": {"$ref": "#n"}, "definitions": {"a": {"$id": "#n", "minimum": 1}}});
    let bundle = json!({"$id": "https://example.com/a.json", "$ref": "b.json", "$defs": {
        "b": {"$id": "b.json", "$ref": "#/$defs/a%20b", "$defs": {"a b": {"$ref": "a.json#/$defs/c"}}}, "c": {"minimum": 1}
    }});
    let tree = json!({"$schema": DRAFT_7, "type": "object", "additionalProperties": {"$ref": "#"}});
    let closed = json!({"allOf": [{"properties": {"a": {}}}], "unevaluatedProperties": false});
    vec![
        (json!({"pattern": "^.{1,255}$"}), json!("ä".repeat(255)), json!("a".repeat(256))),
        (json!({"pattern": r"^\p{L}{1,2048}$"}), json!("größe"), json!("a1")),
        (json!({"pattern": "^(?!x-)(?=.*a)"}), json!("y-a"), json!("x-a")),
        (shared, json!({"f499": "a"}), json!({"f499": "A"})),
        (fields(500, |number| json!({"pattern": format!("^{number}$")})), json!({"f7": "7"}), json!({"f7": "8"})),
        (large, json!({"f7": 7}), json!({"f7": 8})),
        (anchor, json!([1]), json!([0])),
        (bundle, json!(1), json!(0)),
        (tree, json!({"a": {"b": {}}}), json!({"a": {"b": 1}})),
        (json!({"$dynamicAnchor": "n", "type": "array", "items": {"$dynamicRef": "#n"}}), json!([[]]), json!([[1]])),
        (closed, json!({"a": 1}), json!({"b": 1})),
        (json!({"prefixItems": [{}], "unevaluatedItems": false}), json!([1]), json!([1, 2])),
    ]
}

#[test]
fn the_forms_of_public_schemas_are_accepted() {
    for (schema, valid, wrong) in new_forms() {
        assert_judges(&schema, &valid, &wrong);
    }
    let choice = json!({"$schema": "http://json-schema.org/draft-04/schema#", "oneOf": [{"const": 1}, {"const": 2}]});
    assert_judges(&choice, &json!(1), &json!(3));
}

#[test]
fn a_stored_schema_still_judges_if_a_new_one_would_be_refused() {
    let patterns = (0..100).map(|number| json!({"pattern": format!("^{number}$|x.{{20000}}")}));
    let patterns = json!({"anyOf": patterns.collect::<Vec<_>>()});
    let wrong_keyword = json!({"$ref": "#/x", "x": {"minimum": 1, "required": true}});
    for (schema, valid, wrong) in [(patterns, "\"19\"", "\"100\""), (wrong_keyword, "1", "0")] {
        assert!(JsonSchema::compile(&schema.to_string()).is_err(), "{valid}");
        let stored = JsonSchema::compile_stored(&schema.to_string()).unwrap();
        let passes = |value: &str| {
            let keys = [(&b"/c.json"[..], value.as_bytes())];
            stored.faults(b"/c.json", keys, Extent::Key, &mut Allowance::default()).is_empty()
        };
        assert_eq!([passes(valid), passes(wrong)], [true, false], "{valid}");
    }
    JsonSchema::compile_stored(&json!({"pattern": format!("^{}", "a".repeat(40_000))}).to_string()).unwrap();
}

#[test]
fn a_large_valid_file_passes_a_schema_with_many_branches() {
    let kind = |number| json!({"properties": {"kind": {"const": number}, "name": {"pattern": "^.{1,255}$"}}});
    let schema = json!({"items": {"oneOf": (0..20).map(kind).collect::<Vec<_>>()}, "uniqueItems": true});
    let mut items: Vec<_> =
        (0..10_000).map(|at| json!({"kind": at % 20, "name": format!("service-{at:030}")})).collect();
    let valid = json!(items);
    assert!(valid.to_string().len() > 500_000);
    items[9_999]["name"] = "".into();
    assert_judges(&schema, &valid, &json!(items));
    assert_eq!(file_faults(&schema, "/c.yaml", &json!(items[..5_000]).to_string()), "");
}

#[test]
fn patterns_have_the_dialect_of_ecma() {
    for (pattern, valid, wrong) in [
        (r"^\d\w\s$", "1_\u{feff}", "١_ "),
        (r"^[^\W\d]\S$", "a\u{85}", "1a"),
        (r"^[\w-.]+$", "a-.", "a,"),
        (r"^[a-c-e+--]+$", "b-e,", "d"),
        (r"^[[&&~~]+$", "[&~", "a"),
        (r"^\${[a-z]+}\<\cJ$", "${a}<\n", "$a<\n"),
        ("^[[:alnum:]]+$", "abc1", "a]"),
        ("^[_[:upper:]-][[:^digit:]]$", "-a", "A1"),
        ("^[[:own:]]$", "o]", "o"),
        (r"\bb\b", "äb c", "abc"),
        (r"(?i)^(ab|c){2,}$", "ABc", "ab"),
    ] {
        assert_judges(&json!({"pattern": pattern}), &valid.into(), &wrong.into());
    }
}
