//! Quorate's ZooKeeper port and ZooKeeper 3.9.5 receive the same random requests from three sessions. Their replies and
//! events must be equal, and in the same order.
//!
//! `QUORATE_SEED=7` repeats the sequence of one seed, and `QUORATE_SEEDS=1000` runs more of them (`make trial NAME=differential`).
//! A step is one action of a session. A target is a server that executes steps. A pair compares two targets. The
//! exceptions list the intended differences.
//!
//! Invariants:
//! - The sequences really reach each operation, mode, error and event.
//! - The comparison itself is tested: falsified frames are detected.

mod compare;
mod exceptions;
mod generate;
mod pair;
mod scenarios;
mod scripts;
mod step;
mod target;

use std::ops::Range;
use std::time::Instant;

use exceptions::Exception;
use futures::StreamExt as _;
use pair::{Pair, Tally};
use quorate_tests::cluster::Cluster;
use quorate_tests::turn;
use quorate_tests::zookeeper::Reference;
use quorate_zookeeper_wire::{EventType, Mode, Op, Reply, Stat};
use step::Seen;

use crate::sequences::seeds;

/// The default number of sequences.
const SEEDS: u64 = 40;
/// A run ends after this many mismatches.
const MISMATCHES_MAX: usize = 3;
/// The sequences that run at the same time. Each of them mostly waits for the disk or for a `sync`.
const WORKERS: usize = 4;

/// The errors that the sequences must reach, for each operation.
const ERRORS: [(&str, &str); 16] = [
    ("create", "BadArguments InvalidACL NoNode NoAuth NodeExists NoChildrenForEphemerals"),
    ("createTTL", "BadArguments"),
    ("delete", "BadArguments NoNode NoAuth BadVersion NotEmpty"),
    ("setData", "BadArguments NoNode NoAuth BadVersion"),
    ("setACL", "BadArguments InvalidACL NoNode NoAuth BadVersion"),
    ("multi", "RuntimeInconsistency BadArguments InvalidACL NoNode NoAuth BadVersion NodeExists NotEmpty"),
    ("multiRead", "NoNode NoAuth"),
    ("exists", "NoNode NoAuth"),
    ("getData", "NoNode NoAuth"),
    ("getChildren2", "NoNode NoAuth"),
    ("getACL", "NoNode NoAuth"),
    ("checkWatches", "NoWatcher Marshalling"),
    ("removeWatches", "NoWatcher Marshalling"),
    ("auth", "AuthFailed"),
    ("check", "Unimplemented"),
    ("reconfig", "ReconfigDisabled"),
];

type Falsification = (&'static str, fn(&mut Vec<Seen>));

const FALSIFICATIONS: [Falsification; 7] = [
    ("a pzxid that stays", |frames| each_stat(frames, |stat| stat.pzxid = stat.czxid)),
    ("a czxid that moves", |frames| each_stat(frames, |stat| stat.czxid = stat.mzxid)),
    ("times in µs", |frames| each_stat(frames, |stat| stat.mtime *= 1_000)),
    ("an mtime that stays", |frames| each_stat(frames, |stat| stat.mtime = stat.ctime)),
    ("one owner of all ephemeral nodes", |frames| {
        each_stat(frames, |stat| stat.ephemeral_owner = stat.ephemeral_owner.min(1));
    }),
    ("events after replies", |frames| {
        frames.sort_by_key(|seen| matches!(seen, Seen::Event(_) | Seen::Synced | Seen::Closed));
    }),
    ("lost events", |frames| {
        frames.retain(|seen| !matches!(seen, Seen::Event(event) if event.kind == EventType::Deleted));
    }),
];

fn each_stat(frames: &mut [Seen], change: fn(&mut Stat)) {
    for seen in frames {
        if let Seen::Reply(Reply { result: Ok(response), .. }) = seen {
            target::stats(response).into_iter().for_each(change);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Java, and compares many sequences"]
async fn three_members_answer_as_zookeeper_does() {
    turn::half();
    let (reference, cluster) = servers(3, &[]).await;
    let pair = Pair::new(reference.address(), (0..3).map(|i| cluster.zookeeper(i).to_owned()).collect());
    let mut stories = scenarios(&pair).await;
    let follower = cluster.zookeeper((cluster.wait_for_leader().await + 1) % 3);
    let seeds = seeds(SEEDS, SEEDS);
    let (expected, got, found) =
        tokio::join!(scripts::all(reference.address()), scripts::all(follower), sequences(&pair, seeds.clone()));
    stories.extend(found);
    assert_none(&stories);
    assert_eq!(got, expected);
    // Fewer sequences, as a user may ask for, do not reach everything.
    if seeds == (0..SEEDS) {
        assert_all_reached(&pair.tally.lock());
    }
    for (name, falsify) in FALSIFICATIONS {
        let mut runs = futures::stream::iter(0..SEEDS).map(generate::sequence);
        while pair
            .run_falsified(&runs.next().await.unwrap_or_else(|| panic!("not detected: {name}")), falsify)
            .await
            .is_ok()
        {}
    }
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Java, and compares many sequences"]
async fn a_member_with_a_root_answers_as_zookeeper_does() {
    let (reference, cluster) = servers(1, &["--zookeeper-root", "/apps/zk"]).await;
    // Neighbours of the root must stay out of sight.
    for key in ["/apps/zk-other/x", "/outside"] {
        cluster.client().await.put(key, "hidden").await.unwrap();
    }
    let pair = Pair::new(reference.address(), vec![cluster.zookeeper(0).to_owned()]);
    assert_none(&[scenarios(&pair).await, sequences(&pair, seeds(SEEDS / 5, SEEDS)).await].concat());
}

#[test]
fn the_manual_lists_each_exception() {
    let manual =
        std::fs::read_to_string(crate::documents::root().join("docs/reference/zookeeper-compatibility.md")).unwrap();
    for (exception, words) in Exception::LISTED {
        assert!(manual.contains(&format!("**{words}")), "the manual does not list {exception:?}");
    }
}

/// ZooKeeper and a cluster that both know the schemes `sasl` and `x509`, and the same SASL user.
async fn servers(members: usize, flags: &[&str]) -> (Reference, Cluster) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, scripts::JAAS).unwrap();
    let path = file.path().to_str().unwrap();
    let java = [
        &format!("-Djava.security.auth.login.config={path}"),
        "-Dzookeeper.authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
        "-Dzookeeper.authProvider.2=org.apache.zookeeper.server.auth.X509AuthenticationProvider",
    ];
    let flags = [flags, &["--zookeeper-sasl-file", path]].concat();
    tokio::join!(Reference::start_with(&java), Cluster::start_with_zookeeper(members, &flags))
}

async fn scenarios(pair: &Pair) -> Vec<String> {
    let mut stories = Vec::new();
    for (name, steps) in scenarios::SCENARIOS {
        if let Err(found) = pair.run(&steps()).await {
            stories.push(format!("{name}:\n{}", found.story()));
        }
    }
    stories
}

/// Runs the seeds until there are enough mismatches. Returns the shortest sequence of each.
async fn sequences(pair: &Pair, seeds: Range<u64>) -> Vec<String> {
    let began = Instant::now();
    let asked = format!("{seeds:?}");
    let runs = futures::stream::iter(seeds).map(|seed| async move {
        let found = pair.run(&generate::sequence(seed)).await.err()?;
        Some(format!(
            "QUORATE_SEED={seed} repeats this sequence, which is shortened here:\n{}",
            pair.shrink(found).await.story()
        ))
    });
    let stories = runs.buffer_unordered(WORKERS).filter_map(std::future::ready).take(MISMATCHES_MAX).collect().await;
    let tally = pair.tally.lock();
    println!("seeds {asked}, {} requests, {:?}, excused {:?}", tally.requests, began.elapsed(), tally.excused);
    stories
}

fn assert_none(stories: &[String]) {
    assert!(stories.is_empty(), "{} mismatches\n{}", stories.len(), stories.join("\n"));
}

fn assert_all_reached(tally: &Tally) {
    // The scripts have SASL. The other two operations always fail.
    let ops = Op::ALL.iter().filter(|op| ![Op::Sasl, Op::Check, Op::Reconfig].contains(op));
    let mut wanted: Vec<String> = ops.map(ToString::to_string).collect();
    wanted.extend(Mode::ALL.iter().map(|mode| format!("mode {}", mode.number())));
    wanted.extend(EventType::ALL.iter().flat_map(|kind| [format!("event: {kind}"), format!("missed event: {kind}")]));
    wanted.extend(ERRORS.iter().flat_map(|(op, codes)| codes.split(' ').map(move |code| format!("{op}: {code}"))));
    wanted.extend(["unknown: Unimplemented", "resumed"].map(str::to_owned));
    wanted.retain(|name| !tally.seen.contains(name));
    assert!(wanted.is_empty(), "no sequence has reached {wanted:?}");
    for (exception, _) in Exception::LISTED {
        assert!(tally.excused.contains_key(exception), "the servers no longer differ in {exception:?}");
    }
}
