//! Calls of etcd's API that need more than one request, or that several methods of `Connection` make.
//!
//! Invariants:
//! - Every watch has its own gRPC stream.

use std::net::SocketAddrV4;

use bytes::Bytes;
use futures::stream::StreamExt as _;
use quorate::Tls;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcd::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcd::v3lockpb;
use quorate_proto::etcd::v3lockpb::lock_client::LockClient;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::Watcher;
use crate::failure::{Failure, Result, call, wrong};
use crate::plan::PATIENCE;

/// The flow-control windows of HTTP/2, with the sizes of Quorate's own client.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// What a member reports about itself and the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: u64,
    /// 0 if the member knows no leader.
    pub leader: u64,
    pub term: u64,
}

pub struct KeepAlives {
    channel: Channel,
    /// The first request opens the stream, because etcd does not answer an empty one.
    stream: Option<KeepAliveStream>,
}

struct KeepAliveStream {
    requests: mpsc::Sender<pb::LeaseKeepAliveRequest>,
    answers: tonic::Streaming<pb::LeaseKeepAliveResponse>,
}

pub async fn channel(address: SocketAddrV4, tls: Option<&Tls>) -> Result<Channel> {
    if tls.is_some() {
        return super::native(address, tls)?.channel_of(address.to_string()).map_err(call("connecting"));
    }
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(call("naming an endpoint"))?;
    let endpoint = endpoint
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    endpoint.connect().await.map_err(call("connecting"))
}

pub fn put(key: Bytes, value: Bytes, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key, value, lease, ..Default::default() }
}

pub fn op(put: pb::PutRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

pub fn revision(header: Option<pb::ResponseHeader>) -> Result<i64> {
    header.map(|header| header.revision).ok_or_else(|| Failure("an answer has no header".to_owned()))
}

pub async fn range(channel: &Channel, from: Bytes, end: Bytes, limit: u64, revision: i64) -> Result<pb::RangeResponse> {
    let limit = limit.cast_signed();
    let request = pb::RangeRequest { key: from, range_end: end, limit, revision, ..Default::default() };
    Ok(KvClient::new(channel.clone()).range(request).await.map_err(call("range"))?.into_inner())
}

pub async fn revoke(channel: &Channel, lease: i64) -> Result<()> {
    let request = pb::LeaseRevokeRequest { id: lease };
    LeaseClient::new(channel.clone()).lease_revoke(request).await.map_err(call("lease revoke"))?;
    Ok(())
}

/// Waits for a lock, and returns its key.
pub async fn lock(channel: &Channel, name: Bytes, lease: i64) -> Result<Bytes> {
    let request = v3lockpb::LockRequest { name, lease };
    Ok(LockClient::new(channel.clone()).lock(request).await.map_err(call("lock"))?.into_inner().key)
}

pub async fn unlock(channel: &Channel, key: Bytes) -> Result<()> {
    LockClient::new(channel.clone()).unlock(v3lockpb::UnlockRequest { key }).await.map_err(call("unlock"))?;
    Ok(())
}

/// Without a lease, the member grants one for this lock and puts its id into the key. Revoking the lease releases the
/// lock. Otherwise the lease would end a minute later, during another work.
pub async fn lock_once(channel: &Channel, name: Bytes) -> Result<()> {
    let key = lock(channel, name, 0).await?;
    let lease = key.rsplit(|byte| *byte == b'/').next().and_then(|id| std::str::from_utf8(id).ok());
    match lease.and_then(|id| i64::from_str_radix(id, 16).ok()) {
        Some(lease) => revoke(channel, lease).await,
        None => wrong("the key of a lock does not contain its lease"),
    }
}

/// Watches all keys from `key` up to `end`, or only `key` if `end` is empty. `number_of` reads the number in a value.
pub async fn watch(channel: &Channel, key: Bytes, end: Bytes, number_of: fn(&[u8]) -> Result<u64>) -> Result<Watcher> {
    let (requests, queue) = mpsc::channel(1);
    let create = pb::WatchCreateRequest { key, range_end: end, ..Default::default() };
    let request = pb::watch_request::RequestUnion::CreateRequest(create);
    requests.try_send(pb::WatchRequest { request_union: Some(request) }).map_err(call("watch"))?;
    let answers = WatchClient::new(channel.clone()).watch(ReceiverStream::new(queue)).await;
    let mut answers = answers.map_err(call("watch"))?.into_inner();
    match answers.message().await.map_err(call("watch"))? {
        Some(answer) if answer.created && !answer.canceled => {}
        answer => return wrong(format!("the watch was not created: {answer:?}")),
    }
    let numbers = answers.map(move |answer| -> Result<Vec<u64>> {
        // The closure owns the sender, because the watch ends when the sender is dropped.
        let _ = &requests;
        match answer.map_err(call("watching"))? {
            answer if answer.canceled => wrong(format!("a watch ended: {answer:?}")),
            answer => answer.events.iter().flat_map(|event| &event.kv).map(|kv| number_of(&kv.value)).collect(),
        }
    });
    Ok(numbers.boxed())
}

impl KeepAlives {
    pub fn new(channel: Channel) -> Self {
        Self { channel, stream: None }
    }

    /// Renews a lease that exists.
    pub async fn renew(&mut self, lease: i64) -> Result<()> {
        let request = pb::LeaseKeepAliveRequest { id: lease };
        let answers = if let Some(stream) = &mut self.stream {
            stream.requests.send(request).await.map_err(call("keep-alive"))?;
            &mut stream.answers
        } else {
            let (requests, queue) = mpsc::channel(1);
            requests.send(request).await.map_err(call("keep-alive"))?;
            let opened = LeaseClient::new(self.channel.clone()).lease_keep_alive(ReceiverStream::new(queue)).await;
            let answers = opened.map_err(call("keep-alive"))?.into_inner();
            &mut self.stream.insert(KeepAliveStream { requests, answers }).answers
        };
        match answers.message().await.map_err(call("keep-alive"))? {
            Some(answer) if answer.id == lease && answer.ttl > 0 => Ok(()),
            Some(answer) if answer.id == lease => wrong("a lease with keep-alives has ended"),
            answer => wrong(format!("unexpected answer to a keep-alive: {answer:?}")),
        }
    }
}

/// Asks a member of either system for its status. This needs no quorum.
pub async fn status(address: SocketAddrV4, tls: Option<&Tls>) -> Result<MemberStatus> {
    let asked = async {
        let mut client = MaintenanceClient::new(channel(address, tls).await?);
        client.status(pb::StatusRequest {}).await.map_err(call("status"))
    };
    let Ok(answer) = timeout(PATIENCE, asked).await else {
        return wrong(format!("the member at {address} has not answered within {PATIENCE:?}"));
    };
    let answer = answer?.into_inner();
    let header = answer.header.unwrap_or_default();
    Ok(MemberStatus { member: header.member_id, leader: answer.leader, term: answer.raft_term })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    /// A restarted etcd can accept connections and never serve them.
    #[tokio::test(start_paused = true)]
    async fn a_member_that_never_answers_ends_the_wait_for_its_status() {
        let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, silent.local_addr().unwrap().port());
        let failure = timeout(PATIENCE * 2, status(address, None)).await.unwrap().unwrap_err();
        assert_eq!(failure.0, format!("the member at {address} has not answered within 120s"));
    }
}
