//! Clients of etcd's API for tests.
//!
//! Invariants:
//! - Codes and texts of refusals must match exactly.

use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::mvccpb::KeyValue;
use quorate_tests::wait::PATIENCE;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use super::TestServer;

pub fn kv(server: &TestServer) -> pb::kv_client::KvClient<Channel> {
    let client = pb::kv_client::KvClient::new(server.channel());
    client.max_encoding_message_size(32 << 20).max_decoding_message_size(32 << 20)
}

pub fn lease(server: &TestServer) -> pb::lease_client::LeaseClient<Channel> {
    pb::lease_client::LeaseClient::new(server.channel())
}

pub fn maintenance(server: &TestServer) -> pb::maintenance_client::MaintenanceClient<Channel> {
    pb::maintenance_client::MaintenanceClient::new(server.channel())
}

pub fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

pub fn range(key: &str, range_end: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), range_end: range_end.to_owned().into(), ..Default::default() }
}

pub fn delete(key: &str, range_end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.to_owned().into(), range_end: range_end.to_owned().into(), prev_kv: false }
}

/// The keys in the order of the answer.
pub fn names(kvs: &[KeyValue]) -> Vec<String> {
    kvs.iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
}

/// `(value, create revision, mod revision, version, lease)`
pub fn fields(kv: &KeyValue) -> (String, i64, i64, i64, i64) {
    let value = String::from_utf8(kv.value.to_vec()).unwrap();
    (value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)
}

#[track_caller]
pub fn assert_refused<T: std::fmt::Debug>(result: Result<T, tonic::Status>, code: Code, text: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, text));
}

/// The same request with the header `hasleader`: it must fail if the member knows no leader.
pub fn with_leader<T>(request: T) -> Request<T> {
    let mut request = Request::new(request);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

/// A watch stream of etcd's API.
pub struct EtcdWatchStream {
    sender: Option<mpsc::Sender<pb::WatchRequest>>,
    answers: Streaming<pb::WatchResponse>,
}

impl EtcdWatchStream {
    pub async fn open(server: &TestServer) -> Self {
        Self::open_with(server, Request::new).await
    }

    pub async fn open_with(
        server: &TestServer,
        prepare: fn(ReceiverStream<pb::WatchRequest>) -> Request<ReceiverStream<pb::WatchRequest>>,
    ) -> Self {
        let (sender, requests) = mpsc::channel(16);
        let mut client = pb::watch_client::WatchClient::new(server.channel());
        let answers = client.watch(prepare(ReceiverStream::new(requests))).await.unwrap().into_inner();
        Self { sender: Some(sender), answers }
    }

    pub async fn send(&self, request: pb::watch_request::RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.sender.as_ref().unwrap().send(request).await.unwrap();
    }

    /// Closes the client's half of the stream.
    pub fn half_close(&mut self) {
        self.sender = None;
    }

    /// Creates a watch and returns the confirmation.
    pub async fn create(&mut self, create: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send(pb::watch_request::RequestUnion::CreateRequest(create)).await;
        let answer = self.next().await;
        assert!(answer.created, "{answer:?}");
        answer
    }

    pub async fn cancel(&self, watch_id: i64) {
        let cancel = pb::WatchCancelRequest { watch_id };
        self.send(pb::watch_request::RequestUnion::CancelRequest(cancel)).await;
    }

    pub async fn ask_progress(&self) {
        self.send(pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    }

    pub async fn try_next(&mut self) -> Result<Option<pb::WatchResponse>, tonic::Status> {
        timeout(PATIENCE, self.answers.message()).await.expect("a message arrives")
    }

    pub async fn next(&mut self) -> pb::WatchResponse {
        self.try_next().await.unwrap().expect("the stream stays open")
    }
}

/// A watch of a range that starts now.
pub fn watch(key: &str, range_end: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.to_owned().into(), range_end: range_end.to_owned().into(), ..Default::default() }
}

/// `PUT a=1@7` or `DELETE a@8` for each event.
pub fn events(response: &pb::WatchResponse) -> Vec<String> {
    let text = |bytes: &bytes::Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let event = |event: &quorate_proto::etcd::mvccpb::Event| {
        let kv = event.kv.as_ref().unwrap();
        if event.r#type == 0 {
            format!("PUT {}={}@{}", text(&kv.key), text(&kv.value), kv.mod_revision)
        } else {
            assert_eq!((kv.create_revision, kv.version, kv.lease, kv.value.len()), (0, 0, 0, 0), "{event:?}");
            format!("DELETE {}@{}", text(&kv.key), kv.mod_revision)
        }
    };
    response.events.iter().map(event).collect()
}
