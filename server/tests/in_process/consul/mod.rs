//! The door for clients of Consul, and a client of it for all tests in this folder.

mod frame;
mod hosts;
mod indexes;
mod keys;
mod rights;
mod services;
mod services_lists;
pub mod sessions;
mod sessions_ended;
mod waits;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use quorate_base::runtime::tasks::Task;
use quorate_door_consul::{ConsulDoor, ConsulSettings};
use quorate_member::{Member, Port, PortThreads};
use quorate_server::config::Config;
use quorate_state::command::Command;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::authentication::run;
use crate::harness::TestServer;

/// An open door, and a client of it. The door closes when the last clone is dropped.
#[derive(Clone)]
pub struct TestAgent {
    port: Arc<Port>,
    member: Arc<Member>,
    web: Web,
}

#[derive(Debug)]
pub struct HttpAnswer {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// A blocking query that waits in the member. Dropping it closes its connection.
pub struct WaitingQuery {
    is_answered: tokio::task::AbortHandle,
    task: JoinSet<HttpAnswer>,
}

impl TestAgent {
    pub fn at(server: &TestServer) -> Self {
        Self::with(server, ConsulSettings::default())
    }

    pub fn with(server: &TestServer, settings: ConsulSettings) -> Self {
        Self::open(server, settings, &Config::default())
    }

    /// Takes `http-origins` and `http-hosts` from `config`.
    fn open(server: &TestServer, settings: ConsulSettings, config: &Config) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let serve_on = vec![server.tasks.own_runtime(Task::ClientRuntime, "q-read").unwrap()];
        let threads = PortThreads { accept_on: Handle::current(), serve_on };
        let port =
            ConsulDoor::new(&server.member, settings, &config.http).open(&server.member, listener, threads).unwrap();
        Self { web: Web::new(&port.address().to_string()), port: Arc::new(port), member: Arc::clone(&server.member) }
    }

    pub fn as_user(&self, token: &str) -> Self {
        self.with_header("x-consul-token", token)
    }

    pub fn on_host(&self, name: &str) -> Self {
        self.with_header("quorate-host", name)
    }

    pub fn with_header(&self, name: &str, value: &str) -> Self {
        Self { web: self.web.with_header(name, value), ..self.clone() }
    }

    pub async fn on_one_connection(&self) -> Self {
        Self { web: self.web.on_one_connection().await, ..self.clone() }
    }

    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// `path` is the part after `/v1/`.
    pub async fn send(&self, verb: &str, path: &str, body: impl Into<Bytes>) -> HttpAnswer {
        let reply = self.web.send(&format!("{verb} /v1/{path}"), body).await.expect(path);
        let (status, headers) = (reply.status, reply.headers.clone());
        HttpAnswer { status, headers, body: reply.rest_bytes().await.expect(path) }
    }

    pub async fn get(&self, path: &str) -> HttpAnswer {
        self.send("GET", path, "").await
    }

    pub async fn put(&self, path: &str, body: impl Into<Bytes>) -> HttpAnswer {
        self.send("PUT", path, body).await
    }

    pub async fn put_json(&self, path: &str, body: &Value) -> HttpAnswer {
        self.put(path, body.to_string()).await
    }

    pub async fn delete(&self, path: &str) -> HttpAnswer {
        self.send("DELETE", path, "").await
    }

    /// Begins a blocking query, and returns once it waits. No other query may begin at this member meanwhile.
    pub async fn begin_wait(&self, path: &str, index: u64) -> WaitingQuery {
        let begun = &self.member.tasks().metrics.blocking_queries;
        let (before, agent, mut task) = (begun.get(), self.clone(), JoinSet::new());
        let query = format!("{path}{}index={index}", if path.contains('?') { '&' } else { '?' });
        let waiting = WaitingQuery { is_answered: task.spawn(async move { agent.get(&query).await }), task };
        let has_begun = || async { if begun.get() > before || waiting.is_answered() { Ok(()) } else { Err(path) } };
        until("a query to wait", has_begun).await;
        assert!(begun.get() > before, "{path} is answered at once: {:?}", waiting.answer().await);
        waiting
    }
}

impl WaitingQuery {
    pub fn is_answered(&self) -> bool {
        self.is_answered.is_finished()
    }

    pub async fn answer(mut self) -> HttpAnswer {
        self.task.join_next().await.unwrap().unwrap()
    }
}

impl HttpAnswer {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text());
        self.any_json()
    }

    #[track_caller]
    pub fn any_json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("{}", self.text()))
    }

    #[track_caller]
    pub fn index(&self) -> u64 {
        self.header("x-consul-index").parse().unwrap()
    }

    #[track_caller]
    pub fn is_true(&self) -> bool {
        self.json().as_bool().expect("true or false")
    }

    #[track_caller]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap_or_else(|| panic!("{self:?} has no {name}")).to_str().unwrap()
    }

    /// Checks the status, and a part of the text.
    #[track_caller]
    pub fn is(&self, status: u16, part: &str) {
        assert!(self.status == status && self.text().contains(part), "expected {status} with {part:?}: {self:?}");
    }
}
