//! Service discovery by DNS. The queries come from `dig`, so a foreign client checks the answers.
//!
//! Invariants:
//! - The tests read the printed text of `dig`: status, flags, and the records of each section.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_door_dns::Sockets;
use quorate_proto::Path;
use quorate_proto::v1::{self, Health};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::Span;
use quorate_tests::chaos::rng::run_seed;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::process::Command;
use tokio::time::timeout;

use crate::authentication::{change, secure};
use crate::discovery_support::{client, instance, register_permanently};
use crate::harness::{TestCluster, TestServer, soon};

pub fn serve(server: &TestServer) -> SocketAddr {
    serve_at(server, &quorate_tests::address::free().to_string())
}

fn serve_at(server: &TestServer, address: &str) -> SocketAddr {
    // A port that is free for UDP may be in use for TCP.
    let sockets = (0..20).find_map(|_| Sockets::bind(address).ok()).unwrap();
    let address = sockets.address().unwrap();
    let domains = vec!["q.example.".parse().unwrap()];
    let port =
        quorate_door_dns::serve(sockets, &server.member, domains, 1_232, &tokio::runtime::Handle::current()).unwrap();
    let tasks = server.tasks.clone();
    tokio::spawn(async move {
        tasks.stopped().await;
        drop(port);
    });
    address
}

/// The output of `dig`.
#[derive(Debug, Default)]
pub struct DigOutput {
    status: String,
    flags: BTreeSet<String>,
    /// The records of each section, split into fields.
    sections: BTreeMap<String, Vec<Vec<String>>>,
    text: String,
}

impl DigOutput {
    /// The data of all records in a section, sorted. It starts at the fifth field.
    fn data(&self, section: &str) -> Vec<String> {
        let records = self.sections.get(section).into_iter().flatten();
        let mut data: Vec<String> = records.map(|fields| fields[4..].join(" ")).collect();
        data.sort();
        data
    }

    pub fn answers(&self) -> Vec<String> {
        self.data("ANSWER")
    }
}

pub async fn dig(at: SocketAddr, question: &str) -> DigOutput {
    let mut command = Command::new("dig");
    command.args([&format!("@{}", at.ip()), "-p", &at.port().to_string(), "+tries=1", "+time=20", "+nocookie"]);
    let output = command.args(question.split_whitespace()).output().await.expect("dig runs; scripts/setup installs it");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}");
    let mut output = DigOutput { text, ..DigOutput::default() };
    let mut section = String::new();
    for line in output.text.clone().lines() {
        if let Some((_, rest)) = line.split_once("status: ") {
            output.status = rest.split(',').next().map(str::to_owned).unwrap();
        } else if let Some(rest) = line.strip_prefix(";; flags: ") {
            output.flags = rest.split(';').next().unwrap().split_whitespace().map(str::to_owned).collect();
        } else if let Some(name) = line.strip_prefix(";; ").and_then(|line| line.strip_suffix(" SECTION:")) {
            section = String::from(name);
        } else if !line.is_empty() && !line.starts_with(';') {
            let fields = line.split_whitespace().map(str::to_owned).collect();
            output.sections.entry(section.clone()).or_default().push(fields);
        }
    }
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn services_are_found_under_every_form_of_their_name() {
    let server = TestServer::single().await;
    let at = serve(&server);
    let (metadata, tags) = ([("rack".to_owned(), "7".to_owned())].into(), vec!["v2".to_owned()]);
    register_permanently(&server, v1::Instance { metadata, tags, weight: 9, ..instance("web", "Pod.1") }).await;
    register_permanently(&server, v1::Instance { address: "fd00::7".into(), port: 81, ..instance("web", "b") }).await;
    let output = dig(at, "web.service.q.example A").await;
    assert_eq!((output.status.as_str(), output.answers()), ("NOERROR", vec!["10.0.0.1".to_owned()]), "{}", output.text);
    assert!(output.flags.contains("aa") && output.sections["ANSWER"][0][1] == "5", "{}", output.text);
    assert_eq!(dig(at, "WEB.Service.Q.Example AAAA").await.answers(), ["fd00::7"]);
    let hex = "0a000001.addr.q.example.";
    for name in ["web.service.q.example", "_web._tcp.service.q.example", "_web._tcp.q.example"] {
        let output = dig(at, &format!("{name} SRV")).await;
        let six = "fd000000000000000000000000000007.addr.q.example.";
        assert_eq!(output.answers(), [format!("1 100 81 {six}"), format!("1 9 80 {hex}")], "{}", output.text);
        assert_eq!(output.data("ADDITIONAL"), ["10.0.0.1", "fd00::7"]);
    }
    for name in ["v2.web.service.q.example", "_web._v2.service.q.example", "pod.1.web.instance.q.example"] {
        assert_eq!(dig(at, &format!("{name} SRV")).await.answers(), [format!("1 9 80 {hex}")], "{name}");
    }
    assert_eq!(dig(at, &format!("{hex} A")).await.answers(), ["10.0.0.1"]);
    assert_eq!(dig(at, "web.service.q.example TXT").await.answers(), ["\"rack=7\""]);
    server.stop().await;
}

/// Clients of DNS have no credentials, so the role `dns` says what they see.
#[tokio::test(flavor = "multi_thread")]
async fn access_control_hides_services_that_the_role_dns_may_not_read() {
    let server = TestServer::single().await;
    let at = serve(&server);
    for service in ["web", "a.db"] {
        register_permanently(&server, instance(service, "a")).await;
    }
    secure(&server).await;
    let status = async |name: &str| dig(at, &format!("{name}.service.q.example A")).await.status;
    assert_eq!((status("web").await, status("a.db").await), ("REFUSED".to_owned(), "REFUSED".to_owned()));
    let (name, span) = ("dns".to_owned(), Span::Subtree(Path::new("/services/web").unwrap()));
    let right = Right::Keys { span, access: Access::Read };
    change(&server, AccountChange::RoleAdd { name: name.clone() }).await;
    change(&server, AccountChange::RoleGrant { name, right }).await;
    assert_eq!(dig(at, "web.service.q.example A").await.answers(), ["10.0.0.1"]);
    for hidden in ["a.db", "db", "unknown"] {
        assert_eq!(status(hidden).await, "REFUSED", "{hidden}");
    }
    assert_eq!(dig(at, "web.service.eu.zone.q.example A").await.answers(), ["10.0.0.1"]);
    for hidden in ["a.db.service.eu.zone", "db.service.eu.zone", "a.db.service.http.port"] {
        assert_eq!(dig(at, &format!("{hidden}.q.example A")).await.status, "REFUSED", "{hidden}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_metadata_does_not_hide_the_txt_records_of_other_instances() {
    let server = TestServer::single().await;
    let at = serve(&server);
    let wide = (0..60).map(|n| (format!("n{n:02}"), "x".repeat(4_000))).collect();
    let small = [("rack".to_owned(), "7".to_owned())].into();
    register_permanently(&server, v1::Instance { metadata: wide, ..instance("web", "a") }).await;
    register_permanently(&server, v1::Instance { metadata: small, ..instance("web", "b") }).await;
    let output = dig(at, "web.service.q.example TXT +tcp").await;
    let answers = output.answers();
    assert_eq!(answers.len(), 2, "{}", output.text);
    assert!(answers.contains(&"\"rack=7\"".to_owned()), "{}", output.text);
    let longest = answers.iter().map(String::len).max().unwrap();
    assert!((8_000..9_000).contains(&longest), "two of sixty entries fit: {longest}");
    server.stop().await;
}

/// A resolver that has cached an alias sends no other queries for this name.
#[tokio::test(flavor = "multi_thread")]
async fn a_name_has_either_an_alias_or_other_records_for_every_query_type() {
    let server = TestServer::single().await;
    let at = serve(&server);
    let metadata = [("rack".to_owned(), "7".to_owned())];
    let named = |address: &str, id: &str| v1::Instance {
        address: address.into(),
        metadata: metadata.clone().into(),
        ..instance("db", id)
    };
    register_permanently(&server, named("db.example.net", "a")).await;
    for kind in ["A", "AAAA", "SRV", "TXT", "MX", "HTTPS", "CNAME", "ANY"] {
        let output = dig(at, &format!("db.service.q.example {kind} +notcp")).await;
        assert_eq!(
            (output.answers(), &*output.sections["ANSWER"][0][3]),
            (vec!["db.example.net.".into()], "CNAME"),
            "{kind}"
        );
        assert!(!output.sections.contains_key("AUTHORITY"), "{}", output.text);
    }
    // Names of SRV records never have an alias.
    for name in ["_db._tcp.service.q.example", "_db._tcp.q.example"] {
        assert_eq!(dig(at, &format!("{name} SRV")).await.answers(), ["1 100 80 db.example.net."]);
        assert_eq!(dig(at, &format!("{name} TXT")).await.answers(), ["\"rack=7\""]);
        assert_eq!(dig(at, &format!("{name} A")).await.answers().len(), 0);
    }
    // If one instance has an address, the name has records of all types and no alias.
    register_permanently(&server, named("10.0.0.1", "b")).await;
    assert_eq!(dig(at, "db.service.q.example A").await.answers(), ["10.0.0.1"]);
    assert_eq!(dig(at, "db.service.q.example SRV").await.answers().len(), 2);
    assert_eq!(dig(at, "db.service.q.example TXT").await.answers(), ["\"rack=7\""], "equal records are sent once");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_in_the_served_domain_are_answered_with_their_addresses() {
    let server = TestServer::single().await;
    let at = serve(&server);
    let at_host = |address: &str, service: &str| v1::Instance { address: address.into(), ..instance(service, "a") };
    register_permanently(&server, instance("web", "a")).await;
    register_permanently(&server, at_host("Web.service.q.example", "shop")).await;
    register_permanently(&server, at_host("shop.service.q.example", "mall")).await;
    register_permanently(&server, at_host("none.service.q.example", "lost")).await;
    register_permanently(&server, at_host("circle.service.q.example", "circle")).await;
    for service in ["shop", "mall"] {
        let output = dig(at, &format!("{service}.service.q.example A")).await;
        assert_eq!(
            (output.answers(), &*output.sections["ANSWER"][0][3]),
            (vec!["10.0.0.1".to_owned()], "A"),
            "{}",
            output.text
        );
    }
    // The port comes from the instance, not from the service that its host name refers to.
    let output = dig(at, "shop.service.q.example SRV").await;
    assert_eq!(output.answers(), ["1 100 80 Web.service.q.example."]);
    assert_eq!(output.data("ADDITIONAL"), ["10.0.0.1"], "{}", output.text);
    for nowhere in ["lost", "circle"] {
        let output = dig(at, &format!("{nowhere}.service.q.example A")).await;
        assert_eq!(
            (&*output.status, output.answers().len(), &*output.sections["AUTHORITY"][0][3]),
            ("NOERROR", 0, "SOA")
        );
    }
    server.stop().await;
}

/// `NXDOMAIN` also means that no names exist below (RFC 8020).
#[tokio::test(flavor = "multi_thread")]
async fn names_with_subdomains_exist() {
    let server = TestServer::single().await;
    let at = serve(&server);
    register_permanently(&server, v1::Instance { tags: vec!["v1.2".into()], ..instance("eu.web.shop", "pod.7") }).await;
    for (name, status) in [
        ("web.shop.service", "NOERROR"),
        ("shop.service", "NOERROR"),
        ("2.eu.web.shop.service", "NOERROR"),
        ("3.eu.web.shop.service", "NXDOMAIN"),
        ("op.service", "NXDOMAIN"),
        ("eu.web.shop.instance", "NOERROR"),
        ("shop.instance", "NOERROR"),
        ("7.eu.web.shop.instance", "NOERROR"),
        ("none.instance", "NXDOMAIN"),
        ("_tcp.service", "NOERROR"),
        ("shop._tcp.service", "NOERROR"),
        ("shop._tcp", "NOERROR"),
        ("none._tcp", "NXDOMAIN"),
    ] {
        let output = dig(at, &format!("{name}.q.example A")).await;
        assert_eq!((&*output.status, output.answers().len()), (status, 0), "{}", output.text);
        assert_eq!(output.sections["AUTHORITY"][0][3], "SOA", "{}", output.text);
    }
    // A name above a service exists as long as the service does.
    assert_eq!(dig(at, "deep.service.q.example A").await.status, "NXDOMAIN");
    register_permanently(&server, instance("very.deep", "a")).await;
    assert_eq!(dig(at, "deep.service.q.example A").await.status, "NOERROR");
    let request = v1::DeregisterRequest { service: "very.deep".into(), id: "a".into(), lease_id: 0 };
    client(&server).deregister(request).await.unwrap();
    assert_eq!(dig(at, "deep.service.q.example A").await.status, "NXDOMAIN");
    server.stop().await;
}

/// A client drops an answer that comes from another address than it queried (RFC 2181, 4.1). This matters on hosts with
/// several addresses.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(target_os = "macos", ignore = "needs a second loopback address")]
async fn a_dns_answer_is_sent_from_the_queried_address() {
    let server = TestServer::single().await;
    register_permanently(&server, instance("web", "a")).await;
    for everywhere in ["0.0.0.0", "[::]"] {
        let at = serve_at(&server, &format!("{everywhere}:0"));
        let port = at.port();
        let hosts: &[&str] =
            if at.is_ipv4() { &["127.0.0.1", "127.0.0.2"] } else { &["::1", "127.0.0.1", "127.0.0.2"] };
        for host in hosts {
            let at = SocketAddr::new(host.parse().unwrap(), port);
            assert_eq!(dig(at, "+notcp web.service.q.example A").await.answers(), ["10.0.0.1"], "{at}");
            // The answer names the queried address as the name server.
            let kind = if at.is_ipv4() { "A" } else { "AAAA" };
            assert_eq!(dig(at, &format!("ns.q.example {kind}")).await.answers(), [*host]);
            assert_eq!(dig(at, "+tcp q.example NS").await.data("ADDITIONAL"), [*host]);
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_names_empty_answers_and_foreign_domains_have_different_statuses() {
    let server = TestServer::single().await;
    let at = serve(&server);
    let put = |key: &str, value: &str| v1::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    };
    server.kv().put(put("/services/empty", r#"{"dns_ttl_s": 30}"#)).await.unwrap();
    register_permanently(&server, instance("web", "a")).await;
    for (question, status) in [
        ("none.service.q.example A", "NXDOMAIN"),
        ("v9.web.service.q.example A", "NXDOMAIN"),
        ("b.web.instance.q.example A", "NXDOMAIN"),
        ("other.q.example A", "NXDOMAIN"),
        ("web.service.q.example AAAA", "NOERROR"),
        ("web.service.q.example MX", "NOERROR"),
        ("empty.service.q.example A", "NOERROR"),
        ("service.q.example A", "NOERROR"),
        ("q.example A", "NOERROR"),
    ] {
        let output = dig(at, question).await;
        assert_eq!((output.status.as_str(), output.answers().len()), (status, 0), "{}", output.text);
        assert_eq!(output.sections["AUTHORITY"][0][3], "SOA", "{}", output.text);
        let ttl = if question.starts_with("empty") { "30" } else { "5" };
        assert_eq!(output.sections["AUTHORITY"][0][1], ttl, "{}", output.text);
    }
    for question in ["www.example.com A", "example A", "xq.example A", "-c CH version.q.example TXT"] {
        assert_eq!(dig(at, question).await.status, "REFUSED");
    }
    assert_eq!(dig(at, "q.example SOA").await.answers().len(), 1);
    assert_eq!(dig(at, "q.example NS").await.answers(), ["ns.q.example."]);
    assert_eq!(dig(at, "+opcode=notify q.example SOA").await.status, "NOTIMP");
    assert_eq!(dig(at, "+edns=1 +noednsneg web.service.q.example A").await.status, "BADVERS");
    // An instance in maintenance is not in the answer, but the name still exists.
    let maintain = v1::SetMaintenanceRequest { service: "web".into(), id: "a".into(), on: true, note: String::new() };
    client(&server).set_maintenance(maintain).await.unwrap();
    let output = dig(at, "web.service.q.example A").await;
    assert_eq!((output.status.as_str(), output.answers().len()), ("NOERROR", 0));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn udp_answers_are_truncated_to_fit_and_tcp_answers_are_complete() {
    let server = TestServer::single().await;
    let at = serve(&server);
    for id in 0..150 {
        register_permanently(
            &server,
            v1::Instance { address: format!("10.0.1.{id}"), ..instance("big", &format!("i{id}")) },
        )
        .await;
    }
    let output = dig(at, "+noedns +ignore big.service.q.example A").await;
    assert!(output.flags.contains("tc"), "{}", output.text);
    let small = output.answers().len();
    assert!((20..40).contains(&small), "an answer of 512 bytes has {small} records");
    let output = dig(at, "+bufsize=4096 +ignore big.service.q.example A").await;
    assert!(output.flags.contains("tc") && (60..90).contains(&output.answers().len()), "{}", output.text);
    // After a truncated answer, `dig` repeats the query over TCP.
    let output = dig(at, "big.service.q.example A").await;
    assert_eq!((output.answers().len(), output.flags.contains("tc")), (150, false));
    let output = dig(at, "+tcp big.service.q.example SRV").await;
    assert_eq!((output.answers().len(), output.data("ADDITIONAL").len()), (150, 150));
    // No instance has the tag `i`, so this name does not exist.
    let output = dig(at, "+bufsize=1232 +ignore i.big.service.q.example SRV").await;
    assert_eq!(output.status, "NXDOMAIN");
    let firsts = async || dig(at, "+tcp big.service.q.example A").await.sections["ANSWER"][0][4].clone();
    let mut seen = BTreeSet::new();
    for _ in 0..20 {
        seen.insert(firsts().await);
    }
    assert!(seen.len() > 1, "the order of the records changes");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_queries_are_answered_without_a_quorum() {
    let mut cluster = TestCluster::start().await;
    let at = serve(&cluster[3]);
    let deadline = soon();
    register_permanently(&cluster[3], instance("web", "a")).await;
    while cluster[3].version_of("/services/web/a") == 0 {
        assert!(tokio::time::Instant::now() < deadline, "the instance does not reach the member");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for id in [1, 2] {
        cluster.kill(id).await;
    }
    assert_eq!(dig(at, "web.service.q.example A").await.answers(), ["10.0.0.1"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_serves_dns_at_the_configured_address_and_domain() {
    let dir = tempfile::tempdir().unwrap();
    let at = quorate_tests::address::free();
    let mut settings = quorate_server::config::Settings::default();
    let data_dir = dir.path().join("data").display().to_string();
    let (listen, dns_listen) = ("127.0.0.1:0".to_owned(), at.to_string());
    let given = [
        ("data-dir", data_dir),
        ("listen", listen.clone()),
        ("consul-listen", listen.clone()),
        ("peer-listen", listen),
        ("dns-listen", dns_listen.clone()),
        ("dns-domain", "Sd.Example, second.example".to_owned()),
    ];
    for (name, value) in given {
        settings.set(name, value, quorate_server::config::Source::Flag).unwrap();
    }
    let config = settings.resolve().unwrap();
    let server = quorate_server::Server::start(config.clone()).await.unwrap();
    assert_eq!(server.dns_address(), Some(at.into()));
    assert_eq!(dig(at.into(), "none.service.sd.example A").await.status, "NXDOMAIN");
    assert_eq!(dig(at.into(), "none.service.quorate A").await.status, "REFUSED");
    let consul = quorate_tests::web::Web::new(&server.consul_address().unwrap().to_string());
    let web = r#"{"Name":"web","Address":"10.0.0.7","Port":80,"Tags":["v2"]}"#;
    quorate_tests::wait::until("a registration", || async {
        let (status, text) = consul.text("PUT /v1/agent/service/register", web).await;
        if status == 200 { Ok(()) } else { Err(text) }
    })
    .await;
    for domain in ["sd.example", "second.example", "consul", "dc1.consul", "dc1.dc.consul"] {
        for name in ["web", "V2.web"] {
            assert_eq!(dig(at.into(), &format!("{name}.service.{domain} A")).await.answers(), ["10.0.0.7"], "{domain}");
        }
        let records = dig(at.into(), &format!("_web._tcp.service.{domain} SRV")).await.answers();
        assert_eq!(records, [format!("1 1 80 0a000007.addr.{domain}.")]);
    }
    assert_eq!(dig(at.into(), "web.service.dc2.consul A").await.status, "NXDOMAIN");
    let other = quorate_server::config::Config { data_dir: dir.path().join("other"), ..config };
    let error = quorate_server::Server::start(other).await.err().unwrap().to_string();
    assert!(error.contains(&dns_listen), "{error}");
    server.stop().await;
}

/// A random document: a damaged valid one, or random bytes.
fn document(random: &mut StdRng) -> Vec<u8> {
    let good = r#"{"address":"10.0.0.1","port":80,"tags":["a"],"metadata":{"k":"v"},"weight":5,"health":"passing",
        "reported":{"health":"warning"},"checks":[{"ttl_ms":1000,"status":"passing"}],"x":[1,{"y":null}]}"#;
    let mut bytes = good.as_bytes().to_vec();
    match random.random_range(0..4) {
        0 => bytes = (0..random.random_range(0..200)).map(|_| random.random()).collect(),
        1 => bytes.truncate(random.random_range(0..bytes.len())),
        2 => bytes = [b"[".repeat(random.random_range(1..5_000)), bytes].concat(),
        _ => {
            for _ in 0..random.random_range(1..6) {
                let at = random.random_range(0..bytes.len());
                let odd = b"{}[]\",:019.-aeE\\ntrue\xff";
                bytes[at] = odd[random.random_range(0..odd.len())];
            }
        }
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn random_queries_and_documents_do_not_break_dns() {
    let seed = run_seed();
    println!("QUORATE_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let server = TestServer::single().await;
    let at = serve(&server);
    register_permanently(&server, instance("web", "good")).await;
    for id in 0..200 {
        let key = format!("/services/web/r{id}").into();
        let put = v1::PutRequest { key, value: document(&mut random).into(), ..Default::default() };
        server.kv().put(put).await.unwrap();
    }
    let worst = Health::Maintenance.into();
    let all = v1::ResolveRequest { service: "web".into(), worst, ..Default::default() };
    assert_eq!(client(&server).resolve(all).await.unwrap().into_inner().instances.len(), 201);
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let query =
        b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03web\x07service\x01q\x07example\x00\x00\x01\x00\x01";
    for round in 0..2_000 {
        let mut bytes = query.to_vec();
        if random.random_bool(0.3) {
            bytes = (0..random.random_range(0..600)).map(|_| random.random()).collect();
        } else {
            for _ in 0..random.random_range(1..8) {
                let at = random.random_range(0..bytes.len());
                bytes[at] = random.random();
            }
            bytes.extend((0..random.random_range(0..20)).map(|_| random.random::<u8>()));
        }
        socket.send_to(&bytes, at).await.unwrap();
        if round % 50 == 0 {
            let mut stream = TcpStream::connect(at).await.unwrap();
            let claimed = u16::try_from(bytes.len()).unwrap().wrapping_add(random.random_range(0..3));
            let _ = stream.write_all(&[&claimed.to_be_bytes()[..], &bytes].concat()).await;
            let _ = stream.shutdown().await;
            let mut rest = Vec::new();
            let _ = timeout(Duration::from_secs(20), stream.read_to_end(&mut rest))
                .await
                .expect("the member closes the connection");
        }
    }
    let output = dig(at, "+tcp web.service.q.example A").await;
    assert!(output.answers().contains(&"10.0.0.1".to_owned()), "{}", output.text);
    assert_eq!(dig(at, "good.web.instance.q.example A").await.answers(), ["10.0.0.1"]);
    server.stop().await;
}
