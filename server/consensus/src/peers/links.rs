//! This member's identity towards the others, its connections to them, and the metadata of every call between members.
//!
//! Invariants:
//! - Every call names cluster, sender and receiver in its metadata. A member accepts it only for its own cluster and
//!   id. So no call of a re-created cluster, or for another member, ever reaches Raft.
//! - A member learns that it was removed only if it proves that an older committed membership had it. That is final,
//!   because ids are never reused. A member that is merely unknown gets another answer.
//! - Appends, heartbeats, snapshots and forwarded calls have separate connections, so bulk data delays no heartbeat.
//! - A connection on which a call has failed takes no further calls. Its address may belong to another process by now,
//!   so the next call resolves the name again.

use std::collections::HashMap;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::config::Timing;
use quorate_base::runtime::latest;
use quorate_base::tls::{MemberTls, NEEDS_TLS};
use quorate_proto::peer::peer_client::PeerClient;
use quorate_proto::peer::{HelloRequest, HelloResponse};
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::{StatusRequest, StatusResponse};
use quorate_proto::{ClusterId, MemberId};
use quorate_state::versions::{FLOOR, STATE_VERSION};
use tokio::time::{Instant, sleep};
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use crate::apply::applier::Raft;
use crate::cluster::founding::Starting;
use crate::cluster::state_version::AllowedVersions;
use crate::peers::proofs::Proofs;
use crate::types::{Node, RaftMetrics, StoredMembership};

const CLUSTER: &str = "quorate-cluster-id";
const FROM: &str = "quorate-from";
const TO: &str = "quorate-to";
const MEMBERSHIP_INDEX: &str = "quorate-membership-index";
/// Metadata of a refusal, when the caller was removed from the cluster.
pub const REMOVED: &str = "quorate-removed";

/// Time for a member to say which one it is.
pub const ANSWER_MAX: Duration = Duration::from_secs(1);
/// The same for a member in another region. A new connection with TLS takes four round trips, of up to a second each.
pub const DISTANT_ANSWER_MAX: Duration = Duration::from_secs(5);
/// Pause before a member that opens its databases is greeted again.
const OPENING_PAUSE: Duration = Duration::from_millis(20);
/// Time for DNS. A resolver asks its second server after 5 s.
const LOOKUP_MAX: Duration = Duration::from_secs(10);
/// Largest message between members. The largest command, with the data around it, is well below.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Unread bytes that a stream may have in flight.
pub const WINDOW_BYTES: u32 = 4 << 20;
/// The same for a whole connection: the largest window of HTTP/2. The HTTP/2 library closes a connection when unread
/// small frames take more than half of this window. After a pause of a busy leader, many frames are unread.
pub const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// A ping has this many election timeouts for its answer.
const PING_TIMEOUTS: u32 = 2;
/// The same on a connection with bulk data, where the ping waits behind the bytes on a thin link.
pub const BULK_PING_TIMEOUTS: u32 = 6;

/// This member's identity towards the others.
pub struct LocalMember {
    pub id: MemberId,
    pub name: String,
    pub client_address: String,
    pub versions: AllowedVersions,
    cluster: latest::Sender<Option<ClusterId>>,
    raft: OnceLock<Raft>,
    removed: latest::Sender<bool>,
    /// When another cluster last called this address as that of its own member, and the id of that cluster.
    pub(crate) foreign_call: Mutex<Option<(Instant, u64)>>,
}

/// The use of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    Append,
    /// Heartbeats, which also serve read barriers, and votes.
    Heartbeat,
    Snapshot,
    Forward,
    ForwardLarge,
    /// An older program refuses this call, and a failed call ends its connection.
    Report,
}

type Client = PeerClient<Channel>;

/// Connections to the other members. Each is made when it is first needed, and kept until a call fails.
pub struct Links {
    pub local: Arc<LocalMember>,
    pub timing: Timing,
    pub tls: MemberTls,
    pub(crate) proofs: Proofs,
    kept: Mutex<HashMap<(u64, Purpose), (String, Client)>>,
    /// Members that do not answer heartbeats, and why.
    silent: Mutex<HashMap<u64, String>>,
}

impl LocalMember {
    /// `cluster` is `None` for a member that belongs to no cluster yet.
    pub fn new(id: MemberId, name: String, client_address: String, cluster: Option<ClusterId>) -> Self {
        Self {
            id,
            name,
            client_address,
            versions: AllowedVersions { max: STATE_VERSION, unasked_max: FLOOR },
            cluster: latest::Sender::new(cluster),
            raft: OnceLock::new(),
            removed: latest::Sender::new(false),
            foreign_call: Mutex::default(),
        }
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        *self.cluster.borrow()
    }

    /// The data directory must already name this cluster.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.cluster.send_replace(Some(cluster));
    }

    /// Calls may reach Raft from now on.
    pub fn set_raft(&self, raft: Raft) {
        // Only a second start of this member could call this again, and the lock of the data directory excludes that.
        let _ = self.raft.set(raft);
    }

    /// `None` until Raft is built.
    pub fn raft(&self) -> Option<&Raft> {
        self.raft.get()
    }

    /// Asks another member for its identity, and gives this one's.
    pub fn hello(&self) -> HelloRequest {
        HelloRequest {
            member_id: self.id.get(),
            cluster_id: self.cluster().map_or(0, ClusterId::get),
            name: self.name.clone(),
            membership_index: self.membership_index(),
            wants_revision_ages: false,
            lineage: None,
        }
    }

    /// A clone of Raft's metrics. A borrow would block Raft.
    pub fn metrics(&self) -> Option<RaftMetrics> {
        self.raft.get().map(|raft| raft.metrics().borrow().clone())
    }

    /// Another member, by the newest membership known here.
    fn node_of(&self, member: u64) -> Option<Node> {
        let metrics = self.raft.get()?.metrics();
        let now = metrics.borrow();
        now.membership_config.membership().get_node(&member).cloned()
    }

    /// Becomes true when another member has said that this one was removed.
    pub fn removed(&self) -> latest::Receiver<bool> {
        self.removed.subscribe()
    }

    /// Remembers it if a refusal says that this member was removed.
    pub fn note_refusal(&self, refusal: &Status) {
        if refusal.metadata().contains_key(REMOVED) {
            self.set_removed();
        }
    }

    pub fn set_removed(&self) {
        self.removed.send_replace(true);
    }

    /// One more than the log index of the newest membership that has this member; 0 for none. Prefers a committed one,
    /// but shortly after a restart none may be known. An uncommitted one is good enough, because Raft sends a new
    /// member nothing before its addition is committed.
    pub fn membership_index(&self) -> u64 {
        self.metrics().map_or(0, |metrics| {
            let known = [&metrics.committed_membership_config, &metrics.membership_config];
            known.into_iter().find(|stored| has(stored, self.id.get())).map_or(0, |stored| index(stored))
        })
    }

    /// Whether `asker`, which was a member at `membership_index`, was removed since then.
    pub fn was_removed(&self, asker: u64, membership_index: u64) -> bool {
        self.metrics().is_some_and(|metrics| {
            let committed = &metrics.committed_membership_config;
            membership_index > 0 && index(committed) > membership_index && !has(committed, asker)
        })
    }

    /// A request to another member, with the metadata that [`LocalMember::check`] demands.
    pub fn request_to<T>(&self, to: u64, message: T) -> Result<Request<T>, Status> {
        let no_cluster = || Status::unavailable("this member belongs to no cluster yet");
        let cluster = self.cluster().ok_or_else(no_cluster)?;
        let mut request = Request::new(message);
        let marks =
            [(CLUSTER, cluster.get()), (FROM, self.id.get()), (TO, to), (MEMBERSHIP_INDEX, self.membership_index())];
        for (name, value) in marks {
            if let Ok(value) = format!("{value:016x}").parse() {
                request.metadata_mut().insert(name, value);
            }
        }
        Ok(request)
    }

    /// Checks the metadata of a received call. Gives the sender.
    pub fn check(&self, marks: &MetadataMap) -> Result<MemberId, Status> {
        let mark = |name: &'static str| {
            let value = marks.get(name).and_then(|value| u64::from_str_radix(value.to_str().ok()?, 16).ok());
            value.ok_or_else(|| Status::permission_denied(format!("{name} is missing; this port is for members only")))
        };
        let (cluster, from, to) = (mark(CLUSTER)?, mark(FROM)?, mark(TO)?);
        if ClusterId::new(cluster) != self.cluster() {
            *self.foreign_call.lock() = Some((Instant::now(), cluster));
        }
        if to != self.id.get() {
            return Err(Status::permission_denied(format!(
                "this is member {} ({:?}), not {to:016x}; the address of {to:016x} leads to the wrong process",
                self.id, self.name
            )));
        }
        let Some(own) = self.cluster() else {
            return Err(Status::unavailable(format!("member {} belongs to no cluster yet", self.id)));
        };
        if cluster != own.get() {
            return Err(Status::permission_denied(format!(
                "member {} ({:?}) belongs to cluster {own}, not to {cluster:016x}; check the addresses of the members",
                self.id, self.name
            )));
        }
        let Some(from) = MemberId::new(from).filter(|from| *from != self.id) else {
            return Err(Status::permission_denied(format!("{FROM} is {from:016x}, which is no other member")));
        };
        if self.was_removed(from.get(), mark(MEMBERSHIP_INDEX)?) {
            return Err(removal(from));
        }
        Ok(from)
    }
}

impl Links {
    pub fn new(local: Arc<LocalMember>, timing: Timing, tls: MemberTls) -> Self {
        Self { local, timing, tls, proofs: Proofs::default(), kept: Mutex::default(), silent: Mutex::default() }
    }

    /// A client on the kept connection to `target`, which connects when it is first used.
    fn peer(&self, target: u64, address: &str, purpose: Purpose) -> Result<Client, Status> {
        // Raft keeps the old address of a member that has moved.
        let moved = self.local.node_of(target);
        if moved.as_ref().is_some_and(Node::is_awaited) {
            return Err(Status::unavailable("this member has not been started yet"));
        }
        let address = moved.as_ref().map_or(address, |node| &node.peer_address);
        let mut kept = self.kept.lock();
        if let Some((_, client)) = kept.get(&(target, purpose)).filter(|(kept, _)| kept == address) {
            return Ok(client.clone());
        }
        let is_bulk = matches!(purpose, Purpose::Append | Purpose::Snapshot | Purpose::Forward | Purpose::ForwardLarge);
        let client = self.connect_with(address, if is_bulk { BULK_PING_TIMEOUTS } else { PING_TIMEOUTS })?;
        kept.insert((target, purpose), (address.to_owned(), client.clone()));
        Ok(client)
    }

    /// Calls another member on the kept connection. The error says why there is no answer.
    pub async fn call<Q, A>(
        &self,
        (target, address): (u64, &str),
        purpose: Purpose,
        message: Q,
        call: impl AsyncFnOnce(Client, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, String> {
        let peer = self.peer(target, address, purpose).map_err(|refusal| refusal.message().to_owned())?;
        let mut request = self.local.request_to(target, message).map_err(|refusal| refusal.message().to_owned())?;
        if self.tls.peers.is_on() {
            self.proofs.add(target, request.metadata_mut());
        }
        match call(peer, request).await {
            Ok(answer) => Ok(answer.into_inner()),
            Err(status) => {
                self.forget(target, purpose);
                self.local.note_refusal(&status);
                Err(reason(&status))
            }
        }
    }

    /// The next call makes a new connection.
    pub(crate) fn forget(&self, target: u64, purpose: Purpose) {
        self.kept.lock().remove(&(target, purpose));
    }

    /// Logs when a member has stopped answering heartbeats, each new reason, and when it answers again.
    pub fn note_heartbeats(&self, target: u64, failure: Option<&dyn std::fmt::Display>) {
        let Some(node) = self.local.node_of(target).filter(|node| !node.is_awaited()) else { return };
        let (member, address) = (format!("{target:016x}"), node.peer_address);
        let mut silent = self.silent.lock();
        match failure.map(ToString::to_string) {
            Some(failure) if silent.get(&target) != Some(&failure) => {
                tracing::warn!(member, address, failure, "a member does not answer");
                silent.insert(target, failure);
            }
            None if silent.remove(&target).is_some() => {
                tracing::info!(member, address, "a member answers again");
            }
            _ => {}
        }
    }

    /// Asks which member is at an address.
    pub async fn hello(&self, address: &str) -> Result<HelloResponse, Status> {
        let mut peer = self.connect(address)?;
        answered(answer_max(address), peer.hello(self.local.hello())).await
    }

    /// The same, whatever the timing of elections. It also waits for a member that opens its databases.
    pub async fn hello_within(&self, address: &str, patience: Duration) -> Result<HelloResponse, Status> {
        // The ping ends the wait for a process that hangs. The deadline includes the time for DNS.
        let endpoint = endpoint(address)?.http2_keep_alive_interval(patience / 4).keep_alive_timeout(patience);
        let (mut peer, began) = (PeerClient::new(self.tls.peers.channel(&endpoint, patience)), Instant::now());
        loop {
            let answer = answered(lookup_max(address) + patience, peer.hello(self.local.hello())).await;
            if answer.as_ref().err().and_then(Starting::of) != Some(Starting::Opening) || began.elapsed() > patience {
                return answer;
            }
            sleep(OPENING_PAUSE).await;
        }
    }

    /// Asks a member at its client port.
    pub(crate) async fn status_at(&self, address: &str) -> Result<StatusResponse, Status> {
        let mut admin = AdminClient::new(self.tls.clients.channel(&endpoint(address)?, ANSWER_MAX));
        answered(answer_max(address), admin.status(StatusRequest {})).await
    }

    pub(crate) async fn allowed_versions(&self, id: MemberId, address: &str) -> Result<AllowedVersions, String> {
        if id == self.local.id {
            return Ok(self.local.versions);
        }
        let answer = self.hello(address).await.map_err(|status| reason(&status))?;
        if answer.member_id != id.get() || ClusterId::new(answer.cluster_id) != self.local.cluster() {
            return Err(format!("another member is at {address}"));
        }
        Ok(AllowedVersions::of(&answer))
    }

    /// A client on a connection of its own, which is not kept. For a member whose id is unknown, and for calls on
    /// another runtime than Raft's.
    pub fn connect(&self, address: &str) -> Result<Client, Status> {
        self.connect_with(address, PING_TIMEOUTS)
    }

    fn connect_with(&self, address: &str, ping_timeouts: u32) -> Result<Client, Status> {
        // The pings find a dead peer, even on an idle connection.
        let endpoint = endpoint(address)?
            .http2_keep_alive_interval(self.timing.election_max)
            .keep_alive_timeout(self.timing.election_max * ping_timeouts)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let channel = self.tls.peers.channel(&endpoint, self.timing.election_max.max(Duration::from_millis(300)));
        let client = PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok(client.max_encoding_message_size(MESSAGE_BYTES_MAX))
    }
}

/// Time for the first answer on a new connection. A member that is down or hangs fails earlier, by the deadlines of the
/// connection.
pub fn answer_max(address: &str) -> Duration {
    lookup_max(address) + ANSWER_MAX
}

fn lookup_max(address: &str) -> Duration {
    if address.parse::<SocketAddr>().is_ok() { Duration::ZERO } else { LOOKUP_MAX }
}

pub(crate) fn endpoint(address: &str) -> Result<Endpoint, Status> {
    Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| Status::invalid_argument(format!("{address:?} is no peer address; write host:port")))
}

/// The answer to a call, if it comes in time.
pub async fn answered<T>(
    patience: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(patience, call).await;
    answer.map_err(|_| Status::deadline_exceeded("no answer"))?.map(Response::into_inner)
}

/// What the other side has answered. If the connection failed: the innermost cause, such as a wrong certificate.
pub fn reason(status: &Status) -> String {
    let mut cause = status.source();
    while let Some(inner) = cause.and_then(Error::source) {
        cause = Some(inner);
    }
    let text = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
    if text.contains(NEEDS_TLS) { format!("{NEEDS_TLS}; start this member with tls-dir") } else { text }
}

/// Logs the error of a stream if the network has changed a message.
pub(crate) fn note_damage(member: u64, error: &Status) {
    if error.code() == tonic::Code::DataLoss {
        tracing::warn!(member = format!("{member:016x}"), "{}", error.message());
    }
}

/// The refusal for a member that was removed.
pub fn removal(member: MemberId) -> Status {
    let mut status = Status::permission_denied(format!(
        "member {member} was removed from this cluster; to bring it back, move its directory aside and start it with --join"
    ));
    status.metadata_mut().insert(REMOVED, tonic::metadata::MetadataValue::from_static("1"));
    status
}

/// One more than the log index of a membership; 0 for none. The first membership of a cluster has index 0.
pub fn index(stored: &StoredMembership) -> u64 {
    stored.log_id().as_ref().map_or(0, |log_id| log_id.index + 1)
}

fn has(stored: &StoredMembership, id: u64) -> bool {
    stored.membership().get_node(&id).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(id: u64, cluster: Option<u64>) -> LocalMember {
        let cluster = cluster.map(|id| ClusterId::new(id).unwrap());
        LocalMember::new(MemberId::new(id).unwrap(), format!("m{id}"), String::new(), cluster)
    }

    fn refused(by: &LocalMember, from: &LocalMember, to: u64) -> Status {
        by.check(from.request_to(to, ()).unwrap().metadata()).unwrap_err()
    }

    #[test]
    fn a_call_is_taken_only_from_the_own_cluster_and_for_the_own_id() {
        let (one, two) = (local(1, Some(7)), local(2, Some(7)));
        assert_eq!(two.check(one.request_to(2, ()).unwrap().metadata()).unwrap(), one.id);

        let status = refused(&two, &one, 3);
        assert_eq!(status.code(), tonic::Code::PermissionDenied);
        assert!(status.message().contains("this is member 0000000000000002"), "{status}");

        let status = refused(&two, &local(1, Some(8)), 2);
        assert_eq!(status.code(), tonic::Code::PermissionDenied);
        assert!(status.message().contains("belongs to cluster 0000000000000007"), "{status}");

        assert!(refused(&two, &local(2, Some(7)), 2).message().contains("no other member"));
        let status = two.check(&MetadataMap::new()).unwrap_err();
        assert!(status.message().contains("quorate-cluster-id is missing"), "{status}");
    }

    #[test]
    fn without_a_cluster_no_call_is_sent_or_accepted() {
        assert!(local(1, None).request_to(2, ()).unwrap_err().message().contains("no cluster"));
        let status = refused(&local(2, None), &local(1, Some(7)), 2);
        assert_eq!(status.code(), tonic::Code::Unavailable);
    }

    #[test]
    fn a_refusal_tells_a_removed_member() {
        let one = local(1, Some(7));
        one.note_refusal(&Status::permission_denied("no"));
        assert!(!*one.removed().borrow());
        one.note_refusal(&removal(one.id));
        assert!(*one.removed().borrow());
    }
}
