//! A stream of the changes of a service's instances, which continues at another member when one fails.
//!
//! Invariants:
//! - Applying all changes in order gives the instances of the cluster. After a break, the stream resumes after the last
//!   seen revision or starts with a new snapshot.
//! - State changes only after an await has returned, so that dropping `next` loses nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt as _};
use quorate_proto::{Revision, v1};

use super::instance::Instance;
use crate::client::Client;
use crate::endpoints::Endpoint;
use crate::error::{Error, Happened, Reason, Result};
use crate::kv::boxed_stream;
use crate::member_stream::{MemberStream, OPEN_WITHIN};

/// The longest pause between attempts to resume.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A change of a service's instances.
///
/// ```no_run
/// # fn example(change: quorate::ServiceChange) {
/// for instance in &change.changed { println!("{} is {}", instance.id, instance.health); }
/// for id in &change.removed { println!("{id} was removed"); }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceChange {
    /// The revision of the change.
    pub revision: Revision,
    /// `changed` holds all instances: discard what was known before.
    pub snapshot: bool,
    /// The new and changed instances.
    pub changed: Vec<Instance>,
    /// The ids of the instances that were removed or no longer match.
    pub removed: Vec<String>,
    /// More instances have expired at once than is plausible, so the cluster keeps them and marks them as expired.
    pub protected: bool,
    /// The time for which DNS clients may cache the instances; `None` if the member is too old to say.
    pub dns_ttl: Option<Duration>,
}

/// The changes of a service; made by [`Service::watch`](crate::Service::watch). The first item is a snapshot. The
/// stream may be dropped, or polled again after a pause, at any time. Only an error that no other member can avoid ends
/// it: see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use futures::TryStreamExt as _;
/// let mut changes = client.service("orders").watch();
/// while let Some(change) = changes.try_next().await? { println!("{change:?}"); }
/// # Ok(()) }
/// ```
#[must_use = "a stream does nothing until polled"]
pub struct ServiceWatch(BoxStream<'static, Result<ServiceChange>>);

impl ServiceWatch {
    pub(super) fn new(follower: ServiceFollower) -> Self {
        let stream = futures::stream::try_unfold(follower, |mut follower| async move {
            loop {
                follower.client.state().check_usable()?;
                let shutdown = follower.client.state().shutdown.clone();
                let next = shutdown.until_closed(follower.next()).await?;
                match next {
                    Ok(change) => return Ok(Some((change, follower))),
                    Err(error) if is_temporary(&error) => {}
                    Err(error) => return Err(error),
                }
            }
        });
        Self(stream.boxed())
    }
}

boxed_stream!(ServiceWatch => ServiceChange);

/// Whether another member or a later attempt may succeed.
pub(super) fn is_temporary(error: &Error) -> bool {
    error.is_temporary() || matches!(error, Error::Deadline { .. })
}

/// Follows a service, and switches to another member when one fails.
pub(super) struct ServiceFollower {
    client: Client,
    request: v1::WatchServiceRequest,
    stream: MemberStream<v1::WatchServiceResponse>,
    /// The ids of the instances that were reported as expired.
    expired: BTreeSet<String>,
    /// The pause before the next attempt, after a failure.
    pause: Option<Duration>,
}

impl ServiceFollower {
    pub(super) fn new(client: Client, request: v1::WatchServiceRequest) -> Self {
        let stream = MemberStream::new("the watch of a service", PAUSE_MAX);
        Self { client, request, stream, expired: BTreeSet::new(), pause: None }
    }

    pub(super) fn cluster_id(&self) -> u64 {
        self.stream.cluster_id
    }

    /// Returns the next change. After an error, the next call resumes the stream.
    pub(super) async fn next(&mut self) -> Result<ServiceChange> {
        if let Some(pause) = self.pause {
            tokio::time::sleep(pause).await;
            self.pause = None;
        }
        match self.receive().await {
            Ok(response) => Ok(self.take(response)),
            Err(error) => Err(self.broke(error)),
        }
    }

    async fn receive(&mut self) -> Result<v1::WatchServiceResponse> {
        let endpoints = &self.client.state().endpoints;
        if !self.stream.is_open() {
            let request = v1::WatchServiceRequest { cluster_id: self.stream.cluster_id, ..self.request.clone() };
            let watch = |endpoint: Arc<Endpoint>| async move { endpoint.discovery().watch(request).await };
            self.stream.open(endpoints, OPEN_WITHIN, watch).await?;
        }
        let response = self.stream.next().await?;
        if !self.stream.continues(response.header.as_ref()) && !response.snapshot {
            // This change refers to instances that the client has never seen.
            return Err(Error::replaced(Revision(1)));
        }
        self.stream.succeeded(endpoints);
        // A member begins this watch with a read barrier.
        endpoints.outage.end();
        Ok(response)
    }

    fn broke(&mut self, error: Error) -> Error {
        self.pause = Some(self.stream.failed(&self.client.state().endpoints, &error));
        let is_future = error.reason() == Some(Reason::FutureRevision) && self.request.after_revision > 0;
        if is_future || matches!(error, Error::Compacted { .. }) {
            // The cluster was emptied or restored, and its revisions may be lower: start with a new snapshot.
            self.request.after_revision = 0;
            return Error::refused(Reason::ShuttingDown, Happened::No, "the cluster was emptied or restored", "");
        }
        error.with_outcome(Happened::No, None)
    }

    fn take(&mut self, response: v1::WatchServiceResponse) -> ServiceChange {
        let revision = response.header.map_or(0, |header| header.revision);
        let before = if response.snapshot { 0 } else { self.request.after_revision };
        self.request.after_revision = before.max(revision);
        let changed: Vec<Instance> = response.changed.into_iter().map(Instance::from).collect();
        let mut removed: BTreeSet<String> = response.removed.into_iter().collect();
        let mut expired = std::mem::take(&mut self.expired);
        if response.snapshot {
            expired.clear();
        } else if !response.protected {
            // When the protection ends, the expired instances are removed.
            removed.append(&mut expired);
        }
        for instance in &changed {
            removed.remove(&instance.id);
            expired.remove(&instance.id);
        }
        expired.extend(changed.iter().filter(|each| each.expired).map(|each| each.id.clone()));
        expired.retain(|id| !removed.contains(id));
        self.expired = expired;
        ServiceChange {
            revision: Revision(revision),
            snapshot: response.snapshot,
            changed,
            removed: removed.into_iter().collect(),
            protected: response.protected,
            dns_ttl: response.dns_ttl_s.map(|seconds| Duration::from_secs(seconds.into())),
        }
    }
}
