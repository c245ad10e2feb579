//! A step is one request, written as a line of text: `PUT kv/~/a?flags=1 the body`. `AT h2` before the line
//! sends it from another host than the first.
//!
//! Each server gets its own values for these placeholders:
//!
//! | placeholder | value |
//! |---|---|
//! | `~` | the base of the run, which begins each key, name and id |
//! | `<node>` | the name of the step's host |
//! | `<s0>` | the session that `session/create?slot=0` has created last |
//! | `<index:a>`, `<older:a>` | the `ModifyIndex` of the key `~/a`; a lower number |
//! | `<3:x>` | `x,x,x` |

use quorate_tests::consul::NODE;

use super::exceptions::Exception;

/// Each has an agent of Consul. Quorate gets the name in a header.
pub const HOSTS: [&str; 3] = [NODE, "h2", "h3"];

#[derive(Clone, Debug)]
pub struct Step {
    /// The whole line.
    pub text: String,
    /// A position in [`HOSTS`].
    pub host: usize,
    pub manner: Manner,
    pub verb: String,
    /// The path after `/v1/`, with its query.
    pub path: String,
    pub body: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Manner {
    Once,
    /// `UNTIL text GET …` repeats the request until its answer begins with the text.
    Until(String),
    /// `WAIT GET …` is a blocking query. The next step must change its answer.
    Wait,
    /// `DIFFERS Name 500 400 PUT …`: Consul answers with the first status, and Quorate with the second.
    Differs(Exception, [u16; 2]),
}

impl Step {
    pub fn parse(text: &str) -> Self {
        let (host, mut rest) = text.strip_prefix("AT ").and_then(|rest| rest.split_once(' ')).unwrap_or((NODE, text));
        let host = HOSTS.iter().position(|known| *known == host).expect(text);
        let mut word = || {
            let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
            rest = after;
            word.to_owned()
        };
        let first = word();
        let manner = match first.as_str() {
            "UNTIL" => Manner::Until(word()),
            "WAIT" => Manner::Wait,
            "DIFFERS" => Manner::Differs(Exception::named(&word()), [word(), word()].map(|it| it.parse().expect(text))),
            _ => Manner::Once,
        };
        let verb = if manner == Manner::Once { first } else { word() };
        let path = word().replace("<node>", HOSTS[host]);
        Self { text: text.to_owned(), host, manner, verb, path, body: rest.replace("<node>", HOSTS[host]) }
    }

    /// The fixed part of the path: `kv`, `txn`, `health/service`, `agent/check/pass`.
    pub fn route(&self) -> String {
        let path = self.path.split('?').next().unwrap();
        let is_action = self.verb == "PUT" && path.starts_with("agent/");
        let length = match path.split('/').next() {
            Some("kv" | "txn") => 1,
            _ if is_action || path.starts_with("agent/health") => 3,
            _ => 2,
        };
        path.split('/').take(length).collect::<Vec<_>>().join("/")
    }

    /// The path after the route, without the query.
    pub fn subject(&self) -> &str {
        self.path.split('?').next().unwrap()[self.route().len()..].trim_start_matches('/')
    }

    pub fn param(&self, name: &str) -> Option<&str> {
        let pairs = self.path.split_once('?')?.1.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.into_iter().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    pub fn reads_one_key(&self) -> bool {
        self.route() == "kv" && self.param("recurse").or(self.param("keys")).is_none()
    }
}

/// The verb and the key of each operation in the body of a `txn`. Its placeholders are no JSON.
pub fn operations(body: &str) -> Vec<(&str, &str)> {
    let field = |at: usize| body[at..].split('"').nth(3).unwrap();
    let starts = |name| body.match_indices(name).map(|(at, _)| at);
    starts("\"Verb\"").map(field).zip(starts("\"Key\"").map(field)).collect()
}

/// The scenarios of a file. Each begins with `== name`, and `#` begins a comment.
pub fn scenarios(text: &str) -> Vec<(&str, Vec<Step>)> {
    let parts = text.split("\n== ").skip(1).map(|part| part.split_once('\n').unwrap());
    let is_step = |line: &&str| !line.is_empty() && !line.starts_with('#');
    parts.map(|(name, lines)| (name, lines.lines().filter(is_step).map(Step::parse).collect())).collect()
}
