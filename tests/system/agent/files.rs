//! The files of a host as they are: Consul's settings, and definitions that the agent cannot use.

use quorate_tests::address::free;
use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::until;
use quorate_tests::web::Web;

use super::{REGISTER, WEB_FILE, expect, listed, until_listed};
use crate::support::command;

const ALIAS: &str = r#"service { name = "alias" port = 80 check { alias_service = "web" status = "passing" } }"#;
const MESH: &str =
    r#"service { name = "mesh" connect { sidecar_service {} } } check { name = "m" service_id = "mesh" ttl = "1s" }"#;

/// The exit code and the output of `--check`.
fn check(files: &[&str], flags: &str) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    for (number, text) in files.iter().enumerate() {
        std::fs::write(dir.path().join(format!("{number}.hcl")), text).unwrap();
    }
    let line = format!("agent --check --config-dir . --data-dir data {flags}");
    let output = command().current_dir(&dir).args(line.split_whitespace()).output().unwrap();
    assert!(!dir.path().join("data").exists());
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn each_setting_is_used_refused_or_ignored() {
    let template = r#"bind_addr = "{{ GetPrivateIP }}""#;
    for (file, flags, code, said) in [
        (template, "", 1, "set --address"),
        (template, "--address 10.0.0.1", 0, "--address 10.0.0.1"),
        (&format!(r#"{template} advertise_addr = "10.0.0.2""#), "", 0, "--address 10.0.0.2"),
        (r#"bind_addr = "0.0.0.0""#, "", 0, "towards the members"),
        (r#"client_addr = "::1" ports { http = 1 dns = -1 https = -1 }"#, "", 0, "--listen [::1]:1 --dns-listen off"),
        (r#"addresses { http = "unix:///a" }"#, "", 1, "set --listen"),
        ("ports { http = -1 }", "", 1, "set --listen"),
        (r#"domain = "sd." datacenter = "EU""#, "", 0, "quorate,sd,eu.sd"),
        ("enable_local_script_checks = true leave_on_terminate = false", "", 0, "--script-checks --stay"),
        (r#"acl { tokens { default = "secret" } }"#, "", 1, "--default-token-file"),
        (r#"acl { enabled = true tokens { agent = "secret" } }"#, "--token secret", 0, "used:"),
        (
            r#"watches = [] max_query_time = "600s" dns_config { only_passing = false service_ttl { "*" = "5s" } }"#,
            "",
            0,
            "used:",
        ),
        (r#"recursors = ["a"]"#, "", 1, "--ignore-setting recursors"),
        (r#"recursors = ["a"] encrypt = "secret""#, "--ignore-setting recursors", 0, "encrypt, ./0.hcl:1: recursors"),
        (ALIAS, "", 1, "unusable:"),
    ] {
        let found = check(&[file], flags);
        assert!(found.0 == code && found.1.contains(said) && !found.1.contains("secret"), "{file} {flags}: {found:?}");
    }
    let (_, said) =
        check(&["service {", r#"service { name = "a" prot = 1 tag = 2 } ports { https = 1 }"#, ALIAS, MESH], "");
    for fault in ["0.hcl:1", "key prot", "key tag", "ports.https", "AliasService", "Connect"] {
        assert!(said.contains(fault), "{fault}: {said}");
    }
}

#[tokio::test]
async fn the_address_comes_from_the_files_and_never_silently_from_loopback() {
    let cluster = Cluster::start(1).await;
    let (dir, listen, member) = (cluster.dir(), free(), &cluster.places[0].client);
    let start = |name: &str, endpoint: &str, more: &str| {
        let (ip, port, file) = (listen.ip(), listen.port(), dir.join("consul.hcl"));
        let text = format!(r#"node_name = "{name}" client_addr = "{ip}" ports {{ http = {port} dns = -1 }} {more}"#);
        std::fs::write(&file, text).unwrap();
        let line = format!(
            "agent --endpoints {endpoint} --data-dir {} --config-file {}",
            dir.join(name).display(),
            file.display()
        );
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Process::start_program(&binary(), &arguments, &dir.join(format!("{name}.log")))
    };
    // The resolver reads this spelling of the member's address like a name of /etc/hosts.
    let mut named = start("h1", &member.replacen("127", "0x7f", 1), "");
    assert!(!named.wait().success() && named.output().contains("only over loopback"), "{}", named.output());
    let local = start("h2", member, "");
    until("the warning", || async { local.output().find("other machines cannot reach").ok_or(()) }).await;
    drop(local);

    let _agent =
        start("h3", member, &format!(r#"advertise_addr = "127.0.7.1" advertise_addr_wan = "127.0.7.2" {WEB_FILE}"#));
    until("the port", || tokio::net::TcpStream::connect(listen)).await;
    let web = Web::new(&listen.to_string());
    until_listed(&web, "web", &["h3/web:80 passing"]).await;
    let found = &web.ok("GET /v1/catalog/service/web", "").await[0];
    assert_eq!([&found["Address"], &found["TaggedAddresses"]["wan"]], ["127.0.7.1", "127.0.7.2"]);
}

#[tokio::test]
async fn one_definition_ends_no_agent_and_nothing_passes_without_its_check() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints()).with(&["--lease-ttl=1h"]);
    agent.start().await;
    let api = r#"{"Name": "api", "Port": 80, "Check": {"CheckID": "taken", "TTL": "1h"}}"#;
    expect(&agent.web(), REGISTER, api, 200).await;
    expect(&agent.web(), "PUT /v1/agent/check/warn/taken", "", 200).await;
    agent.write("web.hcl", r#"service { name = "web" ports = [{ name = "http" port = 80 default = true }] }"#);
    agent.write("a.hcl", r#"service { name = "a" port = 80 check { id = "taken" ttl = "1h" } }"#);
    agent.write("other.hcl", &[ALIAS, MESH].join("\n"));
    agent.start().await;
    let web = agent.web();
    for (service, status) in [("web", "passing"), ("alias", "critical"), ("api", "critical"), ("a", "critical")] {
        assert_eq!(listed(&web, service).await, [format!("h1/{service}:80 {status}")]);
    }
    assert!(listed(&web, "mesh").await.is_empty());
    // Known faults do not stop a reload.
    expect(&web, "PUT /v1/agent/reload", "", 200).await;
    expect(&web, "PUT /v1/agent/check/pass/taken", "", 200).await;
    assert_eq!(listed(&web, "a").await, ["h1/a:80 passing"]);

    agent.write("host.hcl", r#"check { name = "other" alias_node = "h2" }"#);
    agent.start().await;
    until_listed(&agent.web(), "web", &["h1/web:80 warning"]).await;
}
