//! Compares the two answers to a step, field by field.
//!
//! Invariants:
//! - Each field that differs needs an exception.
//! - An error with the same status begins with the words of Consul.
//! - Quorate's index must rise when its answer changes, whatever Consul's does.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::exceptions::{Exception, History};
use super::step::{Manner, Step};

/// After these words, Consul quotes Go's decoder, the query with its token, or the address of its manual.
const LAST_WORDS: [&str; 4] = ["Request decode failed:", "Failed to parse body:", "Conflicting flags:", " bytes."];

/// A field with two values. `None`: that answer lacks the field.
pub struct Difference<'a> {
    pub step: &'a Step,
    /// Such as `/body/0/Service/Tags`.
    pub pointer: String,
    pub expected: Option<&'a Json>,
    pub got: Option<&'a Json>,
    /// The object or list in which Consul has the field.
    pub parent: &'a Json,
    /// The whole answers of Consul and Quorate.
    pub answers: [&'a Json; 2],
}

#[derive(Default)]
pub struct Comparison {
    history: History,
    pub excused: BTreeSet<Exception>,
}

impl Comparison {
    /// Returns the differences that no exception covers.
    pub fn judge(&mut self, step: &Step, expected: &Json, got: &Json) -> Vec<String> {
        let statuses = [expected, got].map(|answer| u16::try_from(answer["status"].as_u64().unwrap()).unwrap());
        self.history.learn(step, expected);
        if is_error(got) && got["body"] == "" && expected["body"] != "" {
            return vec!["the error names no cause".to_owned()];
        }
        if let Manner::Differs(exception, wanted) = step.manner {
            self.excused.insert(exception);
            let is_as_listed = statuses == wanted && (wanted[0] != wanted[1] || expected["body"] != got["body"]);
            return (!is_as_listed).then(|| format!("this is not the difference {exception:?}")).into_iter().collect();
        }
        if statuses[0] != statuses[1] || is_error(expected) != is_error(got) {
            let exception = Exception::of_statuses(step, expected, statuses);
            self.excused.extend(exception);
            return exception.is_none().then(|| "the status differs".to_owned()).into_iter().collect();
        }
        if is_error(expected) && is_error(got) {
            let words = words_of(expected);
            let is_alike = words_of(got).starts_with(&words);
            return (!is_alike).then(|| format!("the error does not begin with {words:?}")).into_iter().collect();
        }
        let mut differences = Vec::new();
        let root = Difference {
            step,
            pointer: String::new(),
            expected: Some(expected),
            got: Some(got),
            parent: expected,
            answers: [expected, got],
        };
        root.split(&mut differences);
        let mut reasons: Vec<String> = differences.iter().filter_map(|difference| self.weigh(difference)).collect();
        if got["index"]["changed"] == true && got["index"]["relation"] != "higher" {
            reasons.push("the answer has changed, but its index has not risen".to_owned());
        }
        reasons
    }

    fn weigh(&mut self, difference: &Difference) -> Option<String> {
        let exception = self.history.excuse(difference);
        self.excused.extend(exception);
        let shown = |value: Option<&Json>| value.map_or_else(|| "missing".to_owned(), Json::to_string);
        let Difference { pointer, expected, got, .. } = difference;
        exception.is_none().then(|| format!("{pointer} is {}, not {}", shown(*got), shown(*expected)))
    }
}

/// The words of an error. Numbers are left out, because the limits differ.
fn words_of(answer: &Json) -> String {
    let text = answer["body"].as_str().unwrap().trim_end();
    let end = LAST_WORDS.iter().filter_map(|words| Some(text.find(words)? + words.len())).min();
    text[..end.unwrap_or(text.len())].replace(|letter: char| letter.is_ascii_digit(), "")
}

/// `agent/health` also has the statuses 429 and 503 for its results.
fn is_error(answer: &Json) -> bool {
    let is_result = [200, 429, 503].iter().any(|status| answer["status"] == *status);
    !is_result && answer["headers"]["Content-Type"] == "text/plain"
}

impl Difference<'_> {
    /// Adds the smallest parts that differ.
    fn split(self, into: &mut Vec<Self>) {
        let part = |name: &str, parent, expected, got| Self {
            pointer: format!("{}/{name}", self.pointer),
            expected,
            got,
            parent,
            ..self
        };
        match (self.expected, self.got) {
            (expected, got) if expected == got => {}
            (Some(parent @ Json::Object(expected)), Some(Json::Object(got))) => {
                // `changed` is about one server's answers, and the bodies are compared anyway.
                for name in expected.keys().chain(got.keys()).filter(|name| *name != "changed").collect::<BTreeSet<_>>()
                {
                    part(name, parent, expected.get(name), got.get(name)).split(into);
                }
            }
            (Some(parent @ Json::Array(expected)), Some(Json::Array(got)))
                if expected.len() == got.len() && expected.iter().all(Json::is_object) =>
            {
                for (at, (expected, got)) in expected.iter().zip(got).enumerate() {
                    part(&at.to_string(), parent, Some(expected), Some(got)).split(into);
                }
            }
            _ => into.push(self),
        }
    }

    /// The name of the field.
    pub fn field(&self) -> &str {
        self.pointer.rsplit('/').next().unwrap()
    }

    /// Whether Consul and Quorate have these texts.
    pub fn is(&self, expected: &str, got: &str) -> bool {
        self.expected.is_some_and(|value| value == expected) && self.got.is_some_and(|value| value == got)
    }
}
