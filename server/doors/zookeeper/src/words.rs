//! The four-letter words, with which probes and monitoring tools ask a member for its state.
//!
//! Invariants:
//! - A word needs no login, so its answer has only counts and states, like `Admin.Status`: no key, no client and no path of a file.
//! - Each number is measured. A line of `ZooKeeper`'s that has no true value here is left out.

use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quorate_base::telemetry::requests::MethodKind;
use quorate_member::{
    Call, Connection, Freshness, KnownMethod, Login, Member, MemberStatus, Method, Needs, SharedDoor, Weight,
};
use quorate_proto::MemberId;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Code;

/// Clients take the level of the protocol from the first three numbers.
const VERSION: &str = concat!("3.9.5-quorate-", env!("CARGO_PKG_VERSION"));
/// Parsers need a date after the version. A build records none, so that it is reproducible.
const BUILT_ON: &str = "built on 01/01/1970 00:00 UTC";
/// `ZooKeeper` ends a session at most one tick after its timeout. A session's lease is this much longer than the timeout.
const TICK_MS: u64 = 1_000;
/// Tools look for this exact sentence.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";
/// These words of `ZooKeeper` name clients and paths, or change the server.
const WITHHELD: [&str; 11] = ["cons", "crst", "dirs", "dump", "gtmk", "hash", "srst", "stmk", "wchc", "wchp", "wchs"];
/// Counting ephemeral nodes reads them all. A count serves this many times as long as it took, so words cost little CPU.
const COUNT_LIFETIME: u32 = 20;

/// What the words tell about the door. The connections keep the counters up to date.
pub(crate) struct WordFacts {
    /// Open connections.
    pub connections: AtomicU64,
    /// Frames since the start.
    pub received: AtomicU64,
    pub sent: AtomicU64,
    /// Requests that have no reply yet.
    pub outstanding: AtomicU64,
    /// The watches of all open connections.
    pub watches: AtomicU64,
    latency: Latency,
    /// The last count of keys with a lease, and the time at which it is outdated.
    ephemerals: Mutex<Option<(u64, Instant)>>,
    port: u16,
    session_timeouts: RangeInclusive<Duration>,
    opened: Instant,
    method: KnownMethod,
}

/// The time from a request to its reply, in µs.
struct Latency {
    count: AtomicU64,
    sum_us: AtomicU64,
    min_us: AtomicU64,
    max_us: AtomicU64,
}

/// The state of a member that serves sessions.
struct Serving {
    status: MemberStatus,
    keys: u64,
    /// The members that have lately answered this leader.
    answering: Vec<MemberId>,
}

/// The text that answers a word. `None`: the connection closes without an answer.
pub(crate) async fn answer(word: &str, connection: &Connection, facts: &WordFacts) -> Option<String> {
    let call = connection.call(&facts.method, None, None).await.ok()?;
    let text = match word {
        "ruok" => Some("imok".to_owned()),
        "isro" => Some(Serving::of(&call).await.map_or("null", |_| "rw").to_owned()),
        "envi" => Some(format!("Environment:\nzookeeper.version={VERSION}, {BUILT_ON}\n")),
        "srvr" | "stat" | "mntr" | "conf" => Some(match (Serving::of(&call).await, word) {
            (None, _) => NOT_SERVING.to_owned(),
            (Some(serving), "mntr") => facts.monitored(&serving, facts.count_ephemerals(&call).await),
            (Some(serving), "conf") => facts.configuration(&serving),
            (Some(serving), "stat") => facts.summary(&serving, "Clients:\n\n"),
            (Some(serving), _) => facts.summary(&serving, ""),
        }),
        _ if WITHHELD.contains(&word) => Some(format!("{word} is not executed because it is not in the whitelist.\n")),
        _ => None,
    };
    call.end(if text.is_some() { Code::Ok } else { Code::Unimplemented }, "");
    text
}

impl WordFacts {
    pub(crate) fn new(member: &Member, port: u16, session_timeouts: RangeInclusive<Duration>) -> Self {
        let method = Method { kind: Some(MethodKind::Unary), login: Login::Ignored, ..Method::new("/zookeeper/word") };
        let [connections, received, sent, outstanding, watches, count, sum_us, max_us] = Default::default();
        let latency = Latency { count, sum_us, min_us: AtomicU64::new(u64::MAX), max_us };
        let (opened, method, ephemerals) = (Instant::now(), member.register(method), Mutex::default());
        Self {
            connections,
            received,
            sent,
            outstanding,
            watches,
            latency,
            ephemerals,
            port,
            session_timeouts,
            opened,
            method,
        }
    }

    /// Records that this many requests got their replies, each after this time.
    pub(crate) fn answered(&self, requests: u64, took: Duration) {
        let (latency, took_us) = (&self.latency, u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
        latency.count.fetch_add(requests, Relaxed);
        latency.sum_us.fetch_add(took_us.saturating_mul(requests), Relaxed);
        // All threads share the extremes, which seldom change. A read is cheaper than a write.
        if took_us < latency.min_us.load(Relaxed) {
            latency.min_us.fetch_min(took_us, Relaxed);
        }
        if took_us > latency.max_us.load(Relaxed) {
            latency.max_us.fetch_max(took_us, Relaxed);
        }
    }

    /// `None`: the store cannot be read.
    async fn count_ephemerals(&self, call: &Call) -> Option<u64> {
        // The lock is held during the count, so that concurrent words share it.
        let mut last = self.ephemerals.lock().await;
        let began = Instant::now();
        if let Some((count, _)) = last.filter(|(_, outdated)| began < *outdated) {
            return Some(count);
        }
        let read = call.read(Freshness::LOCAL, Needs::Nothing, Weight::Heavy, |view| {
            let mut count = 0;
            view.leased_keys(|_, _| {
                count += 1;
                Ok(())
            })?;
            Ok(count)
        });
        let count = read.await.ok()?;
        *last = Some((count, began + began.elapsed() * COUNT_LIFETIME));
        Some(count)
    }

    fn summary(&self, serving: &Serving, clients: &str) -> String {
        let rows = [
            ("Latency min/avg/max", self.latency.in_ms().join("/")),
            ("Received", shown(&self.received)),
            ("Sent", shown(&self.sent)),
            ("Connections", shown(&self.connections)),
            ("Outstanding", shown(&self.outstanding)),
            ("Zxid", format!("{:#x}", serving.status.revision.get())),
            ("Mode", serving.mode().to_owned()),
            ("Node count", serving.keys.to_string()),
        ];
        format!("Zookeeper version: {VERSION}, {BUILT_ON}\n{clients}{}", lines(&rows, ": "))
    }

    fn monitored(&self, serving: &Serving, ephemerals: Option<u64>) -> String {
        let [min, average, max] = self.latency.in_ms();
        let mut rows = vec![
            ("zk_version", format!("{VERSION}, {BUILT_ON}")),
            ("zk_server_state", serving.mode().to_owned()),
            ("zk_avg_latency", average),
            ("zk_max_latency", max),
            ("zk_min_latency", min),
            ("zk_packets_received", shown(&self.received)),
            ("zk_packets_sent", shown(&self.sent)),
            ("zk_num_alive_connections", shown(&self.connections)),
            ("zk_outstanding_requests", shown(&self.outstanding)),
            ("zk_znode_count", serving.keys.to_string()),
            ("zk_watch_count", shown(&self.watches)),
            ("zk_quorum_size", serving.status.voters().to_string()),
            ("zk_uptime", self.opened.elapsed().as_millis().to_string()),
        ];
        rows.extend(ephemerals.map(|count| ("zk_ephemerals_count", count.to_string())));
        if serving.mode() == "leader" {
            let answering = serving.status.members.iter().filter(|member| serving.answering.contains(&member.id));
            let (observers, followers): (Vec<_>, Vec<_>) = answering.partition(|member| member.learner);
            // ZooKeeper 3.6 has renamed `zk_followers` to `zk_learners`. Tools read either.
            rows.extend(["zk_learners", "zk_followers"].map(|name| (name, serving.answering.len().to_string())));
            rows.push(("zk_synced_followers", followers.len().to_string()));
            rows.push(("zk_synced_observers", observers.len().to_string()));
        }
        lines(&rows, "\t")
    }

    fn configuration(&self, serving: &Serving) -> String {
        let rows = [
            ("clientPort", self.port.to_string()),
            ("tickTime", TICK_MS.to_string()),
            ("minSessionTimeout", self.session_timeouts.start().as_millis().to_string()),
            ("maxSessionTimeout", self.session_timeouts.end().as_millis().to_string()),
            // Tools read it as Java's signed long.
            ("serverId", serving.status.identity.member_id.get().cast_signed().to_string()),
        ];
        lines(&rows, "=")
    }
}

impl Latency {
    /// The minimum, the average and the maximum. Only the average has a fraction, as parsers expect.
    fn in_ms(&self) -> [String; 3] {
        let max_us = self.max_us.load(Relaxed);
        let average_us = self.sum_us.load(Relaxed).checked_div(self.count.load(Relaxed)).unwrap_or(0);
        let average = format!("{}.{:03}", average_us / 1_000, average_us % 1_000);
        [(self.min_us.load(Relaxed).min(max_us) / 1_000).to_string(), average, max_us.div_ceil(1_000).to_string()]
    }
}

impl Serving {
    /// `None`: the member has no quorum or another root.
    async fn of(call: &Call) -> Option<Self> {
        let read = call.read(Freshness::LOCAL, Needs::Nothing, Weight::Light, |view| Ok(view.counts()));
        let counts = read.await.ok()?;
        let member = call.member();
        let is_serving = member.has_leader() && member.shared_settings().difference(SharedDoor::ZooKeeper).is_none();
        is_serving.then(|| Self { status: member.status(), keys: counts.keys, answering: member.answering_followers() })
    }

    fn mode(&self) -> &'static str {
        match &self.status {
            status if status.members.len() == 1 => "standalone",
            status if status.leader == Some(status.identity.member_id) => "leader",
            status if status.is_voter() => "follower",
            _ => "observer",
        }
    }
}

fn shown(counter: &AtomicU64) -> String {
    counter.load(Relaxed).to_string()
}

fn lines(rows: &[(&str, String)], between: &str) -> String {
    rows.iter().fold(String::new(), |mut text, (name, value)| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name}{between}{value}");
        text
    })
}
