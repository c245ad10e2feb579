//! Quorate's Eureka port and Eureka 2.0.4 receive the same requests. Status, headers and bodies must be equal.
//!
//! `QUORATE_SEED=7` repeats the sequence of one seed, and `QUORATE_SEEDS=1000` runs more of them (`make trial NAME=differential`).
//! `scenarios.txt` has the fixed sequences, and explains the form of a step.
//!
//! Invariants:
//! - Each sequence begins and ends with empty registries, because the hash of a list counts all instances.
//! - `docs/reference/eureka-compatibility.md` lists each tolerated difference, and each one occurs.

mod answer;
mod generate;

use std::collections::BTreeSet;

use quorate_tests::cluster::Cluster;
use quorate_tests::eureka::{self, Reference};
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

use self::answer::{Answer, EXCEPTIONS};
use crate::documents::root;
use crate::sequences::seeds;

const SEEDS: u64 = 12;
/// No further seed runs after this many mismatches.
const MISMATCHES_MAX: usize = 3;

struct Pair {
    reference: Web,
    members: [Web; 3],
    requests: usize,
    excused: BTreeSet<&'static str>,
}

fn scenarios() -> String {
    std::fs::read_to_string(root().join("tests/system/eureka/differential/scenarios.txt")).unwrap()
}

pub async fn mismatches(reference: &Reference, cluster: &Cluster) -> Vec<String> {
    let members = [0, 1, 2].map(|i| Web::new(cluster.eureka(i)));
    let mut pair = Pair { reference: Web::new(reference.address()), members, requests: 0, excused: BTreeSet::new() };
    let mut found = Vec::new();
    for seed in seeds(SEEDS, SEEDS) {
        let steps = generate::sequence(seed);
        let first = pair.run(&steps).await.into_iter().next();
        found.extend(first.map(|(at, what)| format!("QUORATE_SEED={seed}\n{}\n{what}", steps[..=at].join("\n"))));
        if found.len() == MISMATCHES_MAX {
            break;
        }
    }
    for scenario in scenarios().split("\n\n") {
        let steps: Vec<String> = scenario.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
        let title = scenario.lines().next().unwrap();
        found.extend(pair.run(&steps).await.into_iter().map(|(at, what)| format!("{title}\n{}\n{what}", steps[at])));
    }
    let absent = EXCEPTIONS.iter().filter(|(words, _)| !pair.excused.contains(words));
    found.extend(absent.map(|(words, _)| format!("the servers no longer differ in: {words}")));
    println!("compared {} requests", pair.requests);
    found
}

impl Pair {
    /// Returns each step that differs in another way than it says.
    async fn run(&mut self, steps: &[String]) -> Vec<(usize, String)> {
        let (prefix, mut found) = (format!("s{}-", self.requests), Vec::new());
        for (at, step) in steps.iter().enumerate() {
            let mut parts = step.split(" | ");
            let (request, expected) = (parts.next().unwrap().replace('~', &prefix), parts.nth(1).unwrap_or_default());
            self.requests += 1;
            let member = &self.members[self.requests % 3];
            let (theirs, ours) =
                tokio::join!(send(&self.reference, &request, &prefix), send(member, &request, &prefix));
            let differences = theirs.differences(&ours, &mut self.excused);
            if differences != expected {
                found.push((at, format!("Eureka -> Quorate: {differences}")));
            }
        }
        tokio::join!(clear(&self.reference), clear(&self.members[0]));
        found
    }
}

async fn send(server: &Web, request: &str, prefix: &str) -> Answer {
    let mut words = request.splitn(3, ' ');
    let (verb, path, rest) = (words.next().unwrap(), words.next().unwrap(), words.next().unwrap_or_default());
    let (accept, body) = match verb {
        "POST" => ("application/json", body(path, rest, prefix)),
        _ if rest.is_empty() => ("application/json", String::new()),
        _ => (rest, String::new()),
    };
    let format = if body.starts_with('<') { "application/xml" } else { "application/json" };
    let server = server.with_header("Accept", accept).with_header("Content-Type", format);
    Answer::read(server.send(&format!("{verb} /eureka/{path}"), body).await.unwrap(), prefix).await
}

fn body(path: &str, text: &str, prefix: &str) -> String {
    let Ok(Json::Object(changes)) = serde_json::from_str(text) else { return text.to_owned() };
    let app = path.trim_end_matches('/').rsplit('/').next().unwrap();
    let mut instance = eureka::instance(app, &format!("{prefix}1"));
    let fields = instance.as_object_mut().unwrap();
    fields.extend(changes);
    fields.retain(|_, value| value != "-");
    json!({"instance": instance}).to_string()
}

async fn clear(server: &Web) {
    let list = server.with_header("Accept", "application/json").ok("GET /eureka/apps", "").await;
    let applications = list["applications"]["application"].as_array().unwrap();
    for instance in applications.iter().flat_map(|application| application["instance"].as_array().unwrap()) {
        let [app, id] = [&instance["app"], instance.get("instanceId").unwrap_or(&instance["hostName"])].map(|name| {
            percent_encoding::utf8_percent_encode(name.as_str().unwrap(), percent_encoding::NON_ALPHANUMERIC)
        });
        assert_eq!(server.text(&format!("DELETE /eureka/apps/{app}/{id}"), "").await.0, 200, "{instance}");
    }
}

#[test]
fn the_manual_lists_each_exception() {
    let (manual, steps) =
        (std::fs::read_to_string(root().join("docs/reference/eureka-compatibility.md")).unwrap(), scenarios());
    let named = steps.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(" | ").nth(1));
    for words in named.chain(EXCEPTIONS.iter().map(|(words, _)| *words)) {
        assert!(manual.contains(&format!("**{words}")), "the manual does not list: {words}");
    }
}
