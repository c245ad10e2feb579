//! The balancer and Prometheus, with the configurations of docs/move/consul.md.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_tests::address::{at, free, loopback};
use quorate_tests::cluster::Cluster;
use quorate_tests::foreign;
use quorate_tests::process::Process;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::Value as Json;

pub struct Balancer {
    process: Process,
    /// `host:port` of Consul's API.
    pub consul: String,
    /// `host:port` of the client port.
    pub native: String,
}

pub struct Prometheus {
    _process: Process,
    web: Web,
}

/// Writes a file of the manual into `dir`, with each replacement applied. Returns its path.
pub fn write_from_manual(dir: &Path, name: &str, replacements: &[(String, &str)]) -> String {
    let manual = super::manual();
    let (_, rest) = manual.split_once(&format!("cat > {name} <<'END'\n")).unwrap();
    let mut text = rest.split_once("END\n").unwrap().0.to_owned();
    for (old, new) in replacements {
        assert!(text.contains(old), "{name} of the manual has no {old}");
        text = text.replace(old, new);
    }
    assert!(!text.contains("127.0.0.1"), "{name} has an address that the test does not own:\n{text}");
    std::fs::write(dir.join(name), text).unwrap();
    dir.join(name).display().to_string()
}

impl Balancer {
    pub async fn start(cluster: &Cluster) -> Self {
        let host = loopback();
        let (consul, native) = (at(host, 9500), at(host, 9379));
        let mut addresses = Self::addresses(&consul, &native);
        for (i, place) in cluster.places.iter().enumerate() {
            addresses.push((format!("127.0.0.1:{}2379", i + 1), &place.client));
            addresses.push((format!("127.0.0.1:{}8500", i + 1), cluster.consul(i)));
        }
        let flags = ["-db".to_owned(), "-f".to_owned(), write_from_manual(cluster.dir(), "haproxy.cfg", &addresses)];
        let process =
            Process::start_program(Path::new("/usr/sbin/haproxy"), &flags, &cluster.dir().join("haproxy.log"));
        let web = Web::new(&consul);
        until("the balancer", || web.send("GET /v1/status/leader", "")).await;
        Self { process, consul, native }
    }

    /// The balancer's addresses in the manual, and their replacements.
    fn addresses<'a>(consul: &'a str, native: &'a str) -> Vec<(String, &'a str)> {
        vec![("127.0.0.1:9500".to_owned(), consul), ("127.0.0.1:9379".to_owned(), native)]
    }

    /// Waits until the balancer's latest verdict on a member is `UP` or `DOWN`.
    pub async fn wait_for(&self, member: usize, verdict: &str) {
        let subject = format!("Server consul/n{} is ", member + 1);
        until(&format!("{subject}{verdict}"), || async {
            let log = self.process.output();
            let is_reached = log.rsplit_once(&subject).is_some_and(|(_, latest)| latest.starts_with(verdict));
            if is_reached { Ok(()) } else { Err(log) }
        })
        .await;
    }
}

impl Prometheus {
    pub fn start(dir: &Path, balancer: &Balancer) -> Self {
        let mut replacements = Balancer::addresses(&balancer.consul, &balancer.native);
        replacements.push(("15s".to_owned(), "1s"));
        let address = free();
        let flags = [
            format!("--config.file={}", write_from_manual(dir, "prometheus.yml", &replacements)),
            format!("--storage.tsdb.path={}/prometheus", dir.display()),
            format!("--web.listen-address={address}"),
        ];
        let program = foreign::installed().join("prometheus/bin/prometheus");
        let process = Process::start_program(&program, &flags, &dir.join("prometheus.log"));
        Self { _process: process, web: Web::new(&address.to_string()) }
    }

    /// Waits until the only target of each job is an instance of `service`, and its last scrape has succeeded.
    pub async fn wait_for_only(&self, service: &str) {
        let wanted = BTreeSet::from(["consul_sd", "http_sd"].map(|job| format!(r#""{job}" "{service}" "up""#)));
        until(&format!("scrapes of {service}"), || async {
            let text = self.web.send("GET /api/v1/targets?state=active", "").await?.rest().await?;
            let answer: Json = serde_json::from_str(&text).map_err(|_| text.clone())?;
            let targets = answer["data"]["activeTargets"].as_array().into_iter().flatten();
            let show = |one: &Json| format!("{} {} {}", one["labels"]["job"], one["labels"]["service"], one["health"]);
            if targets.map(show).collect::<BTreeSet<_>>() == wanted { Ok(()) } else { Err(text) }
        })
        .await;
    }
}
