//! The configuration of a member: every setting with its unit, default and limits, and the source of its value.
//!
//! A value comes from the program itself, a file, the environment or a flag. The later of these wins. All values are
//! text here and are parsed in one place, so that an error names the setting, its source and what to write instead.
//!
//! Invariants:
//! - A [`Config`] is valid: every value is within its limits, and no two values contradict each other.
//! - A value that nobody should need to change is a constant where it is used.

mod backups;
mod file;
mod first_access;
mod guests;
mod home;
#[doc(hidden)]
pub mod log_filter;
pub mod memory;
mod operations;
mod parse;
pub mod quantity;
mod table;

use ipnet::IpNet;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hickory_proto::rr::Name;

use crate::runtime::wall_clock;

pub use backups::{Backups, BucketAccess, BucketUrl, Recipients, Sealed, Uploads};
pub use first_access::FirstAccess;
pub use guests::Guests;
pub use home::with_home;
pub use operations::{HttpAccess, LogFormat, Traces};
pub use table::{RELOADABLE, SETTINGS, Setting};

/// Networks that health checks may connect to.
#[derive(Debug, Clone, Default)]
pub struct Networks(pub Vec<IpNet>);

impl Networks {
    /// Whether an address is in one of the networks.
    pub fn allow(&self, address: std::net::IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(&address))
    }
}

/// A valid configuration of a member.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is a setting")]
pub struct Config {
    /// The name of this member, unique in its cluster.
    pub name: String,
    /// The directory of the log and the state.
    pub data_dir: PathBuf,
    /// `host:port` on which this member serves clients.
    pub listen: String,
    /// `host:port` that this member announces to clients. `None`: the address on which it listens.
    pub advertise: Option<String>,
    /// `host:port` on which this member serves other members.
    pub peer_listen: String,
    /// `host:port` that this member announces to other members. `None`: the address on which it listens.
    pub peer_advertise: Option<String>,
    /// How a member with an empty data directory starts.
    pub start: Start,
    /// Whether a member with an empty data directory may begin a new cluster: `cluster-state` is `new`.
    pub may_found: bool,
    /// Before this time, in ms since 1970, an empty member may begin a new cluster although `may_found` is false.
    pub found_before_ms: Option<i64>,
    /// A majority of the listed members may begin the cluster: `found-with` is `majority`.
    pub founds_with_majority: bool,
    /// A restore or a forced start replaces the old cluster also at a new address. It is a flag, and no setting.
    pub replaces: bool,
    /// A new, restored or forced cluster begins above this revision.
    pub revision_above: Option<quorate_proto::Revision>,
    /// An empty member joins as an observer.
    pub observer: bool,
    /// This member keeps its cluster at this state version or below.
    pub state_version_max: u32,
    /// Above this state version, a running cluster waits for `quorate upgrade finish`. It follows from `upgrade`.
    pub state_version_unasked_max: u32,
    /// The intervals of heartbeats and elections.
    pub timing: Timing,
    /// Limits for the requests of clients.
    pub limits: Limits,
    /// When history is compacted automatically.
    pub auto_compaction: AutoCompaction,
    /// Younger history is never compacted, whatever clients and `auto_compaction` ask.
    pub history_age_min: Duration,
    /// The number of threads that serve clients.
    pub door_threads: usize,
    /// If a member that the quorum needs has less free disk space than this, writes that grow the store are refused.
    pub disk_reserve_bytes: u64,
    /// A snapshot is taken after this many bytes of log.
    pub snapshot_log_bytes: u64,
    /// The memory for recent changes, from which watchers are served.
    pub watch_window_bytes: usize,
    /// The memory for the caches of the store.
    pub cache_bytes: usize,
    /// `host:port` on which DNS queries are answered. `None`: DNS is off.
    pub dns_listen: Option<String>,
    /// `host:port` on which probes and metrics are served too, without TLS. `None`: only the client port serves them.
    pub metrics_listen: Option<String>,
    /// The DNS domain of the services: the first one of `dns-domain`.
    pub dns_domain: Name,
    /// Further domains with the same names: the rest of `dns-domain`, and those of Consul if `consul-listen` is set.
    pub other_dns_domains: Vec<Name>,
    /// The largest DNS answer over UDP.
    pub dns_udp_bytes_max: u16,
    /// The networks to which health checks may connect.
    pub check_networks: Networks,
    /// `host:port` on which clients of `ZooKeeper` are served. `None`: they are not served.
    pub zookeeper_listen: Option<String>,
    /// The directory that clients of `ZooKeeper` see as their root. `None`: `/`.
    pub zookeeper_root: Option<quorate_proto::Path>,
    /// The file with the names and passwords for SASL at the port of `zookeeper_listen`. `None`: SASL is refused.
    pub zookeeper_sasl_file: Option<PathBuf>,
    /// The largest request at the port of `zookeeper_listen`.
    pub zookeeper_request_bytes_max: usize,
    /// `host:port` on which clients of Consul are served. `None`: they are not served.
    pub consul_listen: Option<String>,
    /// The name of the cluster as a datacenter of Consul, in lower case.
    pub consul_datacenter: String,
    /// The directory that has the keys of Consul's clients. `None`: `/`.
    pub consul_kv_root: Option<quorate_proto::Path>,
    /// `host:port` on which clients of Eureka are served. `None`: they are not served.
    pub eureka_listen: Option<String>,
    /// TLS on the client port. `None`: plain text.
    pub client_tls: Option<PortTls>,
    /// TLS on the peer port. `None`: plain text.
    pub peer_tls: Option<PortTls>,
    /// Who may use a cluster that this member founds.
    pub first_access: FirstAccess,
    /// The certificate of a member must have one of these names. Empty: a listed peer address must present it.
    pub allowed_members: Vec<String>,
    /// After this time, a user who has logged in with a password must do so again.
    pub session_ttl: Duration,
    /// What one connection of a client may use.
    pub connection_limits: UsageLimits,
    /// What one user may use at this member, over all connections together. An API token counts like a user.
    pub user_limits: UsageLimits,
    /// Where the audit log goes.
    pub audit_log: AuditTarget,
    /// The audit log has a line for each read too.
    pub audit_reads: bool,
    /// The users of callers without credentials.
    pub guests: Guests,
    /// A filter in the syntax of `tracing`. It is for the program that runs the member and sets up its log.
    pub log: String,
    /// The form of the lines of the log. Like `log`, it is for the program that runs the member.
    pub log_format: LogFormat,
    /// Writes that grow the store are refused while it is larger than this. `None`: only the disk limits it.
    pub quota_bytes: Option<u64>,
    /// Requests that take this long are logged. `None`: none are.
    pub slow_request: Option<Duration>,
    /// Where traces go. `None`: there are no traces.
    pub traces: Option<Traces>,
    /// Scheduled backups to a directory. `None`: there are none.
    pub backups: Option<Backups>,
    /// Scheduled backups to a bucket. `None`: there are none.
    pub uploads: Option<Uploads>,
    /// Scheduled backups of both kinds are encrypted for these keys.
    pub backup_recipients: Recipients,
    /// The settings of backups that are probably empty by mistake, each with the name of its variable or flag.
    pub blank_backup_settings: BTreeMap<&'static str, String>,
    /// Which requests the JSON APIs accept.
    pub http: HttpAccess,
    /// The client port serves the web console, and accepts requests from its pages.
    pub console: bool,
}

/// TLS on one port of a member, and on its connections to the same port of other members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortTls {
    /// The folder with `ca.crt`, `member.crt` and `member.key`.
    pub dir: PathBuf,
    /// Connections without TLS work too. For clusters that change to TLS member by member.
    pub optional: bool,
    /// Each connection with TLS needs a certificate of a CA in `ca.crt`. On the peer port this is always true.
    pub must_authenticate: bool,
}

/// How a member with an empty data directory starts. A member that has data continues with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// As a new cluster of one member.
    Single,
    /// With these members as a new cluster. Each entry is `(name, peer address)`. The list includes this member.
    Cluster(Vec<(String, String)>),
    /// By joining the cluster of the member with this client address.
    Join(String),
}

impl Start {
    /// The names and peer addresses of `--cluster`, if any.
    pub fn listed(&self) -> &[(String, String)] {
        if let Self::Cluster(listed) = self { listed } else { &[] }
    }
}

/// The intervals of heartbeats and elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The leader sends heartbeats at this interval.
    pub heartbeat: Duration,
    /// A follower waits at least this long for a heartbeat before it asks for votes.
    pub election_min: Duration,
    /// A follower waits at most this long for a heartbeat before it asks for votes.
    pub election_max: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(75),
            election_min: Duration::from_millis(250),
            election_max: Duration::from_millis(500),
        }
    }
}

/// Limits for the requests of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The longest value in bytes.
    pub value_bytes_max: usize,
    /// The number of operations in a transaction, including nested ones.
    pub txn_ops_max: usize,
    /// The largest request message in bytes.
    pub request_bytes_max: usize,
    /// An idle etcd watch that asked for progress reports gets one at this interval.
    pub watch_progress: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            value_bytes_max: 1_572_864,
            txn_ops_max: 128,
            request_bytes_max: 16 << 20,
            watch_progress: Duration::from_mins(10),
        }
    }
}

/// How much a client may use at one member. `None`: as much as it wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct UsageLimits {
    /// Requests per second.
    pub requests: Option<u64>,
    /// Bytes of requests that are in progress.
    pub bytes: Option<u64>,
    /// Open watches.
    pub watches: Option<u64>,
    /// Leases that exist.
    pub leases: Option<u64>,
}

/// Where the audit log goes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum AuditTarget {
    /// There is no audit log.
    #[default]
    Off,
    /// To stderr, between the lines of the log.
    Stderr,
    /// To the end of this file.
    File(PathBuf),
}

/// When history is compacted automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoCompaction {
    /// Older changes are compacted. `None`: age does not matter.
    pub age: Option<Duration>,
    /// Only this many revisions are kept. `None`: the number does not matter.
    pub revisions: Option<u64>,
}

/// The source of a value. A later variant wins over an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The program that embeds the member.
    Builder,
    /// A TOML file.
    File(PathBuf),
    /// The environment variable `QUORATE_<NAME>`.
    Environment,
    /// The flag `--<name>`.
    Flag,
}

/// Why a configuration is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// There is no setting of this name.
    #[error("{origin}: there is no setting {name:?}{hint}; `quorate serve --help` lists them")]
    Unknown {
        /// The name that was given.
        name: String,
        /// The source of the name.
        origin: String,
        /// A similar name that exists.
        hint: String,
    },
    /// The value cannot be used.
    #[error("{origin}: {value:?} cannot be used: {reason}")]
    Value {
        /// The setting and its source, as the user wrote them.
        origin: String,
        /// The value that was given.
        value: String,
        /// What is wrong, and what to write instead.
        reason: String,
    },
    /// Two settings contradict each other.
    #[error("{0}")]
    Contradiction(String),
    /// The file cannot be read.
    #[error("{}: {reason}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong, and what to write instead.
        reason: String,
    },
}

/// Values as they were given, before any check.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    values: BTreeMap<&'static str, (Source, String)>,
}

impl Settings {
    /// Sets a value. A value from a stronger source stays.
    pub fn set(&mut self, name: &str, value: impl Into<String>, source: Source) -> Result<(), ConfigError> {
        let Some(setting) = table::find(name) else {
            let hint = table::nearest(name).map_or_else(String::new, |near| format!(" (do you mean {near:?}?)"));
            return Err(ConfigError::Unknown { name: name.to_owned(), origin: source.origin(name), hint });
        };
        let has_stronger = self.values.get(setting.name).is_some_and(|(there, _)| *there > source);
        if !has_stronger {
            self.values.insert(setting.name, (source, value.into()));
        }
        Ok(())
    }

    /// Reads all values of a TOML file. Each line is `name = value`, with the names of the flags.
    pub fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        file::read(self, path)
    }

    /// Reads `QUORATE_<NAME>` from `variables`. Variables of other programs and of the client commands are ignored. An
    /// empty variable counts as not set, unless the setting may be empty.
    pub fn read_environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(), ConfigError> {
        for (variable, value) in variables {
            let Some(name) = variable.strip_prefix("QUORATE_") else { continue };
            let name = name.to_ascii_lowercase().replace('_', "-");
            let is_unset = value.trim().is_empty() && table::find(&name).is_some_and(|setting| !setting.may_be_empty());
            if !is_unset && !table::NOT_SETTINGS.contains(&name.as_str()) {
                self.set(&name, unquoted(&value), Source::Environment)?;
            }
        }
        Ok(())
    }

    /// Each setting with its value, and the source of that value as the user wrote it. `None`: it is the default.
    pub fn effective(&self) -> impl Iterator<Item = (&'static str, String, Option<String>)> {
        let source = |name| self.values.get(name).map(|(source, _)| source.origin(name));
        SETTINGS.iter().map(move |setting| (setting.name, self.text(setting.name), source(setting.name)))
    }

    /// Like [`Self::effective`], for people: a URL loses its password and its query.
    pub fn shown_values(&self) -> impl Iterator<Item = (&'static str, String, Option<String>)> {
        self.effective().map(|(name, _, source)| (name, self.shown(name), source))
    }

    /// Checks all values and fills in the defaults.
    pub fn resolve(&self) -> Result<Config, ConfigError> {
        parse::resolve(self)
    }
}

/// Removes quotes: Docker's `--env-file` passes on `NAME="value"` with its quotes.
fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let inside = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

impl Source {
    /// The setting as the user wrote it: `--name`, `QUORATE_NAME`, `file.toml: name`.
    fn origin(&self, name: &str) -> String {
        match self {
            Self::Builder => name.to_owned(),
            Self::File(path) => format!("{}: {name}", path.display()),
            Self::Environment => format!("QUORATE_{}", name.to_ascii_uppercase().replace('-', "_")),
            Self::Flag => format!("--{name}"),
        }
    }
}

impl Config {
    /// Whether an empty member that starts now may begin a new cluster.
    pub fn may_found_now(&self) -> bool {
        self.may_found || self.found_before_ms.is_some_and(|before_ms| wall_clock::unix_ms() < before_ms)
    }
}

impl Default for Config {
    /// A single durable member on 127.0.0.1:2379.
    fn default() -> Self {
        #[expect(clippy::expect_used, reason = "a test resolves the table's own defaults")]
        Settings::default().resolve().expect("the table's defaults are valid")
    }
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Single => f.write_str("single"),
            Self::Cluster(members) => write!(f, "cluster of {}", members.len()),
            Self::Join(address) => write!(f, "join {address}"),
        }
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
