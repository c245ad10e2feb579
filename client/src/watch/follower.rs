//! Runs one watch, and resumes it at another member when one fails.
//!
//! Invariants:
//! - The watch resumes at the first revision that was not delivered, at a member that has reached every revision seen
//!   so far.
//! - It never resumes in the history of another cluster, for example after the cluster was emptied or restored.
//! - State changes only after an await has returned, so that dropping `next` loses nothing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::{Revision, v1};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::WatchEvents;
use super::assembler::Assembler;
use crate::client::Client;
use crate::error::{Error, Happened, Reason, Result};
use crate::member_stream::MemberStream;
use crate::staleness::Staleness;

/// The longest pause between attempts to resume.
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct WatchFollower {
    client: Client,
    create: v1::WatchCreate,
    assembler: Assembler,
    /// The highest revision in any message so far.
    seen: i64,
    ready: VecDeque<WatchEvents>,
    stream: MemberStream<v1::WatchResponse>,
    requester: ProgressRequester,
    down_since: Option<Instant>,
    give_up_after: Option<Duration>,
    /// The error that ends the watch. Events that arrived before it are delivered first.
    failure: Option<Error>,
    pub(super) staleness: Option<Arc<Staleness>>,
}

/// Requests progress marks on the current stream of the watch.
#[derive(Clone, Default)]
pub(crate) struct ProgressRequester(Arc<Mutex<Option<mpsc::Sender<v1::WatchRequest>>>>);

impl ProgressRequester {
    pub(crate) fn request(&self) {
        let request = v1::watch_request::Request::Progress(v1::WatchProgress {});
        if let Some(requests) = &*self.0.lock() {
            // If the channel is full, enough requests are already on their way.
            let _ = requests.try_send(v1::WatchRequest { request: Some(request) });
        }
    }
}

impl WatchFollower {
    pub(super) fn new(client: Client, create: v1::WatchCreate, give_up_after: Option<Duration>) -> Self {
        Self {
            assembler: Assembler::new(create.start_revision),
            client,
            create,
            seen: 0,
            ready: VecDeque::new(),
            stream: MemberStream::new("the watch stream", PAUSE_MAX),
            requester: ProgressRequester::default(),
            down_since: None,
            give_up_after,
            failure: None,
            staleness: None,
        }
    }

    pub(super) fn next_revision(&self) -> Revision {
        Revision(self.assembler.next())
    }

    pub(super) fn requester(&self) -> ProgressRequester {
        self.requester.clone()
    }

    /// Waits until a member serves the watch.
    pub(super) async fn start(&mut self, after: Duration) -> Result<()> {
        self.client.state().check_usable()?;
        let mut last = None;
        let connected = async {
            while !self.stream.is_open() {
                match self.connect().await {
                    Ok(()) => {}
                    Err(error) if error.is_temporary() => {
                        let pause = self.disconnect(&error);
                        let error = error.with_outcome(Happened::No, None);
                        if self.client.state().endpoints.is_final(&error) {
                            return Err(error);
                        }
                        last = Some(Box::new(error));
                        tokio::time::sleep(pause).await;
                    }
                    Err(error) => return Err(error.with_outcome(Happened::No, None)),
                }
            }
            Ok(())
        };
        match tokio::time::timeout(after, connected).await {
            Ok(connected) => connected,
            Err(_) => Err(Error::Deadline { after, happened: Happened::No, write_id: None, last }),
        }
    }

    /// The next item. An error ends the watch.
    pub(super) async fn next(&mut self) -> Result<WatchEvents> {
        loop {
            if let Some(ready) = self.ready.pop_front() {
                return Ok(ready);
            }
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
            self.client.state().check_usable()?;
            let shutdown = self.client.state().shutdown.clone();
            self.failure = shutdown.until_closed(self.step()).await?.err();
        }
    }

    /// Takes one message, or reconnects. An error ends the watch.
    async fn step(&mut self) -> Result<()> {
        let taken = if self.stream.is_open() {
            self.stream.next().await.and_then(|response| self.take(response))
        } else {
            self.connect().await
        };
        match taken {
            Ok(()) => Ok(()),
            Err(error) => self.broke(error).await,
        }
    }

    /// Prepares to resume at another member if the error is temporary.
    async fn broke(&mut self, error: Error) -> Result<()> {
        let pause = self.disconnect(&error);
        let error = error.with_outcome(Happened::No, None);
        let down_since = *self.down_since.get_or_insert_with(Instant::now);
        let given_up = self.give_up_after.is_some_and(|limit| down_since.elapsed() >= limit);
        if !error.is_temporary() || given_up {
            return Err(error);
        }
        if let Some(staleness) = &self.staleness {
            staleness.set(error);
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// Returns the pause before the next attempt.
    fn disconnect(&mut self, error: &Error) -> Duration {
        *self.requester.0.lock() = None;
        self.assembler.broke();
        self.stream.failed(&self.client.state().endpoints, error)
    }

    /// Opens the stream at the current endpoint and waits until the watch exists.
    async fn connect(&mut self) -> Result<()> {
        let (requests, queue) = mpsc::channel(4);
        let create = v1::WatchCreate {
            start_revision: self.assembler.next(),
            min_revision: self.create.min_revision.max(self.seen),
            // Another cluster then answers at once.
            cluster_id: self.stream.cluster_id,
            ..self.create.clone()
        };
        let create = v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) };
        // The new channel has room for one message.
        let _ = requests.try_send(create);
        let endpoints = &self.client.state().endpoints;
        let first = self.stream.open_watch(endpoints, queue).await?;
        self.stream.check_history(first.header.as_ref()).await?;
        if !first.created {
            let address = self.stream.address();
            let early = || Error::protocol(address, "a watch message before its creation");
            return Err(first.end.map_or_else(early, |end| ended(&end, address)));
        }
        self.stream.succeeded(endpoints);
        let revision = first.header.as_ref().map_or(0, |header| header.revision);
        if self.assembler.next() == 0 {
            self.assembler.begin_after(revision);
        }
        self.seen = self.seen.max(revision);
        *self.requester.0.lock() = Some(requests);
        if self.staleness.is_some() {
            self.requester.request();
        }
        self.take(first)
    }

    fn take(&mut self, response: v1::WatchResponse) -> Result<()> {
        self.down_since = None;
        let address = self.stream.address();
        let broken = |what| Error::protocol(address, what);
        let whole = self.assembler.events(response.events, response.fragment).map_err(broken)?;
        self.ready.extend(whole);
        if response.progress_revision > 0 {
            let mark = self.assembler.progress(response.progress_revision).map_err(broken)?;
            self.ready.extend(mark);
        }
        self.seen = self.seen.max(self.assembler.next() - 1);
        response.end.map_or(Ok(()), |end| Err(ended(&end, address)))
    }
}

/// Converts the end of a watch into an error.
fn ended(end: &v1::WatchEnd, address: &str) -> Error {
    use v1::watch_end::Reason as End;
    let message =
        if end.message.is_empty() { format!("the watch ended: {:?}", end.reason()) } else { end.message.clone() };
    match end.reason() {
        End::Compacted => Error::Compacted { compact_revision: Revision(end.compact_revision), message },
        End::OtherCluster => Error::replaced(Revision(end.compact_revision.max(1))),
        End::Invalid => Error::refused(Reason::InvalidArgument, Happened::No, &message, address),
        End::PermissionDenied => Error::refused(Reason::PermissionDenied, Happened::No, &message, address),
        End::Unavailable | End::Cancelled | End::Unspecified => {
            Error::refused(Reason::NoQuorum, Happened::No, &message, address)
        }
    }
}
