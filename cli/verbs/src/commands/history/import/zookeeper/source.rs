//! The connection to the ensemble that is imported, or that gets an export.
//!
//! Invariants:
//! - After a lost connection, the unanswered reads are sent again in a new session. A write is never sent again.
//! - Each session begins with a `sync`, so it never shows an older tree than the one before it.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate::{LeaseId, Tls};
use quorate_zookeeper_wire::{Client, ClientError, ConnectRequest, ErrorCode, Incoming, ItemResult, Request, Response};
use tokio::time::{Instant, sleep, timeout};

use crate::commands::history::import::access::{ConnectFault, NO_ANSWER, Server, Stream, is_of_settings};
use crate::failure::Failure;
use crate::output::printable;

/// The session timeout to ask for. It is below ZooKeeper's default maximum of 40 s.
const SESSION_TIMEOUT_MS: i32 = 30_000;
/// After a lost connection, the servers are tried for this long. An ensemble usually elects a leader within seconds.
const RECONNECT_TIME_MAX: Duration = Duration::from_secs(30);
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// The import ends if this many connections in a row are lost before the same reply.
const LOSSES_MAX: usize = 3;

/// The advice for a read that an ACL refuses.
pub const NEEDS_SUPERUSER: &str = "log in as ZooKeeper's superuser with --from-user and --from-password-file. Its \
                                   servers need the property zookeeper.DigestAuthenticationProvider.superDigest for that";

/// The settings for connections to an ensemble.
#[derive(Clone)]
pub struct Ensemble {
    pub servers: Vec<Server>,
    pub tls: Option<Tls>,
    /// `user:password`.
    pub login: Option<Bytes>,
    /// Bounds the opening of a session, and the wait for each reply.
    pub timeout: Duration,
}

type Session = Client<Box<dyn Stream>>;

pub struct Source {
    ensemble: Ensemble,
    /// The index of the server that has the session.
    server: usize,
    session: Session,
    /// Oldest first, without pings.
    unanswered: VecDeque<Request>,
}

impl Source {
    /// Opens a session at the first server that answers.
    pub async fn connect(ensemble: Ensemble) -> Result<Self, Failure> {
        let (server, session) = ensemble.open_any(0).await?;
        Ok(Self { ensemble, server, session, unanswered: VecDeque::new() })
    }

    /// Whether the ensemble refuses a client that lacks this session's login, whatever the ACL of `path` says.
    pub async fn requires_login(&mut self, path: &str) -> bool {
        if self.ensemble.login.is_none() {
            return false;
        }
        let ensemble = Ensemble { login: None, ..self.ensemble.clone() };
        let attempt = async {
            let Ok(mut stranger) = Self::connect(ensemble).await else { return true };
            stranger.send(Request::GetData { path: path.to_owned(), watch: false });
            let is_refused = stranger.next().await.is_err();
            stranger.close().await;
            is_refused
        };
        self.stay_alive(Box::pin(attempt)).await
    }

    /// A session of Quorate's ZooKeeper port is a lease with the same id.
    pub async fn refuse_own_cluster(&self, client: &quorate::Client) -> Result<(), Failure> {
        if let Some(session) = LeaseId::new(self.session.session().session_id)
            && client.lease_time_to_live(session).page().await?.remaining.is_some()
        {
            let cause = "--from names this cluster itself; name ZooKeeper there, and Quorate in --endpoints";
            return Err(Failure::Usage(cause.to_owned()));
        }
        Ok(())
    }

    /// Sends a write once, while no read is unanswered. The inner error is that of the write, or of its first failed item.
    pub async fn write(&mut self, request: &Request) -> Result<Result<(), ErrorCode>, Failure> {
        let reply = timeout(self.ensemble.timeout, self.session.call(request)).await;
        let reply = reply.map_or(Err(NO_ANSWER.to_owned()), |reply| reply.map_err(|error| error.to_string()));
        let reply = reply.map_err(|cause| {
            Failure::Failed(format!("a write to ZooKeeper at {} has failed: {cause}", self.server()))
        })?;
        let failure = |item: &ItemResult| if let ItemResult::Failed(code) = item { Some(*code) } else { None };
        Ok(match reply.result {
            Ok(Response::Multi(items)) => items.iter().find_map(failure).map_or(Ok(()), Err),
            result => result.map(drop),
        })
    }

    pub fn server(&self) -> &Server {
        &self.ensemble.servers[self.server]
    }

    pub fn last_zxid(&self) -> i64 {
        self.session.last_zxid()
    }

    /// The number of requests that `next` has not returned yet.
    pub fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    /// Queues a read. `next` sends it.
    pub fn send(&mut self, request: Request) {
        self.session.send(&request);
        self.unanswered.push_back(request);
    }

    /// Returns the oldest unanswered request with its response. The response is `None` if the node does not exist.
    pub async fn next(&mut self) -> Result<(Request, Option<Response>), Failure> {
        let mut losses = 0;
        loop {
            let cause = match timeout(self.ensemble.timeout, self.session.next()).await {
                Ok(Ok(Incoming::Reply(reply))) if reply.xid > 0 => match reply.result {
                    Err(ErrorCode::SessionExpired | ErrorCode::SessionMoved | ErrorCode::Throttled) => {
                        "it has ended the session, or is overloaded".to_owned()
                    }
                    result => return self.answered(result),
                },
                Ok(Ok(_ping)) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => NO_ANSWER.to_owned(),
            };
            losses += 1;
            if losses == LOSSES_MAX {
                let path = self.unanswered.front().and_then(Request::path).unwrap_or_default();
                return Err(Failure::Failed(format!("{}: {cause}", self.cannot_read(path))));
            }
            self.reconnect().await?;
        }
    }

    fn answered(&mut self, result: Result<Response, ErrorCode>) -> Result<(Request, Option<Response>), Failure> {
        let request = self.unanswered.pop_front().ok_or_else(unexpected_reply)?;
        let path = request.path().unwrap_or_default();
        match result {
            Ok(response) => Ok((request, Some(response))),
            Err(ErrorCode::NoNode) => Ok((request, None)),
            Err(ErrorCode::NoAuth) => Err(Failure::Denied(format!(
                "{}: its ACL does not allow it; {NEEDS_SUPERUSER}",
                self.cannot_read(path)
            ))),
            Err(code) => Err(Failure::Failed(format!("{}: the error is {code}", self.cannot_read(path)))),
        }
    }

    fn cannot_read(&self, path: &str) -> String {
        format!("cannot read {} from ZooKeeper at {}", printable(path.as_bytes()), self.ensemble.servers[self.server])
    }

    async fn reconnect(&mut self) -> Result<(), Failure> {
        let end = Instant::now() + RECONNECT_TIME_MAX;
        (self.server, self.session) = loop {
            match self.ensemble.open_any(self.server + 1).await {
                Err(Failure::Unavailable(_)) if Instant::now() < end => sleep(RECONNECT_PAUSE).await,
                opened => break opened?,
            }
        };
        for request in &self.unanswered {
            self.session.send(request);
        }
        Ok(())
    }

    /// Waits for other work, and meanwhile pings the server so that the session does not expire.
    pub async fn stay_alive<T>(&mut self, work: impl Future<Output = T>) -> T {
        let pause = Duration::from_millis(self.session.session().timeout_ms.unsigned_abs().into()) / 3;
        let ping = async {
            // `next` notices a lost connection, and opens another.
            while self.session.flush().await.is_ok() {
                sleep(pause).await;
                self.session.send(&Request::Ping);
            }
            std::future::pending().await
        };
        tokio::select! {
            done = work => done,
            never = ping => never,
        }
    }

    /// Ends the session. If that fails, it expires.
    pub async fn close(mut self) {
        if self.unanswered.is_empty() {
            let _ = timeout(self.ensemble.timeout, self.session.call(&Request::CloseSession)).await;
        }
    }
}

pub fn unexpected_reply() -> Failure {
    Failure::Failed("ZooKeeper has sent a reply that does not fit its request".to_owned())
}

impl Ensemble {
    /// Tries each server once, beginning with the one at index `first`.
    async fn open_any(&self, first: usize) -> Result<(usize, Session), Failure> {
        let mut causes = Vec::new();
        for index in (first..).take(self.servers.len()).map(|index| index % self.servers.len()) {
            let server = &self.servers[index];
            match timeout(self.timeout, self.open(server)).await {
                Ok(Ok(Ok(session))) => return Ok((index, session)),
                Ok(Ok(Err(code))) => return Err(refused_login(server, code)),
                Ok(Err(ClientError::Io(error))) if is_of_settings(&error) => {
                    return Err(Failure::Usage(error.to_string()));
                }
                Ok(Err(error)) => causes.push(format!("{server}: {}", self.explain(&error))),
                Err(_) => causes.push(format!("{server}: {NO_ANSWER}")),
            }
        }
        Err(Failure::Unavailable(format!("no server of ZooKeeper answers. {}", causes.join(". "))))
    }

    /// The inner error is the server's refusal of the login or of the first request.
    async fn open(&self, server: &Server) -> Result<Result<Session, ErrorCode>, ClientError> {
        let stream = server.connect(self.tls.as_ref()).await?;
        let mut session = Client::connect(stream, &ConnectRequest::new_session(SESSION_TIMEOUT_MS)).await?;
        let login = self.login.clone().map(|credentials| Request::Auth { scheme: "digest".to_owned(), credentials });
        for request in login.into_iter().chain([Request::Sync { path: "/".to_owned() }]) {
            if let Err(code) = session.call(&request).await?.result {
                return Ok(Err(code));
            }
        }
        Ok(Ok(session))
    }

    /// The cause of a failed connection, with the flag that removes it.
    fn explain(&self, error: &ClientError) -> String {
        let text = error.to_string();
        let cause = text.split(';').next().unwrap_or_default();
        let advice = match ConnectFault::of(&text) {
            Some(ConnectFault::NoServer) => "check --from",
            _ if self.tls.is_none() => {
                "check that it is a client port, and that the ensemble has a quorum. For TLS, name the CA with --from-ca"
            }
            Some(ConnectFault::UnknownCa) => "name ZooKeeper's CA, or its self-signed certificate, with --from-ca",
            Some(ConnectFault::OtherName) => "write such a name in --from",
            Some(ConnectFault::NoTls) => "name the secureClientPort in --from, or leave out --from-ca and --from-cert",
            Some(ConnectFault::ClientCertificate) => "name a valid client certificate with --from-cert and --from-key",
            None if matches!(error, ClientError::Closed) => {
                "check that the ensemble has a quorum, and that it accepts the certificate of --from-cert"
            }
            None => return text,
        };
        format!("{cause}; {advice}")
    }
}

fn refused_login(server: &Server, code: ErrorCode) -> Failure {
    match code {
        ErrorCode::AuthFailed | ErrorCode::NoAuth => {
            Failure::Denied(format!("ZooKeeper at {server} refuses the login; check --from-user and its password"))
        }
        ErrorCode::LoginRequired => Failure::Denied(format!(
            "ZooKeeper at {server} requires a login, and the import has only digest and TLS; give --from-user, and let \
             one server accept digest in its setting enforce.auth.schemes"
        )),
        code => Failure::Unavailable(format!("ZooKeeper at {server} answers the first request with the error {code}")),
    }
}
