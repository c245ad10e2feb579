//! One side of an import: a member that serves etcd's API, with the credentials for it.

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

use crate::failure::Failure;

/// As the key and as the end of a range, this means all keys.
pub const ALL: Bytes = Bytes::from_static(b"\0");

type Service = InterceptedService<Channel, Token>;

pub struct Side {
    /// Names the side in errors.
    name: String,
    channel: Channel,
    token: Token,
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
    pub fn new(name: String, channel: Channel, timeout: Duration) -> Self {
        Self { name, channel, token: Token(None), timeout }
    }

    pub fn with_token(self, token: Option<&str>) -> Result<Self, Failure> {
        let token = token.map(str::parse).transpose();
        Ok(Self { token: Token(token.map_err(|_| Failure::Usage("the token is not plain text".to_owned()))?), ..self })
    }

    /// A side without access control needs no login.
    pub async fn log_in(self, login: Option<(String, String)>) -> Result<Self, Failure> {
        let Some((name, password)) = login else { return Ok(self) };
        let answer = self.auth().authenticate(pb::AuthenticateRequest { name, password }).await;
        if answer.as_ref().is_err_and(|status| status.message().ends_with("authentication is not enabled")) {
            return Ok(self);
        }
        let token = self.ask(async { answer }).await?.token;
        self.with_token(Some(&token))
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
        InterceptedService::new(self.channel.clone(), self.token.clone())
    }

    /// Waits for the answer to a call.
    pub async fn ask<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Failure> {
        let late = |_| Err(Status::unavailable("no answer in time; raise --timeout"));
        let answer = tokio::time::timeout(self.timeout, call).await.unwrap_or_else(late);
        answer.map(Response::into_inner).map_err(|status| self.failure(&status))
    }

    pub fn failure(&self, status: &Status) -> Failure {
        let cause = std::iter::successors(std::error::Error::source(status), |error| error.source()).last();
        let text = format!("{}: {}", self.name, cause.map_or_else(|| status.message().to_owned(), ToString::to_string));
        let needs_user = ["user name is empty", "invalid user ID or password"].iter().any(|end| text.ends_with(end));
        if needs_user || matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) {
            return Failure::Denied(format!("{text}; the import needs a user with the role root on both sides"));
        }
        Failure::Failed(format!("{text}; the import is not complete, repeat it with --overwrite"))
    }

    pub async fn summary(&self) -> Result<Summary, Failure> {
        let count = pb::RangeRequest { key: ALL, range_end: ALL, count_only: true, ..Default::default() };
        let answer = self.ask(self.kv().range(count)).await?;
        let header = answer.header.unwrap_or_default();
        Ok(Summary { cluster_id: header.cluster_id, revision: header.revision, keys: answer.count })
    }
}
