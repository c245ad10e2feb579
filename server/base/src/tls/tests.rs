//! Ports and connections with right, wrong and no certificates, ports that also accept plain text, and changed files.

use std::net::SocketAddr;

use quorate_tests::certificates::{Authority, Signed, wanted};
use rcgen::date_time_ymd;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::SupportedProtocolVersion;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::version::{TLS12, TLS13};

use super::*;
use crate::tls::certificates::Facts;

const HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];
const PATIENCE: Duration = Duration::from_secs(20);

/// A folder with the certificates of a member, and their CA.
struct Member {
    dir: tempfile::TempDir,
    authority: Authority,
}

impl Member {
    fn new() -> Self {
        let member = Self { dir: tempfile::tempdir().unwrap(), authority: Authority::new("CA one") };
        member.authority.write_member(member.dir.path(), &HOSTS);
        member
    }

    fn open(&self, port: PortKind, optional: bool, must_authenticate: bool) -> Tls {
        let settings = PortTls { dir: self.dir.path().to_owned(), optional, must_authenticate };
        Tls::open(port, Some(&settings)).unwrap()
    }

    fn peers(&self, optional: bool) -> Tls {
        self.open(PortKind::Peers, optional, true)
    }
}

/// Greets each accepted connection, and answers its second byte with the same.
pub async fn greet(tls: &Tls) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, tls) = (listener.local_addr().unwrap(), tls.clone());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            tokio::spawn(async move {
                let Some(mut socket) = tls.accept(stream).await else { return };
                // The client may be gone.
                let _ = socket.write_all(b"hello").await;
                let _ = socket.flush().await;
                while let Ok(byte) = socket.read_u8().await {
                    let _ = socket.write_all(&[byte]).await;
                    let _ = socket.flush().await;
                }
            });
        }
    });
    address
}

/// A client that trusts this CA, with or without a certificate of its own.
fn client(
    authority: &Authority,
    own: Option<&Signed>,
    version: &'static SupportedProtocolVersion,
) -> Arc<ClientConfig> {
    let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate(&authority.certificate())).unwrap();
    let config = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
    let config = config.with_root_certificates(trusted);
    Arc::new(match own {
        None => config.with_no_client_auth(),
        Some(own) => {
            let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap();
            config.with_client_auth_cert(vec![certificate(&own.certificate)], key).unwrap()
        }
    })
}

/// Connects and waits for the greeting.
async fn greeted(address: SocketAddr, client: &Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    let name = ServerName::try_from("localhost").unwrap();
    let mut stream = TlsConnector::from(Arc::clone(client)).connect(name, stream).await?;
    let mut greeting = [0; 5];
    stream.read_exact(&mut greeting).await?;
    assert_eq!(&greeting, b"hello");
    Ok(stream)
}

#[tokio::test]
async fn each_port_accepts_the_certificates_that_it_should() {
    let member = Member::new();
    let other = Authority::new("CA two");
    // `openssl` makes such certificates by default. A client must not be a member with one.
    let mut without_purpose = wanted("alice", &HOSTS);
    without_purpose.extended_key_usages.clear();
    let certificates = [
        None,
        Some(member.authority.sign_client("alice")),
        Some(member.authority.sign(&without_purpose)),
        Some(member.authority.sign(&wanted("n2", &HOSTS))),
        Some(other.sign(&wanted("n2", &HOSTS))),
    ];
    for (port, must_authenticate, expected) in [
        (PortKind::Clients, false, [true, true, true, true, false]),
        (PortKind::Clients, true, [false, true, true, true, false]),
        (PortKind::Peers, true, [false, false, false, true, false]),
    ] {
        let address = greet(&member.open(port, false, must_authenticate)).await;
        for version in [&TLS12, &TLS13] {
            for (own, expected) in certificates.iter().zip(expected) {
                let greeted = greeted(address, &client(&member.authority, own.as_ref(), version)).await;
                assert_eq!(greeted.is_ok(), expected, "{port:?} {must_authenticate} {version:?}");
            }
        }
    }
}

#[tokio::test]
async fn an_optional_port_accepts_both_kinds_of_clients() {
    let member = Member::new();
    let client = client(&member.authority, None, &TLS13);
    for (optional, answer) in [(true, "hello"), (false, "this port needs TLS")] {
        let port = member.open(PortKind::Clients, optional, false);
        let address = greet(&port).await;
        greeted(address, &client).await.unwrap();
        let mut plain = TcpStream::connect(address).await.unwrap();
        plain.write_all(b"PRI * HTTP/2.0\r\n\r\n").await.unwrap();
        plain.shutdown().await.unwrap();
        let mut read = Vec::new();
        plain.read_to_end(&mut read).await.unwrap();
        assert!(String::from_utf8_lossy(&read).contains(answer), "{read:?}");
        let alarms: Vec<_> = MemberTls { clients: port, ..MemberTls::default() }.plain_alarms().into_iter().collect();
        assert_eq!(alarms.len(), usize::from(optional));
        assert!(alarms.iter().all(|alarm| alarm.starts_with("the client port accepts") && alarm.contains("127.0.0.1")));
    }
}

#[test]
fn a_port_is_open_unless_clients_need_a_certificate() {
    let member = Member::new();
    let is_open = |clients, address: &str| {
        let all = MemberTls { clients, ..MemberTls::default() };
        all.check_port(PortKind::Clients, address.parse().unwrap(), &all.clients);
        all.without_users().is_some_and(|warning| warning.contains(address))
    };
    assert!(is_open(Tls::default(), "0.0.0.0:2379"));
    assert!(!is_open(Tls::default(), "127.0.0.1:2379"));
    for (optional, must_authenticate, expected) in [(false, false, true), (true, true, true), (false, true, false)] {
        let clients = member.open(PortKind::Clients, optional, must_authenticate);
        assert_eq!(is_open(clients, "10.0.0.7:2379"), expected, "{optional} {must_authenticate}");
    }
}

/// Connects from one member to the port of another.
pub async fn connect_to(tls: &Tls, address: SocketAddr) -> io::Result<Socket> {
    let address = format!("http://{address}").parse().unwrap();
    tls.0.as_ref().unwrap().connect(&address, PATIENCE).await
}

#[tokio::test]
async fn a_member_says_why_it_cannot_connect_to_another() {
    let (one, two) = (Member::new(), Member::new());
    let address = greet(&one.peers(false)).await;
    let socket = connect_to(&one.peers(false), address).await.unwrap();
    let facts = Facts::of(&socket.certificate().unwrap()).unwrap();
    assert_eq!((facts.subject.as_str(), facts.hosts), ("CN=member", HOSTS.map(str::to_owned).to_vec()));

    let reason = async |tls: &Tls, address| connect_to(tls, address).await.map(|_| ()).unwrap_err().to_string();
    let text = reason(&two.peers(false), address).await;
    assert!(text.contains("the certificate of the other side is from another CA"), "{text}");
    // The second member trusts both CAs, but the first one trusts only its own.
    let both = [one.authority.certificate(), two.authority.certificate()].concat();
    two.authority.sign(&wanted("n2", &HOSTS)).write(two.dir.path(), &both);
    let text = reason(&two.peers(false), address).await;
    assert!(text.contains("the other side refuses the certificate of this one"), "{text}");
    one.authority.write_member(one.dir.path(), &["n1.example"]);
    let text = reason(&two.peers(false), greet(&one.peers(false)).await).await;
    assert!(text.contains("is for n1.example, not for 127.0.0.1"), "{text}");
    let text = reason(&two.peers(false), greet(&Tls::default()).await).await;
    assert!(text.contains("the other side does not use TLS"), "{text}");
}

/// A cluster changes to TLS member by member, and stays connected even if a certificate is wrong.
#[tokio::test]
async fn with_optional_tls_a_member_connects_in_plain_text_if_need_be() {
    let (one, two) = (Member::new(), Member::new());
    for (port, uses_tls) in [(one.peers(true), true), (two.peers(true), false), (Tls::default(), false)] {
        let socket = connect_to(&one.peers(true), greet(&port).await).await.unwrap();
        assert_eq!(socket.certificate().is_some(), uses_tls);
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_is_disconnected() {
    let member = Member::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (port, patience) in [(PortKind::Clients, HANDSHAKE_TIMEOUT), (PortKind::Peers, MEMBER_HANDSHAKE_TIMEOUT)] {
        let tls = member.open(port, true, false);
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let began = tokio::time::Instant::now();
        assert!(tls.accept(stream).await.is_none());
        let waited = began.elapsed();
        assert!(waited >= patience && waited < patience + Duration::from_secs(1), "{port}: {waited:?}");
    }
}

#[tokio::test]
async fn changed_certificates_are_used_while_connections_stay() {
    let member = Member::new();
    let tls = member.open(PortKind::Clients, false, false);
    let all = MemberTls { clients: tls.clone(), peers: member.peers(false), ..MemberTls::default() };
    let reload = || all.ports().for_each(|port| port.reload());
    let (address, client) = (greet(&tls).await, client(&member.authority, None, &TLS13));
    let subject =
        |stream: &TlsStream<TcpStream>| Facts::of(&stream.get_ref().1.peer_certificates().unwrap()[0]).unwrap().subject;
    let mut first = greeted(address, &client).await.unwrap();
    assert_eq!(subject(&first), "CN=member");

    // The files are replaced one after the other.
    let new = member.authority.sign(&wanted("n2", &HOSTS));
    std::fs::write(member.dir.path().join("member.crt"), &new.certificate).unwrap();
    reload();
    assert!(all.certificate_alarms().is_empty(), "the change may not be complete");
    reload();
    let alarms = all.certificate_alarms();
    assert!(alarms.len() == 1 && alarms.first().unwrap().contains("member.key does not fit"), "{alarms:?}");
    assert_eq!(subject(&greeted(address, &client).await.unwrap()), "CN=member");
    std::fs::write(member.dir.path().join("member.key"), &new.key).unwrap();
    reload();
    reload();
    assert!(all.certificate_alarms().is_empty());
    assert_eq!(subject(&greeted(address, &client).await.unwrap()), "CN=n2");

    first.write_all(b"x").await.unwrap();
    assert_eq!(first.read_u8().await.unwrap(), b'x');
}

#[test]
fn a_client_port_goes_on_with_its_authority_while_the_file_is_missing() {
    let member = Member::new();
    let tls = member.open(PortKind::Clients, false, false);
    let port = tls.0.as_ref().unwrap();
    std::fs::remove_file(member.dir.path().join("ca.crt")).unwrap();
    for _ in 0..2 {
        port.reload();
    }
    let alarms = port.alarms(0);
    assert!(alarms.len() == 1 && alarms[0].contains("ca.crt is gone"), "{alarms:?}");
    assert_eq!(port.loaded.read().certificates.authorities.len(), 1);
    member.authority.write_member(member.dir.path(), &HOSTS);
    for _ in 0..2 {
        port.reload();
    }
    assert!(port.alarms(0).is_empty());
}

#[test]
fn certificates_that_expire_are_an_alarm() {
    let member = Member::new();
    let mut short = wanted("n1", &HOSTS);
    short.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs() + 6 * 86_400);
    member.authority.sign(&short).write(member.dir.path(), &member.authority.certificate());
    let clients = member.open(PortKind::Clients, false, false);
    let all = MemberTls { clients, peers: member.peers(false), ..MemberTls::default() };
    let alarms = all.certificate_alarms();
    assert!(alarms.len() == 1 && alarms.first().unwrap().contains("within 7 days"), "{alarms:?}");
}

#[test]
fn a_port_that_wants_certificates_needs_their_authority() {
    let member = Member::new();
    std::fs::remove_file(member.dir.path().join("ca.crt")).unwrap();
    let settings = PortTls { dir: member.dir.path().to_owned(), optional: false, must_authenticate: true };
    let error = Tls::open(PortKind::Clients, Some(&settings)).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("has no ca.crt"), "{error}");
}
