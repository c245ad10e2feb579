//! Parses and checks the values of a [`Config`].
//!
//! Invariants:
//! - Every error names the setting as the user wrote it, its value, and what to write instead.

use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::rr::Name;
use ipnet::IpNet;
use quorate_proto::Path;

use super::table::{SETTINGS, Setting};
use super::{
    AuditTarget, AutoCompaction, Config, ConfigError, Limits, PortTls, Settings, Source, Start, Timing, UsageLimits,
    backups, first_access, log_filter, operations, quantity,
};
use super::{Guests, Networks};
use crate::net::web::without_credentials;

/// The longest DNS domain in bytes.
const DOMAIN_BYTES_MAX: usize = 128;

/// The longest root of a door in bytes. The root is part of each key, so the names of clients need room after it.
const ROOT_BYTES_MAX: usize = 1_024;

/// Checks all values and fills in the defaults.
#[expect(clippy::too_many_lines, reason = "each field has one line")]
pub fn resolve(settings: &Settings) -> Result<Config, ConfigError> {
    let (name, [client_tls, peer_tls], domains) = (name(settings)?, tls(settings)?, dns_domains(settings)?);
    Ok(Config {
        start: start(settings, &name)?,
        may_found: may_found(settings)?,
        founds_with_majority: founds_with_majority(settings)?,
        replaces: false,
        found_before_ms: settings.optional("found-before", quantity::unix_ms)?,
        revision_above: settings.optional("revision-above", quantity::revision_floor)?,
        observer: operations::switch(settings, "observer")?,
        state_version_max: operations::state_version_max(settings)?,
        state_version_unasked_max: operations::upgrade(settings)?,
        name,
        data_dir: data_dir(settings)?,
        listen: settings.address("listen")?,
        advertise: settings.optional_address("advertise")?,
        peer_listen: settings.address("peer-listen")?,
        peer_advertise: settings.optional_address("peer-advertise")?,
        timing: timing(settings)?,
        limits: limits(settings)?,
        auto_compaction: auto_compaction(settings)?,
        history_age_min: Duration::from_secs(settings.number("history-age-min-s")?),
        door_threads: door_threads(settings.size("door-threads")?),
        disk_reserve_bytes: settings.number("disk-reserve-bytes")?,
        snapshot_log_bytes: settings.number("snapshot-log-bytes")?,
        watch_window_bytes: settings.size("watch-window-bytes")?,
        cache_bytes: super::memory::cache_bytes(settings)?,
        dns_listen: settings.optional_address("dns-listen")?,
        metrics_listen: settings.optional_address("metrics-listen")?,
        dns_domain: domains.0,
        other_dns_domains: domains.1,
        dns_udp_bytes_max: u16::try_from(settings.number("dns-udp-bytes-max")?).unwrap_or(u16::MAX),
        check_networks: check_networks(settings)?,
        zookeeper_listen: settings.optional_address("zookeeper-listen")?,
        zookeeper_root: root(settings, "zookeeper-root", "/zk")?,
        zookeeper_sasl_file: Some(settings.text("zookeeper-sasl-file")).filter(|file| !file.is_empty()).map(Into::into),
        zookeeper_request_bytes_max: settings.size("zookeeper-request-bytes-max")?,
        consul_listen: settings.optional_address("consul-listen")?,
        consul_datacenter: consul_datacenter(settings)?,
        consul_kv_root: root(settings, "consul-kv-root", "/consul")?,
        eureka_listen: settings.optional_address("eureka-listen")?,
        allowed_members: allowed_members(settings, peer_tls.is_some())?,
        client_tls,
        peer_tls,
        first_access: first_access::read(settings)?,
        session_ttl: Duration::from_secs(settings.number("session-ttl")?),
        connection_limits: usage_limits(settings, "connection-limits")?,
        user_limits: usage_limits(settings, "user-limits")?,
        guests: Guests::parse(&settings.text("guests")).map_err(|reason| settings.refuse("guests", &reason))?,
        audit_log: audit_log(settings),
        audit_reads: audit_reads(settings)?,
        log: log_filter::parse(&settings.text("log")).map_err(|reason| settings.refuse("log", &reason))?,
        log_format: operations::log_format(settings)?,
        quota_bytes: Some(settings.number("quota-bytes")?).filter(|bytes| *bytes > 0),
        slow_request: Some(settings.number("slow-request-ms")?).filter(|ms| *ms > 0).map(Duration::from_millis),
        traces: operations::traces(settings)?,
        backups: backups::to_directory(settings)?,
        uploads: backups::to_bucket(settings)?,
        backup_recipients: settings.secret("backup-recipients", str::parse)?.unwrap_or_default(),
        blank_backup_settings: backups::blank(settings),
        http: operations::http_access(settings),
        console: operations::switch(settings, "console")?,
    })
}

fn name(settings: &Settings) -> Result<String, ConfigError> {
    let name = settings.text("name");
    if name.is_empty() || name.len() > 64 || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b)) {
        return Err(settings.refuse("name", "a name has 1 to 64 letters, digits, '-', '_' or '.'"));
    }
    Ok(name)
}

fn auto_compaction(settings: &Settings) -> Result<AutoCompaction, ConfigError> {
    Ok(AutoCompaction {
        age: Some(settings.number("compact-age-s")?).filter(|s| *s > 0).map(Duration::from_secs),
        revisions: Some(settings.number("compact-revisions")?).filter(|n| *n > 0),
    })
}

/// The first domain, and the others.
fn dns_domains(settings: &Settings) -> Result<(Name, Vec<Name>), ConfigError> {
    let refused =
        || settings.refuse("dns-domain", "write a domain or a list of them, for example quorate or sd.example.com");
    let mut text = settings.text("dns-domain");
    if settings.optional_address("consul-listen")?.is_some() && !text.is_empty() {
        text = format!("{text},consul,{}.consul", consul_datacenter(settings)?);
    }
    let mut domains = text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(domain);
    let first = domains.next().flatten().ok_or_else(refused)?;
    Ok((first, domains.collect::<Option<_>>().ok_or_else(refused)?))
}

fn domain(text: &str) -> Option<Name> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let mut name = Name::from_ascii(text.to_ascii_lowercase()).ok().filter(|_| is_plain)?;
    name.set_fqdn(true);
    // The names of services need room below the domain.
    (!name.is_root() && name.len() <= DOMAIN_BYTES_MAX).then_some(name)
}

/// The name is a label in DNS, below `consul`.
fn consul_datacenter(settings: &Settings) -> Result<String, ConfigError> {
    let name = settings.text("consul-datacenter").to_ascii_lowercase();
    let refused = |reason: &str| Err(settings.refuse("consul-datacenter", reason));
    if name.contains('.') || !name.starts_with(|first: char| first.is_ascii_alphanumeric()) || domain(&name).is_none() {
        return refused("a name has 1 to 63 letters, digits, '-' or '_', and begins with a letter or a digit");
    }
    if ["service", "instance", "addr", "ns"].contains(&name.as_str()) {
        return refused("DNS uses this name for other records; choose another one");
    }
    Ok(name)
}

fn check_networks(settings: &Settings) -> Result<Networks, ConfigError> {
    let text = settings.text("check-networks");
    let parts = text.split([',', ' ']).map(str::trim).filter(|part| !part.is_empty());
    let network = |part: &str| {
        let bare = || part.parse::<IpAddr>().map(IpNet::from).ok();
        part.parse::<IpNet>().ok().or_else(bare).ok_or_else(|| {
            settings.refuse("check-networks", &format!("{part:?} is no network; write for example 10.0.0.0/8,fc00::/7"))
        })
    };
    Ok(Networks(parts.map(network).collect::<Result<_, _>>()?))
}

/// The directory that the clients of a door see as their root.
fn root(settings: &Settings, name: &'static str, example: &str) -> Result<Option<Path>, ConfigError> {
    let text = settings.text(name);
    let root = text.strip_suffix('/').unwrap_or(&text);
    if root.is_empty() {
        return Ok(None);
    }
    let refused = |reason: &str| settings.refuse(name, reason);
    if root.len() > ROOT_BYTES_MAX {
        return Err(refused(&format!("write a path of at most {ROOT_BYTES_MAX} bytes")));
    }
    if root.split('/').any(|segment| matches!(segment, "." | "..")) || root.contains(char::is_control) {
        return Err(refused(&format!(
            "write a path of keys without '.', '..' and control characters, for example {example}"
        )));
    }
    Path::new(root.to_owned()).map(Some).map_err(|error| refused(&error.to_string()))
}

/// TLS of the client port and of the peer port.
fn tls(settings: &Settings) -> Result<[Option<PortTls>; 2], ConfigError> {
    let mode = settings.text("tls");
    let optional = match mode.as_str() {
        "off" => None,
        "" | "required" => Some(false),
        "optional" => Some(true),
        _ => return Err(settings.refuse("tls", "write required, optional or off")),
    };
    let clients_must = match settings.text("client-auth").as_str() {
        "required" => true,
        "optional" => false,
        _ => return Err(settings.refuse("client-auth", "write required or optional")),
    };
    let port = |own: &str, must_authenticate| {
        let dir = [own, "tls-dir"].into_iter().map(|name| settings.text(name)).find(|dir| !dir.is_empty())?;
        Some(PortTls { dir: dir.into(), optional: optional?, must_authenticate })
    };
    let ports = [port("client-tls-dir", clients_must), port("peer-tls-dir", true)];
    if optional.is_some() && !mode.is_empty() && ports == [None, None] {
        return Err(ConfigError::Contradiction(format!(
            "{} is {mode}, but there are no certificates; make some with `quorate cert`, and name their folder with \
             tls-dir",
            settings.origin("tls")
        )));
    }
    if clients_must && ports[0].is_none() {
        return Err(ConfigError::Contradiction(format!(
            "{} is required, but clients present certificates only by TLS; name the folder of the member's \
             certificates with tls-dir",
            settings.origin("client-auth")
        )));
    }
    Ok(ports)
}

fn allowed_members(settings: &Settings, has_peer_tls: bool) -> Result<Vec<String>, ConfigError> {
    let text = settings.text("allowed-members");
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let names: Vec<String> = names.map(str::to_owned).collect();
    if !text.is_empty() && (names.is_empty() || !has_peer_tls) {
        let reason = "write the names in the certificates of the members, and name their folder with tls-dir";
        return Err(settings.refuse("allowed-members", reason));
    }
    Ok(names)
}

fn data_dir(settings: &Settings) -> Result<std::path::PathBuf, ConfigError> {
    let dir = settings.text("data-dir");
    if dir.is_empty() {
        return Err(settings.refuse("data-dir", "name a directory"));
    }
    Ok(dir.into())
}

fn start(settings: &Settings, name: &str) -> Result<Start, ConfigError> {
    let (cluster, join) = (settings.text("cluster"), settings.text("join"));
    match (cluster.is_empty(), join.is_empty()) {
        (true, true) => Ok(Start::Single),
        (true, false) => Ok(Start::Join(settings.address("join")?)),
        (false, true) => cluster_members(settings, &cluster, name),
        (false, false) => Err(ConfigError::Contradiction(format!(
            "{} and {} exclude each other: a member begins a new cluster or joins one that exists; give one of them",
            settings.origin("cluster"),
            settings.origin("join"),
        ))),
    }
}

fn founds_with_majority(settings: &Settings) -> Result<bool, ConfigError> {
    match settings.text("found-with").as_str() {
        "all" => Ok(false),
        "majority" => Ok(true),
        _ => Err(settings.refuse("found-with", "write all or majority")),
    }
}

fn may_found(settings: &Settings) -> Result<bool, ConfigError> {
    match settings.text("cluster-state").as_str() {
        "new" => Ok(true),
        "existing" => Ok(false),
        _ => Err(settings.refuse("cluster-state", "write new or existing")),
    }
}

fn cluster_members(settings: &Settings, cluster: &str, name: &str) -> Result<Start, ConfigError> {
    let mut members: Vec<(String, String)> = Vec::new();
    for part in cluster.split(',').filter(|part| !part.trim().is_empty()) {
        let Some((member, address)) = part.split_once('=') else {
            return Err(settings.refuse("cluster", "write NAME=HOST:PORT for each member, separated by ','"));
        };
        let member = member.trim();
        let address = parse_address(address);
        let address = address.map_err(|reason| settings.refuse("cluster", &format!("{member}: {reason}")))?;
        if members.iter().any(|(there, at)| there == member || *at == address) {
            return Err(
                settings.refuse("cluster", &format!("the name or the address of {member}={address} occurs twice"))
            );
        }
        members.push((member.to_owned(), address));
    }
    if !members.iter().any(|(member, _)| member == name) {
        return Err(ConfigError::Contradiction(format!(
            "{} does not list this member, whose name is {name:?}; add it, or set --name to one of those listed",
            settings.origin("cluster"),
        )));
    }
    Ok(Start::Cluster(members))
}

fn timing(settings: &Settings) -> Result<Timing, ConfigError> {
    let heartbeat = settings.number("heartbeat-ms")?;
    let min = settings.number("election-min-ms")?;
    let max = settings.number("election-max-ms")?;
    if min < heartbeat * 2 {
        return Err(ConfigError::Contradiction(format!(
            "election-min-ms ({min}) is less than twice heartbeat-ms ({heartbeat}): one late heartbeat would cost an \
             election; raise the one or lower the other"
        )));
    }
    if max * 10 < min * 12 {
        return Err(ConfigError::Contradiction(format!(
            "election-max-ms ({max}) is less than 1.2 times election-min-ms ({min}): members would ask for votes at \
             the same moment; raise it"
        )));
    }
    Ok(Timing {
        heartbeat: Duration::from_millis(heartbeat),
        election_min: Duration::from_millis(min),
        election_max: Duration::from_millis(max),
    })
}

fn limits(settings: &Settings) -> Result<Limits, ConfigError> {
    let limits = Limits {
        value_bytes_max: settings.size("value-bytes-max")?,
        txn_ops_max: settings.size("txn-ops-max")?,
        request_bytes_max: settings.size("request-bytes-max")?,
        watch_progress: Duration::from_secs(settings.number("watch-progress-s")?),
    };
    if limits.request_bytes_max < limits.value_bytes_max + 8_192 {
        return Err(ConfigError::Contradiction(format!(
            "request-bytes-max ({}) leaves no room for a value of value-bytes-max ({}) and its key; raise it",
            limits.request_bytes_max, limits.value_bytes_max
        )));
    }
    Ok(limits)
}

/// Limits that are not named keep their defaults.
fn usage_limits(settings: &Settings, name: &str) -> Result<UsageLimits, ConfigError> {
    let is_off = |text: &str| text.trim().eq_ignore_ascii_case("off");
    let (setting, _) = settings.entry(name);
    let given = settings.text(name);
    let mut limits = UsageLimits::default();
    if is_off(&given) || given == "0" {
        return Ok(limits);
    }
    let wrong = |part: &str| {
        let advice = "write for example requests=1000,bytes=64MiB,watches=500,leases=100; off means no limit";
        settings.refuse(name, &format!("{part:?} is no limit; {advice}"))
    };
    for part in setting.default.split(',').chain(given.split(',').filter(|part| !part.trim().is_empty())) {
        let (limit, number) = part.split_once('=').ok_or_else(|| wrong(part))?;
        let (limit, unit) = match limit.trim() {
            "requests" => (&mut limits.requests, "COUNT"),
            "bytes" => (&mut limits.bytes, "BYTES"),
            "watches" => (&mut limits.watches, "COUNT"),
            "leases" => (&mut limits.leases, "COUNT"),
            _ => return Err(wrong(part)),
        };
        let number = if is_off(number) { Some(0) } else { quantity::parse(number, unit) };
        *limit = Some(number.ok_or_else(|| wrong(part))?).filter(|number| *number > 0);
    }
    Ok(limits)
}

fn audit_log(settings: &Settings) -> AuditTarget {
    let given = settings.text("audit-log");
    match given.to_ascii_lowercase().as_str() {
        "off" | "false" | "no" | "0" | "" => AuditTarget::Off,
        "stderr" | "on" | "true" | "yes" | "1" => AuditTarget::Stderr,
        _ => AuditTarget::File(given.into()),
    }
}

fn audit_reads(settings: &Settings) -> Result<bool, ConfigError> {
    let reads = operations::switch(settings, "audit-reads")?;
    if reads && audit_log(settings) == AuditTarget::Off {
        return Err(ConfigError::Contradiction(format!(
            "{} is on, but there is no audit log; name its file with audit-log",
            settings.origin("audit-reads")
        )));
    }
    Ok(reads)
}

fn door_threads(asked: usize) -> usize {
    match asked {
        0 => std::thread::available_parallelism().map_or(1, usize::from).min(4),
        threads => threads,
    }
}

/// Accepts `HOST:PORT`, and the URL that etcd's settings have in its place.
fn parse_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let address = text.strip_prefix("http://").map_or(text, |rest| rest.trim_end_matches('/'));
    let wrong = || "write HOST:PORT, for example 127.0.0.1:2379".to_owned();
    let (host, port) = address.rsplit_once(':').ok_or_else(wrong)?;
    let bracketed = host.starts_with('[') && host.ends_with(']');
    if host.is_empty() || (host.contains(':') && !bracketed) || host.contains(['/', ' ', '@', ',']) {
        return Err(wrong());
    }
    port.parse::<u16>().map_err(|_| format!("{port:?} is not a port (0 to 65535)"))?;
    Ok(address.to_owned())
}

impl Settings {
    fn entry(&self, name: &str) -> (&'static Setting, Option<&(Source, String)>) {
        #[expect(clippy::expect_used, reason = "called with names of the table only; a test resolves all")]
        let setting = SETTINGS.iter().find(|setting| setting.name == name).expect("a name of the table");
        (setting, self.values.get(name))
    }

    pub(super) fn text(&self, name: &str) -> String {
        let (setting, value) = self.entry(name);
        let text = value.map_or(setting.default, |(_, text)| text.trim());
        let is_path = ["DIR", "FILE"].contains(&setting.value) && text.starts_with('~');
        if is_path { super::with_home(text.as_ref()).display().to_string() } else { text.to_owned() }
    }

    /// A URL loses its password and its query.
    pub(super) fn shown(&self, name: &str) -> String {
        let text = self.text(name);
        if self.entry(name).0.value == "URL" { without_credentials(&text) } else { text }
    }

    fn origin(&self, name: &str) -> String {
        let (_, value) = self.entry(name);
        value.map_or_else(|| name.to_owned(), |(source, _)| source.origin(name))
    }

    pub(super) fn refuse(&self, name: &str, reason: &str) -> ConfigError {
        ConfigError::Value { origin: self.origin(name), value: self.shown(name), reason: reason.to_owned() }
    }

    fn address(&self, name: &str) -> Result<String, ConfigError> {
        parse_address(&self.text(name)).map_err(|reason| self.refuse(name, &reason))
    }

    fn optional_address(&self, name: &str) -> Result<Option<String>, ConfigError> {
        self.optional(name, parse_address)
    }

    /// `None`: the value is empty.
    fn optional<T>(&self, name: &str, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, ConfigError> {
        let text = self.text(name);
        (!text.is_empty()).then(|| parse(&text)).transpose().map_err(|reason| self.refuse(name, &reason))
    }

    /// The same for a value that may have a secret by mistake. The error does not repeat the value.
    pub(super) fn secret<T>(&self, name: &str, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, ConfigError> {
        self.optional(name, parse).map_err(|error| match error {
            ConfigError::Value { origin, reason, .. } => ConfigError::Value { origin, value: "…".to_owned(), reason },
            other => other,
        })
    }

    pub(super) fn number(&self, name: &str) -> Result<u64, ConfigError> {
        let (setting, _) = self.entry(name);
        let (least, most) = setting.bounds.unwrap_or((0, u64::MAX));
        let number = quantity::parse(&self.text(name), setting.value).filter(|n| (least..=most).contains(n));
        number.ok_or_else(|| {
            let or_unit = match setting.value {
                "MS" | "SECONDS" => ", or a duration such as 5s",
                "BYTES" => ", or a size such as 64 MiB",
                _ => "",
            };
            let unit = setting.value.to_lowercase();
            self.refuse(name, &format!("write a whole number of {unit} from {least} to {most}{or_unit}"))
        })
    }

    pub(super) fn size(&self, name: &str) -> Result<usize, ConfigError> {
        let number = self.number(name)?;
        usize::try_from(number).map_err(|_| self.refuse(name, "this machine cannot address so much"))
    }
}
