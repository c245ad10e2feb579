//! Random schemas and values. A plain model of the specification gives the right verdict for a file.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;

use super::*;

fn name() -> impl Strategy<Value = String> {
    select(&["a", "b", "ab"][..]).prop_map(str::to_owned)
}

fn value() -> BoxedStrategy<Json> {
    let scalar = select(vec![json!(null), json!(true), json!(0), json!(2), json!(1.5), json!("a"), json!("abba")]);
    let nest = |inner: BoxedStrategy<Json>| prop_oneof![vec(inner.clone(), 0..4).prop_map(Json::from), object(inner)];
    scalar.prop_recursive(3, 12, 3, nest).boxed()
}

fn object(field: BoxedStrategy<Json>) -> impl Strategy<Value = Json> {
    btree_map(name(), field, 0..4).prop_map(|fields| json!(fields))
}

fn pattern() -> impl Strategy<Value = String> {
    select(&["a", "b", ".", "[^a]", "^", "$", ""][..]).prop_map(str::to_owned).prop_recursive(3, 8, 2, |inner| {
        let forms = select(&["XY", "(X|Y)", "(X)*Y", "(X)+Y", "(X)?Y", "(X){2}Y", "(X){0,2}Y"][..]);
        (forms, inner.clone(), inner).prop_map(|(form, one, two)| form.replace('X', &one).replace('Y', &two))
    })
}

fn keyword<S: Strategy<Value: Into<Json>> + 'static>(
    names: &'static [&str],
    value: S,
) -> BoxedStrategy<(String, Json)> {
    (select(names), value).prop_map(|(name, value)| (name.to_owned(), value.into())).boxed()
}

fn schema() -> impl Strategy<Value = Json> {
    let types = select(&["null", "boolean", "integer", "number", "string", "array", "object"][..]);
    let assertion = prop_oneof![
        keyword(&["type"], types),
        keyword(&["const"], value()),
        keyword(&["required"], name().prop_map(|name| vec![name])),
        keyword(&["pattern"], pattern()),
        keyword(&["uniqueItems"], any::<bool>()),
        keyword(&["minimum", "exclusiveMaximum", "multipleOf", "maxLength", "minItems", "maxProperties"], 1..3),
        keyword(&["minContains", "maxContains"], 0..3),
    ];
    let leaf = prop_oneof![any::<bool>().prop_map(Json::from), assertion.clone().prop_map(|it| Json::from_iter([it]))];
    leaf.prop_recursive(4, 24, 3, move |inner| {
        let any = prop_oneof![
            assertion.clone(),
            keyword(&["allOf", "anyOf", "oneOf", "prefixItems"], vec(inner.clone(), 1..3)),
            keyword(&["properties", "patternProperties", "dependentSchemas"], object(inner.clone())),
            keyword(&["not", "if", "then", "else"], inner.clone()),
            keyword(&["items", "contains", "additionalProperties", "propertyNames"], inner.clone()),
            keyword(&["unevaluatedProperties", "unevaluatedItems"], inner),
        ];
        vec(any, 1..4).prop_map(Json::from_iter)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_file_gets_the_verdict_of_the_model(schema in schema(), values in vec(value(), 20)) {
        let ours = JsonSchema::compile(&schema.to_string()).unwrap();
        for value in values {
            let text = value.to_string();
            let found = ours.faults(b"/c.json", [(&b"/c.json"[..], text.as_bytes())], Extent::Key, &mut Allowance::default());
            prop_assert_eq!(found.is_empty(), model::evaluate(&schema, &value).is_some(), "{} for {}: {:?}", schema, value, found);
        }
    }

    /// Otherwise a valid document could not be written key by key.
    #[test]
    fn each_file_of_a_valid_subtree_passes_alone_and_with_others(schema in schema(), document in object(value())) {
        let schema = schema.to_string().replace(r#""a""#, r#""a.json""#).replace(r#""b""#, r#""b.json""#);
        let schema = schema.replace(r#""ab""#, r#""ab.json""#);
        let files: Vec<_> = document.as_object().unwrap().iter().map(|(name, it)| (format!("/c/{name}.json"), it.to_string())).collect();
        let keys: Vec<_> = files.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        if faults(&schema, "/c", &keys, Extent::Whole).is_empty() {
            for (at, key) in keys.iter().enumerate() {
                prop_assert_eq!(faults(&schema, "/c", &[*key], Extent::Key), "", "{} for {:?}", &schema, key);
                let others = [&keys[..at], &keys[at + 1..]].concat();
                prop_assert_eq!(faults(&schema, "/c", &others, Extent::Growing), "", "{} for {:?}", &schema, &others);
            }
        }
    }
}
