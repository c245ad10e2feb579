//! Follows who leads an election.
//!
//! Invariants:
//! - Terms never decrease: a member that lags behind must first catch up.
//! - After a resume, the last delivered leader is not delivered again.
//! - After the cluster was emptied or restored, the stream continues with the new leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use quorate_proto::v1;

use super::Leader;
use crate::client::Client;
use crate::endpoints::Endpoint;
use crate::error::{Error, Happened, Result};
use crate::kv::boxed_stream;
use crate::member_stream::{MemberStream, OPEN_WITHIN};

/// The longest pause between attempts to resume.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The leader of an election and each change of it; `None` while there is no leader. Made by
/// [`Election::observe`](crate::Election::observe).
///
/// The stream only works while it is polled. It may be dropped, or polled again after a pause, at any time. It
/// continues while members fail. An error that no other member can avoid ends it: see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use futures::StreamExt as _;
/// let mut leaders: quorate::Leaders = client.election("services/billing").observe();
/// let now = leaders.next().await;
/// # Ok(()) }
/// ```
#[must_use = "a stream does nothing until polled"]
pub struct Leaders(BoxStream<'static, Result<Option<Leader>>>);

impl Leaders {
    pub(super) fn new(client: Client, name: Bytes) -> Self {
        let stream = MemberStream::new("the stream of leaders", PAUSE_MAX);
        let observer = Observer { client, name, stream, seen: 0, last: None };
        let leaders = futures::stream::try_unfold(observer, |mut observer| async move {
            observer.client.state().check_usable()?;
            let shutdown = observer.client.state().shutdown.clone();
            let leader = shutdown.until_closed(observer.next()).await??;
            Ok(Some((leader, observer)))
        });
        Self(leaders.boxed())
    }
}

boxed_stream!(Leaders => Option<Leader>);

struct Observer {
    client: Client,
    name: Bytes,
    stream: MemberStream<v1::LeaderResponse>,
    /// The highest revision in any answer so far.
    seen: i64,
    /// The last delivered item.
    #[expect(clippy::option_option, reason = "nothing delivered yet, no leader, or a leader")]
    last: Option<Option<Leader>>,
}

impl Observer {
    async fn next(&mut self) -> Result<Option<Leader>> {
        loop {
            let error = match self.receive().await {
                Ok(leader) if self.last.as_ref() == Some(&leader) => continue,
                Ok(leader) => {
                    self.last = Some(leader.clone());
                    return Ok(leader);
                }
                Err(error) => error,
            };
            let pause = self.stream.failed(&self.client.state().endpoints, &error);
            if matches!(error, Error::Compacted { .. }) {
                // The cluster was emptied or restored, and its revisions are lower.
                self.seen = 0;
            } else if !error.is_temporary() {
                return Err(error.with_outcome(Happened::No, None));
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn receive(&mut self) -> Result<Option<Leader>> {
        let endpoints = &self.client.state().endpoints;
        if !self.stream.is_open() {
            let request = v1::ObserveRequest { name: self.name.clone(), min_revision: self.seen };
            let observe = |endpoint: Arc<Endpoint>| async move { endpoint.election().observe(request).await };
            self.stream.open(endpoints, OPEN_WITHIN, observe).await?;
        }
        let answer = self.stream.next().await?;
        self.stream.succeeded(endpoints);
        if !self.stream.continues(answer.header.as_ref()) {
            self.seen = 0;
        }
        self.seen = self.seen.max(answer.header.map_or(0, |header| header.revision));
        Ok(answer.leader.map(Leader::from))
    }
}
