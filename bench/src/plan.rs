//! All numbers that define the measurements: sizes, counts, times and the seed.
//!
//! Invariants:
//! - The numbers are the same for both systems and all clients.
//! - `QUICK` has shorter windows, fewer rounds, and fewer revisions, leases, keys, nodes, instances and agents than
//!   `FULL`. Its agents repair more often, and its deltas still have the first registrations. Nothing else differs.

use std::time::Duration;

/// The seed of all random choices.
pub const SEED: u64 = 0x0071_75d0_7a7e;
pub const MEMBERS: usize = 3;
/// Connections of each client to each member.
pub const CONNECTIONS_PER_MEMBER: usize = 2;
pub const VALUE_BYTES: usize = 256;
/// Keys that exist before the first measurement. Puts and gets use only these.
pub const KEYS: u64 = 10_000;
/// The next keys by number. They are never overwritten, so they have no history.
pub const UNTOUCHED_KEYS: u64 = 10_000;
/// The sizes of the subtrees that the libraries keep in a cache.
pub const CACHED_KEYS: [u64; 2] = [10, 10_000];
/// Keys in one range.
pub const RANGE_KEYS: u64 = 100;
/// The next keys by number, which one work lists in pages. They are written when that work begins.
pub const LISTED_KEYS: u64 = 100_000;
/// Keys in one page. Kubernetes uses the same size.
pub const PAGE_KEYS: u64 = 500;
pub const LISTING_CALLERS: usize = 16;
/// Puts per 100 operations of the mixed work.
pub const MIXED_PUTS: u32 = 10;
/// Watches in each work with watches.
pub const WATCHERS: usize = 1_000;
/// Keys in the watched directory, which all change at the same time.
pub const WATCHED_KEYS: usize = 16;
/// The time to live of most leases. None of them ends during a measurement.
pub const LEASE_TTL: Duration = Duration::from_hours(4);
/// Instances of each service that callers resolve or wait for, and of each host in a fleet.
pub const INSTANCES: usize = 10;
/// Callers that grant and renew leases in the works with many leases.
pub const LEASE_CALLERS: usize = 256;
/// Callers that write while many leases end.
pub const EXPIRY_CALLERS: usize = 16;
/// The round trip between members in the distant works, as between regions. Clients stay close to all members.
pub const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(30);
/// Writers during the failover work.
pub const FAILOVER_WRITERS: usize = 6;
/// A writer waits at most this long for an answer before it tries the next member.
pub const FAILOVER_ATTEMPT: Duration = Duration::from_millis(100);
/// The pause of a writer after a refusal.
pub const FAILOVER_PAUSE: Duration = Duration::from_millis(5);
/// A writer avoids a connection without an answer for this time. Each further writer adds one [`FAILOVER_ATTEMPT`].
pub const FAILOVER_AVOIDANCE: Duration = Duration::from_secs(1);
/// Writes flow for this time before the kill.
pub const FAILOVER_MARGIN: Duration = Duration::from_secs(1);
/// The shortest window after the kill. It lasts until writes flow again.
pub const FAILOVER_WINDOW: Duration = Duration::from_secs(3);
/// Callers that write history before it is compacted.
pub const HISTORY_CALLERS: usize = 512;
/// Callers that read while history is compacted.
pub const COMPACTION_CALLERS: usize = 64;
/// Callers of the steady work.
pub const STEADY_CALLERS: usize = 512;
/// The same on Consul's API, where no work has more callers.
pub const STEADY_CONSUL_CALLERS: usize = 64;
/// Windows of the steady work from one compaction of history to the next: a minute in a full run.
pub const STEADY_COMPACTION_WINDOWS: u32 = 6;
/// Consecutive windows of the steady work whose rate is compared with that of the first ones: half a minute in a full run.
pub const STEADY_STRETCH_WINDOWS: usize = 3;
/// ZooKeeper sessions that the callers of the mixed work share.
pub const MIXED_SESSIONS: usize = 4;
/// The fill work ends with this multiple of the keys of its first part.
pub const FILL_GROWTH: u64 = 10;
/// Keys in each transaction that fills a store.
pub const FILL_TXN_KEYS: u64 = 100;
/// Callers that fill a store at the same time.
pub const FILL_CALLERS: usize = 32;
/// The time limit of each call, and of steps that are not measured, such as the start of a cluster.
pub const PATIENCE: Duration = Duration::from_mins(2);
/// Without load, members may be busy for at most this time, with the compaction of their stores.
pub const SETTLING_PATIENCE: Duration = Duration::from_mins(5);
/// The pause between two checks of a state.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// By default, etcd refuses writes when its store has 2 GiB. All its other settings keep their defaults.
pub const PEER_QUOTA_BYTES: u64 = 8 << 30;
/// The largest heap of a ZooKeeper member, as `zkServer.sh` sets it by default. A million nodes fit.
pub const ZOOKEEPER_HEAP_MIB: u64 = 1_000;
/// The timeout of each ZooKeeper session. No session ends while it waits for the round of the other system.
pub const SESSION_TIMEOUT_MS: i32 = 30_000;
/// Sessions that connect at the same time. ZooKeeper's listen queue has room for 50.
pub const SESSIONS_OPENING: usize = 48;
/// The largest heap of a Eureka server. By default, the JVM could fill a quarter of the machine with garbage.
pub const EUREKA_HEAP_MIB: u64 = 512;
/// The instances of Eureka's API are spread evenly over this number of applications.
pub const EUREKA_APPLICATIONS: usize = 500;
/// The time between two changes while lists are fetched.
pub const EUREKA_CHANGE_PAUSE: Duration = Duration::from_secs(1);
/// The time between two registrations of the visibility work. Those of a full run cover the 30 s of Eureka's cache.
pub const VISIBILITY_PAUSE: Duration = Duration::from_millis(300);
/// Hosts with equal service files.
pub const FLEET_GROUP: usize = 100;
/// All members are down for this time. It is longer than the lease of an agent, so each agent has to join again.
pub const FLEET_OUTAGE: Duration = Duration::from_secs(20);
/// Keys of the works that count instructions.
pub const COST_KEYS: u64 = 128;
/// A count may be this multiple of its recorded value.
pub const COST_TOLERANCE: f64 = 1.1;

/// The numbers that differ between a full and a quick run.
#[derive(Debug, Clone, Copy, serde::Serialize)]
pub struct Plan {
    /// Rounds of each work.
    pub rounds: usize,
    /// Before the first measurement, all [`KEYS`] are overwritten this many times, with 3 MiB each time. So the clusters are
    /// like ones in use. After 30 MiB, Quorate reuses its log files, while etcd always creates new ones.
    pub run_in: usize,
    /// Time of load before each measured window.
    pub warm_up: Duration,
    pub measured: Duration,
    /// Rounds of the compaction work.
    pub compactions: usize,
    /// Revisions in each compaction.
    pub compacted_revisions: u64,
    /// The window, which begins with the request to compact.
    pub compacting: Duration,
    /// Leases in the works with many leases.
    pub leases: usize,
    /// Their time to live, which must be enough to grant or to renew all of them.
    pub lease_ttl: Duration,
    /// The window, which begins when the first of them ends.
    pub expiring: Duration,
    /// Leaders killed in the failover work.
    pub kills: usize,
    /// Keys in the store of the restart work.
    pub restart_keys: u64,
    pub restarts: usize,
    /// Before its first measurement, a JVM runs writes and reads this many times, so that it compiles them.
    /// Quorate runs them once.
    pub jvm_passes: usize,
    /// Nodes that each system creates before creates are measured. A JVM fully compiles a method after 15 000 calls.
    pub warm_up_creates: usize,
    /// Nodes in the tree when the memory of ZooKeeper and Quorate is compared.
    pub nodes: u64,
    /// Services in the comparison with Consul. Each has [`INSTANCES`] instances, and as many waiting queries.
    pub services: usize,
    /// Runs of the steady work for each system.
    pub steady_runs: usize,
    /// Windows of the steady work, which follow each other without a pause.
    pub steady_windows: u32,
    pub steady_window: Duration,
    /// Keys in the first part of the fill work.
    pub fill_keys: u64,
    pub eureka_instances: usize,
    /// The age of the first registrations when deltas are measured. Eureka drops a change after 180 to 210 s.
    pub delta_age: Duration,
    /// Instances in a delta, and single changes whose delay is measured.
    pub changes: usize,
    /// Simulated agents in the fleet work.
    pub agents: usize,
    /// The mean time between two repairs of such an agent.
    pub repair_interval: Duration,
    /// The measured time of the idle fleet. The default is the longest time between two repairs of an agent.
    pub idle_window: Duration,
}

impl Plan {
    /// Sets the number of rounds. Compactions, kills, restarts and steady runs take long, so their numbers only fall.
    pub fn with_rounds(self, rounds: usize) -> Self {
        let [compactions, kills, restarts] = [self.compactions, self.kills, self.restarts].map(|own| own.min(rounds));
        Self { rounds, compactions, kills, restarts, steady_runs: self.steady_runs.min(rounds), ..self }
    }

    /// Sets the length of a steady run, rounded up to whole windows.
    pub fn with_steady_seconds(self, seconds: u16) -> Self {
        let windows = Duration::from_secs(seconds.into()).as_millis().div_ceil(self.steady_window.as_millis());
        Self { steady_windows: u32::try_from(windows).unwrap_or(u32::MAX), ..self }
    }
}

/// `make bench`.
pub const FULL: Plan = Plan {
    rounds: 5,
    run_in: 20,
    warm_up: Duration::from_millis(500),
    measured: Duration::from_secs(2),
    compactions: 2,
    compacted_revisions: 500_000,
    compacting: Duration::from_secs(4),
    leases: 100_000,
    lease_ttl: Duration::from_mins(2),
    expiring: Duration::from_secs(15),
    kills: 5,
    restart_keys: 2_000_000,
    restarts: 3,
    jvm_passes: 5,
    warm_up_creates: 100_000,
    nodes: 1_000_000,
    services: 500,
    steady_runs: 2,
    steady_windows: 30,
    steady_window: Duration::from_secs(10),
    fill_keys: 1_000_000,
    eureka_instances: 10_000,
    delta_age: Duration::from_secs(215),
    changes: 100,
    agents: 5_000,
    repair_interval: Duration::from_mins(5),
    idle_window: Duration::from_secs(375),
};

/// `make bench QUICK=1`.
pub const QUICK: Plan = Plan {
    rounds: 2,
    run_in: 0,
    warm_up: Duration::from_millis(100),
    measured: Duration::from_millis(400),
    compactions: 1,
    compacted_revisions: 20_000,
    compacting: Duration::from_secs(2),
    leases: 3_000,
    lease_ttl: Duration::from_secs(7),
    expiring: Duration::from_secs(3),
    kills: 1,
    restart_keys: 50_000,
    restarts: 1,
    jvm_passes: 1,
    warm_up_creates: 1_000,
    nodes: 20_000,
    services: 50,
    steady_runs: 1,
    steady_windows: 9,
    steady_window: Duration::from_millis(400),
    fill_keys: 10_000,
    eureka_instances: 200,
    delta_age: Duration::ZERO,
    changes: 10,
    agents: 20,
    repair_interval: Duration::from_secs(5),
    idle_window: Duration::from_millis(6_250),
};
