//! Clients of keys and leases through the crate `etcd-client`. Each is connected to one member, and moves to another
//! one after a failure.
//!
//! Invariants:
//! - No request is repeated. Without a response its outcome is unknown.
//! - Only a refused connection and status codes that mean "nothing happened" in etcd count as a refusal.

use std::time::Duration;

use etcd_client::{
    Channel, Client, Compare as Condition, CompareOp, ConnectOptions, Error, GetOptions, KeyValue, LeaseGrantOptions,
    PutOptions, ResponseHeader, Txn as Request, TxnOp, TxnOpResponse,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use quorate::LeaseId;
use quorate_checkers::history::{Action, ActionResult, Input, Outcome, Response, Span, Txn};
use tokio::time::timeout;
use tonic::Code;

use crate::caller::{Caller, put};
use crate::convert::etcd_kv;
use crate::holders::{Leases, Renewal};
use crate::recorder::Recorder;
use crate::world::{World, below};

/// The deadline of a request.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

/// `None`: not connected.
pub(crate) type EtcdClient = Caller<Option<Client>>;

pub(crate) enum EtcdFailure {
    Error(Error),
    Timeout,
    /// No member may send this response.
    Invalid(&'static str),
}

impl From<Error> for EtcdFailure {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

impl EtcdFailure {
    /// The outcome of the operation. Notes responses that no member may send.
    pub fn outcome(&self, recorder: &Recorder) -> Outcome {
        match self {
            Self::Timeout => Outcome::Unknown("no response in time".to_owned()),
            Self::Invalid(what) => {
                recorder.faulty(format!("a response of etcd's API {what}"));
                Outcome::Unknown((*what).to_owned())
            }
            Self::Error(Error::GRpcStatus(status)) => {
                // The library reports a broken connection as an internal error.
                let is_transport =
                    std::error::Error::source(status).is_some() || status.message().contains("h2 protocol error");
                let is_wrong = matches!(
                    status.code(),
                    Code::Internal | Code::DataLoss | Code::PermissionDenied | Code::Unauthenticated
                );
                if is_wrong && !is_transport {
                    recorder.faulty(format!("a client of etcd's API received: {status}"));
                }
                let is_refused = matches!(
                    status.code(),
                    Code::InvalidArgument
                        | Code::FailedPrecondition
                        | Code::NotFound
                        | Code::OutOfRange
                        | Code::AlreadyExists
                );
                let is_not_sent = status.code() == Code::Unavailable && status.message() == "tcp connect error";
                let text = status.message().to_owned();
                if is_refused || is_not_sent { Outcome::Refused(text) } else { Outcome::Unknown(text) }
            }
            Self::Error(error) => Outcome::Unknown(error.to_string()),
        }
    }
}

pub(crate) fn revision(header: Option<&ResponseHeader>) -> Result<i64, EtcdFailure> {
    header.map(ResponseHeader::revision).ok_or(EtcdFailure::Invalid("has no header"))
}

fn done(header: Option<&ResponseHeader>, result: ActionResult) -> Result<Outcome, EtcdFailure> {
    Ok(Outcome::Done { revision: revision(header)?, response: Response::of(vec![result]) })
}

fn found(kvs: &[KeyValue]) -> ActionResult {
    ActionResult::Read(kvs.iter().map(etcd_kv).collect())
}

impl EtcdClient {
    /// The connection, or a new one to any member. `None`: no member accepts it, and the run is over.
    pub async fn connected(&mut self) -> Option<Client> {
        while self.api.is_none() && !self.world.is_over() {
            self.api = self.connect().await;
            if self.api.is_none() {
                self.world.pause(Duration::from_millis(50)).await;
            }
        }
        self.api.clone()
    }

    /// Tries to connect to any member.
    pub async fn connect(&self) -> Option<Client> {
        let endpoint = self.rng.choose(&self.world.plan.endpoints).clone();
        let mut options = ConnectOptions::new().with_connect_timeout(Duration::from_secs(1));
        if let Some((name, password)) = &self.world.plan.user {
            options = options.with_user(name, password);
        }
        let connected: BoxFuture<'_, _> = if self.world.plan.tls.is_some() {
            let native = self.world.plan.connect_to(std::slice::from_ref(&endpoint)).build().ok()?;
            let channel = Channel::Tonic(native.channel_of(&endpoint).ok()?);
            Client::from_channel(channel, Some(options)).boxed()
        } else {
            Client::connect([endpoint], Some(options)).boxed()
        };
        timeout(PATIENCE, connected).await.ok()?.ok()
    }

    /// Drops the connection, so that the next request connects to any member.
    pub fn move_on(&mut self) {
        self.api = None;
    }

    /// Sends requests until the run is over.
    pub async fn run(mut self) {
        while self.think(1).await {
            if self.rng.happens(20) {
                self.move_on();
            }
            let key = self.any_key();
            match self.rng.below(100) {
                0..32 => self.get(&key).await,
                32..40 => self.range().await,
                40..65 => self.put(&key).await,
                65..75 => self.delete(&key).await,
                _ => self.txn(&key).await,
            };
        }
    }

    /// Makes a call and records its outcome. The futures of the library are large, so they are boxed.
    async fn call<'a, F>(&mut self, input: Input, call: impl FnOnce(Client) -> F) -> Outcome
    where
        F: Future<Output = Result<Outcome, EtcdFailure>> + Send + 'a,
    {
        let Some(client) = self.connected().await else { return Outcome::Refused("the run is over".to_owned()) };
        let invoked = self.world.recorder.moment();
        let call: BoxFuture<'a, _> = call(client).boxed();
        let result = timeout(PATIENCE, call).await.unwrap_or(Err(EtcdFailure::Timeout));
        let outcome = result.unwrap_or_else(|failure| failure.outcome(&self.world.recorder));
        if !matches!(outcome, Outcome::Done { .. }) {
            self.move_on();
        }
        self.record(invoked, input, outcome)
    }

    pub async fn get(&mut self, key: &str) -> Outcome {
        let call = |mut client: Client| async move {
            let answer = client.get(key, None).await?;
            done(answer.header(), found(answer.kvs()))
        };
        self.call(Input::get(key), call).await
    }

    async fn range(&mut self) -> Outcome {
        let (start, end) = below(&self.world.path(World::KEYS));
        let input = Input::range(&start, Some(end.as_str().into()));
        let call = |mut client: Client| async move {
            let answer = client.get(start, Some(GetOptions::new().with_range(end))).await?;
            done(answer.header(), found(answer.kvs()))
        };
        self.call(input, call).await
    }

    async fn put(&mut self, key: &str) -> Outcome {
        let value = self.value();
        let input = Input::put(key, &value);
        let call = |mut client: Client| async move {
            let answer = client.put(key, value, Some(PutOptions::new().with_prev_key())).await?;
            let previous = Some(answer.prev_key().map(etcd_kv));
            done(answer.header(), ActionResult::Put { key: key.into(), previous })
        };
        self.call(input, call).await
    }

    async fn delete(&mut self, key: &str) -> Outcome {
        let call = |mut client: Client| async move {
            let answer = client.delete(key, None).await?;
            let deleted =
                u64::try_from(answer.deleted()).map_err(|_| EtcdFailure::Invalid("deleted less than 0 keys"))?;
            done(answer.header(), ActionResult::Deleted(deleted))
        };
        self.call(Input::delete(key), call).await
    }

    /// Writes a key if it has not changed since this client saw it, else reads it.
    async fn txn(&mut self, key: &str) -> Outcome {
        let (compare, mod_revision) = self.unchanged(key);
        let value = self.value();
        let txn = Txn {
            compares: vec![compare],
            then: vec![put(key, &value, 0)],
            otherwise: vec![Action::Read { span: Span::Key(key.into()), limit: None }],
            ..Txn::default()
        };
        let request = Request::new()
            .when([Condition::mod_revision(key, CompareOp::Equal, mod_revision)])
            .and_then([TxnOp::put(key, value, None)])
            .or_else([TxnOp::get(key, None)]);
        let call = |mut client: Client| async move {
            let answer = client.txn(request).await?;
            let results = answer.op_responses().into_iter().filter_map(|one| match one {
                TxnOpResponse::Get(answer) => Some(found(answer.kvs())),
                TxnOpResponse::Put(_) => Some(ActionResult::Put { key: key.into(), previous: None }),
                // A result of another operation. Then there are too few results, which the checkers reject.
                TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => None,
            });
            let response = Response { succeeded: answer.succeeded(), results: results.collect() };
            Ok(Outcome::Done { revision: revision(answer.header())?, response })
        };
        self.call(Input::Txn(txn), call).await
    }
}

impl Leases for EtcdClient {
    const TTLS_MS: &[u64] = &[2_000];

    async fn grant(&mut self, lease: LeaseId, ttl_ms: u64) -> Renewal {
        let Some(mut client) = self.connected().await else { return Renewal::Refused };
        let options = LeaseGrantOptions::new().with_id(lease.get());
        let granting = client.lease_grant((ttl_ms / 1_000).cast_signed(), Some(options));
        if let Ok(Ok(granted)) = timeout(PATIENCE, granting.boxed()).await {
            return Renewal::Alive(ms(granted.ttl()));
        }
        self.move_on();
        Renewal::Unknown
    }

    async fn renew(&mut self, lease: LeaseId) -> Renewal {
        let Some(client) = self.connected().await else { return Renewal::Unknown };
        let Ok(Some(renewal)) = timeout(PATIENCE, renew(client, lease).boxed()).await else {
            self.move_on();
            return Renewal::Unknown;
        };
        renewal
    }

    async fn revoke(&mut self, lease: LeaseId) {
        let Some(mut client) = self.connected().await else { return };
        if !matches!(timeout(PATIENCE, client.lease_revoke(lease.get()).boxed()).await, Ok(Ok(_))) {
            self.move_on();
        }
    }

    async fn put_leased(&mut self, key: &str, value: String, lease: LeaseId) -> Outcome {
        let input = Input::Txn(Txn::of(put(key, &value, lease.get())));
        let call = |mut client: Client| async move {
            let answer = client.put(key, value, Some(PutOptions::new().with_lease(lease.get()))).await?;
            done(answer.header(), ActionResult::Put { key: key.into(), previous: None })
        };
        self.call(input, call).await
    }

    async fn read(&mut self, key: &str) -> Outcome {
        self.get(key).await
    }
}

/// `None`: the stream failed.
async fn renew(mut client: Client, lease: LeaseId) -> Option<Renewal> {
    // The library reads the first response and hides its time to live, so a second request is needed.
    let (mut keeper, mut answers) = match client.lease_keep_alive(lease.get()).await {
        Ok(opened) => opened,
        Err(Error::LeaseKeepAliveError(text)) if text.contains("not found") => return Some(Renewal::Refused),
        Err(_) => return None,
    };
    keeper.keep_alive().await.ok()?;
    let answer = answers.message().await.ok()??;
    Some(if answer.ttl() > 0 { Renewal::Alive(ms(answer.ttl())) } else { Renewal::Refused })
}

fn ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or_default() * 1_000
}
