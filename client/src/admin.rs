//! Calls for operators: the status, digest, disk, settings and snapshot of a member.
//!
//! Invariants:
//! - A call that names an endpoint is sent only to that endpoint.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use quorate_proto::{MemberId, Revision, v1};
use tokio::time::Instant;

use crate::call::{Call, CallOptions, backoff};
use crate::client::Client;
use crate::cluster::Member;
use crate::endpoints::Endpoint;
use crate::error::{Error, Happened, Reason, Result};
use crate::types::Header;

/// The longest wait for the start of a snapshot, and for each of its parts. The member first makes a checkpoint.
const SNAPSHOT_DEADLINE: Duration = Duration::from_mins(1);
/// The longest pause before a request is repeated with newer credentials.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The state of a member, and its view of the cluster.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let status = client.status().await?;
/// println!("{} runs {}", status.member.name, status.version);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The answering member, with its revision and term.
    pub header: Header,
    /// The member itself.
    pub member: Member,
    /// The leader, if the member knows it.
    pub leader: Option<MemberId>,
    /// The last log index that the member has applied.
    pub applied_index: u64,
    /// The last log index that the member knows to be committed.
    pub committed_index: u64,
    /// The last index in the member's log.
    pub last_log_index: u64,
    /// The term of that entry. Older members report 0.
    pub last_log_term: u64,
    /// The oldest readable revision.
    pub compact_revision: Revision,
    /// The running digest of the store. With access control, it and its index are 0 unless the client has a token, a
    /// certificate or a session with the right `cluster`.
    pub digest: u64,
    /// The log index of the digest.
    pub digest_index: u64,
    /// The size of the store on disk.
    pub store_bytes: u64,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// Free disk space.
    pub disk_free_bytes: u64,
    /// The version of the member's program.
    pub version: String,
    /// The version of the state machine's behaviour.
    pub state_version: u32,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The number of watches that the member serves.
    pub watches: u64,
    /// The active alarms; empty when the member is healthy.
    pub alarms: Vec<String>,
    /// The member has no vote, or not yet.
    pub learner: bool,
    /// The member is a learner that gets a vote only from [`Client::member_promote`].
    pub observer: bool,
    /// The member's wall clock, in milliseconds since the Unix epoch. Older members do not report it.
    pub now_unix_ms: Option<i64>,
    /// The number of watches that are so far behind that they read stored history.
    pub slow_watches: u64,
    /// With less free disk space, writes that grow the store are refused.
    pub disk_reserve_bytes: u64,
    /// With a larger store, writes that grow it are refused.
    pub quota_bytes: Option<u64>,
    /// The number of members with a vote. Older members report 0.
    pub voters: u64,
    /// The new leaders that the member has seen in the last ten minutes.
    pub recent_leader_changes: u64,
    /// The highest state version that the member's program knows. Older members report 0.
    pub newest_state_version: u32,
    /// A client has compacted history at this member within the last hour, and `history-age-min-s` is not set.
    pub compacted_by_client: bool,
    /// The time of the last write that the member has applied. Older members do not report it.
    pub last_write_unix_ms: Option<i64>,
    /// An observer has all writes that were acknowledged more than this long ago. Voters and older members do not report it.
    pub data_age_ms: Option<u64>,
}

/// The names of the settings whose values have changed; made by [`Client::reload`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reloaded {
    /// These have their new values.
    pub applied: Vec<String>,
    /// These keep their old values until the member restarts.
    pub need_restart: Vec<String>,
}

impl From<v1::StatusResponse> for Status {
    fn from(status: v1::StatusResponse) -> Self {
        Self {
            header: status.header.into(),
            observer: status.member.as_ref().is_some_and(|member| member.observer),
            member: status.member.unwrap_or_default().into(),
            leader: MemberId::new(status.leader_id),
            applied_index: status.applied_index,
            committed_index: status.committed_index,
            last_log_index: status.last_log_index,
            last_log_term: status.last_log_term,
            compact_revision: Revision(status.compact_revision),
            digest: status.digest,
            digest_index: status.digest_index,
            store_bytes: status.store_bytes,
            log_bytes: status.log_bytes,
            disk_free_bytes: status.disk_free_bytes,
            version: status.version,
            state_version: status.state_version,
            keys: status.keys,
            leases: status.leases,
            watches: status.watches,
            alarms: status.alarms,
            learner: status.learner,
            now_unix_ms: Some(status.now_unix_ms).filter(|now| *now != 0),
            slow_watches: status.slow_watches,
            disk_reserve_bytes: status.disk_reserve_bytes,
            quota_bytes: Some(status.quota_bytes).filter(|bytes| *bytes != 0),
            voters: status.voters,
            recent_leader_changes: status.recent_leader_changes,
            newest_state_version: status.newest_state_version,
            compacted_by_client: status.compacted_by_client,
            last_write_unix_ms: Some(status.last_write_unix_ms).filter(|at| *at != 0),
            data_age_ms: status.data_age_ms,
        }
    }
}

/// A member's digest at a log index. Two members with different digests at the same index prove that one is damaged.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let digest = client.digest_of("127.0.0.1:2379", None).await?;
/// println!("{:016x} at {}", digest.digest, digest.log_index);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// The answering member, and the current revision.
    pub header: Header,
    /// The log index.
    pub log_index: u64,
    /// The digest of everything that commands wrote up to the log index.
    pub digest: u64,
}

impl Client {
    /// Reads the status of the member that the client currently uses.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// println!("revision {}", client.status().await?.header.revision);
    /// # Ok(()) }
    /// ```
    pub async fn status(&self) -> Result<Status> {
        let answer = self.run(v1::StatusRequest {}, CallOptions::default()).await?;
        self.state().ids.saw_log_index(answer.applied_index);
        Ok(answer.into())
    }

    /// Reads the status of the member at this address, which need not be one of the client's endpoints.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let status = client.status_of("127.0.0.1:22379").await?;
    /// # Ok(()) }
    /// ```
    pub async fn status_of(&self, address: impl AsRef<str>) -> Result<Status> {
        let endpoint = self.endpoint(address.as_ref())?;
        Ok(self.once(&endpoint, v1::StatusRequest {}).await?.into())
    }

    /// Reads the status of all endpoints at the same time. The results are in the order of [`Client::endpoints`].
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) {
    /// for (endpoint, status) in client.status_of_all().await {
    ///     match status {
    ///         Ok(status) => println!("{endpoint}: revision {}", status.header.revision),
    ///         Err(error) => println!("{endpoint}: {error}"),
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn status_of_all(&self) -> Vec<(String, Result<Status>)> {
        let each = self.state().endpoints.all().map(|endpoint| async move {
            let status = self.once(&endpoint, v1::StatusRequest {}).await.map(Into::into);
            (endpoint.address.clone(), status)
        });
        join_all(each).await
    }

    /// Reads the digest of the member at this address: the newest, or that of a log index that the member still has.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let newest = client.digest_of("127.0.0.1:2379", None).await?;
    /// let other = client.digest_of("127.0.0.1:22379", newest.log_index).await?;
    /// assert_eq!(newest.digest, other.digest);
    /// # Ok(()) }
    /// ```
    pub async fn digest_of(&self, address: impl AsRef<str>, log_index: impl Into<Option<u64>>) -> Result<Digest> {
        let endpoint = self.endpoint(address.as_ref())?;
        let request = v1::DigestRequest { log_index: log_index.into().unwrap_or(0) };
        let answer = self.once(&endpoint, request).await?;
        Ok(Digest { header: answer.header.into(), log_index: answer.log_index, digest: answer.digest })
    }

    /// Measures how long the disk of the member at this address needs to write and sync one page. It needs the right
    /// `cluster`, but no quorum.
    pub async fn measure_disk(&self, address: impl AsRef<str>) -> Result<Duration> {
        let endpoint = self.endpoint(address.as_ref())?;
        Ok(Duration::from_micros(self.once(&endpoint, v1::MeasureDiskRequest {}).await?.sync_us))
    }

    /// What the member at this address lacks for production: the name of each open item, and advice. It needs the right
    /// `cluster`, but no quorum.
    pub async fn checklist_of(&self, address: impl AsRef<str>) -> Result<BTreeMap<String, String>> {
        let endpoint = self.endpoint(address.as_ref())?;
        Ok(self.once(&endpoint, v1::ChecklistRequest {}).await?.gaps.into_iter().collect())
    }

    /// The members that know a leader, and answer one member within half a second. The caller need not reach them itself.
    /// With access control, it needs a login.
    pub async fn members_in_contact(&self) -> Result<Vec<MemberId>> {
        let all = self.run(v1::OverviewRequest {}, CallOptions::default()).await?.members;
        let in_contact = all.into_iter().filter(|it| it.report.as_ref().is_some_and(|report| report.leader_id != 0));
        Ok(in_contact.filter_map(|it| MemberId::new(it.member?.id)).collect())
    }

    /// Makes the member at this address read its settings again. It needs the right `cluster`, but no quorum.
    pub async fn reload(&self, address: impl AsRef<str>) -> Result<Reloaded> {
        let endpoint = self.endpoint(address.as_ref())?;
        let v1::ReloadResponse { applied, need_restart } = self.once(&endpoint, v1::ReloadRequest {}).await?;
        Ok(Reloaded { applied, need_restart })
    }

    /// Reads a snapshot archive of the whole store, which includes all writes acknowledged before the call. The start
    /// and each part may take up to a minute.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// use futures::TryStreamExt as _;
    /// let mut snapshot = client.snapshot().await?;
    /// println!("{} bytes as of revision {}", snapshot.total_bytes(), snapshot.revision());
    /// while let Some(bytes) = snapshot.try_next().await? { /* write them to a file */ }
    /// # Ok(()) }
    /// ```
    pub async fn snapshot(&self) -> Result<Snapshot> {
        let options = CallOptions { deadline: Some(SNAPSHOT_DEADLINE), write_id: None };
        self.run(SnapshotCall { serializable: false }, options).await
    }

    /// Like [`Client::snapshot`], but needs no quorum. The member sends the state that it has, which may be old.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// println!("this member is at revision {}", client.snapshot_serializable().await?.revision());
    /// # Ok(()) }
    /// ```
    pub async fn snapshot_serializable(&self) -> Result<Snapshot> {
        let options = CallOptions { deadline: Some(SNAPSHOT_DEADLINE), write_id: None };
        self.run(SnapshotCall { serializable: true }, options).await
    }

    /// Reads from one endpoint. Repeats the request only after another login.
    pub(crate) async fn once<C: Call>(&self, endpoint: &Arc<Endpoint>, call: C) -> Result<C::Answer> {
        self.state().check_usable()?;
        let after = self.state().config.deadline;
        let deadline = Instant::now() + after;
        let answer = async {
            let mut attempts = 0;
            loop {
                let answer = call.clone().send(endpoint.clone(), deadline, false).await;
                let asks_for_login =
                    |error: &Error| error.reason() == Some(Reason::Unauthenticated) && error.is_temporary();
                if !answer.as_ref().is_err_and(asks_for_login) {
                    return answer;
                }
                tokio::time::sleep(backoff(attempts, PAUSE_MAX)).await;
                attempts += 1;
            }
        };
        match tokio::time::timeout_at(deadline, answer).await {
            Ok(answer) => answer.map_err(|error| error.with_outcome(Happened::No, None)),
            Err(_) => Err(Error::Deadline { after, happened: Happened::No, write_id: None, last: None }),
        }
    }
}

/// A snapshot archive as a stream of bytes; made by [`Client::snapshot`]. After an error the archive is incomplete:
/// discard it and start again.
pub struct Snapshot {
    total_bytes: u64,
    revision: Revision,
    parts: BoxStream<'static, Result<Bytes>>,
}

impl Snapshot {
    /// The length of the whole archive in bytes.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// The revision of the snapshot.
    pub fn revision(&self) -> Revision {
        self.revision
    }
}

impl Stream for Snapshot {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.parts.poll_next_unpin(context)
    }
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("Snapshot");
        shown.field("total_bytes", &self.total_bytes).field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// The start of a snapshot stream, as a call that may be retried.
#[derive(Debug, Clone)]
struct SnapshotCall {
    serializable: bool,
}

impl Call for SnapshotCall {
    type Answer = Snapshot;

    fn safety(&self) -> crate::call::Safety {
        crate::call::Safety::Read
    }

    fn send(
        self,
        endpoint: Arc<Endpoint>,
        _: Instant,
        _: bool,
    ) -> futures::future::BoxFuture<'static, Result<Self::Answer>> {
        Box::pin(async move {
            let mut chunks = endpoint
                .admin()
                .snapshot(v1::SnapshotRequest { serializable: self.serializable })
                .await
                .map_err(|status| endpoint.error(&status))?
                .into_inner();
            let Some(first) = chunks.message().await.map_err(|status| endpoint.error(&status))? else {
                return Err(Error::protocol(&endpoint.address, "an empty snapshot"));
            };
            let (total_bytes, revision) = (first.total_bytes, Revision(first.revision));
            let rest = SnapshotParts {
                address: endpoint.address.clone(),
                chunks,
                received_bytes: first.data.len() as u64,
                total_bytes,
            };
            let parts = stream::once(async { Ok(first.data) }).chain(stream::try_unfold(rest, SnapshotParts::next));
            Ok(Snapshot { total_bytes, revision, parts: parts.boxed() })
        })
    }
}

/// The rest of a snapshot stream.
struct SnapshotParts {
    address: String,
    chunks: tonic::Streaming<v1::SnapshotChunk>,
    received_bytes: u64,
    total_bytes: u64,
}

impl SnapshotParts {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>> {
        match tokio::time::timeout(SNAPSHOT_DEADLINE, self.chunks.message()).await {
            Ok(Ok(Some(chunk))) => {
                self.received_bytes += chunk.data.len() as u64;
                Ok(Some((chunk.data, self)))
            }
            Ok(Ok(None)) if self.total_bytes > 0 && self.received_bytes != self.total_bytes => {
                let what = format!("the snapshot ended after {} of {} bytes", self.received_bytes, self.total_bytes);
                Err(Error::protocol(&self.address, what))
            }
            Ok(Ok(None)) => Ok(None),
            Ok(Err(status)) => Err(Error::from_status(&status, &self.address).with_outcome(Happened::No, None)),
            Err(_) => {
                Err(Error::Deadline { after: SNAPSHOT_DEADLINE, happened: Happened::No, write_id: None, last: None })
            }
        }
    }
}
