//! Bodies are read in the spellings of all clients, and damaged ones are refused with their cause.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_fuzzing::fuzz_in;
use quorate_state::testing::fuzz::MemoryLimit;
use serde::Deserialize;

use super::*;
use crate::GoDuration;

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Sample {
    #[serde(alias = "id")]
    check_id: String,
    flags: u64,
    ttl: GoDuration,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
    check: Option<Box<Sample>>,
    checks: Vec<Sample>,
}

fn read(text: &str) -> Result<Sample, String> {
    decode(text.as_bytes()).map_err(|error| error.to_string())
}

#[test]
fn lenient_bodies() {
    let corpus = include_str!("../../../../../tests/corpus/consul-bodies.txt");
    // An object of five bytes takes about 600 bytes as a value.
    let room = MemoryLimit { base: 64 << 10, each: 256 };
    fuzz_in(room, "bodies for Consul", corpus, |input| decode::<Sample>(input).is_ok());
}

#[test]
fn names_ignore_case_and_underscores_but_keys_of_maps_do_not() {
    for name in ["CheckID", "check_id", "checkid", "CHECK_ID", "ID"] {
        assert_eq!(read(&format!(r#"{{"{name}":"a","Other":[1]}}"#)).unwrap().check_id, "a");
    }
    assert_eq!(read(r#"{"Flags":18446744073709551615,"flags":18446744073709551615}"#).unwrap().flags, u64::MAX);
    let sample = read(r#"{"Meta":{"A_b":"1","ab":null},"Check":{"ttl":1.5e9}}"#).unwrap();
    assert_eq!(sample.meta, [("A_b".into(), "1".into()), ("ab".into(), String::new())].into());
    assert_eq!(sample.check.unwrap().ttl, GoDuration { duration: Duration::from_millis(1_500), text: None });
}

#[test]
fn null_and_empty_objects_are_not_set() {
    for unset in ["", " \r\n", "null", "\u{feff}{}", r#"{"Tags":null,"Check":{},"Checks":{},"TTL":null,"Flags":null}"#]
    {
        assert_eq!(read(unset), Ok(Sample::default()), "{unset}");
    }
    assert_eq!(decode::<Vec<Sample>>(b"").unwrap(), []);
}

#[test]
fn a_refusal_names_the_field() {
    let deep = format!("{}1{}", r#"{"Check":"#.repeat(200), "}".repeat(200));
    for (wrong, cause) in [
        (r#"{"Checks":[{},{"TTL":"5"}]}"#, "Checks: 1: TTL: \"5\" is no duration"),
        (r#"{"ttl":-1}"#, "not negative"),
        (r#"{"Flags":"1"}"#, "Flags: invalid type"),
        (r#"{"Check":["a"]}"#, "Check: the value must be an object"),
        ("{} x", "trailing characters"),
        (&deep, "recursion limit"),
    ] {
        let text = read(wrong).unwrap_err();
        assert!(text.starts_with("Request decode failed: ") && text.contains(cause), "{text}");
    }
}
