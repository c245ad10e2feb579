//! Fuzz tests with damaged files of each format, and with any bytes as names and values.

use quorate_state::testing::fuzz::fuzz;

use super::tests::{assert_round_trip, check};
use super::*;

const CORPUS: &str = include_str!("../../../../../tests/corpus/files.txt");

#[test]
fn files() {
    use Format::{Env, Json, Properties, Toml, Yaml};
    fuzz("files", CORPUS, |input| {
        let is_read = |format: Format| match read(format, input, None, &[]) {
            Ok(values) => {
                values.keys().all(|key| matches!(split_entry(key).0, [] | [b'/', ..])) || unreachable!("{values:?}")
            }
            Err(fault) => {
                assert!(fault.line <= input.len() + 2 && !fault.to_string().contains(char::is_control), "{fault:?}");
                false
            }
        };
        if let Ok(text) = std::str::from_utf8(input)
            && serde_json::from_str::<serde_json::Value>(text).is_ok()
            && let Err(fault) = check(Json, text)
        {
            assert!(fault.cause.contains("repeated") || fault.cause.contains("nested"), "{fault}");
        }
        if let Ok(text) = std::str::from_utf8(input)
            && check(Json, text).is_ok()
        {
            serde_json::from_str::<serde::de::IgnoredAny>(text.trim_start_matches('\u{feff}')).unwrap();
        }
        // Almost every text is a properties file, so that format must not decide which inputs are kept.
        is_read(Properties);
        [Json, Yaml, Toml, Env].map(is_read).contains(&true)
    });
}

#[test]
fn names_and_values() {
    fuzz("names and values", CORPUS, |input| {
        let input = &input[..input.len().min(200)];
        let name = &input[..input.len().min(24)];
        assert_round_trip(&Values::from([([b"/", name].concat().into(), Bytes::copy_from_slice(input))]));
        assert_eq!(names::from_file(names::to_file(name).as_bytes()), name);
        std::str::from_utf8(input).is_ok()
    });
}
