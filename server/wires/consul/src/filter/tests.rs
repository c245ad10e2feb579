//! What filters select, and why wrong ones are refused.

use serde_json::json;

use super::parse::{FILTER_BYTES_MAX, NESTING_MAX, PATTERNS_MAX};
use super::*;

const SERVICE: Schema = Schema::Object(&[
    ("ID", Schema::Text),
    ("Kind", Schema::Text),
    ("Port", Schema::Number),
    ("Flag", Schema::Flag),
    ("Tags", Schema::List(&Schema::Text)),
    ("Meta", Schema::Map(&Schema::Text)),
    ("Addresses", Schema::Map(&Schema::Object(&[("Port", Schema::Number)]))),
]);
pub(super) const ENTRY: Schema =
    Schema::Object(&[("Service", SERVICE), ("Checks", Schema::List(&Schema::Object(&[("Status", Schema::Text)])))]);

pub(super) fn elements() -> [Value; 2] {
    let meta = json!({"env": "prod", "a.b": "1", "none": "", "say": "\"ä\"\n"});
    let full = json!({
        "ID": "a", "Port": 80, "Flag": true, "Tags": ["x", "y-z"], "Meta": meta, "Addresses": {"lan": {"Port": 1}},
    });
    [
        json!({"Service": full, "Checks": [{"Status": "passing"}, {"Status": "critical"}]}),
        json!({"Service": {"ID": "b", "Port": 81, "Tags": null}, "Checks": []}),
    ]
}

/// The ids of the elements that match.
fn selected(filter: &str) -> String {
    let expression = Expression::parse(filter, &ENTRY).unwrap_or_else(|error| panic!("{filter}: {error}"));
    elements().iter().filter(|it| expression.matches(it)).map(|it| it["Service"]["ID"].as_str().unwrap()).collect()
}

#[test]
fn filters_select_elements() {
    for (filter, ids) in [
        (" ", "ab"),
        ("Service.ID == a", "a"),
        ("Service.ID!=a", "b"),
        (r#"Service["ID"] == "\x61""#, "a"),
        ("Service.ID == 'b'", "b"),
        (r#"Service.Kind == """#, "ab"),
        (r#"Service.Port == "80""#, "a"),
        ("Service.Port != -1", "ab"),
        ("Service.Flag == TRUE", "a"),
        ("Service.Flag == f", "b"),
        ("y-z in Service.Tags", "a"),
        ("y in Service.Tags", ""),
        ("X in Service.Tags", ""),
        (r#""not" not in Service.Tags"#, "ab"),
        ("Service.Tags not contains x", "b"),
        ("Service.Tags is empty", "b"),
        ("Service.Meta is not empty", "a"),
        ("env in Service.Meta", "a"),
        ("ro in Service.Meta.env", "a"),
        ("Service.Meta[`a.b`] == 1", "a"),
        (r#"Service.Meta.say == "\"\u00e4\"\n""#, "a"),
        (r#"Service.Addresses["lan"].Port == 1"#, "a"),
        (r"Service.Meta.env matches `^p\w+$`", "a"),
        // A missing key of a map.
        (r#"Service.Meta.none == """#, "a"),
        ("Service.Meta.env != prod", "b"),
        ("Service.Meta.env not matches pr", "b"),
        ("Service.Meta.env is empty", "b"),
        // One element of a list is enough, also for a negated operator.
        ("Checks.Status == passing", "a"),
        ("Checks.Status != passing", "a"),
        ("not Checks.Status == passing", "b"),
        ("Checks is empty", "b"),
        // The order of the operators.
        ("Service.ID == a or Service.ID == b and Service.Port == 81", "ab"),
        ("(Service.ID == a OR Service.ID == b) AND Service.Port == 81", "b"),
        ("not Service.ID == a and Service.Port == 80", ""),
        ("not(Service.ID == a and Service.Port == 80)", "b"),
        ("not not\n\tService.ID == a", "a"),
    ] {
        assert_eq!(selected(filter), ids, "{filter}");
    }
}

#[test]
fn wrong_filters_are_refused_with_their_cause() {
    let nested = |depth| format!("{}Service.ID == a{}", "(".repeat(depth), ")".repeat(depth));
    let patterns = |count| vec!["Service.ID matches a"; count].join(" or ");
    assert_eq!(selected(&nested(NESTING_MAX as usize)) + &selected(&patterns(PATTERNS_MAX)), "aa");
    for (filter, cause) in [
        ("Service.id == a", r#"unknown field "id"; select one of ID, Kind"#),
        ("Service.ID.x == a", r#"unknown field "x""#),
        ("Service.ID = a", "'=' is no operator"),
        ("Service.ID", "or is empty at the end"),
        ("Service.ID ==", "expected a value at the end"),
        ("Service.ID not == a", r#"but found "==""#),
        ("Service.ID == a b", r#"or the end but found "b""#),
        ("Service.ID == a and", "expected a selector"),
        ("(Service.ID == a", r#"expected ")" at the end"#),
        ("Service.ID is full", r#"expected "empty""#),
        ("Service.ID == \"a", "the closing \" is missing"),
        (r#"Service.ID matches "\d""#, "back quotes"),
        ("Service.Meta[env] == a", "one name in quotes"),
        ("Service.Port == 80.0", "whole number"),
        ("Service.Flag == yes", "true or false"),
        ("Service.Tags == x", "takes in, contains and is empty"),
        ("x in Checks", "select one of Status"),
        ("Service.ID matches `(`", "regular expression"),
        ("Service.ID matches `(a{99}){99}`", "size limit"),
        (&patterns(PATTERNS_MAX + 1), "more than 8 regular expressions"),
        (&nested(NESTING_MAX as usize + 1), "more than 32 deep"),
        (&"not ".repeat(2_000), "more than 32 deep"),
        (&" ".repeat(FILTER_BYTES_MAX + 1), "8193 bytes"),
    ] {
        let error = Expression::parse(filter, &ENTRY).expect_err(filter);
        assert!(error.contains(cause), "{filter}: {error}");
    }
}
