//! A member that answers by script, for tests of the client. It has real sockets but no cluster.
//!
//! Invariants:
//! - A fake records each request before it answers.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::batch_item::Request as Item;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::Client;

mod certificates;
mod locks;
mod server;
mod tls_server;

pub(crate) use certificates::{Authority, Issued};
pub(crate) use locks::{Locks, OWN_LEASE, Turn};
pub(crate) use server::{PATIENCE, Server, until, with_growing_limit};
pub(crate) use tls_server::TlsServer;

/// Writes a method in the form of `async_trait`, which does not expand macros inside an impl.
macro_rules! method {
    ($method:ident, $request:ident => $answer:ident, $self:ident, $given:ident, $body:expr) => {
        fn $method<'life0, 'async_trait>(
            &'life0 $self,
            $given: Request<v1::$request>,
        ) -> std::pin::Pin<Box<dyn Future<Output = Result<Response<v1::$answer>, Status>> + Send + 'async_trait>>
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin($body)
        }
    };
}

/// Methods that no test needs.
macro_rules! missing {
    ($($method:ident, $request:ident => $answer:ident;)*) => {$(
        $crate::fake::method!($method, $request => $answer, self, _request, async {
            Err(Status::unimplemented("not in this fake"))
        });
    )*};
}

pub(crate) use {method, missing};

/// The reaction to a request for keys.
pub(crate) enum Reply {
    Answer(Answer),
    Refuse(Status),
    /// Never answers.
    Hang,
    /// Ends the stream, or the unary call, without an answer.
    Break,
}

type OnItem = dyn Fn(usize, &Item) -> Reply + Send + Sync;
type OnWatch = dyn Fn(usize, v1::WatchCreate, WatchPipe) -> BoxFuture<'static, ()> + Send + Sync;
type OnKeepAlive = dyn Fn(usize, i64) -> Option<u64> + Send + Sync;

/// The fake's ends of a watch stream.
pub(crate) struct WatchPipe {
    pub(crate) requests: Streaming<v1::WatchRequest>,
    pub(crate) answers: mpsc::Sender<Result<v1::WatchResponse, Status>>,
}

impl WatchPipe {
    pub(crate) async fn created(&self, revision: i64) {
        self.created_by(0, revision).await;
    }

    pub(crate) async fn created_by(&self, cluster_id: u64, revision: i64) {
        let header = Some(v1::Header { cluster_id, revision, ..Default::default() });
        self.send(v1::WatchResponse { header, created: true, ..Default::default() }).await;
    }

    pub(crate) async fn events(&self, revisions: &[(i64, &'static str)], fragment: bool) {
        let events = revisions.iter().map(|(revision, key)| put_event(key, *revision)).collect();
        self.send(v1::WatchResponse { events, fragment, ..Default::default() }).await;
    }

    pub(crate) async fn progress(&self, revision: i64) {
        self.send(v1::WatchResponse { progress_revision: revision, ..Default::default() }).await;
    }

    pub(crate) async fn end(&self, reason: v1::watch_end::Reason, compact_revision: i64) {
        let end = v1::WatchEnd { reason: reason.into(), message: String::new(), compact_revision };
        self.send(v1::WatchResponse { end: Some(end), ..Default::default() }).await;
    }

    pub(crate) async fn send(&self, response: v1::WatchResponse) {
        let response = v1::WatchResponse { watch_id: 1, ..response };
        // The client may be gone.
        let _ = self.answers.send(Ok(response)).await;
    }
}

pub(crate) fn put_event(key: &'static str, revision: i64) -> v1::Event {
    v1::Event { kv: Some(kv(key, "v", revision)), ..Default::default() }
}

pub(crate) fn kv(key: &'static str, value: &'static str, mod_revision: i64) -> v1::KeyValue {
    v1::KeyValue { key: key.into(), value: value.into(), mod_revision, version: 1, ..Default::default() }
}

/// The behaviour of a fake, and the requests that it got.
#[derive(Clone)]
pub(crate) struct Script {
    item: Arc<OnItem>,
    watch: Arc<OnWatch>,
    keep_alive: Arc<OnKeepAlive>,
    locks: Locks,
    /// The fake reports the status of release 0.2.0.
    is_old: bool,
    /// The answers in a message are in reverse order.
    reversed: bool,
    pub(crate) seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) items: Vec<Item>,
    /// The number of items in each message of a batch stream.
    pub(crate) messages: Vec<usize>,
    pub(crate) unary: usize,
    pub(crate) watches: Vec<v1::WatchCreate>,
    pub(crate) keep_alives: Vec<i64>,
    pub(crate) keep_alive_streams: usize,
    pub(crate) revoked: Vec<i64>,
    pub(crate) statuses: usize,
    pub(crate) member_adds: usize,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            item: Arc::new(|_, item| Reply::Answer(usual(item))),
            watch: Arc::new(|_, _, _| Box::pin(futures::future::pending())),
            keep_alive: Arc::new(|_, _| Some(60_000)),
            locks: Locks::default(),
            is_old: false,
            reversed: false,
            seen: Arc::default(),
        }
    }
}

impl Script {
    /// Answers requests for keys. The first argument counts them from 0.
    pub(crate) fn on_item(mut self, item: impl Fn(usize, &Item) -> Reply + Send + Sync + 'static) -> Self {
        self.item = Arc::new(item);
        self
    }

    /// Serves watches. The first argument counts them from 0.
    pub(crate) fn on_watch<F: Future<Output = ()> + Send + 'static>(
        mut self,
        watch: impl Fn(usize, v1::WatchCreate, WatchPipe) -> F + Send + Sync + 'static,
    ) -> Self {
        self.watch = Arc::new(move |nth, create, pipe| Box::pin(watch(nth, create, pipe)));
        self
    }

    /// Answers keep-alives with a time to live, or not at all. The first argument counts them from 0.
    pub(crate) fn on_keep_alive(mut self, answer: impl Fn(usize, i64) -> Option<u64> + Send + Sync + 'static) -> Self {
        self.keep_alive = Arc::new(answer);
        self
    }

    /// Serves locks and elections.
    pub(crate) fn with_locks(mut self, locks: &Locks) -> Self {
        self.locks = locks.clone();
        self
    }

    pub(crate) fn old(mut self) -> Self {
        self.is_old = true;
        self
    }

    pub(crate) fn reversed(mut self) -> Self {
        self.reversed = true;
        self
    }

    fn take(&self, item: &Item) -> Reply {
        let nth = {
            let mut seen = self.seen.lock();
            seen.items.push(item.clone());
            seen.items.len() - 1
        };
        (self.item)(nth, item)
    }

    async fn unary(&self, item: Item) -> Result<Answer, Status> {
        self.seen.lock().unary += 1;
        match self.take(&item) {
            Reply::Answer(answer) => Ok(answer),
            Reply::Refuse(status) => Err(status),
            Reply::Hang => futures::future::pending().await,
            Reply::Break => Err(Status::unavailable("broken")),
        }
    }

    /// Starts the fake on a port of its own.
    pub(crate) fn start(self) -> Fake {
        let router = tonic::transport::Server::builder()
            .add_service(v1::kv_server::KvServer::new(self.clone()))
            .add_service(v1::watch_server::WatchServer::new(self.clone()))
            .add_service(v1::lease_server::LeaseServer::new(self.clone()))
            .add_service(v1::lock_server::LockServer::new(self.locks.clone()))
            .add_service(v1::election_server::ElectionServer::new(self.locks.clone()))
            .add_service(v1::admin_server::AdminServer::new(self.clone()))
            .add_service(v1::cluster_server::ClusterServer::new(self.clone()))
            .add_service(v1::batch_server::BatchServer::new(self.clone()));
        let server = Server::start("127.0.0.1:0", router);
        Fake { address: server.address.clone(), script: self, _server: server }
    }
}

/// A running fake.
pub(crate) struct Fake {
    pub(crate) address: String,
    pub(crate) script: Script,
    _server: Server,
}

impl Fake {
    /// A client of this fake alone.
    pub(crate) fn client(&self) -> Client {
        Client::builder().endpoints([&self.address]).build().unwrap()
    }

    /// The write ids of all received puts.
    pub(crate) fn put_ids(&self) -> Vec<v1::WriteId> {
        let id = |item: &Item| match item {
            Item::Put(put) => put.id,
            _ => None,
        };
        self.script.seen.lock().items.iter().filter_map(id).collect()
    }
}

/// The cases of a table that the libraries of all languages share.
pub(crate) fn shared_table(name: &str) -> Vec<serde_json::Value> {
    let path = format!("{}/../sdk/conformance/tables/{name}", std::env::var("CARGO_MANIFEST_DIR").unwrap());
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// The answer of a healthy member.
pub(crate) fn usual(item: &Item) -> Answer {
    let header = Some(v1::Header { revision: 5, ..Default::default() });
    match item {
        Item::Get(_) => Answer::Get(v1::GetResponse { header, kv: None }),
        Item::Put(put) => {
            Answer::Put(v1::PutResponse { header, key: put.key.clone(), log_index: 100, ..Default::default() })
        }
        Item::Delete(_) => Answer::Delete(v1::DeleteResponse { header, log_index: 100, ..Default::default() }),
        Item::Range(_) => Answer::Range(v1::RangeResponse { header, ..Default::default() }),
        Item::Txn(_) => Answer::Txn(v1::TxnResponse { header, log_index: 100, ..Default::default() }),
    }
}

/// A refusal in the form that members send.
pub(crate) fn refusal(
    kind: v1::error_detail::Kind,
    happened: v1::error_detail::Happened,
    retry_after_ms: u64,
) -> Status {
    let detail = v1::ErrorDetail { kind: kind.into(), happened: happened.into(), retry_after_ms, ..Default::default() };
    let message = format!("{kind:?}");
    let details = detail.to_status_details(Code::Unavailable.into(), &message);
    Status::with_details(Code::Unavailable, message, details.into())
}

macro_rules! unary {
    ($($method:ident: $kind:ident, $request:ident => $answer:ident;)*) => {$(
        method!($method, $request => $answer, self, request, async move {
            match Script::unary(self, Item::$kind(request.into_inner())).await? {
                Answer::$kind(answer) => Ok(Response::new(answer)),
                other => panic!("the script answers {other:?}"),
            }
        });
    )*};
}

#[tonic::async_trait]
impl v1::kv_server::Kv for Script {
    unary! {
        get: Get, GetRequest => GetResponse;
        put: Put, PutRequest => PutResponse;
        delete: Delete, DeleteRequest => DeleteResponse;
        range: Range, RangeRequest => RangeResponse;
        txn: Txn, TxnRequest => TxnResponse;
    }
    missing! {
        list, ListRequest => ListResponse;
        history, HistoryRequest => HistoryResponse;
        log, LogRequest => LogResponse;
        stat, StatRequest => StatResponse;
        copy, CopyRequest => CopyResponse;
        r#move, MoveRequest => MoveResponse;
        compact, CompactRequest => CompactResponse;
        import_nodes, ImportNodesRequest => ImportNodesResponse;
        list_nodes, ListNodesRequest => ListNodesResponse;
        inspect, InspectRequest => InspectResponse;
        apply, ApplyRequest => ApplyResponse;
    }
}

pub(crate) type Boxed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl v1::batch_server::Batch for Script {
    type ExecuteStream = Boxed<v1::BatchResponse>;

    async fn execute(
        &self,
        request: Request<Streaming<v1::BatchRequest>>,
    ) -> Result<Response<Self::ExecuteStream>, Status> {
        let mut incoming = request.into_inner();
        let (answers, outgoing) = mpsc::channel(16);
        let script = self.clone();
        tokio::spawn(async move {
            while let Some(Ok(message)) = incoming.next().await {
                script.seen.lock().messages.push(message.items.len());
                let mut batch = Vec::new();
                let mut broken = false;
                for v1::BatchItem { tag, request, .. } in message.items {
                    let answer = match script.take(&request.unwrap()) {
                        Reply::Answer(answer) => answer,
                        Reply::Refuse(status) => Answer::Error(v1::BatchError {
                            code: status.code().into(),
                            message: status.message().to_owned(),
                            detail: v1::ErrorDetail::from_status_details(status.details()),
                        }),
                        Reply::Hang => continue,
                        Reply::Break => {
                            broken = true;
                            continue;
                        }
                    };
                    batch.push(v1::BatchAnswer { tag, answer: Some(answer) });
                }
                if broken {
                    return;
                }
                if script.reversed {
                    batch.reverse();
                }
                if answers.send(Ok(v1::BatchResponse { answers: batch })).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing))))
    }
}

#[tonic::async_trait]
impl v1::watch_server::Watch for Script {
    type WatchStream = Boxed<v1::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut requests = request.into_inner();
        let (answers, outgoing) = mpsc::channel(16);
        let script = self.clone();
        tokio::spawn(async move {
            let Some(Ok(v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) })) =
                requests.next().await
            else {
                panic!("a watch begins with its creation");
            };
            let nth = {
                let mut seen = script.seen.lock();
                seen.watches.push(create.clone());
                seen.watches.len() - 1
            };
            (script.watch)(nth, create, WatchPipe { requests, answers }).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing))))
    }
}

#[tonic::async_trait]
impl v1::lease_server::Lease for Script {
    type KeepAliveStream = Boxed<v1::KeepAliveResponse>;

    async fn grant(&self, request: Request<v1::GrantRequest>) -> Result<Response<v1::GrantResponse>, Status> {
        let ttl_ms = request.into_inner().ttl_ms;
        Ok(Response::new(v1::GrantResponse { lease_id: 7, ttl_ms, log_index: 100, ..Default::default() }))
    }

    async fn revoke(&self, request: Request<v1::RevokeRequest>) -> Result<Response<v1::RevokeResponse>, Status> {
        self.seen.lock().revoked.push(request.into_inner().lease_id);
        Ok(Response::new(v1::RevokeResponse { deleted: 3, log_index: 101, ..Default::default() }))
    }

    async fn keep_alive(
        &self,
        request: Request<Streaming<v1::KeepAliveRequest>>,
    ) -> Result<Response<Self::KeepAliveStream>, Status> {
        let script = self.clone();
        script.seen.lock().keep_alive_streams += 1;
        let answers = request.into_inner().filter_map(move |request| {
            let lease_id = request.ok()?.lease_id;
            let nth = {
                let mut seen = script.seen.lock();
                seen.keep_alives.push(lease_id);
                seen.keep_alives.len() - 1
            };
            let ttl_ms = (script.keep_alive)(nth, lease_id)?;
            Some(Ok(v1::KeepAliveResponse { lease_id, ttl_ms, ..Default::default() }))
        });
        Ok(Response::new(Box::pin(answers)))
    }

    missing! {
        time_to_live, TimeToLiveRequest => TimeToLiveResponse;
        list_leases, ListLeasesRequest => ListLeasesResponse;
    }
}

#[tonic::async_trait]
impl v1::admin_server::Admin for Script {
    type SnapshotStream = Boxed<v1::SnapshotChunk>;

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        self.seen.lock().statuses += 1;
        let (api_level, version) = if self.is_old { (0, "0.2.0".to_owned()) } else { (1, String::new()) };
        Ok(Response::new(v1::StatusResponse { applied_index: 42, api_level, version, ..Default::default() }))
    }

    async fn snapshot(&self, _: Request<v1::SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let chunk = |data: &'static str| Ok(v1::SnapshotChunk { data: data.into(), total_bytes: 6, revision: 9 });
        Ok(Response::new(Box::pin(tokio_stream::iter([chunk("abc"), chunk("de")]))))
    }

    missing! {
        overview, OverviewRequest => OverviewResponse;
        digest, DigestRequest => DigestResponse;
        checklist, ChecklistRequest => ChecklistResponse;
        measure_disk, MeasureDiskRequest => MeasureDiskResponse;
        top, TopRequest => TopResponse;
        sizes, SizesRequest => SizesResponse;
        reload, ReloadRequest => ReloadResponse;
    }
}

#[tonic::async_trait]
impl v1::cluster_server::Cluster for Script {
    async fn member_add(&self, _: Request<v1::MemberAddRequest>) -> Result<Response<v1::MemberAddResponse>, Status> {
        self.seen.lock().member_adds += 1;
        Err(Status::unavailable("the connection broke"))
    }

    missing! {
        member_list, MemberListRequest => MemberListResponse;
        member_promote, MemberPromoteRequest => MemberPromoteResponse;
        member_remove, MemberRemoveRequest => MemberRemoveResponse;
        transfer_leader, TransferLeaderRequest => TransferLeaderResponse;
        finish_upgrade, FinishUpgradeRequest => FinishUpgradeResponse;
    }
}
