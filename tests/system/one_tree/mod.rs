//! Fills one tree through all doors, runs random sequences of tools on it, and checks the promises after each step.
//!
//! `QUORATE_SEED=7` repeats one sequence, and `make trial NAME=one-tree SEEDS=1000` runs more of them.

mod checks;
mod clients;
mod moves;
mod steps;
mod tools;
mod view;

use std::collections::BTreeSet;

use quorate_tests::cluster::Cluster;
use quorate_zookeeper_wire::{ANY_VERSION, Acl, Create, Mode, Request, permission};

use self::clients::Clients;
use self::steps::{KINDS, Kind, OUTSIDE, Place, Step, TOOLS, Tool};
use self::tools::Run;
use crate::sequences::{seeds, shorten};
use crate::support::{command, json};

const SEEDS: u64 = 8;
const FAILURES_MAX: usize = 5;
/// A cluster serves this many sequences. Its history makes each snapshot larger.
const SEEDS_OF_A_CLUSTER: usize = 25;

/// The steps up to the first that broke a promise.
#[derive(Debug)]
struct Broken {
    steps: Vec<Step>,
    promises: Vec<String>,
}

fn prepare() -> Cluster {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.places[0].open_zookeeper_port();
    cluster.places[0].open_consul_port();
    cluster.places[0].open_eureka_port();
    cluster
}

/// A cluster that plays etcd, ZooKeeper and Consul for the imports. Most of its names are in the tree too.
async fn start_source() -> Cluster {
    let source = prepare().started().await;
    let client = source.client().await;
    for key in ["/Plain", "/Secret", "/Queue/item-0000000007", "/imported/key"] {
        client.put(key, "imported").await.unwrap();
    }
    source
}

async fn run(cluster: &Cluster, source: &Cluster, steps: &[Step]) -> Result<(), Broken> {
    let mut run = Run::begin(cluster, source).await;
    let mut result = Ok(());
    for (at, step) in steps.iter().enumerate() {
        let promises = run.step(step).await;
        if !promises.is_empty() {
            result = Err(Broken { steps: steps[..=at].to_vec(), promises });
            break;
        }
    }
    run.clients.end().await;
    result
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn random_tools_respect_what_the_doors_have_stored() {
    quorate_tests::turn::half();
    let (source, seeds) = (start_source().await, seeds(SEEDS, SEEDS));
    let mut failures = Vec::new();
    for some in seeds.collect::<Vec<_>>().chunks(SEEDS_OF_A_CLUSTER) {
        let cluster = prepare().started().await;
        for seed in some {
            let Err(broken) = run(&cluster, &source, &steps::sequence(*seed)).await else { continue };
            let short =
                shorten(broken, |broken| &broken.steps, async |steps| run(&cluster, &source, steps).await).await;
            let steps: Vec<String> = short.steps.iter().map(|step| format!("{step:?}")).collect();
            failures.push(format!(
                "QUORATE_SEED={seed}, shortened:\n{}\n{}",
                steps.join("\n"),
                short.promises.join("\n")
            ));
            assert!(failures.len() < FAILURES_MAX, "{}", failures.join("\n\n"));
        }
        println!("{} failures after the seeds {some:?}", failures.len());
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// Short sequences for the faults of release 0.3.0, each with the promise that it broke there.
fn known_faults() -> Vec<(Vec<Step>, &'static str)> {
    let step = |tool, place| Step { tool, place, other: 1, back: 0, is_undone: false };
    let undone = |kind| vec![Step { is_undone: true, ..step(Tool::Remove, Place::Thing(0, kind)) }];
    let check = step(Tool::Traffic, Place::Thing(0, Kind::ConsulInstance));
    vec![
        (undone(Kind::Secret), "secrets"),
        (undone(Kind::Flagged), "undo"),
        (undone(Kind::Queue), "queues"),
        (
            vec![step(Tool::Remove, Place::Thing(0, Kind::Secret)), step(Tool::RestoreSnapshot, Place::Area(0))],
            "secrets",
        ),
        (vec![step(Tool::Prune, Place::Area(0))], "holders"),
        (vec![check, step(Tool::Revert, Place::Service)], "health"),
        (vec![step(Tool::Copy, Place::Area(0))], "blockers"),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_known_faults_are_gone() {
    let cluster = prepare().started().await;
    for (steps, promise) in known_faults() {
        run(&cluster, &cluster, &steps).await.expect(promise);
    }
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_model_finds_a_planted_bug() {
    let step = |tool| Step { tool, place: Place::Thing(0, Kind::Job), other: 0, back: 1, is_undone: false };
    let steps = [step(Tool::Traffic), step(Tool::Revert)];
    for flaw in [None, Some("ForgetsJobs")] {
        let mut cluster = prepare();
        cluster.places[0].flaw = flaw;
        let cluster = cluster.started().await;
        let broken = run(&cluster, &cluster, &steps).await.err().map_or(Vec::new(), |broken| broken.promises);
        assert_eq!(broken.iter().any(|text| text.starts_with("slots")), flaw.is_some(), "{flaw:?}: {broken:?}");
    }
}

/// The usual seeds meet each kind with only a few tools.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_respect_hosts_and_the_instances_of_eureka() {
    let cluster = prepare().started().await;
    let keeping = [Tool::Revert, Tool::Import, Tool::Copy, Tool::Edit, Tool::ConsoleSave];
    let taking = [Tool::Move, Tool::Traffic, Tool::Remove, Tool::ConsoleRestore, Tool::Traffic, Tool::ConsoleDelete];
    for kind in [Kind::Host, Kind::HostedInstance, Kind::EurekaInstance] {
        let step =
            |tool| Step { tool, place: Place::Thing(0, kind), other: 0, back: 0, is_undone: tool == Tool::Remove };
        let steps: Vec<Step> = [Tool::Traffic].into_iter().chain(keeping).chain(taking).map(step).collect();
        run(&cluster, &cluster, &steps).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn each_tool_spares_each_kind_of_key_in_use() {
    use Kind::{ConsulLock, DelayedLock, Election, Ephemeral, Instance, Job, Leased, Lock, NodeLock, RunningJob};
    quorate_tests::turn::half();
    let (source, mut failures) = (start_source().await, Vec::new());
    for kind in [Leased, Lock, DelayedLock, Election, Job, RunningJob, Ephemeral, NodeLock, ConsulLock, Instance] {
        let cluster = prepare().started().await;
        for tool in TOOLS {
            // The traffic makes the first state an old one. With `back` at 1, no tool gets a flag.
            let step = |tool| Step { tool, place: Place::Thing(0, kind), other: 0, back: 1, is_undone: false };
            let broken = run(&cluster, &source, &[step(Tool::Traffic), step(*tool)]).await.err();
            failures.extend(broken.map(|broken| format!("{tool:?} on {kind:?}: {:?}", broken.promises)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_of_seals_respects_each_kind_of_key() {
    let cluster = prepare().started().await;
    // Without `--include-leased`, and with it.
    let steps =
        [1, 0].map(|back| Step { tool: Tool::SealRotate, place: Place::Area(0), other: 0, back, is_undone: true });
    run(&cluster, &cluster, &steps).await.unwrap();
}

#[tokio::test]
async fn no_tool_undoes_a_later_acl_in_silence_or_keeps_an_ephemeral_key_alive() {
    let cluster = prepare().started().await;
    let mut clients = Clients::connect(&cluster).await;
    let session = clients.consul.ok("PUT /v1/session/create", r#"{"Behavior": "delete"}"#).await;
    clients.consul.ok(&format!("PUT /v1/kv/w/alive?acquire={}", session["ID"].as_str().unwrap()), "").await;
    let before = clients.native.put("/w/late", "1").await.unwrap().header.revision.to_string();
    clients.create(Create::new("/here", None, Mode::Ephemeral)).await;
    let acl = vec![Acl::new(permission::ALL, "auth", "")];
    let protect = Request::SetAcl { path: "/w/late".to_owned(), acl, aversion: ANY_VERSION };
    clients.owner.call(&protect).await.unwrap().result.unwrap();

    let file = cluster.dir().join("w.json").display().to_string();
    assert_eq!(json(&cluster, &["export", "/w", "--to", &file])["keys"], 1);
    assert_eq!(json(&cluster, &["cp", "/w", "/copy"])["copied"], 1);
    for refused in [&["cp", "/w", "/here/w"][..], &["import", "file", &file, "--to", "/here", "--yes"]] {
        assert_eq!(crate::support::run(&cluster, refused).0, 4, "{refused:?}");
    }
    json(&cluster, &["rm", "-r", "/w", "--force"]);
    let revert = ["revert", "-r", "/w", "--revision", &before, "--yes", "--widen-access"];
    assert_eq!(json(&cluster, &revert[..6])["added"], 0);
    let reverted = json(&cluster, &revert);
    assert_eq!(reverted["acl_replaced"][0], "/w/late");
    assert_eq!(reverted["left_out"][0]["key"], "/w/alive");
}

#[tokio::test]
async fn no_command_and_no_kind_of_key_stays_outside() {
    let cluster = prepare().started().await;
    let pages = cluster.dir().join("pages");
    assert!(command().arg("manual").arg(&pages).output().unwrap().status.success());
    let known: Vec<&str> =
        TOOLS.iter().map(|tool| tool.command()).chain(OUTSIDE.iter().flat_map(|names| names.split(' '))).collect();
    for page in std::fs::read_dir(pages).unwrap() {
        let page = page.unwrap().file_name().into_string().unwrap();
        let Some(name) = page.trim_end_matches(".1").strip_prefix("quorate-") else { continue };
        let has = |known: &&str| {
            *known == name || known.strip_suffix('*').is_some_and(|group| name.split('-').next() == Some(group))
        };
        assert!(known.iter().any(has), "make `quorate {name}` a Tool, or add it to OUTSIDE");
    }
    let used: Vec<Tool> = (0..SEEDS).flat_map(steps::sequence).map(|step| step.tool).collect();
    assert!(TOOLS.iter().all(|tool| used.contains(tool)), "the usual seeds use each tool");

    let mut clients = Clients::connect(&cluster).await;
    for kind in KINDS {
        clients.make(0, *kind).await;
    }
    assert_eq!(clients.modes, (0..32).filter(|mode| Mode::from_number(*mode).is_some()).collect(), "add a Kind");
    let keys = clients.native.prefix("").inspect().await.unwrap().keys;
    let owners: BTreeSet<i32> = keys.iter().filter_map(|key| Some(key.owner.as_ref()?.kind as i32)).collect();
    assert_eq!(
        owners,
        (1..32).filter(|kind| quorate_proto::v1::key_owner::Kind::try_from(*kind).is_ok()).collect(),
        "add a Kind"
    );
}
