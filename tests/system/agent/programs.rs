//! The `consul` command through an agent, and the guide that leads a fleet from Consul's agents.

use quorate_tests::address::free;
use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::consul::{self, Reference};
use quorate_tests::foreign;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;

use super::{WEB_FILE, door, listed, until_listed};
use crate::migration::{begins_as_shown, guide, shell};
use crate::program::Program;
use crate::support::make_leader;

/// Runs the `consul` command, which must succeed. Returns its output.
async fn run(agent: &Agent, line: &str) -> String {
    let arguments: Vec<&str> = line.split(' ').collect();
    let output = foreign::output(&mut consul::command(&agent.http(), &arguments), PATIENCE).await;
    assert!(output.status.success(), "consul {line}: {}", foreign::text(&output));
    foreign::text(&output)
}

#[tokio::test]
#[ignore = "slow: needs Consul"]
async fn the_commands_of_consul_survive_killed_leaders() {
    consul::install().await;
    let mut cluster = Cluster::start(3).await;
    let mut agent = Agent::new("h1", &cluster.endpoints());
    agent.start().await;
    let start = |name: &str, arguments: &[&str]| {
        Program::start(name, consul::command(&agent.http(), arguments).env("SHELL", "/bin/sh"), &agent.path(""))
    };
    // Without retries, the first error would end the lock.
    let lock = ["lock", "-monitor-retry=0", "-child-exit-code", "-pass-stdin", "job", "echo locked; exec cat"];
    let mut holder = start("holder", &lock);
    assert_eq!(holder.line("its lock").await, "locked");
    let mut watch = start("watch", &["watch", "-type=service", "-service=web", "-shell=false", "cat"]);
    assert_eq!(watch.line("the first list").await, "[]");
    let session = agent.web().ok("GET /v1/kv/job/.lock", "").await[0]["Session"].clone();

    // Each member is killed once, so the connection of the agent breaks too.
    for victim in 0..3 {
        make_leader(&cluster, victim).await;
        cluster.kill(victim);
        let id = format!("web-{victim}");
        run(&agent, &format!("services register -name=web -id={id} -port=80")).await;
        while !watch.line(&id).await.contains(&id) {}
        let members = run(&agent, "members").await;
        assert!(members.lines().any(|line| line.starts_with("h1 ") && line.contains("alive")), "{members}");
        holder.expect(&id, &id).await;
        cluster.run_all().await;
    }
    assert_eq!(agent.web().ok("GET /v1/kv/job/.lock", "").await[0]["Session"], session);
    holder.finish().await;
    assert!(run(&agent, "lock -shell=false job echo next").await.contains("next"));
    for line in ["services deregister -id=web-0", "maint -enable -service=web-1", "reload", "info"] {
        run(&agent, line).await;
    }
    assert_eq!(listed(&agent.web(), "web").await, ["h1/web-1:80 critical", "h1/web-2:80 passing"]);
    run(&agent, "leave").await;
    assert!(agent.process().wait().success());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs Consul"]
async fn the_guide_leads_a_fleet_from_the_agents_of_consul() {
    let cluster = Cluster::start(1).await;
    let (dir, member) = (cluster.dir().to_str().unwrap(), &cluster.places[0].client);
    let files = format!("{dir}/consul.d");
    let db = format!(r#"service {{ name = "db" port = 5432 check {{ tcp = "{member}" interval = "1s" }} }}"#);
    std::fs::create_dir(&files).unwrap();
    for (name, text) in [("web", WEB_FILE), ("db", &db), ("consul", r#"node_name = "n1" log_level = "warn""#)] {
        std::fs::write(format!("{files}/{name}.hcl"), text).unwrap();
    }
    let reference = Reference::start_with(&["-config-dir", &files]).await;
    let (usual, trial) = (reference.address(), free().to_string());
    Web::new(usual).ok("PUT /v1/kv/mode", "fast").await;
    until_listed(&Web::new(usual), "db", &["n1/db:5432 passing"]).await;
    let here = |command: &str| {
        let command = command
            .replace("/etc/consul.d", &files)
            .replace("/var/lib", dir)
            .replace("q1:2379,q2:2379,q3:2379", member);
        command
            .replace("127.0.0.1:18500", &trial)
            .replace("127.0.0.1:18600", &free().to_string())
            .replace("10.0.0.5:8500", usual)
    };
    let run = async |(command, shown): &(String, Vec<String>)| {
        let program = format!("CONSUL_HTTP_ADDR={usual} CHECKPOINT_DISABLE=1 '{}'", consul::program().display());
        let (code, said) =
            shell(&cluster, cluster.dir(), &format!("consul() {{ {program} \"$@\"; }}; {}", here(command))).await;
        assert!(code == 0 && begins_as_shown(&said, shown), "{command}: {said}");
    };
    let start = async |command: &str| {
        let arguments: Vec<String> = here(command).split(' ').skip(1).map(str::to_owned).collect();
        let agent = Process::start_program(&binary(), &arguments, &cluster.dir().join("agent.log"));
        until_listed(&door(&cluster), "db", &["n1/db:5432 passing"]).await;
        until_listed(&door(&cluster), "web", &["n1/web:80 passing"]).await;
        agent
    };
    let [check, first, beside, compare, last, leave, instead, services, hosts] = &guide("Consul's agents")[..] else {
        panic!("the guide has other commands")
    };
    run(check).await;
    run(first).await;
    let mut agent = start(&beside.0).await;
    run(compare).await;
    run(last).await;
    run(leave).await;
    until("the port of Consul", || async { std::net::TcpListener::bind(usual).map(drop) }).await;
    assert!(agent.stop().success());
    let _agent = start(&format!("{} --listen {usual} --dns-listen {}", instead.0, free())).await;
    until("the port of the agent", || tokio::net::TcpStream::connect(usual)).await;
    run(services).await;
    run(hosts).await;
    assert_eq!(Web::new(usual).text("GET /v1/kv/mode?raw", "").await.1, "fast");
}
