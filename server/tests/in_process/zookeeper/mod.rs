//! The door for clients of `ZooKeeper`, with the client of the wire crate. This file has what its tests share.
//!
//! The differential test compares ordinary requests with a real `ZooKeeper`. These tests cover what it has no part in:
//! Quorate's rights, its other doors, its members, and clients that break the protocol.

mod frames;
mod logins;
mod nodes;
mod pipelines;
mod rights;
mod serve;
mod sessions;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::runtime::tasks::Task;
use quorate_door_zookeeper::{SaslUsers, ZooKeeperDoor, ZooKeeperSettings};
use quorate_member::access::api_tokens;
use quorate_member::{Port, PortThreads};
use quorate_proto::{ApiTokenId, Key, Path};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::{Command, Owner, Put, Span};
use quorate_zookeeper_wire::{
    ANY_VERSION, Client, ClientError, ConnectRequest, Create, ErrorCode, EventType, Incoming, Mode, Request, Response,
    Stat,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::authentication::{change, run};
use crate::harness::TestServer;

/// Longer than a test, so that no client needs pings.
const TIMEOUT_MS: i32 = 300_000;
/// A test fails if the door is silent for this long.
const PATIENCE: Duration = Duration::from_mins(1);

/// A session on one connection.
pub struct Session<S = TcpStream>(Client<S>);

/// Opens the door at a member.
pub fn open(server: &TestServer) -> Port {
    open_with(server, None, SaslUsers::default())
}

fn open_with(server: &TestServer, root: Option<Path>, sasl_users: SaslUsers) -> Port {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let settings = ZooKeeperSettings { root, sasl_users, port, ..ZooKeeperSettings::default() };
    let serve_on = vec![server.tasks.own_runtime(Task::ClientRuntime, "q-read").unwrap()];
    ZooKeeperDoor::open(&server.member, listener, settings, PortThreads { accept_on: Handle::current(), serve_on })
        .unwrap()
}

impl Session {
    pub async fn new(port: &Port) -> Self {
        Self::connect(port.address(), &ConnectRequest::new_session(TIMEOUT_MS)).await.unwrap()
    }

    /// A session that has logged in with `name:password`.
    pub async fn of(port: &Port, credentials: &str) -> Self {
        let mut session = Self::new(port).await;
        session.ok(digest(credentials)).await;
        session
    }

    async fn connect(address: SocketAddr, request: &ConnectRequest) -> Result<Self, ClientError> {
        Self::over(TcpStream::connect(address).await?, request).await
    }

    /// The same session on a new connection.
    async fn resumed(&self, port: &Port) -> Result<Self, ClientError> {
        Self::connect(port.address(), &self.0.resume_request()).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Session<S> {
    async fn over(stream: S, request: &ConnectRequest) -> Result<Self, ClientError> {
        timeout(PATIENCE, Client::connect(stream, request)).await.expect("the handshake ends").map(Self)
    }

    async fn try_ask(&mut self, request: Request) -> Result<Result<Response, ErrorCode>, ClientError> {
        timeout(PATIENCE, self.0.call(&request)).await.expect("the door answers or closes").map(|reply| reply.result)
    }

    pub async fn ask(&mut self, request: Request) -> Result<Response, ErrorCode> {
        self.try_ask(request.clone()).await.unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    async fn ok(&mut self, request: Request) -> Response {
        self.ask(request.clone()).await.unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    /// Whether the request gets `NoAuth`, or ends the connection.
    async fn is_refused(&mut self, request: Request) -> bool {
        match self.try_ask(request).await {
            Ok(answer) => answer == Err(ErrorCode::NoAuth),
            Err(error) => error.is_connection_loss(),
        }
    }

    async fn data(&mut self, path: &str) -> (Option<Bytes>, Stat) {
        let Response::Data { data, stat } = self.ok(get(path)).await else { panic!("no data") };
        (data, stat)
    }

    async fn children(&mut self, path: &str) -> Vec<String> {
        let answer = self.ok(Request::GetChildren { path: path.to_owned(), watch: false }).await;
        let Response::Children(mut names) = answer else { panic!("no children") };
        names.sort();
        names
    }

    /// The scheme and the user of each identity.
    async fn identities(&mut self) -> Vec<String> {
        let Response::Identities(found) = self.ok(Request::WhoAmI).await else { panic!("no identities") };
        found.iter().map(|identity| format!("{}:{}", identity.scheme, identity.user)).collect()
    }

    async fn next(&mut self) -> Result<Incoming, ClientError> {
        timeout(PATIENCE, self.0.next()).await.expect("the door sends or closes")
    }

    /// The events of all writes that were acknowledged before the call.
    async fn events(&mut self) -> Vec<(EventType, String)> {
        self.ok(sync()).await;
        self.0.take_events().into_iter().map(|event| (event.kind, event.path)).collect()
    }

    /// Waits until the door closes the connection. It must send nothing before.
    async fn closes(&mut self) {
        let next = self.next().await;
        assert!(next.as_ref().is_err_and(ClientError::is_connection_loss), "{next:?}");
    }
}

fn node(path: &str, mode: Mode) -> Create {
    Create::new(path, Some("data".into()), mode)
}

fn create(path: &str) -> Request {
    Request::Create(node(path, Mode::Persistent))
}

fn ephemeral(path: &str) -> Request {
    Request::Create(node(path, Mode::Ephemeral))
}

pub fn get(path: &str) -> Request {
    Request::GetData { path: path.to_owned(), watch: false }
}

/// Sets a watch, also on a missing node.
fn watch(path: &str) -> Request {
    Request::Exists { path: path.to_owned(), watch: true }
}

pub fn set(path: &str, data: impl Into<Bytes>) -> Request {
    Request::SetData { path: path.to_owned(), data: Some(data.into()), version: ANY_VERSION }
}

fn delete(path: &str) -> Request {
    Request::Delete { path: path.to_owned(), version: ANY_VERSION }
}

fn sync() -> Request {
    Request::Sync { path: "/".to_owned() }
}

fn digest(credentials: &str) -> Request {
    Request::Auth { scheme: "digest".to_owned(), credentials: credentials.to_owned().into() }
}

/// Writes a key as the other doors do.
pub async fn put(server: &TestServer, key: &str, value: &'static str) {
    run(server, Command::Put(Put::new(Key::new(key.to_owned()).unwrap(), value.into(), Owner::None))).await;
}

fn below(path: &'static str, access: Access) -> Right {
    Right::Keys { span: Span::Subtree(Path::new(path).unwrap()), access }
}

async fn add_role(server: &TestServer, name: &str, rights: &[Right]) {
    change(server, AccountChange::RoleAdd { name: name.to_owned() }).await;
    for right in rights {
        change(server, AccountChange::RoleGrant { name: name.to_owned(), right: right.clone() }).await;
    }
}

/// The id and the text of a new API token.
async fn add_token(server: &TestServer, role: &str, expires_ms: Option<i64>) -> (ApiTokenId, String) {
    let (id, token, text) = api_tokens::create(role.to_owned(), expires_ms, String::new());
    change(server, AccountChange::TokenAdd { id, token }).await;
    (id, text)
}

fn has_alarm(server: &TestServer, words: &str) -> bool {
    server.member.status().alarms.iter().any(|alarm| alarm.to_string().contains(words))
}

/// Sends bytes on a new connection, and returns all that the door sends before it closes.
async fn answer_to(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let (mut stream, mut answer) = (TcpStream::connect(address).await.unwrap(), Vec::new());
    stream.write_all(bytes).await.unwrap();
    // A door that closes with unread bytes resets the connection.
    let _ = timeout(PATIENCE, stream.read_to_end(&mut answer)).await.expect("the door closes");
    answer
}

async fn word(address: SocketAddr, word: &str) -> String {
    String::from_utf8(answer_to(address, word.as_bytes()).await).unwrap()
}

/// A number of `mntr`.
async fn monitored(address: SocketAddr, name: &str) -> u64 {
    let text = word(address, "mntr").await;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('\t'));
    value.unwrap_or_else(|| panic!("{name} is not in {text}")).parse().unwrap()
}
