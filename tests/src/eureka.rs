//! Eureka's server as a process, for comparison with Quorate's Eureka port, and requests for either.
//!
//! Invariants:
//! - Each server has its own directory and loopback address. Dropping it kills the process and removes the directory.
//! - The server has no peers, and no JVM asks DNS.
//! - The data centre is always `MyOwn`. With `Amazon`, Eureka's programs would call the metadata address of that cloud.

use std::path::Path;

use serde_json::{Value as Json, json};
use tempfile::TempDir;

use crate::address::{at, loopback};
use crate::foreign::{install, installed};
use crate::process::Process;
use crate::wait::{START_PATIENCE, until_within};
use crate::web::Web;
use crate::zookeeper::QUICK_JVM;

/// Without these flags, reads would show a write only after up to 180 s.
const NO_CACHES: [&str; 2] = [
    "--eureka.server.use-read-only-response-cache=false",
    "--eureka.server.response-cache-auto-expiration-in-seconds=0",
];

/// A running Eureka server.
pub struct Reference {
    // The process ends before its directory is removed.
    _process: Process,
    address: String,
    _dir: TempDir,
}

impl Reference {
    /// Installs Eureka if it is missing, starts it, and waits until it serves.
    pub async fn start() -> Self {
        install().await;
        crate::turn::half();
        let (dir, ip) = (tempfile::tempdir().expect("make a directory"), loopback());
        let mut arguments = java_arguments("server", "Registry", dir.path());
        arguments.extend([format!("--server.address={ip}"), "--server.port=8761".to_owned()]);
        arguments.extend(NO_CACHES.map(str::to_owned));
        let mut process = Process::start_program(Path::new("java"), &arguments, &dir.path().join("eureka.log"));
        let address = at(ip, 8761);
        let web = client(&address);
        until_within(START_PATIENCE, "Eureka to serve", || {
            assert_eq!(process.ended(), None, "Eureka has ended");
            async {
                let status = web.send("GET /eureka/apps", "").await?.status;
                if status == 200 { Ok(()) } else { Err(status.to_string()) }
            }
        })
        .await;
        Self { _process: process, address, _dir: dir }
    }

    /// `host:port` of the API.
    pub fn address(&self) -> &str {
        &self.address
    }
}

/// The arguments of `java` for a class of `tests/conformance/eureka`. Tomcat leaves its folders in `dir`.
pub fn java_arguments(jars: &str, class: &str, dir: &Path) -> Vec<String> {
    let path = format!("{0}/classes:{0}/{jars}/*", installed().join("eureka").display());
    let (temporary, class) = (format!("-Djava.io.tmpdir={}", dir.display()), format!("conformance.{class}"));
    let more = ["-Djdk.net.hosts.file=/dev/null", "-Djava.net.preferIPv4Stack=true", &temporary, "-cp", &path, &class];
    QUICK_JVM.into_iter().chain(more).map(str::to_owned).collect()
}

/// A client that sends and accepts JSON.
pub fn client(address: &str) -> Web {
    Web::new(address).with_header("Content-Type", "application/json").with_header("Accept", "application/json")
}

/// An instance whose lease outlasts a test.
pub fn instance(app: &str, id: &str) -> Json {
    json!({
        "instanceId": id, "app": app.to_uppercase(), "vipAddress": app, "status": "UP",
        "hostName": "host.invalid", "ipAddr": "127.0.0.1", "port": {"$": 80, "@enabled": "true"},
        "dataCenterInfo": {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"},
        "leaseInfo": {"renewalIntervalInSecs": 30, "durationInSecs": 3_600},
    })
}

/// Returns the status of the answer, which is 204 after a success.
pub async fn register(client: &Web, instance: &Json) -> u16 {
    let line = format!("POST /eureka/apps/{}", instance["app"].as_str().expect("the name of an application"));
    client.text(&line, json!({"instance": instance}).to_string()).await.0
}
