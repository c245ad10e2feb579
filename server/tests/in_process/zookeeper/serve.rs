//! A whole member that opens the door from its settings: with TLS, a root and a file of users.

use std::sync::Arc;

use quorate_server::Server;
use quorate_server::config::{Config, PortTls};
use quorate_state::accounts::ROOT;
use quorate_state::command::{Envelope, Principal};
use quorate_tests::certificates::Authority;
use quorate_tests::wait::until;
use quorate_zookeeper_wire::{Acl, permission};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::logins::sasl;
use super::*;

fn config(dir: &std::path::Path) -> Config {
    let free = || "127.0.0.1:0".to_owned();
    Config {
        data_dir: dir.join("data"),
        listen: free(),
        peer_listen: free(),
        disk_reserve_bytes: 1 << 20,
        zookeeper_listen: Some(free()),
        zookeeper_request_bytes_max: 2 << 20,
        zookeeper_sasl_file: Some(dir.join("users")),
        ..Config::default()
    }
}

/// A session over TLS, with a certificate that has this name and this issuer.
async fn connect(
    address: SocketAddr,
    trusted: &Authority,
    certificate: Option<(&str, &Authority)>,
) -> Result<Session<TlsStream<TcpStream>>, ClientError> {
    Session::over(tls(address, trusted, certificate).await?, &ConnectRequest::new_session(TIMEOUT_MS)).await
}

async fn tls(
    address: SocketAddr,
    trusted: &Authority,
    certificate: Option<(&str, &Authority)>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(trusted.certificate().as_bytes()).unwrap()).unwrap();
    let builder = ClientConfig::builder().with_root_certificates(roots);
    let config = match certificate.map(|(name, issuer)| issuer.sign_client(name)) {
        Some(signed) => {
            let chain = vec![CertificateDer::from_pem_slice(signed.certificate.as_bytes()).unwrap()];
            builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(signed.key.as_bytes()).unwrap()).unwrap()
        }
        None => builder.with_no_client_auth(),
    };
    TlsConnector::from(Arc::new(config)).connect(address.ip().into(), TcpStream::connect(address).await?).await
}

/// kazoo does not look for a second frame in a record.
async fn assert_one_record_for_each_frame(mut stream: TlsStream<TcpStream>) {
    const PINGS: usize = 100;
    let mut session = Session::over(&mut stream, &ConnectRequest::new_session(TIMEOUT_MS)).await.unwrap();
    for _ in 0..PINGS {
        session.0.send(&Request::Ping);
    }
    session.0.flush().await.unwrap();
    drop(session);
    let (mut tcp, mut received) = (stream.into_inner().0, 0);
    // A reply has 20 bytes, and TLS 1.3 adds 17 to each record.
    while received < 20 * PINGS {
        let mut header = [0; 5];
        timeout(PATIENCE, tcp.read_exact(&mut header)).await.unwrap().unwrap();
        let mut record = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
        let bytes = tcp.read_exact(&mut record).await.unwrap() - 17;
        assert!(received % 20 + bytes <= 20, "a record has {bytes} bytes");
        received += bytes;
    }
}

/// Enables access control, and returns a token of the role `root`. The user `alice` may use `/zk/app`.
async fn secure(server: &Server) -> String {
    let (id, token, text) = api_tokens::create(ROOT.to_owned(), None, String::new());
    let (alice, root) = (|| "alice".to_owned(), || ROOT.to_owned());
    for change in [
        AccountChange::UserAdd { name: root(), password: None },
        AccountChange::UserGrantRole { name: root(), role: root() },
        AccountChange::UserAdd { name: alice(), password: None },
        AccountChange::RoleAdd { name: alice() },
        AccountChange::RoleGrant { name: alice(), right: below("/zk/app", Access::ReadWrite) },
        AccountChange::UserGrantRole { name: alice(), role: alice() },
        AccountChange::TokenAdd { id, token },
        AccountChange::Enable,
    ] {
        let envelope = Envelope::new(None, Principal::Cluster, Command::Accounts(change));
        server.consensus().submit(envelope, crate::harness::soon()).await.unwrap().outcome.result.unwrap();
    }
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_serves_with_the_tls_of_its_client_port() {
    quorate_tests::turn::for_members(1);
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new("CA"));
    authority.write_member(&dir.path().join("tls"), &["127.0.0.1"]);
    std::fs::write(dir.path().join("users"), "Server { Module required user_bob=\"secret\"; };").unwrap();
    let client_tls = Some(PortTls { dir: dir.path().join("tls"), optional: false, must_authenticate: false });
    let config = Config { client_tls, zookeeper_root: Path::new("/zk").ok(), ..config(dir.path()) };
    let server = Server::start(config).await.unwrap();
    let address = server.zookeeper_address().unwrap();

    let mut bob = until("a session", || connect(address, &authority, None)).await;
    sasl(&mut bob, "bob", "secret").await.unwrap();
    bob.ok(create("/app")).await;
    let large = Bytes::from(vec![7; 1_300_000]);
    bob.ok(set("/app", large.clone())).await;
    assert!(bob.data("/app").await.0 == Some(large), "zookeeper-request-bytes-max allows it");
    assert_one_record_for_each_frame(tls(address, &authority, None).await.unwrap()).await;
    assert!(Session::connect(address, &ConnectRequest::new_session(TIMEOUT_MS)).await.is_err(), "TLS is required");
    assert!(connect(address, &authority, Some(("alice", &Authority::new("other")))).await.is_err());

    // A certificate is a user and an identity. Roles name keys, which begin with the root.
    let token = secure(&server).await;
    let mut alice = connect(address, &authority, Some(("alice", &authority))).await.unwrap();
    let acl = vec![Acl::new(permission::ALL, "auth", "")];
    alice.ok(Request::Create(Create { acl, ..node("/app/a", Mode::Persistent) })).await;
    let Response::Acl { acl, .. } = alice.ok(Request::GetAcl { path: "/app/a".into() }).await else { panic!("no ACL") };
    assert_eq!(acl, [Acl::new(permission::ALL, "x509", "CN=alice")]);
    alice.ok(digest("old:only for ACLs")).await;
    assert_eq!(alice.ask(create("/other")).await, Err(ErrorCode::NoAuth));

    // A login counts before the certificate, and a certificate without a user is no login.
    alice.ok(digest(&format!("root:{token}"))).await;
    alice.ok(create("/other")).await;
    let mut unknown = connect(address, &authority, Some(("unknown", &authority))).await.unwrap();
    assert_eq!(unknown.ask(get("/app")).await, Err(ErrorCode::NoAuth));

    server.stop().await;
    alice.closes().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_file_of_users_or_a_taken_port_ends_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let refusal = async |config: Config| Server::start(config).await.err().expect("the start fails").to_string();
    assert!(refusal(config(dir.path())).await.contains("users: No such file"));
    std::fs::write(dir.path().join("users"), "a=b\nsecret\n").unwrap();
    let checked = Server::check(&config(dir.path())).unwrap_err().to_string();
    assert!(checked.contains("zookeeper-sasl-file") && checked.contains("line 2"), "{checked}");
    assert!(!dir.path().join("data").exists());

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let config = Config { zookeeper_listen: Some(address.clone()), zookeeper_sasl_file: None, ..config(dir.path()) };
    assert!(refusal(config).await.contains(&address));
}
