//! Measures what rules add to the CPU time of a put, and how long `quorate readers` takes for many readers.
//!
//! `make trial NAME=bench-rules`, or `target/debug/examples/trial rules [earlier program]` after a build of the workspace.
//!
//! Invariants:
//! - Each setting has its own cluster of three. They take turns, and odd rounds reverse the order.
//! - Numbers are printed. Only correctness is asserted.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate::Client;
use quorate::rules::{Budget, Limits};
use quorate_proto::Revision;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, without_settings};
use quorate_tests::wait::until;

const ROUNDS: usize = 5;
const RULES: u32 = 1_000;
const KEYS: u32 = 10_000;
const CALLERS: u32 = 64;
const PUTS: u32 = 30_000;
const READERS: usize = 10_000;
/// The readers share these connections.
const CONNECTIONS: usize = 120;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Setting {
    /// Another program, without rules.
    Earlier(PathBuf),
    NoRules,
    /// No rule covers the written keys.
    Beside,
    /// Each key is below a rule with all quotas and budgets.
    Quotas,
    /// That rule also has a schema.
    Schema,
    /// That rule also keeps ten revisions.
    History,
}

/// A cluster with one setting, and the CPU time of a put in each round.
struct Subject {
    setting: Setting,
    cluster: Cluster,
    clients: Vec<Client>,
    times: Vec<Duration>,
}

#[tokio::main]
pub async fn run() {
    list_readers().await;
    let earlier = std::env::args_os().nth(2).map(|program| Setting::Earlier(program.into()));
    let with_rules = [Setting::Beside, Setting::Quotas, Setting::Schema, Setting::History];
    let mut subjects = Vec::new();
    for setting in earlier.into_iter().chain([Setting::NoRules]).chain(with_rules) {
        subjects.push(Subject::start(setting).await);
    }
    for round in 0..ROUNDS {
        let mut order: Vec<_> = subjects.iter_mut().collect();
        if !round.is_multiple_of(2) {
            order.reverse();
        }
        for subject in order {
            subject.measure().await;
        }
    }
    let base = subjects.iter().find(|subject| subject.setting == Setting::NoRules).expect("a cluster without rules");
    for Subject { setting, times, .. } in &subjects {
        let ratios: Vec<_> = times.iter().zip(&base.times).map(|(time, base)| time.div_duration_f64(*base)).collect();
        let whole = times.iter().sum::<Duration>().div_duration_f64(base.times.iter().sum());
        println!("{setting:?}: {times:.0?}; divided by NoRules: {ratios:.2?}, and {whole:.2} over all rounds");
    }
}

impl Subject {
    async fn start(setting: Setting) -> Self {
        let mut cluster = Cluster::prepare(3, &[]);
        if let Setting::Earlier(program) = &setting {
            cluster.places.iter_mut().for_each(|place| place.program.clone_from(program));
        }
        let cluster = cluster.started().await;
        let clients = clients(&cluster, 3).await;
        let has_rules = !matches!(setting, Setting::Earlier(_) | Setting::NoRules);
        let top = if setting == Setting::Beside { "others" } else { "teams" };
        for number in (0..RULES).filter(|_| has_rules) {
            clients[0].set_rule(format!("/{top}/{number}"), limits(&setting)).await.expect("a rule");
        }
        put(&clients, 2 * KEYS).await;
        if has_rules {
            let counted: u64 = clients[0].rules().await.expect("the rules").iter().map(|rule| rule.keys).sum();
            assert_eq!(counted, if setting == Setting::Beside { 0 } else { u64::from(KEYS) });
        }
        Self { setting, cluster, clients, times: Vec::new() }
    }

    async fn measure(&mut self) {
        let mut cpu = || (0..3).map(|member| self.cluster.process(member).cpu()).sum::<Duration>();
        let before = cpu();
        put(&self.clients, PUTS).await;
        let time = cpu().saturating_sub(before) / PUTS;
        println!("{:?}: {time:.0?}", self.setting);
        self.times.push(time);
    }
}

fn limits(setting: &Setting) -> Limits {
    let (amount, schema) = (1 << 30, r#"{"additionalProperties": {"type": "string", "pattern": "^v[0-9a-f]+$"}}"#);
    let budget = Some(Budget { amount, period_ms: 3_600_000 });
    Limits {
        keys: Some(amount),
        bytes: Some(amount),
        value_bytes: Some(amount),
        writes: budget,
        deletes: budget,
        keep: (*setting == Setting::History).then_some(10),
        schema: (*setting == Setting::Schema).then(|| schema.to_owned()),
        ..Limits::default()
    }
}

/// Writes all keys in a scattered order, with values of 256 bytes.
async fn put(clients: &[Client], puts: u32) {
    let callers = (0..CALLERS).zip(clients.iter().cycle().cloned()).map(|(caller, client)| {
        tokio::spawn(async move {
            for number in (caller..puts).step_by(CALLERS as usize) {
                let key = number % KEYS * 7_919 % KEYS;
                let value = format!("v{:0255x}", u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15));
                client.put(format!("/teams/{}/k{key}", key % RULES), value).await.expect("a put");
            }
        })
    });
    join_all(callers).await.into_iter().for_each(|ended| ended.expect("a caller"));
}

/// Each has one member.
async fn clients(cluster: &Cluster, count: usize) -> Vec<Client> {
    let connect = |endpoint| async { Client::connect([endpoint]).await.expect("a client") };
    join_all(cluster.endpoints().into_iter().cycle().take(count).map(connect)).await
}

async fn list_readers() {
    let cluster = Cluster::start(3).await;
    let clients = clients(&cluster, CONNECTIONS).await;
    let mut readers = Vec::new();
    for (number, client) in clients.iter().cycle().take(READERS).enumerate() {
        let reader = client.reader("/config").name(format!("orders-{number}")).start().expect("a reader");
        reader.report(Revision(1), None);
        readers.push((reader, client.watch("/config").subtree().start().await.expect("a watch")));
    }
    until("all readers", || async {
        let listed = clients[0].readers("/config").await.map_err(|error| error.to_string())?.readers.len();
        if listed == READERS { Ok(()) } else { Err(listed.to_string()) }
    })
    .await;
    let times: Vec<_> = (0..ROUNDS).map(|_| time_of_list(&binary(), &cluster.endpoints()[0])).collect();
    println!("quorate readers lists {READERS} readers in {times:.0?}");
}

fn time_of_list(program: &Path, endpoint: &str) -> Duration {
    let mut command = without_settings(Command::new(program));
    let began = Instant::now();
    let output = command.args(["--endpoints", endpoint, "readers", "/config"]).output().expect("run the command");
    let time = began.elapsed();
    assert_eq!(String::from_utf8_lossy(&output.stdout).matches("accepted").count(), READERS);
    time
}
