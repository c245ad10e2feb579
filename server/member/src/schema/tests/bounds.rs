//! Schemas and values that would take too much time, memory or stack.

use serde_json::{Map, json};

use super::*;

fn reference(level: usize) -> Json {
    json!({"$ref": format!("#/$defs/l{level}")})
}

/// Each definition is made from a reference to the next one.
fn chain(levels: usize, part: impl Fn(Json) -> Json) -> Json {
    let parts = (0..levels).map(|level| (format!("l{level}"), part(reference(level + 1))));
    json!({"$ref": "#/$defs/l0", "$defs": parts.chain([(format!("l{levels}"), json!(true))]).collect::<Map<_, _>>()})
}

fn each(count: usize, part: impl Fn(usize) -> Json) -> Json {
    json!({"allOf": (0..count).map(part).collect::<Vec<_>>()})
}

fn nested(levels: usize, inner: &str) -> String {
    format!("{}{inner}{}", "[".repeat(levels), "]".repeat(levels))
}

fn list(count: usize, item: &str) -> String {
    format!("[{}]", vec![item; count].join(","))
}

#[test]
fn a_quick_check_judges_a_small_value_and_never_passes_one_that_it_has_not_finished() {
    let schema = JsonSchema::compile(&json!({"not": {"contains": {"const": 1}}}).to_string()).unwrap();
    let check = |count: usize, last: &str| {
        let (value, mut allowance) = (format!("[{}{last}]", "0,".repeat(count)), Allowance::quick());
        let faults = schema.faults(b"/c", [(&b"/c"[..], value.as_bytes())], Extent::Key, &mut allowance);
        (faults.is_empty(), allowance.is_spent())
    };
    assert_eq!([check(3, "0"), check(3, "1"), check(1_000, "0")], [(true, false), (false, false), (false, true)]);
    assert!((0..100).all(|count| !check(count, "1").0));
}

#[test]
fn a_schema_without_a_bound_on_its_work_is_refused() {
    let wrong = json!({"type": 1, "default": vec![0; 50_000]});
    let mut deep_and_wrong = (0..120).fold(wrong, |inner, _| json!({"items": inner}));
    deep_and_wrong["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    let wide_class: String = ('\u{4e00}'..).step_by(2).take(9_000).collect();
    for (schema, expected) in [
        (chain(60, |next| json!({"allOf": [next, next]})), "more than 100000 parts"),
        (chain(5_000, |next| next), "more than 128 levels"),
        (json!({"$schema": "http://json-schema.org/draft-07/schema#", "not": {"$ref": "#"}}), "refers to itself"),
        (json!({"$anchor": "a", "anyOf": [{"$ref": "#a"}]}), "refers to itself"),
        (json!({"$dynamicAnchor": "a", "$dynamicRef": "#a"}), "refers to itself"),
        (json!({"$dynamicRef": "#", "$defs": {"a": {"$id": "a"}}}), "beside a nested $id"),
        (json!({"$ref": "file:///schema.json"}), "refer only to its own parts"),
        (json!({"$schema": "file:///schema.json"}), "unknown $schema"),
        (json!({"pattern": "((a{999}){999}){999}"}), "patterns are too large"),
        (json!({"pattern": r"\d".repeat(100_000)}), "patterns are too large"),
        (each(1_000, |number| json!({"pattern": format!("{number}.{{50000}}")})), "patterns are too large"),
        (each(5_000, |number| json!({"pattern": format!(r"{number}\p{{L}}")})), "patterns are too large"),
        (each(15, |number| json!({"pattern": format!("{number}[{wide_class}]")})), "patterns are too large"),
        (json!({"items": {"pattern": "^(a+)+\\1$"}}), "not valid at #/items: a pattern may have no look-behind"),
        (deep_and_wrong, "not valid at #/items/items"),
        (json!({"type": "numbr"}), "not valid at #/type"),
        (json!({"description": "a".repeat(Limits::SCHEMA_BYTES_MAX)}), "more than 524288 bytes"),
    ] {
        let (text, mut refusal) = (schema.to_string(), String::new());
        let memory = allocation_counter::measure(|| refusal = JsonSchema::compile(&text).err().unwrap_or_default());
        assert!(refusal.contains(expected) && memory.bytes_max < 32 << 20, "{expected}: {refusal}: {memory:?}");
    }
    JsonSchema::compile(r#"{"properties": {"$id": {}, "pattern": {}, "unevaluatedItems": {}}}"#).unwrap();
}

#[test]
fn the_memory_of_a_schema_is_at_most_its_estimate() {
    let fields = |field: Json| (0..9_000).map(|number| (format!("f{number}"), field.clone())).collect::<Map<_, _>>();
    for schema in [
        json!({"properties": fields(json!({"type": "string", "minLength": 1}))}),
        json!({"properties": fields(json!({"properties": {"a": {"enum": [1]}}}))}),
        json!({"dependentRequired": fields(json!(["a", "b"]))}),
        json!({"enum": (0..50_000).collect::<Vec<_>>()}),
        each(300, |number| json!({"multipleOf": number + 1, "pattern": format!(r"{number}\p{{L}}{{1,255}}")})),
    ] {
        let (text, mut compiled) = (schema.to_string(), None);
        let memory = allocation_counter::measure(|| compiled = Some(JsonSchema::compile(&text).unwrap()));
        let (estimate, held) = (compiled.unwrap().memory_bytes(), usize::try_from(memory.bytes_current).unwrap());
        assert!(held <= estimate && estimate < 5 * held && memory.bytes_max < 64 << 20, "{estimate}: {memory:?}");
    }
}

#[track_caller]
fn assert_refused(schema: &Json, key: &str, value: &str, expected: &str) {
    let (schema, mut found) = (JsonSchema::compile(&schema.to_string()).unwrap(), Vec::new());
    let (key, value) = (key.as_bytes(), value.as_bytes());
    let memory = allocation_counter::measure(|| {
        found = schema.faults(key, [(key, value)], Extent::Key, &mut Allowance::default());
    });
    assert!(texts(&found).contains(expected) && memory.bytes_max < 64 << 20, "{found:?}: {memory:?}");
}

#[test]
fn a_value_without_a_bound_on_its_size_is_refused() {
    let laughs =
        (1..40).fold("a0: &a0 [x, x]\n".to_owned(), |text, n| format!("{text}a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    for (key, value, expected) in [
        ("/c.yaml", laughs, "more than 100000 values"),
        ("/c.yaml", "[".repeat(1_000_000), "64 levels"),
        ("/c.yaml", "- ".repeat(10_000), "64 levels"),
        ("/c.toml", format!("a = {}", "[".repeat(50_000)), "not TOML"),
        ("/c.json", "[".repeat(50_000), "127 levels"),
        ("/c.json", list(700_000, "1"), "more than 100000 values"),
        ("/c", list(700_000, "[]"), "more than 100000 values"),
    ] {
        assert_refused(&json!({}), key, &value, expected);
    }
    assert!(faults("{}", "/c", &[(&"/c".repeat(2_000), "")], Extent::Key).contains("64 levels"));
    let copies = format!("[&a {}, {}]", "x".repeat(500_000), list(10_000, "*a"));
    assert_refused(&json!({"uniqueItems": true}), "/c.yaml", &copies, "aliases add more");
}

#[test]
fn branches_without_a_bound_on_their_work_are_refused() {
    assert_refused(&json!({"items": each(3_000, |_| json!({}))}), "/c", &list(5_000, "1"), "too long");
    assert_refused(&json!({"items": each(30_000, |_| json!({"not": false}))}), "/c", &list(99_000, "1"), "too long");
    let twice = json!({"items": {"$ref": "#"}, "contains": {"$ref": "#"}});
    assert_refused(&twice, "/c", &nested(100, "1"), "too long");
}

#[test]
fn marks_and_violations_take_bounded_memory() {
    let marks = json!({"anyOf": vec![json!({"items": true}); 3_000], "unevaluatedItems": false});
    assert_refused(&marks, "/c", &list(50_000, "1"), "too long");
    let wrong = each(3_000, |_| json!({"items": {"type": "null"}}));
    assert_refused(&wrong, "/c.json", &list(50_000, "1"), "not of type");
}

#[test]
fn a_match_without_a_bound_on_its_work_is_refused() {
    assert_refused(&json!({"pattern": "a[ab]{900}c"}), "/c", &"ab".repeat(700_000), "too long");
    assert_refused(&json!({"pattern": "(?=(.(?=(.(?=.*c))*c))*c)"}), "/c", &"ab".repeat(5_000), "too long");
    assert_refused(&json!({"pattern": "^(a+)+$"}), "/c", &format!("{}b", "a".repeat(5_000)), "does not match");
}

#[test]
fn the_deepest_check_fits_half_the_stack_of_a_thread() {
    let deep = |inner: Json| (0..50).fold(inner, |inner, _| json!({"anyOf": [inner]}));
    let check = move || {
        assert_refused(&deep(json!({"items": {"$ref": "#"}})), "/c", &nested(100, ""), "nest too deeply");
        let mut looks = json!({"type": ["object", "string"], "additionalProperties": {"anyOf": [{"$ref": "#"}]}});
        looks["pattern"] = format!("{}b{}", "(?=".repeat(240), ")".repeat(240)).into();
        let value = format!("{}\"a\"{}", r#"{"a":"#.repeat(126), "}".repeat(126));
        assert_refused(&looks, "/c.json", &value, "/c.json/a/a");
        let endless = json!({"type": "object", "required": ["a"], "properties": {"a": {"$ref": "#"}}});
        assert!(faults(&endless.to_string(), "/c", &[("/c/b", "1")], Extent::Whole).contains("required"));
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(check).unwrap().join().unwrap();
}
