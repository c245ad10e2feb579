//! Sealed values, and the keyword `x-sealed`.

use quorate_base::sealed::{MARK, generate, seal};

use super::*;

const UNCHECKED: &str = "cannot be checked";

/// Each `$` of the value is a sealed text. An empty `expected` means that the value passes.
#[track_caller]
fn check(field: &Json, key: &str, value: &str, expected: &str) {
    let text = seal(b"hunter2", &generate(false).recipient.parse().unwrap()).unwrap();
    let schema = json!({"additionalProperties": field}).to_string();
    for extent in [Extent::Key, Extent::Whole] {
        let found = faults(&schema, "/c", &[(key, &value.replace('$', &text))], extent);
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{field} {value}: {found}");
        assert!(!found.contains("hunter2") && !found.contains(MARK), "{found}");
    }
}

#[test]
fn without_the_keyword_a_sealed_value_passes_only_where_any_string_would() {
    for (field, expected) in [
        (json!({}), ""),
        (json!({"type": "string", "minLength": 0, "x-sealed": false}), ""),
        (json!({"anyOf": [{"pattern": "^a"}, {"type": "string"}]}), ""),
        (json!({"not": {"type": "integer"}}), ""),
        (json!({"if": {"pattern": "^a"}, "then": {"type": "string"}}), ""),
        (json!({"type": "integer"}), "not of type"),
        (json!({"minLength": 8}), UNCHECKED),
        (json!({"maxLength": 8000}), UNCHECKED),
        (json!({"pattern": "^[!-~]+$"}), UNCHECKED),
        (json!({"enum": ["a"]}), UNCHECKED),
        (json!({"not": {"const": "changeme"}}), UNCHECKED),
        (json!({"not": {"not": {"const": "changeme"}}}), UNCHECKED),
        (json!({"if": {"pattern": "^a"}, "then": false}), "allows no value"),
    ] {
        for key in ["/c/a", "/c/a.json", "/c/a.toml"] {
            check(&field, key, "$", expected);
        }
    }
}

#[test]
fn the_keyword_admits_only_sealed_values_and_hides_the_keywords_beside_it() {
    let field = json!({"x-sealed": true, "type": "integer", "pattern": "^a"});
    for value in ["$", "\u{feff}$\r\n"] {
        check(&field, "/c/a", value, "");
    }
    for value in ["hunter2", "", "5", "null", "{}", "sealed:hunter2", "$ hunter2", &format!("{MARK}hunter2")] {
        check(&field, "/c/a", value, NOT_SEALED);
    }
    check(&field, "/c/a/below", "hunter2", NOT_SEALED);
    check(&json!({"x-sealed": "true"}), "/c/a", "hunter2", NOT_SEALED);
    let either = json!({"oneOf": [{"x-sealed": true}, {"minLength": 3}]});
    check(&either, "/c/a", "$", "");
    check(&either, "/c/a", "hunter2", "");
}

#[test]
fn the_keyword_holds_for_the_fields_of_a_document() {
    let secret = json!({"x-sealed": true});
    let fields = [
        json!({"properties": {"password": secret}}),
        json!({"patternProperties": {"(?i)password$": {"allOf": [secret]}}}),
        json!({"additionalProperties": secret, "properties": {"user": true, "db": true, "key": true}}),
    ];
    let documents = [
        ("/c/a", r#"{"password": "$"}"#),
        ("/c/a.json", r#"{"password": "$"}"#),
        ("/c/a.yaml", r#"password: "$""#),
        ("/c/a.toml", r#"password = "$""#),
        ("/c/a.env", "user=ä\nexport PASSWORD='$'\n"),
        ("/c/a.properties", "user = a\ndb.password = $"),
        ("/c/a.properties", "# password: ask ops\npassword $"),
        ("/c/a.properties", "# why\rpassword $\r"),
        ("/c/a.yaml", "db.password: $"),
        ("/c/a", "db:\n  password: $"),
        ("/c/a", r#"{"password": "$",}"#),
    ];
    for (field, (key, document)) in fields.iter().flat_map(|field| documents.map(|document| (field, document))) {
        check(field, key, document, "");
        check(field, key, &document.replace('$', "hunter2"), NOT_SEALED);
    }
    for element in [
        "<password>$</password>",
        "<!-- password: ask ops -->\n<password encrypted='no'><!-- a > b -->$</password>",
        "<password><![CDATA[$]]></password>",
        r#"<entry key="password">$</entry>"#,
        r#"<property name="db.password" value="$"/>"#,
        r#"<password value="$"/>"#,
        r#"<db user="a" password="$"/>"#,
        "<name>password</name>\n<value>$</value>",
    ] {
        let document = format!("<c>{element}<hint>Forgot your password?</hint></c>");
        for field in &fields[..2] {
            check(field, "/c/a.xml", &document, "");
            check(field, "/c/a.xml", &document.replace('$', "hunter2"), NOT_SEALED);
        }
    }
}

#[test]
fn a_plain_secret_does_not_hide_behind_a_repeated_name() {
    let repeated = r#"{"password": "hunter2", "password": "$"}"#;
    for key in ["/c/a", "/c/a.json"] {
        check(&json!({"properties": {"password": {"x-sealed": true}}}), key, repeated, "repeats a name");
        check(&json!({"properties": {"password": {"type": "string"}}}), key, repeated, "");
    }
}

#[test]
fn a_schema_that_seals_each_password_passes_other_texts() {
    let field = json!({"properties": {"password": {"x-sealed": true}}, "additionalProperties": {"$ref": "#"}});
    for text in ["5s", "Forgot your password?", "https://db:5432/?user=a", "password_length=12", "$"] {
        check(&field, "/c/a", text, "");
    }
}

#[test]
fn only_a_keyword_demands_sealing() {
    let demands = |schema: Json| JsonSchema::compile(&schema.to_string()).unwrap().demands_sealing();
    let old_draft = "http://json-schema.org/draft-07/schema#";
    assert!(demands(json!({"$schema": old_draft, "items": {"$ref": "#", "x-sealed": true}})));
    assert!(!demands(json!({"properties": {"x-sealed": true}, "default": {"x-sealed": true}})));
}
