//! Typed configuration: the table that the libraries of all languages share, and the forms that only serde has.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::batch_item::Request as Item;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use super::*;
use crate::fake::{PATIENCE, Reply, Script, kv, shared_table, until, usual};

/// Reads a struct with the one field `v`.
macro_rules! field {
    ($tree:expr, $(#[$default:meta])? $type:ty) => {{
        #[derive(Deserialize)]
        struct OneField { $(#[$default])? v: $type }
        $tree.parse::<OneField>("/c").map(|read| read.v)
    }};
}

fn seven() -> i64 {
    7
}

fn yes() -> bool {
    true
}

fn letter() -> String {
    "d".to_owned()
}

#[derive(Deserialize, Serialize)]
struct Nested {
    size: i64,
    #[serde(default = "seven")]
    idle: i64,
}

#[derive(Deserialize, Serialize)]
struct Spellings {
    #[serde(default = "seven", alias = "limit")]
    max_size: i64,
    #[serde(default = "seven", rename = "minSize")]
    min_size: i64,
}

fn shown(value: impl Serialize) -> Value {
    json!({"v": value})
}

fn decode(tree: &Tree, kind: &str) -> Result<Value> {
    match kind {
        "string" => field!(tree, String).map(shown),
        "integer" => field!(tree, i32).map(shown),
        "float" => field!(tree, f64).map(shown),
        "boolean" => field!(tree, bool).map(shown),
        "default_string" => field! { tree, #[serde(default = "letter")] String }.map(shown),
        "default_integer" => field! { tree, #[serde(default = "seven")] i64 }.map(shown),
        "default_boolean" => field! { tree, #[serde(default = "yes")] bool }.map(shown),
        "optional_string" => field!(tree, Option<String>).map(shown),
        "optional_integer" => field!(tree, Option<i64>).map(shown),
        "long" => field!(tree, i64).map(|long| shown(long.to_string())),
        "duration" => field!(tree, Duration).map(|duration| shown(duration.as_millis())),
        "integer_list" => field! { tree, #[serde(default)] Vec<i64> }.map(shown),
        "string_list" => field! { tree, #[serde(default)] Vec<String> }.map(shown),
        "integer_map" => field! { tree, #[serde(default)] BTreeMap<String, i64> }.map(shown),
        "nested" => field!(tree, Nested).map(shown),
        "optional_nested" => field!(tree, Option<Nested>).map(shown),
        "names" => tree.parse::<Spellings>("/c").map(|names| json!(names)),
        other => panic!("unknown type {other}"),
    }
}

fn tree(kvs: &[(&str, &str)]) -> Tree {
    Tree::new(Revision(1), kvs.iter().copied())
}

#[test]
fn the_shared_table_holds() {
    let mut wrong = Vec::new();
    for case in shared_table("decoding.json").iter().filter(|case| case["except"]["rust"].is_null()) {
        let kvs = case["tree"].as_object().unwrap().iter().map(|(key, text)| (key.as_str(), text.as_str().unwrap()));
        let read = decode(&Tree::new(Revision(1), kvs), case["type"].as_str().unwrap()).map_err(|it| it.to_string());
        let is_right = match &read {
            Ok(value) if case["type"] == "float" => value["v"].is_f64() && *value == shown(case["value"]["v"].as_f64()),
            Ok(value) => *value == case["value"],
            Err(error) => case["invalid"].as_str().is_some_and(|key| error.contains(key)) && !error.contains("secret"),
        };
        if !is_right {
            wrong.push(format!("{}: {read:?}", case["name"]));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_forms_of_serde_are_read() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Speed {
        Fast,
        Fixed(u8),
    }
    #[derive(Deserialize)]
    struct Parent {
        _child: Nested,
    }
    let speed = |key, text| tree(&[(key, text)]).parse::<Option<Speed>>("/c");
    assert_eq!(speed("/c", "Fast").unwrap(), Some(Speed::Fast));
    assert_eq!(speed("/c/Fixed", "3").unwrap(), Some(Speed::Fixed(3)));
    assert_eq!(speed("/c", "null").unwrap(), None);
    assert!(!speed("/c", "secret").unwrap_err().to_string().contains("secret"));
    assert!(tree(&[("/c/_child", "")]).parse::<Option<Parent>>("/c").unwrap().is_none());
    assert_eq!(tree(&[("/c", "null")]).parse::<Option<Vec<u8>>>("/c").unwrap(), None);
    assert_eq!(tree(&[("/c", r#"{"secs":2,"nanos":0}"#)]).parse::<Duration>("/c").unwrap().as_secs(), 2);
    assert!(tree(&[("/c", "1e39")]).parse::<f32>("/c").is_err());
    assert!(tree(&[("/c/0", ""), ("/c/1", "1")]).parse::<Vec<u8>>("/c").is_err());
    assert_eq!(tree(&[("/c/max_size", "1"), ("/c/LIMIT", "2")]).parse::<Spellings>("/c").unwrap().max_size, 1);
    let any = tree(&[("/c", r#"{"a":[1.5,"\\",-2]}"#), ("/c/b", "x")]).parse::<Value>("/c");
    assert_eq!(any.unwrap(), json!({"a": [1.5, "\\", -2], "b": "x"}));
}

#[test]
fn a_declared_name_matches_no_other_field() {
    #[derive(Deserialize)]
    struct Twins {
        a_b: Option<u8>,
        ab: Option<u8>,
    }
    let twins: Twins = tree(&[("/c/ab", "1")]).parse("/c").unwrap();
    assert_eq!((twins.a_b, twins.ab), (None, Some(1)));
}

#[test]
fn many_empty_keys_take_few_passes() {
    static PASSES: AtomicU32 = AtomicU32::new(0);
    fn counted<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, Spellings>, D::Error> {
        PASSES.fetch_add(1, Ordering::Relaxed);
        BTreeMap::deserialize(from)
    }
    let keys = (0..300).flat_map(|nth| [(format!("/c/v/a{nth}"), ""), (format!("/c/v/b{nth}/max_size"), "")]);
    let read =
        field! { Tree::new(Revision(1), keys), #[serde(deserialize_with = "counted")] BTreeMap<String, Spellings> };
    assert_eq!((read.unwrap().len(), PASSES.load(Ordering::Relaxed)), (300, 3));
}

#[test]
fn a_panic_of_the_type_is_an_invalid_value() {
    struct Panics;
    impl<'de> Deserialize<'de> for Panics {
        fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
            panic!("as planned")
        }
    }
    assert!(Parser { path: "/c".to_owned(), identity_file: None }.parse::<Panics>(&tree(&[])).is_err());
}

/// No event announces such a cluster.
#[tokio::test]
async fn another_cluster_with_the_same_keys_is_followed() {
    let answer = |nth: usize, item: &Item| {
        let header = Some(v1::Header { cluster_id: 1 + u64::from(nth > 0), revision: 5, ..Default::default() });
        let range = v1::RangeResponse { header, kvs: vec![kv("/c/size", "1", 3)], ..Default::default() };
        Reply::Answer(if matches!(item, Item::Range(_)) { Answer::Range(range) } else { usual(item) })
    };
    let script = Script::default().on_item(answer).on_watch(|nth, _, pipe| async move {
        pipe.created(5).await;
        if nth == 0 {
            pipe.end(v1::watch_end::Reason::Compacted, 9).await;
        }
        std::future::pending::<()>().await;
    });
    let fake = script.start();
    let client = Client::builder().endpoints([&fake.address]).deadline(PATIENCE).build().unwrap();
    let config = client.config::<Nested>("/c").await.unwrap();
    until(|| config.reflector.reloads() > 0 && config.stale().is_none()).await;
}

#[cfg(feature = "sealed")]
#[test]
fn each_kind_of_field_reads_a_sealed_value_as_it_reads_the_plain_one() {
    use age::secrecy::ExposeSecret as _;
    use base64::Engine as _;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Inner {
        user: String,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct All {
        text: String,
        number: u16,
        flag: bool,
        time: Duration,
        inner: Inner,
        list: Vec<String>,
        optional: Option<String>,
        any: Value,
    }

    let (identity, file) = (age::pq::Identity::generate(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, identity.to_string().expose_secret()).unwrap();
    let seal = |plain: &str| {
        let message = age::encrypt(&identity.to_public(), plain.as_bytes()).unwrap();
        format!("sealed:{}", base64::prelude::BASE64_STANDARD.encode(message))
    };
    let fields = [
        ("text", "007 secret"),
        ("number", "1_000"),
        ("flag", "yes"),
        ("time", "1m30s"),
        ("inner", r#"{"user": "secret"}"#),
        ("list", r#"["a", "secret"]"#),
        ("optional", "secret"),
        ("any", "secret"),
    ];
    let in_keys = |fields: &[(&str, String)]| {
        Tree::new(Revision(1), fields.iter().map(|(name, value)| (format!("/c/{name}"), value.clone())))
    };
    let in_json = |fields: &[(&str, String)]| {
        Tree::new(Revision(1), [("/c", fields.iter().cloned().collect::<Value>().to_string())])
    };
    let read = |tree: Tree| tree.parse_with::<All>("/c", Some(file.path().to_owned()));
    let plain = fields.map(|(name, value)| (name, value.to_owned()));
    for store in [&in_keys as &dyn Fn(&[(&str, String)]) -> Tree, &in_json] {
        for at in 0..fields.len() {
            let mut changed = plain.clone();
            changed[at].1 = seal(fields[at].1);
            assert_eq!(read(store(&changed)).unwrap(), read(store(&plain)).unwrap(), "{}", fields[at].0);
            for wrong in [changed[at].1[..200].to_owned(), format!("a {}", changed[at].1)] {
                changed[at].1 = wrong;
                let error = read(store(&changed)).unwrap_err().to_string();
                assert!(!error.contains("secret") && !error.contains("YWdl"), "{error}");
            }
        }
    }
    let nested = in_keys(&[("v", json!({"deep": [seal("secret")]}).to_string())]);
    let opened = nested.parse_with::<Value>("/c", Some(file.path().to_owned())).unwrap();
    assert_eq!(opened, json!({"v": {"deep": ["secret"]}}));
}
