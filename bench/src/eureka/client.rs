//! The requests of Eureka's API, for both Eureka and Quorate.
//!
//! Invariants:
//! - The client asks for JSON with gzip, and an instance has the fields of a Spring application.
//! - The data centre is `MyOwn`, and all addresses are on loopback.

use std::time::SystemTime;

use bytes::Bytes;
use flate2::read::GzDecoder;
use hyper::{Method, StatusCode};
use serde_json::json;

use crate::cluster::Member;
use crate::failure::{Result, io};
use crate::http::HttpClient;
use crate::plan::{EUREKA_APPLICATIONS, LEASE_TTL};

pub const ALL: &str = "/eureka/apps/";
pub const DELTA: &str = "/eureka/apps/delta";

const HEADERS: &[(&str, &str)] =
    &[("accept", "application/json"), ("accept-encoding", "gzip"), ("content-type", "application/json")];
/// `lastDirtyTimestamp` of an instance that has not changed.
const FIRST_MS: u128 = 1_700_000_000_000;
/// In the metadata of an instance that has changed.
const CHANGED: &str = "bench-changed";

pub struct EurekaClient(HttpClient);

/// The numbers of instances in a list.
pub struct Listed {
    pub all: usize,
    pub changed: usize,
}

pub fn application_of(instance: usize) -> String {
    format!("BENCH-{}", instance % EUREKA_APPLICATIONS)
}

pub fn instance_path(application: &str, instance: usize) -> String {
    format!("{ALL}{application}/{}", id_of(instance))
}

fn id_of(instance: usize) -> String {
    format!("host-{instance}.invalid:bench:8080")
}

impl EurekaClient {
    pub fn new(member: &Member) -> Self {
        Self(HttpClient::new(member.eureka_address()).with_headers(HEADERS))
    }

    pub async fn register(&mut self, application: &str, instance: usize) -> Result<()> {
        self.post(application, instance, FIRST_MS, "first").await
    }

    /// Registers an instance again, with new metadata.
    pub async fn change(&mut self, instance: usize) -> Result<()> {
        let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        self.post(&application_of(instance), instance, now_ms, &format!("{CHANGED}-{now_ms}")).await
    }

    async fn post(&mut self, application: &str, instance: usize, dirty_ms: u128, build: &str) -> Result<()> {
        let (host, vip) = (format!("host-{instance}.invalid"), application.to_lowercase());
        let body = json!({"instance": {
            "instanceId": id_of(instance), "app": application, "vipAddress": vip, "secureVipAddress": vip,
            "hostName": host, "ipAddr": format!("127.1.{}.{}", instance / 256, instance % 256), "status": "UP",
            "port": {"$": 8080, "@enabled": "true"}, "securePort": {"$": 443, "@enabled": "false"},
            "homePageUrl": format!("http://{host}:8080/"),
            "statusPageUrl": format!("http://{host}:8080/actuator/info"),
            "healthCheckUrl": format!("http://{host}:8080/actuator/health"),
            "dataCenterInfo": {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"},
            "leaseInfo": {"renewalIntervalInSecs": 30, "durationInSecs": LEASE_TTL.as_secs()},
            "metadata": {"management.port": "8080", "build": build},
            "lastDirtyTimestamp": dirty_ms.to_string(),
        }});
        self.0.send(Method::POST, &format!("{ALL}{application}"), body.to_string().into()).await.map(drop)
    }

    pub async fn heartbeat(&mut self, instance: usize) -> Result<()> {
        let path = instance_path(&application_of(instance), instance);
        self.0.put(&format!("{path}?status=UP&lastDirtyTimestamp={FIRST_MS}"), Bytes::new()).await
    }

    /// Does not unpack the list, which would take the CPU from the servers.
    pub async fn fetch(&mut self, list: &str) -> Result<Bytes> {
        Ok(self.0.get(list).await?.body)
    }

    pub async fn count(&mut self, list: &str) -> Result<Listed> {
        let packed = self.fetch(list).await?;
        let text = std::io::read_to_string(GzDecoder::new(&*packed)).map_err(io("cannot unpack a list"))?;
        Ok(Listed { all: text.matches("\"instanceId\"").count(), changed: text.matches(CHANGED).count() })
    }

    pub async fn finds(&mut self, path: &str) -> Result<bool> {
        let answer = self.0.exchange(Method::GET, path, Bytes::new()).await?;
        if answer.status == StatusCode::NOT_FOUND { Ok(false) } else { answer.successful(path).map(|_| true) }
    }
}
