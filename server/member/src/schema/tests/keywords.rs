//! Wrong keywords, formats and divisors.

use serde_json::json;

use super::*;

const DRAFT_4: &str = "http://json-schema.org/draft-04/schema#";
const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";

#[test]
fn a_wrong_keyword_is_refused_with_its_place_and_its_cause() {
    for (schema, expected) in [
        (json!({"properties": {"a": {"type": "int"}}}), "#/properties/a/type: write null, boolean, integer,"),
        (json!({"type": ["string", null]}), "#/type: write null, boolean"),
        (json!({"properties": {"a": "string"}}), "#/properties/a: write one schema"),
        (json!({"properties": {"a": {"required": true}}}), "#/properties/a/required: write a list of names"),
        (json!({"$defs": {"unused": {"minimum": "1"}}}), "#/$defs/unused/minimum: write a number"),
        (json!({"$ref": "#/x", "x": {"maxLength": -1}}), "#/x/maxLength: write a whole number"),
        (json!({"$ref": "#/title", "title": "a"}), "#/title: write one schema"),
        (json!({"items": [{}]}), "#/items: write one schema"),
        (json!({"anyOf": []}), "#/anyOf: write a list with at least one schema"),
        (json!({"multipleOf": 0}), "#/multipleOf: write a number above 0"),
        (json!({"exclusiveMinimum": true}), "#/exclusiveMinimum: write a number"),
        (json!({"$schema": DRAFT_4, "exclusiveMinimum": 1}), "#/exclusiveMinimum: write true or false"),
        (json!({"not": {"$schema": DRAFT_7}}), "#/not/$schema: write the same $schema"),
    ] {
        let refusal = JsonSchema::compile(&schema.to_string()).err().unwrap_or_default();
        assert!(refusal.starts_with(&format!("the schema is not valid at {expected}")), "{schema}: {refusal}");
        JsonSchema::compile_stored(&schema.to_string()).unwrap();
    }
    for schema in [
        json!({"$schema": DRAFT_4, "additionalProperties": false, "if": 1}),
        json!({"$schema": DRAFT_7, "items": [true], "prefixItems": 1}),
        json!({"default": {"type": 1}, "x-own": {"type": 1}, "properties": {"type": {}}}),
    ] {
        JsonSchema::compile(&schema.to_string()).unwrap();
    }
}

#[test]
fn only_a_stored_schema_may_repeat_a_name() {
    let schema = "{\"items\": {\"required\": [\"a\"],\n\"required\": [\"b\"]}}";
    let cause = JsonSchema::compile(schema).err().unwrap();
    assert!(cause.contains("line 2: `required` is repeated"), "{cause}");
    JsonSchema::compile_stored(schema).unwrap();
}

#[test]
fn drafts_up_to_7_check_formats() {
    for (format, valid, wrong) in [
        ("date", "2024-02-29 0001-01-01", "2023-02-29 2024-2-09 20240229 +024-02-29"),
        ("time", "23:59:60Z 15:59:60.5-08:00 00:29:60+00:30", "12:00:00 12:00:60Z 24:00:00Z 12:00:00.Z 12:00:00+1"),
        ("date-time", "2024-02-29T12:00:00Z 2024-02-29t12:00:00.1z", "2024-02-29 2024-02-30T12:00:00Z"),
        ("email", "a.b@example.com a@[127.0.0.1] a@[IPv6:::1]", "a a..b@example.com ä@example.com a@b=c"),
        ("hostname", "db-1.example.com 1A xn--bcher-kva.example", "-a a_b a..b a. bücher xn--X ab--c"),
        ("ipv4", "192.0.2.1", "192.0.2 192.0.2.01"),
        ("ipv6", "::1", "1:2 ::1%eth0"),
        ("regex", r"(?<=a)(b)\1", "(a a**"),
        ("uri", "postgres://db:5432/a?b#c", "/a http://ä a:%zz"),
        ("uri-reference", "/a #b", r"\a"),
        ("iri", "http://ä/ö", "/ä"),
        ("iri-reference", "/ä", r"\ä"),
        ("uri-template", "/a{/b,c.d*}{?e:12} %41", "{a a} {} {a:0} {a:1*} {a{b}} %4"),
        ("json-pointer", "/ /a~0/~1", "a /~ /~2"),
        ("relative-json-pointer", "0 10/a 1#", "/a 01 1## -1"),
    ] {
        let passes = |draft: &str, text: &str| {
            file_faults(&json!({"$schema": draft, "format": format}), "/c.json", &json!(text).to_string()).is_empty()
        };
        for text in valid.split(' ') {
            assert!(passes(DRAFT_7, text), "{format}: {text}");
        }
        for text in wrong.split(' ') {
            assert!(!passes(DRAFT_7, text) && passes("https://json-schema.org/schema", text), "{format}: {text}");
        }
    }
}

#[test]
fn draft_7_checks_encoded_content() {
    let json_in = |encoding| json!({"contentEncoding": encoding, "contentMediaType": "application/json"});
    for (mut schema, valid, wrong) in [
        (json!({"contentEncoding": "base64"}), "/w==", "/w"),
        (json!({"contentEncoding": "base16"}), "fF", "f"),
        (json!({"contentMediaType": "application/json"}), "{}", "{"),
        (json_in("base64"), "e30=", "ew=="),
    ] {
        schema["$schema"] = DRAFT_7.into();
        assert_eq!(file_faults(&schema, "/c.json", &json!(valid).to_string()), "");
        assert!(file_faults(&schema, "/c.json", &json!(wrong).to_string()).contains("is not compliant"), "{schema}");
    }
}

#[test]
fn a_divisor_counts_in_decimal_digits() {
    for (divisor, valid, wrong) in [
        (json!(0.1), "0.3 -7 0 1e308", "0.35 1e-300"),
        (json!(0.01), "19.99 1.1", "19.999"),
        (json!(1.5), "4.5 3", "35 0.15"),
        (json!(3), "18446744073709551615 3e40", "18446744073709551614 1e40 1.5"),
        (json!(1e300), "0 2e300", "1 0.5"),
    ] {
        let passes = |value| file_faults(&json!({"multipleOf": divisor}), "/c.json", value).is_empty();
        assert!(valid.split(' ').all(passes) && !wrong.split(' ').any(passes), "{divisor}");
    }
}
