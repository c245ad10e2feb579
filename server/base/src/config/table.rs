//! The table of settings. Help texts, the file, the environment and the parser use it.
//!
//! Invariants:
//! - Every default is accepted by the parser and within its limits.

/// One setting.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// The name as a flag and in the file. The environment variable has capital letters and begins with `QUORATE_`.
    pub name: &'static str,
    /// Stands for the value in help texts. It names the unit.
    pub value: &'static str,
    /// The default as text. Empty if there is none.
    pub default: &'static str,
    /// The smallest and largest value, in the unit of `value`.
    pub bounds: Option<(u64, u64)>,
    /// One sentence about the setting, and when to change it.
    pub about: &'static str,
}

impl Setting {
    /// Whether the flag without a value means `on`.
    pub fn is_switch(&self) -> bool {
        self.value == "MODE" && self.default == "off"
    }

    /// Whether an empty value has a meaning: no address, or no network.
    pub(super) fn may_be_empty(&self) -> bool {
        self.default.is_empty() || self.name == "check-networks"
    }
}

/// The settings that a reload changes. All others need a restart.
pub const RELOADABLE: &[&str] = &[
    "quota-bytes",
    "history-age-min-s",
    "backup-dir",
    "backup-url",
    "backup-credentials",
    "backup-recipients",
    "backup-interval-s",
    "backup-keep",
    "log",
    "slow-request-ms",
    "trace-url",
    "trace-percent",
];

/// `QUORATE_*` variables of the client commands, of the libraries and of `serve` itself.
pub const NOT_SETTINGS: &[&str] = &[
    "endpoints",
    "test-endpoints",
    "at",
    "ca",
    "cert",
    "key",
    "server-name",
    "user",
    "password",
    "password-file",
    "token",
    "token-file",
    "identity-file",
    "cache-dir",
    "reader",
    "program",
    "bin",
    "timeout",
    "output",
    "config",
    "force-member",
    "accept-loss",
    "replace",
    "color",
];

const fn text(name: &'static str, value: &'static str, default: &'static str, about: &'static str) -> Setting {
    Setting { name, value, default, bounds: None, about }
}

const fn number(
    name: &'static str,
    value: &'static str,
    default: &'static str,
    bounds: (u64, u64),
    about: &'static str,
) -> Setting {
    Setting { name, value, default, bounds: Some(bounds), about }
}

/// All settings, in the order of the help text.
pub const SETTINGS: &[Setting] = &[
    text("name", "NAME", "quorate", "Name of this member, unique in its cluster."),
    text("data-dir", "DIR", "quorate-data", "Where this member keeps its log and state. One process at a time."),
    text("listen", "HOST:PORT", "127.0.0.1:2379", "Where clients are served."),
    text(
        "advertise",
        "HOST:PORT",
        "",
        "The address that this member announces to clients. Change it when they cannot reach `listen` by its own name.",
    ),
    text("peer-listen", "HOST:PORT", "127.0.0.1:2380", "Where other members are served."),
    text(
        "peer-advertise",
        "HOST:PORT",
        "",
        "The address that this member announces to other members. Change it when they cannot reach `peer-listen` by its own name.",
    ),
    text(
        "cluster",
        "NAME=HOST:PORT,...",
        "",
        "All members of a new cluster with their peer addresses, this one among them. Read only while the data directory is empty.",
    ),
    text(
        "cluster-state",
        "STATE",
        "new",
        "new: empty members may begin a cluster; existing: an empty member only joins the running members of `cluster`. With existing, members that have all lost their disks wait for a restore.",
    ),
    text(
        "found-with",
        "MEMBERS",
        "all",
        "all: a new cluster begins once all members of `cluster` have answered that they are empty; majority: most of them are enough. Set majority for one first start, if the missing members have never had data.",
    ),
    text(
        "found-before",
        "TIME",
        "",
        "An empty member that starts before this time may begin a cluster, although cluster-state is existing, unless backup-url has backups. Set it, as in 2027-01-31T12:00:00Z, if nothing changes the settings after the first start.",
    ),
    text(
        "revision-above",
        "REVISION",
        "",
        "A new, restored or forced cluster begins above this revision, and at least at a revision from the clock. Give it to all members of a cluster that replaces etcd, ZooKeeper or Consul; 0 is usually enough.",
    ),
    text(
        "join",
        "HOST:PORT",
        "",
        "Client address of a member of the cluster to join. Read only while the data directory is empty.",
    ),
    text(
        "observer",
        "MODE",
        "off",
        "on, or the flag alone: this member joins as an observer, which serves clients and never votes. Needs `join`. Only `quorate member promote` ends the role.",
    ),
    text(
        "upgrade",
        "MODE",
        "",
        "manual: a new state version waits for `quorate upgrade finish`, and the older release can come back until then; auto: it rises once all members know it. The default is manual.",
    ),
    text(
        "state-version-max",
        "VERSION",
        "",
        "The state version stays at this one or below, even in a new cluster or at `quorate upgrade finish`; empty: no limit. Set it while members of the previous release must be able to join.",
    ),
    number(
        "heartbeat-ms",
        "MS",
        "75",
        (10, 5_000),
        "How often the leader sends heartbeats. Raise it only with the election timeouts.",
    ),
    number(
        "election-min-ms",
        "MS",
        "250",
        (30, 50_000),
        "A follower waits at least this long for the leader; at least twice the heartbeat. Raise it when a busy network causes elections, or when members are more than half of it apart.",
    ),
    number(
        "election-max-ms",
        "MS",
        "500",
        (60, 100_000),
        "A follower waits at most this long; at least 1.2 times the minimum.",
    ),
    number(
        "value-bytes-max",
        "BYTES",
        "1572864",
        (1_024, 16_777_216),
        "Longest value. Raise it with care: a value travels to every member and watcher.",
    ),
    number("txn-ops-max", "COUNT", "128", (1, 10_000), "Most operations in a transaction, including nested ones."),
    number("request-bytes-max", "BYTES", "16777216", (65_536, 67_108_864), "Largest request message."),
    number(
        "watch-progress-s",
        "SECONDS",
        "600",
        (1, 86_400),
        "How often an idle etcd watch that asked for progress reports gets one. Lower it to 5 for a Kubernetes API server.",
    ),
    number(
        "compact-age-s",
        "SECONDS",
        "86400",
        (0, 315_360_000),
        "History older than this is compacted; 0: age does not matter. Lower it when the store grows too large.",
    ),
    number(
        "compact-revisions",
        "COUNT",
        "0",
        (0, 1_000_000_000_000),
        "This many revisions are kept, and all that compact-age-s keeps; 0: the number does not matter.",
    ),
    number(
        "history-age-min-s",
        "SECONDS",
        "0",
        (0, 315_360_000),
        "Younger history is never compacted, whatever clients and other settings ask. Set it if a Kubernetes API server shares the cluster, and give all members the same value.",
    ),
    number("door-threads", "COUNT", "0", (0, 64), "Threads that serve clients; 0: one a core, at most 4."),
    number(
        "disk-reserve-bytes",
        "BYTES",
        "268435456",
        (1_048_576, 1_099_511_627_776),
        "If a member that the quorum needs has less free disk space, writes that grow the store are refused.",
    ),
    number(
        "quota-bytes",
        "BYTES",
        "0",
        (0, 1_099_511_627_776),
        "While the store is larger, writes that grow it are refused; 0: only the disk limits it. Give all members the same value.",
    ),
    text("backup-dir", "DIR", "", "Where this member saves snapshots on a schedule; empty: nowhere. Use another disk."),
    text(
        "backup-url",
        "URL",
        "",
        "Where the leader uploads snapshots on a schedule, as in s3://bucket/prefix; empty: nowhere. Give all members the same value.",
    ),
    text(
        "backup-credentials",
        "FILE",
        "",
        "A file with the keys, region and endpoint for backup-url; empty: the AWS_ variables. machine: ask the metadata service of the cloud for keys.",
    ),
    text(
        "backup-recipients",
        "KEY,...",
        "",
        "Public keys of age, for which scheduled backups are encrypted; not set: no encryption. An empty variable or flag stops the backups. age-keygen makes a key.",
    ),
    number("backup-interval-s", "SECONDS", "3600", (1, 31_536_000), "The time between two scheduled backups."),
    number(
        "backup-keep",
        "COUNT",
        "24",
        (1, 100_000),
        "How many of the newest scheduled backups are kept; all: none is deleted.",
    ),
    number(
        "snapshot-log-bytes",
        "BYTES",
        "268435456",
        (1_048_576, 68_719_476_736),
        "A snapshot is taken, and the log purged, after this many bytes of log.",
    ),
    number(
        "watch-window-bytes",
        "BYTES",
        "16777216",
        (65_536, 4_294_967_296),
        "Memory for recent changes, from which watchers are served; slower watchers read history.",
    ),
    number(
        "memory-bytes",
        "BYTES",
        "",
        (super::memory::BUDGET_BYTES_MIN as u64, 549_755_813_888),
        "The budget that caches and write buffers share; empty: a quarter of the container's or machine's memory. Lower it on a shared machine.",
    ),
    number(
        "cache-bytes",
        "BYTES",
        "",
        (1_048_576, super::memory::CACHE_BYTES_MAX as u64),
        "Memory for the caches alone; empty: memory-bytes less 72 MiB for write buffers.",
    ),
    text(
        "metrics-listen",
        "HOST:PORT",
        "",
        "A second address for probes and metrics, in plain HTTP and without the APIs; empty: none. Set it when the kubelet or Prometheus has no client certificate.",
    ),
    text(
        "dns-listen",
        "HOST:PORT",
        "",
        "Where DNS queries for services are answered, over UDP and TCP; empty: nowhere. Set it to let programs find services by DNS.",
    ),
    text(
        "dns-domain",
        "DOMAIN,...",
        "quorate",
        "The DNS domains of the services: SERVICE.service.DOMAIN. With consul-listen, consul and DATACENTER.consul are added.",
    ),
    number(
        "dns-udp-bytes-max",
        "BYTES",
        "8192",
        (512, 63 << 10),
        "The largest DNS answer over UDP, for clients that offer as much. Raise it if HAProxy must see more than 120 instances of a service; set 1232 if your network drops IP fragments.",
    ),
    text(
        "check-networks",
        "CIDR,...",
        "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,fc00::/7",
        "Networks that health checks may connect to; the default is private networks. Add 127.0.0.0/8 only if everyone who can register a service may reach the ports of this machine.",
    ),
    text(
        "zookeeper-listen",
        "HOST:PORT",
        "",
        "Where clients of ZooKeeper are served, with the TLS settings of the client port; empty: nowhere. Set it to let such programs connect, usually at port 2181.",
    ),
    text(
        "zookeeper-root",
        "PATH",
        "/",
        "The directory that clients of ZooKeeper see as their root. Change it to keep their nodes apart from other keys, and give all members the same value.",
    ),
    text(
        "zookeeper-sasl-file",
        "FILE",
        "",
        "Users for ZooKeeper's SASL DIGEST-MD5: lines of NAME=PASSWORD, or a JAAS file; empty: no SASL. It is read again for each login.",
    ),
    number(
        "zookeeper-request-bytes-max",
        "BYTES",
        "1048575",
        (65_536, 16_777_216),
        "Largest request at the ZooKeeper port. Set it to the jute.maxbuffer of your clients, and raise value-bytes-max with it.",
    ),
    text(
        "consul-listen",
        "HOST:PORT",
        "",
        "Where clients of Consul are served, with the TLS settings of the client port; empty: nowhere. Set it to let such programs connect, usually at port 8500.",
    ),
    text(
        "consul-datacenter",
        "NAME",
        "dc1",
        "The datacenter that clients of Consul see. Set it to the name that they ask for, and give all members the same value.",
    ),
    text(
        "consul-kv-root",
        "PATH",
        "/",
        "The directory that has the keys of Consul's clients. Change it if they use keys below services/, and give all members the same value.",
    ),
    text(
        "eureka-listen",
        "HOST:PORT",
        "",
        "Where clients of Eureka are served, with the TLS settings of the client port; empty: nowhere. Set it to let such programs connect, usually at port 8761.",
    ),
    text(
        "tls-dir",
        "DIR",
        "",
        "Folder with ca.crt, member.crt and member.key, for TLS on both ports. `quorate cert member` makes it. Changed files are loaded without a restart.",
    ),
    text(
        "tls",
        "MODE",
        "",
        "required: only connections with TLS are accepted; optional: others too, while a cluster changes to TLS; off: none with TLS. Without this setting, TLS is required on each port that has certificates.",
    ),
    text("client-tls-dir", "DIR", "", "Like tls-dir, for the client port only."),
    text("peer-tls-dir", "DIR", "", "Like tls-dir, for the peer port only."),
    text(
        "allowed-members",
        "NAME,…",
        "",
        "Only a certificate with one of these common names or hosts is that of a member; *.example.com stands for the hosts directly below. With your own CA, it lets a new member join without `quorate member add`.",
    ),
    text(
        "client-auth",
        "MODE",
        "optional",
        "required: each client that uses TLS must present a certificate of a CA in ca.crt; optional: a certificate is checked if there is one.",
    ),
    text(
        "root-password-file",
        "FILE",
        "",
        "The first line of this file is the first password of root. A cluster that this member founds then has access control from its first moment. Give it to all founders; later starts do not read it.",
    ),
    text(
        "open-access",
        "MODE",
        "off",
        "on, or the flag alone: this member may found a cluster that strangers on other machines can use, and access control may be enabled although they reach its peer port without TLS.",
    ),
    number(
        "session-ttl",
        "SECONDS",
        "86400",
        (1, 31_536_000),
        "How long a login with a password is valid. Client libraries then log in again by themselves.",
    ),
    text(
        "connection-limits",
        "NAME=NUMBER,...",
        "requests=1000000,bytes=1GiB,watches=1000000,leases=1000000",
        "What one connection of a client may use: requests a second, bytes of requests in progress, open watches, and leases. off: no limits; requests=off: none for requests. Lower a limit to protect a member from a faulty program.",
    ),
    text(
        "user-limits",
        "NAME=NUMBER,...",
        "requests=4000000,bytes=4GiB,watches=4000000,leases=4000000",
        "Like connection-limits, for all connections of a user or an API token to one member. Lower a limit when teams share a cluster.",
    ),
    text(
        "http-origins",
        "ORIGIN,...",
        "",
        "Origins of web pages that may use the JSON APIs, such as https://ops.example; *: all. Programs outside a browser need no entry.",
    ),
    text(
        "http-hosts",
        "HOST,...",
        "",
        "Host names that JSON requests without TLS may name, besides addresses, localhost and the member's own names; *: all; empty: only requests from loopback are limited. Set it for a proxy on this machine, or for the console.",
    ),
    text(
        "guests",
        "API@CIDR=USER,...",
        "",
        "With access control, callers of this API from this network that send no credentials have the roles of this user, as in zookeeper@10.1.0.0/16=billing. The APIs are native, etcd, zookeeper, consul and eureka. Use it for programs that cannot log in.",
    ),
    text("console", "MODE", "on", "off: the client port does not serve the web console at /ui."),
    text(
        "audit-log",
        "FILE",
        "off",
        "Where each write and each refusal is recorded; stderr or on: to stderr, off: nowhere. A line of JSON says who sent it, from where, and which keys it names, but no values.",
    ),
    text("audit-reads", "MODE", "off", "on, or the flag alone: reads are recorded in the audit log too."),
    text(
        "log",
        "FILTER",
        "info",
        "What is logged to stderr: off, error, warn, info, debug, trace, or levels of single modules as in `warn,quorate_server=info`.",
    ),
    text("log-format", "FORMAT", "text", "text: lines for people; json: one JSON object in each line."),
    number(
        "slow-request-ms",
        "MS",
        "500",
        (0, 3_600_000),
        "A request that takes this long is logged, with the time of each step; 0: none is.",
    ),
    text(
        "trace-url",
        "URL",
        "",
        "An OpenTelemetry collector for traces (OTLP over HTTP), such as http://127.0.0.1:4318; empty: no traces.",
    ),
    text(
        "trace-percent",
        "PERCENT",
        "1",
        "The share of the requests that are traced, unless their caller has decided.",
    ),
];

/// Finds a setting. The name may have underscores and capital letters.
pub fn find(name: &str) -> Option<&'static Setting> {
    let name = name.trim().to_ascii_lowercase().replace('_', "-");
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// The name of a setting that differs from `name` in at most two characters.
pub fn nearest(name: &str) -> Option<&'static str> {
    SETTINGS
        .iter()
        .map(|setting| (strsim::levenshtein(setting.name, name), setting.name))
        .filter(|(distance, _)| *distance <= 2)
        .min()
        .map(|(_, name)| name)
}
