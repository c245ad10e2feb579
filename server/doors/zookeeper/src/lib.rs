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
use quorate_zookeeper_wire::{ConnectAnswer, ConnectRequest, Op, Opening, REQUEST_BYTES_MAX};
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
/// A member that has reported the loss of its leader closes idle connections after this time. A slow election closes none.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

pub struct ZooKeeperSettings {
    /// The key that clients see as `/`. `None` is `/` itself.
    pub root: Option<Path>,
    pub sasl_users: SaslUsers,
    /// The word `conf` shows it.
    pub port: u16,
    /// A larger request closes its connection, as past ZooKeeper's `jute.maxbuffer`.
    pub request_bytes_max: usize,
}

impl Default for ZooKeeperSettings {
    fn default() -> Self {
        Self { root: None, sasl_users: SaslUsers::default(), port: 0, request_bytes_max: REQUEST_BYTES_MAX }
    }
}

pub struct ZooKeeperDoor {
    root: Arc<Root>,
    request_bytes_max: usize,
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

    pub fn new(member: &Arc<Member>, settings: ZooKeeperSettings) -> Self {
        let ZooKeeperSettings { root, sasl_users, port, request_bytes_max } = settings;
        member.collect_node_events();
        let method = |name: &str| Method { kind: Some(MethodKind::Unary), ..Method::new(format!("/zookeeper/{name}")) };
        let of_op = |op: &Op| member.register(Method { renews: *op == Op::Ping, ..method(op.name()) });
        Self {
            root: Arc::new(Root::new(root)),
            request_bytes_max,
            login_rules: Arc::new(LoginRules::new(member, sasl_users)),
            facts: WordFacts::new(member, port, session::TIMEOUTS),
            connect: member.register(Method { login: Login::Ignored, ..method("connect") }),
            methods: Op::ALL.iter().map(of_op).collect(),
            malformed: member.register(method("malformed")),
        }
    }

    /// Serves one connection without TLS until it ends, or until its port closes.
    pub async fn serve_stream(
        &self,
        connection: Connection,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send,
        port: Option<PortHandle>,
    ) {
        self.serve_socket(connection, FrameSocket::new(stream, false, &self.facts), port).await;
    }

    async fn serve_socket<'d>(
        &'d self,
        connection: Connection,
        mut socket: FrameSocket<'d, impl Stream>,
        port: Option<PortHandle>,
    ) {
        let closing = pin!(async {
            match &port {
                Some(port) => _ = port.closing().await,
                None => std::future::pending().await,
            }
            "this member is shutting down"
        });
        let from = connection.address();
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
            reason = closing.as_mut() => Err(Hangup::Because(reason)),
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
                reason = closing => reason,
                () = member.shared_settings().closed(SharedDoor::ZooKeeper) => "the members differ in zookeeper-root",
                () = until_leaderless(&member) => "this member has no leader",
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
        let identities = logins.identities();
        Arc::new(NodeReader { root: Arc::clone(&self.root), encoded: identities.iter().cloned().collect(), identities })
    }
}

/// Completes when the member has had no leader for a while. Its clients would miss events until their next ping.
async fn until_leaderless(member: &Member) {
    let mut contact_lost = member.contact_lost();
    while contact_lost.wait_for(|lost| *lost).await.is_ok() {
        let regained = async { contact_lost.wait_for(|lost| !*lost).await.is_ok() };
        if !timeout(LEADERLESS_MAX, regained).await.unwrap_or(false) {
            return;
        }
    }
}

impl Door for ZooKeeperDoor {
    async fn serve(&self, Accepted { connection, mut socket, port }: Accepted) -> io::Result<()> {
        let has_tls = socket.has_tls();
        socket.gather_records();
        self.serve_socket(connection, FrameSocket::new(socket, has_tls, &self.facts), Some(port)).await;
        Ok(())
    }
}
