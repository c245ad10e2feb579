//! A program that embeds a member through the public part of `quorate-server`: `Server`, `StartError`, `config`,
//! `ephemeral`.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use quorate::{Client, MemberId};
use quorate_server::config::{
    AuditTarget, AutoCompaction, Backups, Config, ConfigError, HttpAccess, Limits, LogFormat, PortTls, RELOADABLE,
    SETTINGS, Setting, Settings, Source, Start, Timing, Traces, UsageLimits,
};
use quorate_server::{Ephemeral, Reloaded, Server, StartError, ephemeral};

#[tokio::test]
async fn a_program_embeds_a_member() -> Result<(), StartError> {
    let dir = tempfile::tempdir()?;
    let config = Config {
        name: "embedded".to_owned(),
        data_dir: dir.path().join("data"),
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        peer_listen: "127.0.0.1:0".to_owned(),
        peer_advertise: None,
        start: Start::Single,
        timing: Timing {
            heartbeat: Duration::from_millis(75),
            election_min: Duration::from_millis(250),
            election_max: Duration::from_millis(500),
        },
        limits: Limits {
            value_bytes_max: 1 << 20,
            txn_ops_max: 128,
            request_bytes_max: 16 << 20,
            watch_progress: Duration::from_mins(10),
        },
        auto_compaction: AutoCompaction { age: None, revisions: Some(1_000) },
        door_threads: 1,
        disk_reserve_bytes: 1 << 20,
        snapshot_log_bytes: 1 << 26,
        watch_window_bytes: 1 << 20,
        cache_bytes: 1 << 24,
        dns_listen: Some("127.0.0.1:0".to_owned()),
        ..Config::default()
    };
    let server: Server = Server::start(config).await?;
    let _: MemberId = server.id();
    let address: SocketAddr = server.client_address();
    let _: SocketAddr = server.peer_address();
    let _: Option<SocketAddr> = server.dns_address();
    let _: Option<SocketAddr> = server.zookeeper_address();
    let _: Option<SocketAddr> = server.consul_address();
    let client = Client::connect([address.to_string()]).await.unwrap();
    client.put("/a", "1").await.unwrap();
    tokio::select! {
        biased;
        reason = server.failed() => { let _: String = reason; panic!("nothing failed") }
        () = std::future::ready(()) => {}
    }
    server.stop().await;
    Ok(())
}

#[tokio::test]
async fn a_test_embeds_an_ephemeral_member() -> Result<(), StartError> {
    let member: Ephemeral = ephemeral().await?;
    let client = Client::connect([member.endpoint()]).await.unwrap();
    client.put("/a", "1").await.unwrap();
    assert_eq!(member.endpoint(), format!("http://{}", member.server().client_address()));
    member.stop().await;
    Ok(())
}

#[tokio::test]
async fn a_program_reads_settings_and_tells_errors_apart() {
    let mut settings = Settings::default();
    settings.set("name", "a", Source::Builder).unwrap();
    settings.read_environment(BTreeMap::from([("QUORATE_LISTEN".to_owned(), "127.0.0.1:1".to_owned())])).unwrap();
    let config: Config = settings.resolve().unwrap();
    assert_eq!((config.name.as_str(), config.listen.as_str()), ("a", "127.0.0.1:1"));
    let unknown: ConfigError = settings.set("nmae", "a", Source::Flag).unwrap_err();
    assert!(matches!(unknown, ConfigError::Unknown { .. }), "{unknown}");
    let missing = settings.read_file(&PathBuf::from("/does/not/exist.toml")).unwrap_err();
    assert!(matches!(missing, ConfigError::File { .. }), "{missing}");
    let Setting { name, value, default, bounds, about } = &SETTINGS[0];
    let _: (&str, &str, &str, &Option<(u64, u64)>, &str) = (name, value, default, bounds, about);

    let (dir, taken) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let listen = taken.local_addr().unwrap().to_string();
    let config = Config { data_dir: dir.path().join("data"), listen, ..Config::default() };
    let refused = Server::start(config).await.err().unwrap();
    assert!(matches!(refused, StartError::Listen { .. }), "{refused}");
}

#[tokio::test]
async fn a_program_secures_a_member_and_reloads_its_settings() -> Result<(), StartError> {
    let dir = tempfile::tempdir()?;
    let limits = UsageLimits { requests: Some(1_000), bytes: None, watches: None, leases: None };
    let config = Config {
        data_dir: dir.path().join("data"),
        listen: "127.0.0.1:0".to_owned(),
        peer_listen: "127.0.0.1:0".to_owned(),
        client_tls: None,
        peer_tls: None,
        session_ttl: Duration::from_hours(1),
        connection_limits: limits,
        user_limits: limits,
        audit_log: AuditTarget::File(dir.path().join("audit")),
        audit_reads: true,
        log: "info".to_owned(),
        log_format: LogFormat::Json,
        quota_bytes: Some(1 << 30),
        slow_request: None,
        traces: None::<Traces>,
        backups: Some(Backups { dir: dir.path().join("backups"), interval: Duration::from_hours(1), keep: 2 }),
        http: HttpAccess::default(),
        ..Config::default()
    };
    Server::check(&config)?;
    let missing = Some(PortTls { dir: dir.path().join("missing"), optional: false, must_authenticate: true });
    let refused = Server::check(&Config { peer_tls: missing, ..config.clone() }).unwrap_err();
    assert!(matches!(refused, StartError::Certificates(_)), "{refused}");

    let server = Server::start(config.clone()).await?;
    let changed = Reloaded { applied: vec![RELOADABLE[0].to_owned()], need_restart: Vec::new() };
    let expected = changed.clone();
    server.on_reload(move || Ok((config.clone(), changed.clone())));
    assert_eq!(server.reload(), Ok(expected));
    server.stop().await;
    Ok(())
}
