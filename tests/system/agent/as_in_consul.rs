//! Checks, ports and names that work at Consul's agent work here too.

use std::path::Path;
use std::process::Command;

use quorate_tests::address::{free, loopback};
use quorate_tests::agent::Agent;
use quorate_tests::process::Process;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;

fn output_of(line: &str) -> String {
    let output = Command::new("sh").args(["-ec", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Answers as the path says. No body ever ends.
async fn answer(mut stream: TcpStream) -> std::io::Result<u8> {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        request.push(stream.read_u8().await?.into());
    }
    let (head, body) = match request.split(' ').nth(1).unwrap() {
        "/accept" if request.contains("*/*") => ("200 OK".to_owned(), String::new()),
        "/a%20b/%C3%BC?c%20d%20" => ("200 OK".to_owned(), String::new()),
        "/head" => (format!("200 OK{}", format!("\r\nset-cookie: {}", "c".repeat(300)).repeat(200)), String::new()),
        "/long" => ("503 No".to_owned(), "disk\nfull ".repeat(500)),
        "/stalls" => ("429 No".to_owned(), "busy".to_owned()),
        other => (format!("302 Found\r\nlocation: {}", other.trim_start_matches("/to?")), String::new()),
    };
    stream.write_all(format!("HTTP/1.1 {head}\r\n\r\n{body}").as_bytes()).await?;
    stream.read_u8().await
}

async fn server(address: &str) -> String {
    let listener = TcpListener::bind(address).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            tokio::spawn(answer(listener.accept().await.unwrap().0));
        }
    });
    url
}

/// A server with one version of TLS. Before OpenSSL 3.2, its certificate has X.509 version 1.
fn old_tls_server(agent: &Agent, version: &str) -> (Process, String) {
    let (file, address) = (agent.path(version).display().to_string(), free());
    output_of(&format!(
        "openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout {file}.key -out {file}.csr
         openssl x509 -req -in {file}.csr -signkey {file}.key -out {file}.crt"
    ));
    let line = format!("s_server -www -{version} -accept {address} -key {file}.key -cert {file}.crt");
    let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
    (Process::start_program(Path::new("openssl"), &arguments, Path::new(&file)), format!("https://{address}/"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_pass_where_they_passed_and_none_shows_a_body() {
    let (cluster, host) = (Cluster::start(1).await, loopback());
    let mut agent = Agent::new("h1", &cluster.endpoints());
    let (near, far) = (server(&format!("{host}:0")).await, server(&format!("{host}:9418")).await);
    let [(_first, tls_12), (_second, tls_13)] = ["tls1_2", "tls1_3"].map(|version| old_tls_server(&agent, version));
    let at = |path: &str| json!({"http": format!("{near}/{path}")});
    let mut cases = [
        ("accept", at("accept"), "passing"),
        ("blank", at("a b/ü?c d%20"), "passing"),
        ("head", at("head"), "passing"),
        ("named", json!({"tcp": format!("{host}:git")}), "passing"),
        ("old", json!({"http": tls_12, "tls_skip_verify": true}), "passing"),
        ("redirect", json!({"http": format!("{near}/to?{tls_13}"), "tls_skip_verify": true}), "passing"),
        ("verified", at(&format!("to?{tls_13}")), "critical TLS: "),
        ("long", at("long"), "critical HTTP 503 Service Unavailable."),
        ("stalls", at("stalls"), "warning HTTP 429 Too Many Requests."),
        ("elsewhere", at(&format!("to?{far}/long")), "critical HTTP 503 Service Unavailable."),
        ("api", at("long"), "critical HTTP 503 Service Unavailable."),
    ];
    for (name, check, _) in &mut cases {
        (check["name"], check["interval"], check["timeout"]) = (json!(name), json!("1s"), json!("2s"));
    }
    let [in_file @ .., by_api] = cases.each_ref().map(|(_, check, _)| check);
    agent.write("checks.json", &json!({"checks": in_file}).to_string());
    agent.start().await;
    expect(&agent.web(), "PUT /v1/agent/check/register", &by_api.to_string(), 200).await;
    for (name, _, wanted) in cases {
        until(name, || async {
            let checks = agent.web().ok("GET /v1/agent/checks", "").await;
            let shown = format!("{} {}.", checks[name]["Status"], checks[name]["Output"]).replace('"', "");
            if shown.starts_with(wanted) && shown.len() < 1_100 { Ok(()) } else { Err(shown) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_has_named_ports_a_version_and_the_name_of_the_members() {
    let dns = free().to_string();
    let cluster = Cluster::start_with_consul(1, &["--dns-listen", &dns]).await;
    let mut agent = Agent::new("h1", &cluster.endpoints());
    let ports = r#"ports = [{ name = "admin", port = 81 }, { name = "http", port = 80, default = true }]"#;
    agent.write("web.hcl", &format!(r#"service {{ name = "web" {ports} }}"#));
    agent.write("db.hcl", r#"service { name = "db" socket_path = "/run/db" }"#);
    agent.start().await;
    let shown = door(&cluster).ok("GET /v1/catalog/node/h1", "").await["Services"].take();
    let carried = json!([shown["web"]["Port"], shown["web"]["Ports"][0]["Port"], shown["db"]["SocketPath"]]);
    assert_eq!(carried, json!([80, 81, "/run/db"]));

    assert_eq!(agent.web().ok("GET /v1/agent/version", "").await["HumanVersion"], "1.15.0");
    // Nomad reads these two.
    let own = agent.web().ok("GET /v1/agent/self", "").await;
    assert_eq!(own["Member"]["Tags"]["build"], "1.15.0:quorate");
    assert_eq!(own["DebugConfig"]["ConnectEnabled"], false);

    let member = cluster.places[0].client.split_once(':').unwrap().0;
    for server in [dns, agent.dns()] {
        let line = format!("dig @{} +short +time=20 consul.service.consul", server.replace(':', " -p "));
        until(&line, || async { Some(output_of(&line)).filter(|found| found.trim() == member).ok_or(()) }).await;
    }
}
