//! One side of an import: a member that serves etcd's API, with the credentials for it.
//!
//! Invariants:
//! - A call that is refused for its token was not applied. It is repeated after a new login.
//! - An error names the flag or the setting that removes its cause.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcd::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::commands::history::import::access::NO_ANSWER;
use crate::failure::Failure;
use crate::provenance::Provenance;

/// As the key and as the end of a range, this means all keys.
pub const ALL: Bytes = Bytes::from_static(b"\0");

/// A call is repeated after this many logins. etcd also refuses a new token if any user has changed since.
const LOGINS_MAX: usize = 3;

/// Parts of errors of etcd or of the connection to it, and the advice that replaces the general one after a `;`.
const ADVICE_FOR_ETCD: &[(&str, &str)] = &[
    ("is from another CA", "name etcd's CA, or its self-signed certificate, with --from-ca"),
    ("the certificate of a CA", "name this certificate with --from-ca"),
    ("the server speaks TLS", "name etcd's CA with --from-ca"),
    ("plain text", "if etcd does not use TLS, leave out --from-ca, --from-cert and https://"),
    ("client certificate", "name a valid one with --from-cert and --from-key"),
    ("is not for", "write such a name in --from"),
    (
        "such as P-521",
        "etcd's --auto-tls makes such keys. Run `etcd grpc-proxy start --endpoints https://HOST:PORT --cacert FILE` \
         on this machine, and import with --from 127.0.0.1:23790",
    ),
    ("Connection refused", "check --from"),
    ("has been compacted", "let etcd keep its history for longer than the import takes (--auto-compaction-retention)"),
];
const ADVICE_FOR_QUORATE: &[(&str, &str)] = &[
    ("database space exceeded", "raise the setting quota-bytes, or free disk space"),
    ("too many operations", "set txn-ops-max to 100 or more"),
    ("request is too large", "raise the settings value-bytes-max and request-bytes-max"),
];

type Service = InterceptedService<Channel, Token>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Product {
    Etcd,
    Quorate,
}

pub struct Side {
    product: Product,
    address: String,
    channel: Channel,
    token: RefCell<Token>,
    login: Option<pb::AuthenticateRequest>,
    timeout: Duration,
}

#[derive(Clone)]
pub struct Token(Option<AsciiMetadataValue>);

/// The state of a side at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Summary {
    pub cluster_id: u64,
    pub revision: i64,
    pub keys: i64,
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

impl Side {
    pub fn new(product: Product, address: String, channel: Channel, timeout: Duration) -> Self {
        Self { product, address, channel, token: RefCell::new(Token(None)), login: None, timeout }
    }

    pub fn with_token(self, token: Option<&str>) -> Result<Self, Failure> {
        self.set_token(token)?;
        Ok(self)
    }

    fn set_token(&self, token: Option<&str>) -> Result<(), Failure> {
        let token = token.map(str::parse).transpose();
        self.token.replace(Token(token.map_err(|_| Failure::Usage("the token is not plain text".to_owned()))?));
        Ok(())
    }

    pub async fn with_login(self, login: Option<(String, String)>) -> Result<Self, Failure> {
        let side = Self { login: login.map(|(name, password)| pb::AuthenticateRequest { name, password }), ..self };
        side.log_in().await?;
        Ok(side)
    }

    /// A side without access control needs no login.
    async fn log_in(&self) -> Result<(), Failure> {
        let Some(login) = self.login.clone() else { return Ok(()) };
        // Some versions of etcd refuse a login that carries an expired token.
        match self.in_time(AuthClient::new(self.channel.clone()).authenticate(login)).await {
            Ok(answer) => self.set_token(Some(&answer.token)),
            Err(status) if status.message().ends_with("authentication is not enabled") => Ok(()),
            Err(status) => Err(self.failure(&status)),
        }
    }

    pub fn kv(&self) -> KvClient<Service> {
        KvClient::new(self.service()).max_decoding_message_size(usize::MAX)
    }

    pub fn lease(&self) -> LeaseClient<Service> {
        LeaseClient::new(self.service()).max_decoding_message_size(usize::MAX)
    }

    pub fn auth(&self) -> AuthClient<Service> {
        AuthClient::new(self.service())
    }

    fn service(&self) -> Service {
        InterceptedService::new(self.channel.clone(), self.token.borrow().clone())
    }

    /// Sends a request by `call`, and waits for the answer.
    pub async fn ask<R: Clone, T>(
        &self,
        request: R,
        call: impl AsyncFn(R) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        for _ in 0..LOGINS_MAX {
            match self.in_time(call(request.clone())).await {
                Err(status) if self.login.is_some() && has_old_token(&status) => self.log_in().await?,
                answer => return answer.map_err(|status| self.failure(&status)),
            }
        }
        self.in_time(call(request)).await.map_err(|status| self.failure(&status))
    }

    async fn in_time<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
        let late = |_| Err(Status::unavailable(NO_ANSWER));
        tokio::time::timeout(self.timeout, call).await.unwrap_or_else(late).map(Response::into_inner)
    }

    fn failure(&self, status: &Status) -> Failure {
        let (product, advice, user) = match self.product {
            Product::Etcd => ("etcd", ADVICE_FOR_ETCD, "--from-user"),
            Product::Quorate => ("Quorate", ADVICE_FOR_QUORATE, "--user"),
        };
        let cause = std::iter::successors(std::error::Error::source(status), |error| error.source()).last();
        let is_broken = cause.is_some();
        let cause = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
        let side = format!("{product} at {}", self.address);
        let texts = ["user name is empty", "invalid user ID or password", "permission denied"];
        let needs_user = texts.iter().any(|end| cause.ends_with(end));
        if needs_user || matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) {
            return Failure::Denied(format!("{side}: {cause}; the import needs a user with the role root in {user}"));
        }
        Failure::Failed(match advice.iter().find(|(part, _)| cause.contains(part)) {
            Some((_, advice)) => format!("{side}: {}; {advice}", cause.split(';').next().unwrap_or_default()),
            // An etcd with TLS closes a connection in plain text without a word.
            None if self.product == Product::Etcd && is_broken => {
                format!("{side}: {cause}; check --from, and if etcd uses TLS, name its CA with --from-ca")
            }
            None => format!("{side}: {cause}"),
        })
    }

    /// For etcd, once it has shown its keys. It keeps no times.
    pub async fn provenance(&self, summary: Summary, has_tls: bool) -> Provenance {
        let status = self.ask(pb::AuthStatusRequest {}, async |it| self.auth().auth_status(it).await).await;
        // etcd 3.4 lacks that call. With access control, it shows keys only for a token or a certificate.
        let has_token = self.token.borrow().0.is_some();
        Provenance {
            source: format!("etcd at {}", self.address),
            cluster: Some(format!("{:016x}", summary.cluster_id)),
            revision: Some(summary.revision),
            last_write_ms: None,
            has_access_control: status.ok().map(|it| it.enabled).or((has_token || !has_tls).then_some(has_token)),
        }
    }

    pub async fn summary(&self) -> Result<Summary, Failure> {
        let count = pb::RangeRequest { key: ALL, range_end: ALL, count_only: true, ..Default::default() };
        let answer = self.ask(count, async |count| self.kv().range(count).await).await?;
        let header = answer.header.unwrap_or_default();
        Ok(Summary { cluster_id: header.cluster_id, revision: header.revision, keys: answer.count })
    }
}

fn has_old_token(status: &Status) -> bool {
    ["invalid auth token", "revision of auth store is old"].iter().any(|end| status.message().ends_with(end))
}
