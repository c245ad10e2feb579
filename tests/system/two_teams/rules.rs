//! Random changes of rules and of configuration, between the other steps. The operator's schema covers both teams.

use quorate_chaos::rng::Rng;
use serde_json::{Value as Json, json};

use super::steps::{self, AGENT_HOST, SERVICES, TeamDoor, TeamStep, main_host, observed};

/// The kinds of these steps begin with it.
pub const RULED: &str = "ruled";
/// A team may keep the history of this many subtrees.
const KEEPERS_MAX: usize = 8;

/// A team violates it by deleting its `pool`.
pub fn shared_schema() -> String {
    let part = json!({"required": ["pool"], "additionalProperties": {"type": "integer"}});
    json!({"additionalProperties": part}).to_string()
}

pub fn sequence(seed: u64) -> Vec<TeamStep> {
    let (rng, others) = (&Rng::new(!seed), steps::sequence(seed));
    // An agent repeats a refused write at a moment that the test cannot know.
    if main_host(seed) == AGENT_HOST {
        return others;
    }
    let stranger = 1 - observed(seed);
    let filling = (0..=KEEPERS_MAX).map(|number| {
        let body = json!({"path": format!("/config/{}/{number}", SERVICES[stranger][0]), "limits": {"keep": 1}});
        step(stranger, ("ruled: keep", "config/set-rule", body))
    });
    let mixed = others.into_iter().flat_map(|other| {
        let team = rng.below(2);
        [step(team, request(rng, team)), other]
    });
    filling.chain(mixed).collect()
}

fn step(team: usize, (kind, call, body): (&'static str, &str, Json)) -> TeamStep {
    let (line, body) = (format!("POST /v1/{call}"), body.to_string());
    TeamStep { team, reads_all: false, kind, door: TeamDoor::Client, line, body }
}

fn request(rng: &Rng, team: usize) -> (&'static str, &'static str, Json) {
    let service = SERVICES[team ^ usize::from(rng.happens(100))][rng.below(2)];
    let config = format!("/config/{service}");
    let path = match rng.below(8) {
        0 => "/config".to_owned(),
        1 => format!("/services/{service}"),
        2 => format!("/locks/{service}"),
        _ => config.clone(),
    };
    let limits = match rng.below(6) {
        0 => json!({"keys": 1 + rng.below(3)}),
        1 => json!({"keep": 2}),
        2 => json!({"frozen": rng.happens(500)}),
        3 => json!({"warn": rng.happens(500)}),
        _ if path == config => json!({"schema": r#"{"properties": {"pool": {"maximum": 5}}}"#}),
        _ => json!({}),
    };
    let (key, value) = (format!("{config}/{}", rng.choose(&["pool", "other"])), *rng.choose(&["1", "2", "9", "text"]));
    let edits = json!([{"key": key, "value": value}, {"key": format!("{config}/size"), "value": "1"}]);
    match rng.below(12) {
        0..3 => ("ruled: set", "config/set-rule", json!({"path": path, "limits": limits})),
        3 => ("ruled: try", "config/try-rule", json!({"path": path, "limits": limits})),
        4 => ("ruled: delete", "config/delete-rule", json!({"path": path})),
        5 => ("ruled: forget", "config/forget", json!({"path": path})),
        6 => ("ruled: delete a key", "kv/delete", json!({"key": key})),
        7 | 8 => ("ruled: put", "kv/put", json!({"key": key, "value": value})),
        _ => ("ruled: import", "kv/apply", json!({"edits": edits, "dry_run": rng.happens(300)})),
    }
}
