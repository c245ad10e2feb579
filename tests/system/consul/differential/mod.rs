//! Quorate's Consul port and Consul 1.7.3 receive the same requests. Status, headers and bodies must be equal.
//!
//! `QUORATE_SEED=7` repeats the sequence of one seed, and `QUORATE_SEEDS=1000` runs more of them (`make trial NAME=differential`).
//! A step is one request. A target is a server that executes steps. A pair compares two targets. The exceptions list
//! the intended differences. `scenarios.txt` has the fixed sequences.
//!
//! Invariants:
//! - The sequences really reach each route, verb and outcome.
//! - The comparison itself is tested: falsified answers are detected.

mod compare;
mod exceptions;
mod generate;
mod pair;
mod step;
mod target;

use std::ops::Range;
use std::time::Instant;

use exceptions::Exception;
use futures::StreamExt as _;
use pair::{Pair, Tally};
use quorate_tests::cluster::Cluster;
use quorate_tests::consul::Reference;
use quorate_tests::turn;
use step::{HOSTS, Step};
use target::Received;

use crate::documents::root;
use crate::sequences::{seeds, shorten};

/// The default number of sequences.
const SEEDS: u64 = 24;
/// A run ends after this many mismatches.
const MISMATCHES_MAX: usize = 3;
/// The sequences that run at the same time. Each of them mostly waits for the disk.
const WORKERS: usize = 4;

/// Consul would otherwise keep a new output of a check from its catalog for five minutes. With the short timeouts of
/// `-dev`, a node would fail on a busy machine.
const FLAGS: [&str; 6] = [
    "-hcl",
    r#"check_update_interval="0s""#,
    "-hcl",
    "limits{kv_max_value_size=16384 txn_max_req_len=16384}",
    "-hcl",
    r#"gossip_lan{probe_interval="60s" probe_timeout="30s"}"#,
];
/// Both servers get a low limit. Consul hangs up on a large body, and the client may then miss the answer.
const LIMIT: [&str; 2] = ["--value-bytes-max", "16384"];

/// The outcomes that the sequences and scenarios must reach.
const OUTCOMES: [(&str, &str); 25] = [
    ("GET kv", "200 404"),
    ("GET kv?raw", "200 404"),
    ("GET kv?recurse", "200 404"),
    ("GET kv?keys", "200 404"),
    ("PUT kv?cas", "true false"),
    ("PUT kv?acquire", "true false 500"),
    ("PUT kv?release", "true false"),
    ("DELETE kv?cas", "true false"),
    ("DELETE kv?recurse", "true"),
    ("txn lock", "delayed"),
    ("PUT session/renew", "200 404"),
    ("PUT session/destroy", "true"),
    ("GET session/info", "200"),
    ("PUT agent/service/deregister", "200"),
    ("PUT agent/service/maintenance", "200 404"),
    ("PUT agent/check/register", "200 500"),
    ("PUT agent/check/deregister", "200"),
    ("PUT agent/check/pass", "200 500"),
    ("PUT agent/check/update", "200 500"),
    ("GET agent/service", "200"),
    ("GET health/service?filter", "200"),
    ("GET health/checks?filter", "200"),
    ("GET health/state", "200"),
    ("GET catalog/service?filter", "200"),
    ("GET catalog/services", "200"),
];

/// The comparison must detect each falsification in these steps.
const FALSIFIED: &str = r#"PUT session/create?slot=0 {"Name":"~"}
PUT kv/~/a?acquire=<s0>&flags=42 1
GET kv/~/?keys
GET kv/~/a
PUT kv/~/b?cas=5 1
PUT kv/~/a?release=<s0> 2
PUT kv/~/c 1
GET kv/~/a
GET kv/~/?keys
GET kv/~/b
PUT kv/~/b <9000:x>
PUT agent/service/register {"Name":"~","Address":"~.invalid","Port":80,"Tags":["v1"],"Check":{"TTL":"1h"}}
GET health/service/~"#;

type Falsification = (&'static str, fn(&mut Received));

const FALSIFICATIONS: [Falsification; 10] = [
    ("an error in other words", |answer| answer.text = answer.text.replace("too large", "too big")),
    ("a missing key with 200", |answer| answer.status = if answer.status == 404 { 200 } else { answer.status }),
    ("a cas that always succeeds", |answer| answer.text = answer.text.replace("false", "true")),
    ("lost flags", |answer| answer.text = answer.text.replace("\"Flags\":42", "\"Flags\":0")),
    ("a lock index that is too high", |answer| answer.text = answer.text.replace("\"LockIndex\":1", "\"LockIndex\":2")),
    ("an index that stays", |answer| answer.index = answer.index.map(|_| u64::MAX)),
    ("a listing whose index stays", |answer| {
        answer.index = answer.text.starts_with("[\"").then_some(9).or(answer.index);
    }),
    ("no header of the leader", |answer| answer.headers["X-Consul-KnownLeader"] = serde_json::Value::Null),
    ("a lost tag", |answer| answer.text = answer.text.replace("\"v1\"", "")),
    ("a check that starts as passing", |answer| answer.text = answer.text.replace("critical", "passing")),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Consul, and compares many sequences"]
async fn three_members_answer_as_consul_does() {
    turn::half();
    let (reference, cluster) = tokio::join!(Reference::start_with(&FLAGS), Cluster::start_with_consul(3, &LIMIT));
    let (second, third) = tokio::join!(reference.add_node(HOSTS[1], &FLAGS), reference.add_node(HOSTS[2], &FLAGS));
    let pair = Pair::new([&reference, &second, &third].map(Reference::address), &[0, 1, 2].map(|i| cluster.consul(i)));
    let seeds = seeds(SEEDS, SEEDS);
    let mut stories = sequences(&pair, seeds.clone()).await;
    stories.extend(scenarios(&pair).await);
    let unreached = unreached(&pair.tally.lock());
    assert!(stories.is_empty(), "{} mismatches\n{}", stories.len(), stories.join("\n"));
    // Fewer sequences, as a user may ask for, do not reach everything.
    if seeds == (0..SEEDS) {
        assert!(unreached.is_empty(), "no sequence has reached {unreached:?}");
        let absent =
            Exception::LISTED.iter().filter(|(exception, _)| !pair.tally.lock().excused.contains_key(exception));
        let absent: Vec<_> = absent.collect();
        assert!(absent.is_empty(), "the servers no longer differ in {absent:?}");
    }
    let steps: Vec<Step> = FALSIFIED.lines().map(Step::parse).collect();
    assert_eq!(pair.run(&steps).await.map_err(|found| found.story()), Ok(()));
    for (name, falsify) in FALSIFICATIONS {
        assert!(pair.run_falsified(&steps, falsify).await.is_err(), "not detected: {name}");
    }
    cluster.assert_same_digests().await;
}

#[test]
fn the_manual_lists_each_exception() {
    let manual = std::fs::read_to_string(root().join("docs/reference/consul-compatibility.md")).unwrap();
    for (exception, words) in Exception::LISTED {
        assert!(manual.contains(&format!("**{words}")), "the manual does not list {exception:?}");
    }
}

async fn scenarios(pair: &Pair) -> Vec<String> {
    let text = std::fs::read_to_string(root().join("tests/system/consul/differential/scenarios.txt")).unwrap();
    let runs = futures::stream::iter(step::scenarios(&text))
        .map(|(name, steps)| async move { Some(format!("{name}:\n{}", pair.run(&steps).await.err()?.story())) });
    runs.buffer_unordered(WORKERS).filter_map(std::future::ready).collect().await
}

/// Runs the seeds until there are enough mismatches. Returns the shortest sequence of each.
async fn sequences(pair: &Pair, seeds: Range<u64>) -> Vec<String> {
    let began = Instant::now();
    let asked = format!("{seeds:?}");
    let runs = futures::stream::iter(seeds).map(|seed| async move {
        let found = pair.run(&generate::sequence(seed)).await.err()?;
        // Without its first registrations, a sequence of several hosts would differ in `OnlyHolder`.
        if found.steps.iter().any(|step| step.host > 0) {
            return Some(format!("QUORATE_SEED={seed} repeats this sequence:\n{}", found.story()));
        }
        let shortest = shorten(found, |found| &found.steps, async |steps: &[Step]| pair.run(steps).await).await;
        Some(format!("QUORATE_SEED={seed} repeats this sequence, which is shortened here:\n{}", shortest.story()))
    });
    let stories = runs.buffer_unordered(WORKERS).filter_map(std::future::ready).take(MISMATCHES_MAX).collect().await;
    let tally = pair.tally.lock();
    println!("seeds {asked}, {} requests, {:?}, excused {:?}", tally.requests, began.elapsed(), tally.excused);
    stories
}

fn unreached(tally: &Tally) -> Vec<String> {
    let outcomes = OUTCOMES.iter().flat_map(|(request, all)| all.split(' ').map(move |one| format!("{request} {one}")));
    let fallible = generate::VERBS.iter().filter(|verb| !["set", "get-tree", "delete", "delete-tree"].contains(verb));
    let verbs = generate::VERBS.iter().map(|verb| format!("txn {verb}"));
    let wanted = outcomes.chain(verbs).chain(fallible.map(|verb| format!("txn {verb} failed")));
    wanted.filter(|name| !tally.seen.contains(name)).collect()
}
