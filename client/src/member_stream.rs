//! A stream of messages that its owner opens again at another member after a failure.
//!
//! Invariants:
//! - The owner reports each error of the stream to `failed` before it opens the stream again.
//! - The stream is open only after the member has answered, so that a dropped `open` leaves nothing behind.
//! - A cluster that was emptied or restored has a new id, and its revisions name other changes. A stream that waits there
//!   for the last revision it saw would hear nothing for a long time, and then miss all earlier changes. So the stream
//!   compares the ids. A member that does not send its cluster id counts as having the same history.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::{Revision, v1};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::call::backoff;
use crate::endpoints::{Endpoint, Endpoints};
use crate::error::{Error, Happened, Reason, Result};

/// The longest wait for a member to open a stream.
pub(crate) const OPEN_WITHIN: Duration = Duration::from_secs(2);

/// The longest wait for the status of a member.
const STATUS_WITHIN: Duration = Duration::from_secs(1);

pub(crate) struct MemberStream<T> {
    /// The name of the stream in errors and log lines.
    name: &'static str,
    /// The longest pause between attempts to open the stream.
    pause_max: Duration,
    endpoint: Option<Arc<Endpoint>>,
    messages: Option<Streaming<T>>,
    /// The number of failures since the stream last worked.
    pub(crate) failures: u32,
    /// The id of the cluster; 0 while it is unknown.
    pub(crate) cluster_id: u64,
}

impl<T> MemberStream<T> {
    pub(crate) fn new(name: &'static str, pause_max: Duration) -> Self {
        Self { name, pause_max, endpoint: None, messages: None, failures: 0, cluster_id: 0 }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.messages.is_some()
    }

    /// The address of the member, for errors.
    pub(crate) fn address(&self) -> &str {
        self.endpoint.as_ref().map_or("", |endpoint| &endpoint.address)
    }

    /// Opens the stream at the current endpoint. [`Error::Compacted`] means that the cluster has another history now.
    pub(crate) async fn open<F: Future<Output = Result<Response<Streaming<T>>, Status>>>(
        &mut self,
        endpoints: &Endpoints,
        within: Duration,
        call: impl FnOnce(Arc<Endpoint>) -> F,
    ) -> Result<()> {
        let call = |endpoint| async move { Ok::<_, Status>((call(endpoint).await?.into_inner(), ())) };
        self.open_with(endpoints, within, call).await
    }

    async fn open_with<A, F: Future<Output = Result<(Streaming<T>, A), Status>>>(
        &mut self,
        endpoints: &Endpoints,
        within: Duration,
        call: impl FnOnce(Arc<Endpoint>) -> F,
    ) -> Result<A> {
        let endpoint = self.endpoint.insert(endpoints.pick()).clone();
        match tokio::time::timeout(within, call(endpoint.clone())).await {
            Ok(Ok((messages, answer))) => {
                self.messages = Some(messages);
                Ok(answer)
            }
            Ok(Err(status)) => Err(endpoint.error(&status)),
            // A member of a new cluster waits until it reaches the revision of the old cluster.
            Err(_) => Err(self.replaced(&endpoint).await.map_or_else(|| self.unserved(), Error::replaced)),
        }
    }

    /// Records the header of an answer. Returns `false` if its history differs from that of earlier answers.
    pub(crate) fn continues(&mut self, header: Option<&v1::Header>) -> bool {
        let cluster_id = header.map_or(0, |header| header.cluster_id);
        let same = cluster_id == 0 || self.cluster_id == 0 || cluster_id == self.cluster_id;
        if cluster_id != 0 {
            self.cluster_id = cluster_id;
        }
        same
    }

    /// Like [`Self::continues`]. Another history closes the stream, and the error says where that history begins.
    pub(crate) async fn check_history(&mut self, header: Option<&v1::Header>) -> Result<()> {
        let before = self.cluster_id;
        if self.continues(header) {
            return Ok(());
        }
        // If this future is dropped, the next stream makes the same discovery.
        let now = std::mem::replace(&mut self.cluster_id, before);
        self.messages = None;
        let oldest = match self.endpoint.clone() {
            Some(endpoint) => self.replaced(&endpoint).await,
            None => None,
        };
        self.cluster_id = now;
        Err(Error::replaced(oldest.unwrap_or(Revision(1))))
    }

    /// Asks a member that does not open the stream for its history. Returns its oldest revision if the history is
    /// another one.
    async fn replaced(&self, endpoint: &Endpoint) -> Option<Revision> {
        if self.cluster_id == 0 {
            return None;
        }
        let mut admin = endpoint.admin();
        let asked = tokio::time::timeout(STATUS_WITHIN, admin.status(v1::StatusRequest {})).await;
        let status = asked.ok()?.ok()?.into_inner();
        let cluster_id = status.header.map_or(0, |header| header.cluster_id);
        (cluster_id != 0 && cluster_id != self.cluster_id).then(|| Revision(status.compact_revision.max(1)))
    }

    /// The next message. Waits for ever while the stream is not open.
    pub(crate) async fn next(&mut self) -> Result<T> {
        let Some(messages) = &mut self.messages else { return std::future::pending().await };
        match messages.message().await {
            Ok(Some(message)) => Ok(message),
            Ok(None) => Err(Error::ended(self.name, self.address())),
            Err(status) => {
                let error = Error::from_status(&status, self.address());
                // The credentials may have ended since the stream was opened.
                Err(match &self.endpoint {
                    Some(endpoint) => endpoint.login.explain(error, self.failures == 0),
                    None => error,
                })
            }
        }
    }

    /// The error for a member that does not serve the stream. It may only lack a leader, so the client avoids it only
    /// for a short time.
    pub(crate) fn unserved(&self) -> Error {
        let message = format!("the member did not serve {}", self.name);
        Error::refused(Reason::Deadline, Happened::No, &message, self.address())
    }

    /// The member serves the stream.
    pub(crate) fn succeeded(&mut self, endpoints: &Endpoints) {
        self.failures = 0;
        if let Some(endpoint) = &self.endpoint {
            endpoints.succeeded(endpoint);
        }
    }

    /// Gives up the stream. Returns the pause before the next attempt.
    pub(crate) fn failed(&mut self, endpoints: &Endpoints, error: &Error) -> Duration {
        tracing::debug!(%error, stream = self.name, "the stream continues at another member");
        if let Some(endpoint) = &self.endpoint {
            endpoints.failed(endpoint, error);
            endpoint.login.read_again_after(error);
        }
        self.close();
        let pause = backoff(self.failures, self.pause_max);
        self.failures = self.failures.saturating_add(1);
        pause.max(endpoints.spread_after(self.failures))
    }

    pub(crate) fn close(&mut self) {
        (self.endpoint, self.messages) = (None, None);
    }
}

impl MemberStream<v1::WatchResponse> {
    /// Opens a stream of watches, and returns its first message.
    pub(crate) async fn open_watch(
        &mut self,
        endpoints: &Endpoints,
        requests: mpsc::Receiver<v1::WatchRequest>,
    ) -> Result<v1::WatchResponse> {
        let call = |endpoint: Arc<Endpoint>| async move {
            let mut messages = endpoint.watch().watch(ReceiverStream::new(requests)).await?.into_inner();
            let first = messages.message().await?;
            Ok::<_, Status>((messages, first))
        };
        let first = self.open_with(endpoints, OPEN_WITHIN, call).await?;
        first.ok_or_else(|| Error::ended(self.name, self.address()))
    }
}

impl Error {
    /// The watched history no longer exists. The new one begins at `oldest`.
    pub(crate) fn replaced(oldest: Revision) -> Self {
        let message = format!(
            "the cluster was emptied or restored from a snapshot: its history is another one, which begins at {oldest}; \
             read again, and watch from there"
        );
        Self::Compacted { compact_revision: oldest, message }
    }
}
