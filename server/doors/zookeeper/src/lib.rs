//! The door for clients of ZooKeeper. The node `/a/b` is the key `/a/b`, and its data is the key's value.
//!
//! | file | job |
//! |---|---|
//! | `socket`, `hangup` | the frames of a connection, and why it closes |
//! | `session` | the handshake and the session's lease |
//! | `connection` | the order of requests, replies and events |
//! | `paths`, `reads`, `writes`, `watches` | nodes |
//! | `login`, `sasl`, `acl` | who the client is |
//! | `words` | the four-letter words |
//!
//! Invariants:
//! - One task serves a connection. A bad frame closes only its own connection.
//! - Each request is a `Call`, so roles, limits, the audit log and metrics apply as at the other doors.
#![deny(clippy::disallowed_macros)]

mod acl;
mod connection;
mod hangup;
mod login;
mod paths;
mod reads;
mod sasl;
mod session;
mod socket;
mod watches;
mod words;
mod writes;

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::net::open_files::Caller;
use quorate_base::telemetry::requests::MethodKind;
use quorate_member::{
    Accepted, Connection, Door, KnownMethod, Login, Member, Method, Port, PortHandle, PortRules, PortThreads,
    SharedDoor,
};
use quorate_proto::Path;
use quorate_zookeeper_wire::{ConnectAnswer, ConnectRequest, Op, Opening};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tonic::Code;

use connection::{Closing, SessionConnection};
use hangup::Hangup;
use login::{LoginRules, Logins};
use paths::Root;
use reads::NodeReader;
pub use sasl::{SaslFileError, SaslUsers};
use session::ClientSession;
use socket::{FrameSocket, Stream};
use words::WordFacts;

/// As at the client port.
const CONNECTIONS_MAX: usize = 10_000;
/// A client has this long to send its handshake or its word.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct ZooKeeperSettings {
    /// The key that clients see as `/`. `None` is `/` itself.
    pub root: Option<Path>,
    pub sasl_users: SaslUsers,
    /// The word `conf` shows it.
    pub port: u16,
}

pub struct ZooKeeperDoor {
    root: Arc<Root>,
    login_rules: Arc<LoginRules>,
    facts: WordFacts,
    connect: KnownMethod,
    /// By [`Op`].
    methods: Vec<KnownMethod>,
    /// For an unknown operation, and for a cut record.
    malformed: KnownMethod,
}

impl ZooKeeperDoor {
    /// Serves `listener` with the TLS settings of the client port.
    pub fn open(
        member: &Arc<Member>,
        listener: TcpListener,
        settings: ZooKeeperSettings,
        threads: PortThreads,
    ) -> io::Result<Port> {
        let tls = member.tls().clients.clone();
        let rules = PortRules { connections_max: CONNECTIONS_MAX, files: Caller::Client, tls, threads };
        member.port(listener, rules, Self::new(member, settings))
    }

    pub fn new(member: &Arc<Member>, ZooKeeperSettings { root, sasl_users, port }: ZooKeeperSettings) -> Self {
        member.collect_node_events();
        let method = |name: &str| Method { kind: Some(MethodKind::Unary), ..Method::new(format!("/zookeeper/{name}")) };
        let of_op = |op: &Op| member.register(Method { renews: *op == Op::Ping, ..method(op.name()) });
        Self {
            root: Arc::new(Root::new(root)),
            login_rules: Arc::new(LoginRules::new(member, sasl_users)),
            facts: WordFacts::new(member, port, session::TIMEOUTS),
            connect: member.register(Method { login: Login::Ignored, ..method("connect") }),
            methods: Op::ALL.iter().map(of_op).collect(),
            malformed: member.register(method("malformed")),
        }
    }

    /// Serves one connection until it ends, or until its port closes.
    pub async fn serve_stream(
        &self,
        connection: Connection,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send,
        port: Option<PortHandle>,
    ) {
        let closing = pin!(async {
            match &port {
                Some(port) => _ = port.closing().await,
                None => std::future::pending().await,
            }
        });
        let (mut socket, from) = (FrameSocket::new(stream, &self.facts), connection.address());
        let Err(reason) = self.converse(connection, &mut socket, port.as_ref(), closing).await;
        tracing::debug!(?from, %reason, "closing a connection of ZooKeeper's protocol");
        socket.close().await;
    }

    async fn converse<'d>(
        &'d self,
        connection: Connection,
        socket: &mut FrameSocket<'d, impl Stream>,
        port: Option<&PortHandle>,
        mut closing: Closing<'_>,
    ) -> Result<Infallible, Hangup> {
        let opening = tokio::select! {
            biased;
            () = closing.as_mut() => Err(Hangup::Because("this member is shutting down")),
            opening = timeout(OPENING_TIMEOUT, socket.opening()) => {
                opening.unwrap_or(Err(Hangup::Because("the client has sent no handshake")))
            }
        };
        let request = match opening? {
            Opening::Frame(frame) => {
                ConnectRequest::decode(frame).map_err(|_| Hangup::Because("the handshake is cut"))?
            }
            Opening::Word(word) => {
                let text = words::answer(&word, &connection, &self.facts).await;
                socket.frame().extend_from_slice(text.unwrap_or_default().as_bytes());
                return Err(Hangup::Because("a four-letter word is answered"));
            }
        };
        port.inspect(|port| port.stays());
        let call = connection.call(&self.connect, None, None).await.map_err(|refused| refused.error)?;
        let found = ClientSession::find(&call, &request).await;
        call.end(
            found.as_ref().map_or(Code::Unavailable, |found| if found.is_some() { Code::Ok } else { Code::NotFound }),
            "",
        );
        drop(call);
        let Some(session) = found? else {
            ConnectAnswer::expired(&request).encode(socket.frame());
            return Err(Hangup::Because("the session has expired, or its password is wrong"));
        };
        let member = Arc::clone(connection.member());
        let closing = pin!(async move {
            tokio::select! {
                biased;
                () = closing => {}
                () = member.shared_settings().closed(SharedDoor::ZooKeeper) => {}
            }
        });
        let logins = Logins::begin(connection, Arc::clone(&self.login_rules)).await;
        let logins = logins.map_err(|_| Hangup::Because("the certificate could not be checked"))?;
        SessionConnection::open(self, socket, logins, session, &request).await?.serve(closing).await
    }

    fn method(&self, op: Option<Op>) -> &KnownMethod {
        op.and_then(|op| self.methods.get(op as usize)).unwrap_or(&self.malformed)
    }

    fn reader(&self, logins: &Logins) -> Arc<NodeReader> {
        Arc::new(NodeReader { root: Arc::clone(&self.root), identities: logins.identities().to_vec() })
    }
}

impl Door for ZooKeeperDoor {
    async fn serve(&self, Accepted { connection, socket, port }: Accepted) -> io::Result<()> {
        self.serve_stream(connection, socket, Some(port)).await;
        Ok(())
    }
}
