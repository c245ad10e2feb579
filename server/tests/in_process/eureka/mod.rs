//! The door for clients of Eureka, and a client of it for all tests in this folder.

mod carried;
mod deltas;
mod failures;
mod rights;
mod rules;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::runtime::tasks::Task;
use quorate_discovery::{EurekaName, Services, WithServices as _};
use quorate_door_eureka::EurekaDoor;
use quorate_member::{Port, PortThreads};
use quorate_proto::LeaseId;
use quorate_server::config::Config;
use quorate_state::command::Principal;
use quorate_tests::eureka::{client, instance};
use quorate_tests::web::Web;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::consul::HttpAnswer;
use crate::harness::TestServer;

/// An open door, and a client of it that reads JSON. The door closes when the last clone is dropped.
#[derive(Clone)]
pub struct TestRegistry {
    port: Arc<Port>,
    web: Web,
}

impl TestRegistry {
    pub fn at(server: &TestServer) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let serve_on = vec![server.tasks.own_runtime(Task::ClientRuntime, "q-read").unwrap()];
        let threads = PortThreads { accept_on: Handle::current(), serve_on };
        let port = EurekaDoor::open(&server.member, listener, &Config::default().http, threads).unwrap();
        Self { web: client(&port.address().to_string()), port: Arc::new(port) }
    }

    pub fn with_header(&self, name: &str, value: &str) -> Self {
        Self { web: self.web.with_header(name, value), ..self.clone() }
    }

    /// A client without headers, which gets XML.
    fn plain(&self) -> Self {
        Self { web: Web::new(&self.port.address().to_string()), ..self.clone() }
    }

    /// `line` is the verb, and the path after `/eureka/`.
    pub async fn send(&self, line: &str, body: impl Into<Bytes>) -> HttpAnswer {
        let reply = self.web.send(&line.replacen(' ', " /eureka/", 1), body).await.expect(line);
        let (status, headers) = (reply.status, reply.headers.clone());
        HttpAnswer { status, headers, body: reply.rest_bytes().await.expect(line) }
    }

    async fn status(&self, line: &str) -> u16 {
        self.send(line, "").await.status
    }

    async fn get(&self, path: &str) -> Value {
        self.send(&format!("GET {path}"), "").await.json()
    }

    /// Registers a usual instance, but with these fields.
    async fn try_register(&self, app: &str, id: &str, fields: Value) -> HttpAnswer {
        let (mut instance, Value::Object(fields)) = (instance(app, id), fields) else { panic!("no object") };
        instance.as_object_mut().unwrap().extend(fields);
        self.send(&format!("POST apps/{app}"), json!({"instance": instance}).to_string()).await
    }

    async fn register(&self, app: &str, id: &str, fields: Value) {
        self.try_register(app, id, fields).await.is(204, "");
    }

    /// The hash of a list, and then `APP/id` of each instance. A removed one has a minus before it.
    async fn summary(&self, path: &str) -> String {
        let list = self.get(path).await;
        let names = instances(&list)
            .into_iter()
            .map(|(name, instance)| if instance["actionType"] == "DELETED" { format!("-{name}") } else { name });
        [hash(&list).to_owned()].into_iter().chain(names).collect::<Vec<_>>().join(" ")
    }
}

/// The instances of a list, by `APP/id`.
fn instances(list: &Value) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    for app in list["applications"]["application"].as_array().unwrap() {
        for instance in app["instance"].as_array().unwrap() {
            assert_eq!(instance["app"], app["name"]);
            let name = format!("{}/{}", app["name"].as_str().unwrap(), instance["instanceId"].as_str().unwrap());
            assert_eq!(all.insert(name, instance.clone()), None, "it is listed twice");
        }
    }
    all
}

fn hash(list: &Value) -> &str {
    list["applications"]["apps__hashcode"].as_str().unwrap()
}

fn services(server: &TestServer) -> Services {
    server.call_as(Principal::Cluster).services()
}

fn lease_of(server: &TestServer, app: &str, id: &str) -> Option<LeaseId> {
    server.local(&EurekaName::new(app, id).unwrap().native.key().to_string())?.meta.lease
}
