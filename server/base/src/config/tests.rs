//! Precedence of sources, and refusal of values that are unknown, out of bounds or contradictory.

use super::*;

fn with(pairs: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let mut settings = Settings::default();
    for (name, value) in pairs {
        settings.set(name, *value, Source::Flag)?;
    }
    settings.resolve()
}

fn refused(pairs: &[(&str, &str)]) -> String {
    with(pairs).map(|_| ()).unwrap_err().to_string()
}

#[test]
fn the_defaults_are_a_single_durable_member() {
    let config = Config::default();
    assert_eq!(config.listen, "127.0.0.1:2379");
    assert_eq!(config.start, Start::Single);
    assert_eq!(config.timing, Timing::default());
    assert_eq!(config.limits, Limits::default());
    assert_eq!((&config.client_tls, &config.peer_tls), (&None, &None));
}

#[test]
fn caches_get_what_the_budget_leaves_or_their_own_size() {
    let caches = |pairs| with(pairs).unwrap().cache_bytes >> 20;
    assert_eq!(caches(&[("memory-bytes", "100 MiB")]), 28);
    assert_eq!(caches(&[("cache-bytes", "2MiB")]), 2);
    assert_eq!(caches(&[("memory-bytes", "1GiB"), ("cache-bytes", "2MiB")]), 2);
    assert!(caches(&[]) >= 32);
    assert_eq!(caches(&[("memory-bytes", "512GiB")]), 64 << 10);
    assert!(refused(&[("memory-bytes", "1GiB"), ("cache-bytes", "1GiB")]).contains("set only memory-bytes"));
}

#[test]
fn a_flag_wins_over_the_environment_and_that_over_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("quorate.toml");
    std::fs::write(&file, "name = \"file\"\nheartbeat-ms = 100\ntxn-ops-max = 7\n").unwrap();
    let mut settings = Settings::default();
    settings.set("name", "flag", Source::Flag).unwrap();
    let variables = [
        ("QUORATE_NAME", "env"),
        ("QUORATE_HEARTBEAT_MS", "90"),
        ("QUORATE_ENDPOINTS", "x"),
        ("QUORATE_TOKEN_FILE", "x"),
        ("QUORATE_CACHE_DIR", "x"),
        ("QUORATE_BIN", "x"),
        ("QUORATE_TEST_ENDPOINTS", "x"),
        ("QUORATE_PROGRAM", "x"),
        ("PATH", "y"),
    ];
    settings.read_environment(variables.map(|(k, v)| (k.to_owned(), v.to_owned()))).unwrap();
    settings.read_file(&file).unwrap();
    let config = settings.resolve().unwrap();
    assert_eq!(config.name, "flag");
    assert_eq!(config.timing.heartbeat, Duration::from_millis(90));
    assert_eq!(config.limits.txn_ops_max, 7);
}

#[test]
fn what_is_unknown_is_refused_with_the_nearest_name() {
    let mut settings = Settings::default();
    let error = settings.set("lisen", "x", Source::Flag).unwrap_err().to_string();
    assert!(error.contains("--lisen") && error.contains("\"listen\""), "{error}");
    let error = settings.read_environment([("QUORATE_NMAE".to_owned(), "x".to_owned())]).unwrap_err().to_string();
    assert!(error.contains("QUORATE_NMAE"), "{error}");
}

#[test]
fn what_is_out_of_bounds_or_no_number_is_refused_with_the_bounds() {
    let error = refused(&[("heartbeat-ms", "1")]);
    assert!(error.contains("--heartbeat-ms") && error.contains("10 to 5000"), "{error}");
    assert!(refused(&[("txn-ops-max", "many")]).contains("whole number"));
    assert!(refused(&[("listen", "localhost")]).contains("HOST:PORT"));
    assert!(refused(&[("listen", "localhost:99999")]).contains("port"));
    assert!(refused(&[("name", "a b")]).contains("letters"));
}

#[test]
fn contradictions_are_refused() {
    assert!(refused(&[("cluster", "quorate=h:1"), ("join", "h:2")]).contains("exclude each other"));
    assert!(refused(&[("cluster", "a=h:1,b=h:2")]).contains("does not list this member"));
    assert!(refused(&[("name", "a"), ("cluster", "a=h:1,a=h:2")]).contains("twice"));
    assert!(refused(&[("name", "a"), ("cluster", "a:h:1")]).contains("NAME=HOST:PORT"));
    assert!(refused(&[("heartbeat-ms", "200")]).contains("twice heartbeat-ms"));
    assert!(refused(&[("election-max-ms", "260")]).contains("1.2 times"));
    assert!(refused(&[("value-bytes-max", "16777216")]).contains("request-bytes-max"));
}

#[test]
fn a_cluster_lists_its_members() {
    for cluster in ["a=h:1, b=h:2", "a=http://h:1,b=http://h:2/,"] {
        let config = with(&[("name", "b"), ("cluster", cluster)]).unwrap();
        assert_eq!(config.start, Start::Cluster(vec![("a".into(), "h:1".into()), ("b".into(), "h:2".into())]));
    }
}

#[test]
fn the_domain_and_the_networks_of_health_checks_are_settings() {
    let config = with(&[("dns-domain", "SD.example"), ("check-networks", "127.0.0.1, fd00::/8")]).unwrap();
    assert_eq!(config.dns_domain.to_ascii(), "sd.example.");
    assert!(config.check_networks.allow("127.0.0.1".parse().unwrap()));
    assert!(!config.check_networks.allow("127.0.0.2".parse().unwrap()));
    let default = Config::default();
    assert_eq!((default.dns_listen, default.dns_domain.to_ascii()), (None, "quorate.".to_owned()));
    assert!(!default.check_networks.allow("127.0.0.1".parse().unwrap()), "loopback must be asked for");
    assert!(refused(&[("dns-domain", "a b")]).contains("domain"));
    assert!(refused(&[("dns-domain", ".")]).contains("domain"));
    assert!(refused(&[("dns-listen", "53")]).contains("HOST:PORT"));
    assert!(refused(&[("check-networks", "10.0.0.0/33")]).contains("10.0.0.0/33"));
}

#[test]
fn a_guest_needs_its_api_and_its_network() {
    let guests = with(&[("guests", "etcd@10.1.0.7=one, ETCD@10.0.0.0/8=all,consul@fd00::/8=six")]).unwrap().guests;
    let user = |path, address: &str| guests.user(path, address.parse().unwrap());
    let of_etcd = ["10.1.0.7", "::ffff:10.1.0.8", "11.0.0.1", "fd00::1"].map(|from| user("/etcdserverpb.KV/Put", from));
    assert_eq!(of_etcd, [Some("one"), Some("all"), None, None]);
    assert_eq!([user("/consul/kv/get", "fd00::1"), user("/quorate.v1.Kv/Put", "10.1.0.7")], [Some("six"), None]);
    assert_eq!(Config::default().guests.users().count(), 0);
    for wrong in ["etcd=a", "etcd@10.0.0.0/8", "dns@10.0.0.0/8=a", "etcd@10.0.0.0/33=a", "etcd@10.0.0.1=root"] {
        assert!(refused(&[("guests", wrong)]).contains("write for example"), "{wrong}");
    }
    assert!(refused(&[("guests", "etcd@10.0.0.0/8=a,etcd@10.0.0.1/8=b")]).contains("keep one"));
}

#[test]
fn the_port_for_consul_adds_its_domains_to_the_list() {
    let domains = |settings: &[(&str, &str)]| {
        let config = with(settings).unwrap();
        [config.dns_domain].iter().chain(&config.other_dns_domains).map(Name::to_ascii).collect::<Vec<_>>()
    };
    assert_eq!(domains(&[("dns-domain", "A.example., b,")]), ["a.example.", "b."]);
    let consul = [("consul-listen", "127.0.0.1:8500"), ("consul-datacenter", "West_1")];
    assert_eq!(domains(&consul), ["quorate.", "consul.", "west_1.consul."]);
    for wrong in [",", "a,.", "a,b c"] {
        assert!(refused(&[("dns-domain", wrong)]).contains("domain"), "{wrong}");
    }
    for wrong in ["", "a.b", "_tcp", "a b", &"a".repeat(64)] {
        assert!(refused(&[("consul-datacenter", wrong)]).contains("1 to 63"), "{wrong}");
    }
    assert!(refused(&[("consul-datacenter", "service")]).contains("DNS"));
    assert!(refused(&[("consul-kv-root", "/a/../b")]).contains("/consul"));
}

#[test]
fn the_root_of_nodes_is_a_path_with_or_without_a_last_slash() {
    let root = |text| with(&[("zookeeper-root", text)]).unwrap().zookeeper_root.map(|root| root.as_bytes().to_vec());
    assert_eq!([root("/"), root("")], [None, None]);
    assert_eq!([root("/zk/a"), root("/zk/a/")], [Some(b"/zk/a".to_vec()), Some(b"/zk/a".to_vec())]);
    assert!(refused(&[("zookeeper-root", "zk")]).contains("\"/zk\""));
    assert!(refused(&[("zookeeper-root", "/a//b")]).contains("empty segment"));
    assert!(refused(&[("zookeeper-root", "/a/../b")]).contains("'..'"));
    assert!(refused(&[("zookeeper-root", &"/a".repeat(513))]).contains("1024 bytes"));
    assert!(refused(&[("zookeeper-listen", "2181")]).contains("HOST:PORT"));
}

#[test]
fn limits_of_connections_and_users_are_changed_one_by_one() {
    let none = UsageLimits::default();
    let default = Config::default().connection_limits;
    assert_eq!((default.requests, default.bytes), (Some(1_000_000), Some(1 << 30)));
    for (given, expected) in [
        ("off", none),
        ("0", none),
        ("requests=50", UsageLimits { requests: Some(50), ..default }),
        (
            "bytes = 64 MiB, watches=off,leases=0,",
            UsageLimits { bytes: Some(64 << 20), watches: None, leases: None, ..default },
        ),
    ] {
        assert_eq!(with(&[("connection-limits", given)]).unwrap().connection_limits, expected, "{given}");
    }
    let config = with(&[("user-limits", "leases=7")]).unwrap();
    assert_eq!((config.user_limits.leases, config.connection_limits), (Some(7), default));
    for (wrong, what) in [("50", "\"50\""), ("request=50", "requests=1000"), ("watches=64MiB", "\"watches=64MiB\"")] {
        let error = refused(&[("user-limits", wrong)]);
        assert!(error.contains("--user-limits") && error.contains(what), "{error}");
    }
}

/// Version 737f6eb had no such limits. What worked there must not be refused now.
#[test]
fn ordinary_programs_do_not_reach_the_default_limits() {
    let Config { limits, connection_limits, user_limits, .. } = Config::default();
    // A burst of puts by all callers of a benchmark, with the largest values, on one connection.
    let burst = 512 * (limits.value_bytes_max + 8_192) as u64;
    // A gateway with a lease for each device, which watches as much after a failover.
    let (leases, watches) = (1_000_000, 1_000_000);
    // Faster than one thread of a member can answer.
    let requests = 1_000_000;
    let needed = [requests, burst, watches, leases];
    for (most, connections) in [(connection_limits, 1), (user_limits, 4)] {
        let UsageLimits { requests, bytes, watches, leases } = most;
        for (most, needed) in [requests, bytes, watches, leases].into_iter().zip(needed) {
            assert!(most.is_none_or(|most| most >= connections * needed), "{most:?} < {connections} * {needed}");
        }
    }
}

#[test]
fn the_audit_log_goes_to_a_file_or_to_stderr() {
    let target = |given| with(&[("audit-log", given)]).unwrap().audit_log;
    assert_eq!((target("off"), target("stderr")), (AuditTarget::Off, AuditTarget::Stderr));
    assert_eq!((target("false"), target("Off")), (AuditTarget::Off, AuditTarget::Off));
    assert_eq!((target("true"), target("on")), (AuditTarget::Stderr, AuditTarget::Stderr));
    assert_eq!((target("no"), target("0")), (AuditTarget::Off, AuditTarget::Off));
    assert_eq!((target("yes"), target("1")), (AuditTarget::Stderr, AuditTarget::Stderr));
    assert_eq!(target("./on"), AuditTarget::File("./on".into()));
    assert_eq!(target("/var/log/audit.log"), AuditTarget::File("/var/log/audit.log".into()));
    assert!(with(&[("audit-log", "stderr"), ("audit-reads", "on")]).unwrap().audit_reads);
    assert!(refused(&[("audit-reads", "on")]).contains("name its file with audit-log"));
    assert!(refused(&[("audit-log", "stderr"), ("audit-reads", "yes")]).contains("on or off"));
}

#[test]
fn certificates_turn_on_tls_for_both_ports_or_for_one() {
    let on = |dir: &str, optional, must_authenticate| Some(PortTls { dir: dir.into(), optional, must_authenticate });
    for (settings, clients, peers) in [
        (&[("tls-dir", "a")][..], on("a", false, false), on("a", false, true)),
        (&[("tls-dir", "a"), ("peer-tls-dir", "b")], on("a", false, false), on("b", false, true)),
        (&[("client-tls-dir", "a"), ("client-auth", "required")], on("a", false, true), None),
        (&[("peer-tls-dir", "b"), ("tls", "optional")], None, on("b", true, true)),
        (&[("tls-dir", "a"), ("tls", "off")], None, None),
        (&[("tls", "off")], None, None),
    ] {
        let config = with(settings).unwrap();
        assert_eq!((config.client_tls, config.peer_tls), (clients, peers), "{settings:?}");
    }
    assert!(refused(&[("tls", "on")]).contains("required, optional or off"));
    assert!(refused(&[("tls-dir", "a"), ("client-auth", "yes")]).contains("required or optional"));
    assert!(refused(&[("tls", "required")]).contains("quorate cert"));
    assert!(refused(&[("peer-tls-dir", "a"), ("client-auth", "required")]).contains("--client-auth is required"));
}

fn from_file(bytes: &[u8]) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("quorate.toml");
    std::fs::write(&file, bytes).unwrap();
    let mut settings = Settings::default();
    let read = settings.read_file(&file).and_then(|()| settings.resolve());
    read.map_err(|error| error.to_string())
}

/// Earlier versions refused a list of networks, names with underscores, and `log`.
#[test]
fn a_file_is_read_as_people_write_it() {
    let text = "\u{feff}# by hand\r
data_dir = '/var/lib/quorate'\r
Name = \"n1\"\r
cluster = [\"n1=h:1\", \"n2=h:2\"]\r
check-networks = [\"10.0.0.0/8\", \"fd00::1\"]\r
heartbeat-ms = \"0.1s\"\r
election_min_ms = \"300\"\r
compact-age-s = \"36h\"\r
cache-bytes = \"64 MiB\"\r
txn-ops-max = 7.0\r
log = \"Warning\"\r
";
    let config = from_file(text.as_bytes()).unwrap();
    assert_eq!((config.data_dir.to_str(), config.name.as_str()), (Some("/var/lib/quorate"), "n1"));
    assert_eq!(config.start, Start::Cluster(vec![("n1".into(), "h:1".into()), ("n2".into(), "h:2".into())]));
    assert_eq!(config.check_networks.0, ["10.0.0.0/8", "fd00::1/128"].map(|network| network.parse().unwrap()));
    assert_eq!((config.timing.heartbeat.as_millis(), config.timing.election_min.as_millis()), (100, 300));
    assert_eq!(config.auto_compaction.age, Some(Duration::from_hours(36)));
    assert_eq!((config.cache_bytes, config.limits.txn_ops_max, config.log.as_str()), (64 << 20, 7, "warn"));
    let table = from_file(b"name = 'n2'\n[cluster]\nn1 = 'h:1'\nn2 = 'h:2'\n").unwrap();
    assert_eq!(table.start, config.start);
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    assert_eq!(from_file(&utf16).unwrap().start, config.start);
}

#[test]
fn a_file_that_cannot_be_read_is_refused_with_what_to_write() {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let as_utf8 = "save the file as UTF-8";
    for (bytes, what) in [
        (&b"name = [[1]]"[..], "a string, a number or a list"),
        (b"name = ", "quorate.toml"),
        (b"nme = \"x\"", "do you mean \"name\"?"),
        (b"[serve]\nname = \"x\"", "remove [serve]"),
        (b"data-dir = \"a\"\ndata_dir = \"b\"", "data-dir is set twice"),
        (b"log = \"inof\"", "log: \"inof\" cannot be used"),
        (b"# gr\xf6\xdfe\nname = \"x\"", as_utf8),
        (&utf16("name = \"x\""), as_utf8),
    ] {
        let error = from_file(bytes).unwrap_err();
        assert!(error.contains(what) && error.contains("quorate.toml"), "{error}");
    }
}

#[test]
fn allowed_members_need_tls_on_the_peer_port() {
    let mut settings = Settings::default();
    settings.set("allowed-members", "n1, *.members.example", Source::Flag).unwrap();
    assert!(settings.resolve().unwrap_err().to_string().contains("tls-dir"));
    settings.set("peer-tls-dir", "certs", Source::Flag).unwrap();
    assert_eq!(settings.resolve().unwrap().allowed_members, ["n1", "*.members.example"]);
}

#[test]
fn variables_are_read_as_shells_and_containers_hand_them_over() {
    let mut settings = Settings::default();
    let variables = [
        ("QUORATE_NAME", "\"n1\""),
        ("QUORATE_DATA-DIR", "/data"),
        ("QUORATE_LISTEN", ""),
        ("QUORATE_HEARTBEAT_MS", " "),
        ("QUORATE_LOG", "INFO"),
        ("QUORATE_CHECK_NETWORKS", ""),
    ];
    settings.read_environment(variables.map(|(name, value)| (name.to_owned(), value.to_owned()))).unwrap();
    let config = settings.resolve().unwrap();
    assert_eq!((config.name.as_str(), config.data_dir.to_str(), config.log.as_str()), ("n1", Some("/data"), "info"));
    let defaults = Config::default();
    assert_eq!((config.listen, config.timing), (defaults.listen, defaults.timing), "an empty variable is not set");
    assert!(config.check_networks.0.is_empty(), "no network at all has a meaning of its own");
    assert!(refused(&[("listen", "")]).contains("HOST:PORT"), "an empty flag is a mistake");
}
