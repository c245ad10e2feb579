//! Runs clients of both APIs against three real members for hours, with faults for a tenth of the time. Each minute is
//! a separate run: its history is checked, and the memory, files, disk space and latencies are printed. The members
//! are scraped, send traces and save backups, as in production.
//!
//! `make soak HOURS=8` or `make soak MINUTES=5`. `QUORATE_SEED=7` repeats the schedule of a run.
//!
//! Invariants:
//! - The soak test itself keeps only the history of one minute, and one row for each minute.
//! - It fails after a violation, and if a member's resources grow without bound: see `Bound`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate::Client;
use quorate_tests::chaos::{Figures, Load, Plan, Recorder, Rng, percentile};
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::load::clear;
use quorate_tests::watchdog::Watchdog;
use quorate_tests::web::{self, Collector, Web};

/// The time for requests in each minute. The rest is for leases to end, and for checks.
const ASKING: Duration = Duration::from_secs(50);
/// The duration of each of the two faults of a minute.
const WRONG: Duration = Duration::from_secs(3);
/// A minute with its checks takes less, even on a slow machine.
const MINUTE_MAX: Duration = Duration::from_mins(10);
/// Growth is judged from this many rows.
const ROWS_MIN: usize = 9;
const BACKUPS_KEPT: usize = 2;
/// With the defaults, the caches, the log and the history would grow for many hours before they reach their limits.
const EARLY_LIMITS: [&str; 6] =
    ["--cache-bytes", "33554432", "--snapshot-log-bytes", "8388608", "--compact-age-s", "300"];
/// Written every second, so that the log has its full size after a quarter of an hour.
const BALLAST_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy)]
struct Use {
    memory_mib: u64,
    files: u64,
    disk_mib: u64,
}

/// A limit for a resource of a member. Caches and the log fill in the first third of a soak. After that the use goes up
/// and down with compactions and restarts. So the maximum of the last third may not be much higher than that of the
/// second third. A leak in each minute exceeds this limit in an hour or more.
#[derive(Debug, Clone, Copy)]
struct Bound {
    name: &'static str,
    of: fn(&Use) -> u64,
    /// In percent of the maximum of the second third.
    growth: u64,
    /// Added to that, for small numbers.
    slack: u64,
    ceiling: u64,
}

/// The ceilings are a few times the configured use: 32 MiB of caches, 72 MiB of tables in memory, a file for each
/// table, connection and thread, a log of 64 MiB and more, and a snapshot that keeps a copy of the state.
const BOUNDS: [Bound; 3] = [
    Bound { name: "memory, MiB", of: |used| used.memory_mib, growth: 125, slack: 32, ceiling: 1_024 },
    Bound { name: "open files", of: |used| used.files, growth: 125, slack: 32, ceiling: 1_024 },
    Bound { name: "disk, MiB", of: |used| used.disk_mib, growth: 125, slack: 32, ceiling: 4_096 },
];

#[tokio::main]
pub async fn run() {
    let minutes: usize = std::env::args().nth(2).map_or(60, |minutes| minutes.parse().expect("minutes, a number"));
    let rng = Rng::from_environment();
    let (collector, backups) = (Collector::start().await, tempfile::tempdir().unwrap());
    let backup_dir = backups.path().to_str().unwrap();
    let flags = ["--trace-url", &collector.url, "--trace-percent", "1", "--backup-dir", backup_dir];
    let keep = BACKUPS_KEPT.to_string();
    let flags = [&flags[..], &EARLY_LIMITS, &DEFAULT_ELECTIONS, &["--backup-interval-s", "30", "--backup-keep", &keep]]
        .concat();
    let mut cluster = Cluster::start_with(3, &flags).await;
    let client = cluster.client().await;
    let (scrapes, mut spans) = (Arc::new(AtomicU64::new(0)), 0);
    let ballast = tokio::spawn(write_ballast(client.clone()));
    for endpoint in cluster.endpoints() {
        tokio::spawn(scrape(Web::new(&endpoint), Arc::clone(&scrapes)));
    }
    println!(
        "{:>6} {:>8} {:>7} {:>8} {:>8} {:>8}   memory MiB / files / disk MiB of each member",
        "minute", "done", "unknown", "p50 ms", "p99 ms", "max ms"
    );
    let mut rows: Vec<Vec<Use>> = Vec::new();
    for minute in 1..=minutes {
        let began = Instant::now();
        let watchdog = Watchdog::begin(format!("minute {minute}"), MINUTE_MAX);
        let figures = one(minute, &rng, &mut cluster).await;
        clear(&client, "/soak/").await;
        let used: Vec<Use> = (0..3).map(|member| usage(&mut cluster, member)).collect();
        print(minute, &figures, &used);
        rows.push(used);
        spans += collector.take().iter().map(|message| web::spans(message).len()).sum::<usize>();
        drop(watchdog);
        if let Some(left) = Duration::from_mins(1).checked_sub(began.elapsed()) {
            tokio::time::sleep(left).await;
        }
    }
    ballast.abort();
    cluster.assert_same_digests().await;
    let wrong: Vec<String> = BOUNDS.iter().filter_map(|bound| judge(bound, &rows)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let (scrapes, files) = (scrapes.load(Ordering::Relaxed), std::fs::read_dir(backups.path()).unwrap().count());
    println!("{scrapes} scrapes, {spans} spans, {files} files of backups");
    // Each member may be writing one more file.
    assert!(scrapes > 0 && spans > 0 && (3..=3 * (BACKUPS_KEPT + 1)).contains(&files));
    println!("no guarantee was broken, and the use of resources is bounded");
}

/// Reads the metrics of a member every second. A member that is killed or paused misses some.
async fn scrape(member: Web, scrapes: Arc<AtomicU64>) {
    loop {
        if let Ok(reply) = member.send("GET /metrics", "").await
            && reply.rest().await.is_ok_and(|page| page.contains("quorate_has_leader"))
        {
            scrapes.fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn write_ballast(client: Client) {
    loop {
        // A fault may make it fail.
        let _ = client.put("/ballast", vec![0; BALLAST_BYTES]).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Runs the clients and faults of one minute, and checks the history.
async fn one(minute: usize, rng: &Rng, cluster: &mut Cluster) -> Figures {
    let prefix = format!("/soak/{minute}");
    let plan = Plan { endpoints: cluster.endpoints(), tls: None, user: None, prefix, patience: Duration::from_secs(3) };
    let load = Load::start(plan, Recorder::default(), &rng.named(minute)).await.expect("the cluster answers");
    let until = Instant::now() + ASKING;
    for pause in [false, true] {
        tokio::time::sleep(rng.between_ms(5_000, 15_000)).await;
        let leader = cluster.wait_for_leader().await;
        let victim = if rng.happens(600) { leader } else { rng.below(3) };
        let fault =
            load.recorder().fault(format!("{} of {victim}; {leader} leads", if pause { "pause" } else { "kill -9" }));
        if pause {
            cluster.process(victim).pause();
        } else {
            cluster.kill(victim);
        }
        tokio::time::sleep(WRONG).await;
        if pause {
            cluster.process(victim).resume();
        } else {
            cluster.run(victim);
        }
        cluster.wait_for_leader().await;
        load.recorder().over(fault);
    }
    tokio::time::sleep(until.saturating_duration_since(Instant::now())).await;
    let result = load.finish().await.expect("the healed cluster answers");
    let violations = result.violations();
    if !violations.is_empty() {
        let path = std::env::temp_dir().join(format!("quorate-soak-{}-{minute}.jsonl", std::process::id()));
        result.history.write(std::fs::File::create(&path).unwrap()).unwrap();
        println!("the history of minute {minute} is in {}", path.display());
    }
    assert!(
        violations.is_empty(),
        "minute {minute}: {}",
        violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    );
    Figures::of(&result.history)
}

fn usage(cluster: &mut Cluster, member: usize) -> Use {
    let disk = bytes_in(&cluster.places[member].data);
    let process = cluster.process(member);
    Use { memory_mib: process.resident_bytes() >> 20, files: process.open_files(), disk_mib: disk >> 20 }
}

fn bytes_in(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    // Files may disappear while they are counted.
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    });
    sizes.sum()
}

#[expect(clippy::cast_precision_loss, reason = "printed numbers need not be exact")]
fn print(minute: usize, figures: &Figures, used: &[Use]) {
    let ms = |per_mille| percentile(&figures.latencies, per_mille) as f64 / 1e3;
    let members: Vec<String> =
        used.iter().map(|used| format!("{:>4} /{:>4} /{:>5}", used.memory_mib, used.files, used.disk_mib)).collect();
    let (done, unknown) = (figures.done, figures.unknown);
    let (p50, p99, max) = (ms(500), ms(990), ms(1000));
    println!("{minute:>6} {done:>8} {unknown:>7} {p50:>8.1} {p99:>8.1} {max:>8.0}   {}", members.join("   "));
}

/// The reason why a resource exceeds its limit, if it does.
fn judge(bound: &Bound, rows: &[Vec<Use>]) -> Option<String> {
    for member in 0..3 {
        let values: Vec<u64> = rows.iter().map(|row| (bound.of)(&row[member])).collect();
        let most = |values: &[u64]| values.iter().max().copied().unwrap_or_default();
        if most(&values) > bound.ceiling {
            return Some(format!("{} of member {member}: {} is above {}", bound.name, most(&values), bound.ceiling));
        }
        let third = values.len() / 3;
        let (before, last) = (most(&values[third..2 * third]), most(&values[2 * third..]));
        let allowed = before * bound.growth / 100 + bound.slack;
        if values.len() >= ROWS_MIN && last > allowed {
            return Some(format!("{} of member {member} grew from {before} to {last}; {values:?}", bound.name));
        }
    }
    None
}
