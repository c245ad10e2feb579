//! Mistakes with TLS and users, and how an operator learns of them: by the doctor, probes and the log.

use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate_tests::certificates::{Authority, wanted};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_tests::{address, foreign, turn};

use super::{quorate, run};

fn host(address: &str) -> &str {
    address.split_once(':').unwrap().0
}

pub(super) async fn until_logged(process: &Process, text: &str) {
    until(text, || async {
        let log = process.output();
        if log.contains(text) { Ok(()) } else { Err(log) }
    })
    .await;
}

/// Repeats a command until its output has the text, or until it has an output without it.
async fn until_printed(cluster: &Cluster, arguments: &str, text: &str, is_there: bool) {
    until(text, || async {
        let ran = quorate(cluster, arguments).await;
        if !ran.out.is_empty() && ran.out.contains(text) == is_there { Ok(()) } else { Err(ran) }
    })
    .await;
}

/// The member has a network of its own, in which even 0.0.0.0 is only the loopback.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs root"]
async fn each_port_at_which_other_machines_can_change_data_is_an_alarm() {
    turn::for_members(1);
    let (dir, program) = (tempfile::tempdir().unwrap(), binary().display().to_string());
    let script = format!(
        "ip link set lo up && exec {program} serve --open-access --data-dir {}/data --zookeeper-listen 0.0.0.0:2181 \
         --consul-listen 0.0.0.0:8500 --dns-listen 0.0.0.0:8600 --metrics-listen 0.0.0.0:2381",
        dir.path().display()
    );
    let arguments = ["--net", "sh", "-c", &script].map(str::to_owned);
    let member = Process::start_program(Path::new("unshare"), &arguments, &dir.path().join("log"));
    let without_users = "connect to 0.0.0.0:2181 or 0.0.0.0:8500 may read and change everything";
    until_logged(&member, without_users).await;
    let doctor = format!("--net --target {} {program} doctor", member.id());
    let ran = until("the findings", || async {
        let ran = run("nsenter", &doctor).await;
        if ran.code == 1 && ran.out.contains(without_users) { Ok(ran) } else { Err(ran) }
    })
    .await;
    ran.assert(1, "connect to 0.0.0.0:2181 and 0.0.0.0:8500 without TLS");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dry_run_and_the_doctor_name_the_role_dns() {
    let cluster = Cluster::start_with(1, &["--dns-listen", "127.0.0.1:0"]).await;
    let (auth, advice) = (cluster.client().await.auth(), "quorate role grant dns read /services/");
    until("a cluster that knows users", || auth.role_add("dns")).await;
    quorate(&cluster, "user add root --no-password").await.ok();
    let token = quorate(&cluster, "token create --role root").await.ok();
    for useless in ["read /config/", "read /services2/", "write /services/"] {
        quorate(&cluster, &format!("role grant dns {useless}")).await.ok();
    }
    quorate(&cluster, "auth enable --dry-run").await.assert(0, advice);
    until_printed(&cluster, "status", advice, false).await;
    quorate(&cluster, "auth enable").await.ok();
    until_printed(&cluster, "doctor", advice, true).await;
    quorate(&cluster, &format!("--token {token} role grant dns read /services/web/")).await.ok();
    until_printed(&cluster, "status", advice, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_list_that_a_member_lacks_is_an_alarm() {
    let (mut cluster, authority) = (Cluster::prepare(2, &[]), Authority::new("CA"));
    let folders = ["tls1", "tls2"].map(|name| cluster.dir().join(name));
    let with_list = authority.certificate() + &authority.revocation_list(7);
    for (i, trusted) in [&with_list, &authority.certificate()].into_iter().enumerate() {
        authority.sign(&wanted("member", &[host(&cluster.places[i].peer)])).write(&folders[i], trusted);
        let flags = vec!["--peer-tls-dir".to_owned(), folders[i].display().to_string()];
        cluster.run_with(i, &[cluster.arguments(i), flags].concat());
    }
    cluster.run_all().await;
    until_printed(&cluster, "doctor", "n2: the revoked certificates differ: 0 here, but 1 (hash ", true).await;
    std::fs::write(folders[1].join("ca.crt"), with_list).unwrap();
    until_printed(&cluster, "status", "revoked", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_certificate_has_expired_is_alive_but_not_ready() {
    let (dir, probes) = (tempfile::tempdir().unwrap(), address::free().to_string());
    let flags = ["--client-tls-dir", dir.path().to_str().unwrap(), "--metrics-listen", &probes];
    let (mut cluster, authority) = (Cluster::prepare(1, &flags), Authority::new("CA"));
    // A member does not start with an expired certificate, so a slow machine needs a longer life.
    for life_s in [2, 8, 32] {
        let mut short = wanted("n1", &["localhost"]);
        short.not_after = (SystemTime::now() + Duration::from_secs(life_s)).into();
        authority.sign(&short).write(dir.path(), &authority.certificate());
        cluster.run(0);
        let has_started = until("the start or the end of the member", || {
            let has_ended = cluster.process(0).ended().is_some();
            std::future::ready(if has_ended { Ok(false) } else { std::net::TcpStream::connect(&probes).map(|_| true) })
        });
        if has_started.await {
            break;
        }
        cluster.processes[0] = None;
    }
    let web = Web::new(&probes);
    until("the end of the certificate", || async {
        let (ready, live) = (web.text("GET /readyz", "").await, web.text("GET /livez", "").await);
        if (ready.0, live.0) == (503, 200) && ready.1.contains("[-]certificate") { Ok(()) } else { Err(ready) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs HAProxy"]
async fn the_balancer_of_the_manual_checks_a_member_that_requires_certificates() {
    foreign::install().await;
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().to_str().unwrap();
    let mut cluster = Cluster::prepare(1, &["--tls-dir", &format!("{dir}/certs/n1"), "--client-auth", "required"]);
    let member = cluster.places[0].client.clone();
    for verb in ["ca", &format!("member n1 --host {}", host(&member))] {
        run(binary(), &format!("cert {verb} --dir {dir}/certs")).await.ok();
    }
    cluster.run(0);
    let manual = std::fs::read_to_string(foreign::root().join("docs/move/consul.md")).unwrap();
    let part = |first: &str, end: &str| manual[manual.find(first).unwrap()..].split_once(end).unwrap().0.to_owned();
    let configuration = part("global\n", "    server n2")
        .replace("127.0.0.1:12379", &member)
        .replace("127.0.0.1:9379", &address::free().to_string());
    std::fs::write(format!("{dir}/haproxy.cfg"), configuration + "    option log-health-checks\n").unwrap();
    let (program, commands) = (binary(), part("quorate cert client haproxy", "```"));
    let programs = program.parent().unwrap().display();
    let script = format!("cd {dir}; PATH={programs}:$PATH\n{commands}exec /usr/sbin/haproxy -db -f haproxy.cfg");
    let balancer = Process::start_program(Path::new("sh"), &["-ec".to_owned(), script], &temporary.path().join("log"));
    until_logged(&balancer, "quorate/n1 succeeded, reason: Layer7 check passed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_switches_debug_lines_on() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut cluster = Cluster::start_with(1, &["--config", file.path().to_str().unwrap()]).await;
    assert!(!cluster.process(0).output().contains("DEBUG"));
    std::fs::write(&file, "log = \"trace\"").unwrap();
    quorate(&cluster, "reload").await.ok();
    until_logged(cluster.process(0), "DEBUG").await;
    assert!(!cluster.process(0).output().contains("max_level"), "the log has advice for developers");
}
