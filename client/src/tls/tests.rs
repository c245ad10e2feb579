//! Clients of TLS servers with right and wrong certificates.
//!
//! Invariants:
//! - Every test states the certificates on both sides, and what the caller must see.

use std::time::Duration;

use base64::Engine as _;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use tokio::io::AsyncWriteExt as _;
use tokio_rustls::rustls::version::{TLS12, TLS13};

use crate::fake::{Authority, Issued, Script, Server, TlsServer};
use crate::{Client, ClientBuilder, Error, ErrorKind, Happened, Tls, TlsFault};

/// The address of all servers in these tests.
const HOST: &str = "127.0.0.1";

fn client_of(server: &Server, tls: Tls) -> Client {
    builder_of(server, tls).build().unwrap()
}

fn builder_of(server: &Server, tls: Tls) -> ClientBuilder {
    Client::builder().endpoints([&server.address]).tls(tls)
}

fn trusting(authority: &Authority) -> Tls {
    Tls::new().ca_pem(&authority.pem)
}

fn with_identity(tls: Tls, identity: &Issued) -> Tls {
    tls.identity_pem(&identity.certificate, &identity.key)
}

/// Asserts that a call fails at once, for this reason, and that the message contains `words`.
#[track_caller]
fn assert_fault(answer: crate::Result<impl std::fmt::Debug>, expected: TlsFault, words: &str) {
    let error = answer.unwrap_err();
    let Error::Tls { fault, message, .. } = &error else { panic!("{expected:?}: {error:?}") };
    assert_eq!(*fault, expected, "{message}");
    assert!(message.contains(words), "{words:?} is not in {message:?}");
    assert_eq!((error.kind(), error.happened()), (ErrorKind::GiveUp, Happened::No));
}

#[tokio::test]
async fn all_connections_use_tls() {
    let (ca, fake) = (
        Authority::new("ca"),
        Script::default()
            .on_watch(|_, _, pipe| async move {
                pipe.created(5).await;
                pipe.events(&[(6, "/a")], false).await;
                std::future::pending::<()>().await;
            })
            .start(),
    );
    let server = TlsServer::new(ca.issue(&[HOST])).for_clients_of(&ca).in_front_of(&fake);
    let client = client_of(&server, with_identity(trusting(&ca), &ca.issue(&["alice"])));
    client.put("/a", "1").await.unwrap();
    client.put("/big", vec![0; 300 << 10]).await.unwrap();
    let mut changes = client.watch("/a").start().await.unwrap();
    assert!(futures::StreamExt::next(&mut changes).await.unwrap().is_ok());
    let _lease = client.lease(Duration::from_mins(1)).grant().await.unwrap();
    assert_eq!(client.endpoints(), std::slice::from_ref(&server.address));

    // The client learns these addresses from the cluster.
    let other = TlsServer::new(ca.issue(&[HOST])).for_clients_of(&ca).in_front_of(&fake);
    client.status_of(&other.address).await.unwrap();
    let channel = client.channel_of(&other.address).unwrap();
    let mut admin = quorate_proto::v1::admin_client::AdminClient::new(channel);
    admin.status(quorate_proto::v1::StatusRequest {}).await.unwrap();
}

#[tokio::test]
async fn a_server_with_a_wrong_certificate_is_refused_with_the_reason() {
    let (ca, twin, fake) = (Authority::new("ca"), Authority::new("ca"), Script::default().start());
    let wrong = [
        (ca.issue_with(&[HOST], |it| it.not_after = date_time_ymd(2020, 1, 1)), TlsFault::Expired, "days ago"),
        (ca.issue_with(&[HOST], |it| it.not_before = date_time_ymd(4000, 1, 1)), TlsFault::NotYetValid, "clocks"),
        (ca.issue(&["n1.example", "10.0.0.7"]), TlsFault::OtherName, "127.0.0.1: it is for n1.example, 10.0.0.7"),
        (ca.issue(&[]), TlsFault::OtherName, "no subject alternative name"),
        (Authority::new("other").issue(&[HOST]), TlsFault::OtherCa, "CA certificate of this cluster"),
        (twin.issue(&[HOST]), TlsFault::OtherCa, "CA certificate of this cluster"),
        (
            ca.issue_with(&[HOST], |it| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
            TlsFault::BadCertificate,
            "certificate of a CA",
        ),
    ];
    for (identity, fault, words) in wrong {
        let server = TlsServer::new(identity).in_front_of(&fake);
        assert_fault(client_of(&server, trusting(&ca)).put("/a", "1").await, fault, words);
        assert_fault(client_of(&server, trusting(&ca)).watch("/a").start().await.map(|_| ()), fault, words);
    }
    assert!(fake.put_ids().is_empty());
}

#[tokio::test]
async fn a_wrong_client_certificate_is_named_as_the_reason() {
    let (ca, other, fake) = (Authority::new("ca"), Authority::new("other"), Script::default().start());
    let expired = ca.issue_with(&["alice"], |it| it.not_after = date_time_ymd(2020, 1, 1));
    // With TLS 1.3, the server refuses the certificate only after the handshake.
    for version in [&TLS12, &TLS13] {
        let server = TlsServer::new(ca.issue(&[HOST])).for_clients_of(&ca).only(version).in_front_of(&fake);
        for (tls, fault, words) in [
            (trusting(&ca), TlsFault::ClientCertificateMissing, "give one"),
            (with_identity(trusting(&ca), &expired), TlsFault::ClientCertificateRefused, "expired"),
            (with_identity(trusting(&ca), &other.issue(&["alice"])), TlsFault::ClientCertificateRefused, "another CA"),
        ] {
            assert_fault(client_of(&server, tls).put("/a", "1").await, fault, words);
        }
        client_of(&server, with_identity(trusting(&ca), &ca.issue(&["alice"]))).put("/a", "1").await.unwrap();
    }
}

#[tokio::test]
async fn tls_on_one_side_only_is_named_as_the_reason() {
    let (ca, fake) = (Authority::new("ca"), Script::default().start());
    let plain = Client::builder().endpoints([&fake.address]).tls(trusting(&ca)).build().unwrap();
    assert_fault(plain.get("/a").await, TlsFault::PlainText, "without TLS");

    let server = TlsServer::new(ca.issue(&[HOST])).in_front_of(&fake);
    for batching in [true, false] {
        let client = Client::builder().endpoints([&server.address]).batching(batching).build().unwrap();
        assert_fault(client.put("/a", "1").await, TlsFault::TlsRequired, "https://");
    }
}

#[tokio::test]
async fn a_member_that_refuses_plain_text_is_understood() {
    let reason = b"this port needs TLS; name the CA of the cluster, and connect again";
    let length = u8::try_from(reason.len()).unwrap() + 8;
    // A GOAWAY frame: no stream was processed, and the code is REFUSED_STREAM.
    let refusal = [&[0, 0, length, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7], &reason[..]].concat();
    let member = Server::listen("127.0.0.1:0", |listener| async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.write_all(&refusal).await.unwrap();
            // The client closes the connection.
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        }
    });
    let client = Client::builder().endpoints([&member.address]).build().unwrap();
    assert_fault(client.get("/a").await, TlsFault::TlsRequired, "https://");
}

#[tokio::test]
async fn one_member_with_a_wrong_certificate_is_passed_over() {
    let (ca, fake) = (Authority::new("ca"), Script::default().start());
    let right = TlsServer::new(ca.issue(&[HOST])).in_front_of(&fake);
    let wrong = TlsServer::new(ca.issue(&["n1.example"])).in_front_of(&fake);
    // The client starts with a random endpoint.
    for _ in 0..6 {
        let client = Client::builder().endpoints([&wrong.address, &right.address]).tls(trusting(&ca)).build().unwrap();
        client.put("/a", "1").await.unwrap();
    }
}

#[tokio::test]
async fn the_expected_name_can_be_set() {
    let (ca, fake) = (Authority::new("ca"), Script::default().start());
    let server = TlsServer::new(ca.issue(&["n1.example"])).in_front_of(&fake);
    client_of(&server, trusting(&ca).server_name("n1.example")).get("/a").await.unwrap();
    let error = builder_of(&server, trusting(&ca).server_name("n 1")).build().unwrap_err();
    assert!(error.to_string().contains("\"n 1\""), "{error}");
}

#[tokio::test]
async fn one_https_endpoint_turns_on_tls_for_all() {
    let fake = Script::default().start();
    let (secure, bare) = (format!("https://{}", fake.address), fake.address.clone());
    let client = Client::builder().endpoints([&secure, &bare]).build().unwrap();
    assert_fault(client.get("/a").await, TlsFault::PlainText, "");
    let mixed = Client::builder().endpoints([secure, format!("http://{bare}")]).build().unwrap_err();
    assert!(mixed.to_string().contains("plain text"), "{mixed}");
}

#[tokio::test]
async fn new_connections_use_renewed_files() {
    let (old, new, fake) = (Authority::new("old"), Authority::new("new"), Script::default().start());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &old.pem).unwrap();
    let server = TlsServer::new(old.issue(&[HOST])).in_front_of(&fake);
    let client = client_of(&server, Tls::new().ca_file(file.path()));
    client.get("/a").await.unwrap();

    let address = server.address.clone();
    drop(server);
    let _server = TlsServer::new(new.issue(&[HOST])).at(&address, &fake);
    std::fs::write(file.path(), "half a fi").unwrap();
    assert_fault(client.get("/a").await, TlsFault::OtherCa, "");
    std::fs::write(file.path(), &new.pem).unwrap();
    client.get("/a").await.unwrap();
}

#[tokio::test]
async fn pem_texts_may_have_comments_and_windows_line_ends() {
    let (ca, other, fake) = (Authority::new("ca"), Authority::new("other"), Script::default().start());
    let server = TlsServer::new(ca.issue(&[HOST])).for_clients_of(&ca).in_front_of(&fake);
    let bundle = format!("The old CA:\n{}\nThe new CA:\n\u{feff}{}", other.pem, ca.pem).replace('\n', "\r\n");
    let mut alice = ca.issue(&["alice"]);
    alice.key = format!("Bag Attributes: none\n{}", alice.key).replace('\n', "\r\n");
    client_of(&server, with_identity(Tls::new().ca_pem(bundle), &alice)).get("/a").await.unwrap();
}

#[tokio::test]
async fn a_pem_file_may_be_in_utf_16() {
    let (ca, fake, file) = (Authority::new("ca"), Script::default().start(), tempfile::NamedTempFile::new().unwrap());
    let server = TlsServer::new(ca.issue(&[HOST])).in_front_of(&fake);
    let utf16: Vec<u8> = format!("\u{feff}{}", ca.pem).encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, utf16).unwrap();
    client_of(&server, Tls::new().ca_file(file.path())).get("/a").await.unwrap();
}

#[tokio::test]
async fn unusable_certificates_and_keys_are_refused_before_the_first_call() {
    let ca = Authority::new("ca");
    let (alice, bob) = (ca.issue(&["alice"]), ca.issue(&["bob"]));
    let encrypted = alice.key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    for (tls, words) in [
        (Tls::new().ca_file("/no/such/ca.crt"), "/no/such/ca.crt"),
        (Tls::new().ca_pem(&alice.key), "no certificate"),
        (Tls::new().ca_pem("-----BEGIN CERTIFICATE-----\n?\n-----END CERTIFICATE-----\n"), "damaged"),
        (trusting(&ca).identity_pem(&alice.certificate, &bob.key), "does not belong"),
        (trusting(&ca).identity_pem(&alice.certificate, &alice.certificate), "no private key"),
        (trusting(&ca).identity_pem(&alice.certificate, encrypted), "encrypted"),
    ] {
        let error = Client::builder().endpoints(["n1.example"]).tls(tls).build().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FixRequest);
        assert!(error.to_string().contains(words), "{words:?} is not in {error}");
    }
}

#[tokio::test]
async fn keys_are_not_in_debug_output() {
    let ca = Authority::new("ca");
    let alice = ca.issue(&["alice"]);
    let builder = Client::builder().endpoints(["n1.example"]).tls(with_identity(trusting(&ca), &alice));
    let shown = format!("{builder:?} {:?}", builder.clone().build().unwrap());
    let secret = alice.key.lines().nth(1).unwrap();
    assert!(!shown.contains(&secret[..16]) && !shown.contains("PRIVATE"), "{shown}");
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", base64::prelude::BASE64_STANDARD.encode(der))
}

/// A certificate as `openssl req -x509` makes it, which is that of a CA.
fn self_signed(hosts: &[&str], last_year: i32) -> (Issued, Issuer<'static, KeyPair>) {
    let mut wanted = CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>()).unwrap();
    (wanted.is_ca, wanted.not_after) = (IsCa::Ca(BasicConstraints::Unconstrained), date_time_ymd(last_year, 1, 1));
    let key = KeyPair::generate().unwrap();
    let certificate = pem("CERTIFICATE", wanted.self_signed(&key).unwrap().der());
    (Issued { certificate, key: pem("PRIVATE KEY", key.serialized_der()) }, Issuer::new(wanted, key))
}

#[tokio::test]
async fn a_named_certificate_is_trusted_itself() {
    let fake = Script::default().start();
    let get = async |hosts: &[&str], last_year| {
        let (own, _) = self_signed(hosts, last_year);
        let tls = Tls::new().ca_pem(&own.certificate);
        let server = TlsServer::new(own).in_front_of(&fake);
        client_of(&server, tls).get("/a").await
    };
    get(&[HOST], 4000).await.unwrap();
    get(&[], 4000).await.unwrap();
    assert_fault(get(&["n1.example"], 4000).await, TlsFault::OtherName, "it is for n1.example");
    assert_fault(get(&[HOST], 2020).await, TlsFault::Expired, "days ago");
    let server = TlsServer::new(self_signed(&[HOST], 4000).0).in_front_of(&fake);
    let twin = Tls::new().ca_pem(self_signed(&[HOST], 4000).0.certificate);
    assert_fault(client_of(&server, twin).get("/a").await, TlsFault::BadCertificate, "");
}

#[tokio::test]
async fn an_expired_ca_is_not_trusted_beside_a_new_one() {
    let ((old, issuer), new, fake) = (self_signed(&[], 2020), Authority::new("new"), Script::default().start());
    let key = KeyPair::generate().unwrap();
    let signed = CertificateParams::new([HOST.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
    let own = Issued { certificate: pem("CERTIFICATE", signed.der()), key: pem("PRIVATE KEY", key.serialized_der()) };
    let both = Tls::new().ca_pem(old.certificate + &new.pem);
    let server = TlsServer::new(own).in_front_of(&fake);
    assert_fault(client_of(&server, both.clone()).get("/a").await, TlsFault::BadCertificate, "its CA has expired");
    let server = TlsServer::new(new.issue(&[HOST])).in_front_of(&fake);
    client_of(&server, both).get("/a").await.unwrap();
}

#[tokio::test]
async fn a_wait_for_a_lock_ends_at_a_tls_fault() {
    let fake = Script::default().start();
    let server = TlsServer::new(Authority::new("other").issue(&[HOST])).in_front_of(&fake);
    let client = client_of(&server, trusting(&Authority::new("ca")));
    let waited = tokio::time::timeout(crate::fake::PATIENCE, client.lock("a").acquire()).await.unwrap();
    assert_fault(waited, TlsFault::OtherCa, "CA certificate of this cluster");
}
