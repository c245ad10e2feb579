//! DNS answers of each size beside those of Consul, and a balancer that takes its servers from them.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::path::Path;

use futures::future::join_all;
use quorate_tests::address::{free, loopback};
use quorate_tests::cluster::Cluster;
use quorate_tests::consul::Reference;
use quorate_tests::foreign;
use quorate_tests::process::Process;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::task::JoinSet;

use super::servers::write_from_manual;

const INSTANCES: usize = 60;

async fn register(address: &str, instances: &[Json]) {
    let web = Web::new(address);
    for instance in instances {
        assert_eq!(web.text("PUT /v1/agent/service/register", instance.to_string()).await, (200, String::new()));
    }
}

/// The data of the answer's records, and whether it is marked as truncated.
async fn dig(server: SocketAddrV4, question: &str) -> (BTreeSet<String>, bool) {
    let (host, port) = (server.ip(), server.port());
    let line = format!("@{host} -p {port} +time=20 +ignore +noall +comments +answer {question}");
    let output = foreign::output(Command::new("dig").args(line.split(' ')), PATIENCE).await;
    assert!(output.status.success(), "{}", foreign::text(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    let records = text.lines().filter(|line| !line.is_empty() && !line.starts_with(';'));
    let data = records.map(|line| line.split_whitespace().skip(3).collect::<Vec<_>>().join(" ").replace(".dc1.", "."));
    (data.collect(), text.contains(" tc "))
}

#[tokio::test]
#[ignore = "slow: needs Consul"]
async fn dns_answers_of_each_size_have_at_least_the_records_of_consul() {
    let ours = free();
    let cluster = Cluster::start_with_consul(1, &["--dns-listen", &ours.to_string()]).await;
    let reference = Reference::start_with(&["-hcl", "ports{dns=8600}"]).await;
    let theirs = SocketAddrV4::new(*reference.address().parse::<SocketAddrV4>().unwrap().ip(), 8600);
    let instance = |name: &str, nth: usize, address: String| {
        let status = if nth < 2 { "warning" } else { "passing" };
        json!({
            "Name": name, "ID": format!("{name}-{nth}"), "Address": address, "Port": 80,
            "Tags": [if nth < 15 { "some" } else { "most" }],
            "Weights": {"Passing": 9, "Warning": nth}, "Check": {"TTL": "1h", "Status": status},
        })
    };
    let web = (0..INSTANCES).map(|nth| instance("web", nth, format!("127.0.9.{nth}")));
    let all: Vec<Json> = web.chain((0..3).map(|nth| instance("db", nth, format!("db{nth}.invalid")))).collect();
    tokio::join!(register(cluster.consul(0), &all), register(reference.address(), &all));
    for (name, kind, count) in
        [("db", "SRV", 3), ("some.web", "SRV", 15), ("web", "SRV", INSTANCES), ("web", "A", INSTANCES)]
    {
        let question = format!("{name}.service.consul {kind}");
        let whole = until("all records of Consul", || async {
            let (records, _) = dig(theirs, &format!("+tcp {question}")).await;
            if records.len() == count { Ok(records) } else { Err(records) }
        });
        let whole = whole.await;
        for size in ["+noedns", "+bufsize=1232", "+bufsize=2048", "+bufsize=8192", "+tcp"] {
            let question = format!("{size} {question}");
            let ((expected, _), (got, is_truncated)) = tokio::join!(dig(theirs, &question), dig(ours, &question));
            assert!(got.len() >= expected.len() && got.is_subset(&whole), "{question}: {got:?}, not {expected:?}");
            assert_eq!(is_truncated, got != whole, "{question}");
        }
    }
}

#[tokio::test]
#[ignore = "slow: needs HAProxy"]
async fn a_server_template_of_haproxy_uses_all_of_60_instances() {
    foreign::install().await;
    let (dns, front) = (free().to_string(), free().to_string());
    let cluster = Cluster::start_with_consul(1, &["--dns-listen", &dns]).await;
    let (mut servers, mut instances) = (JoinSet::new(), Vec::new());
    // Twelve hosts have five instances each.
    let hosts = [(); 12].map(|()| loopback());
    for (nth, host) in hosts.into_iter().cycle().take(INSTANCES).enumerate() {
        let listener = TcpListener::bind((host, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        instances.push(json!({"Name": "web", "ID": format!("web-{nth}"), "Address": host.to_string(), "Port": port}));
        servers.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.write_all(format!("{nth}\n").as_bytes()).await;
            }
        });
    }
    register(cluster.consul(0), &instances).await;
    let addresses = [("127.0.0.1:18600".to_owned(), &*dns), ("127.0.0.1:9080".to_owned(), &*front)];
    let flags = ["-db".to_owned(), "-f".to_owned(), write_from_manual(cluster.dir(), "web.cfg", &addresses)];
    let haproxy = Process::start_program(Path::new("/usr/sbin/haproxy"), &flags, &cluster.dir().join("haproxy.log"));
    until("one round that reaches each instance", || async {
        let answers = join_all((0..2 * INSTANCES).map(|_| first_line(&front))).await;
        let reached: BTreeSet<String> = answers.into_iter().flatten().collect();
        if reached.len() == INSTANCES { Ok(()) } else { Err((reached.len(), haproxy.output())) }
    })
    .await;
    assert!(!haproxy.output().contains("entry removed"), "{}", haproxy.output());
}

async fn first_line(address: &str) -> Option<String> {
    BufReader::new(TcpStream::connect(address).await.ok()?).lines().next_line().await.ok()?
}
