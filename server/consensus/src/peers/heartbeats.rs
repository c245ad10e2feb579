//! Sends heartbeats to one follower without waiting for their answers.
//!
//! openraft sends one heartbeat at a time, so a read barrier would wait for the heartbeat before its own. Therefore a
//! task keeps the stream, and openraft's call only leaves its heartbeat there. The call returns the answer that has
//! arrived since the last call. If none has, openraft's own log, which is off by default, reports a failed heartbeat.
//!
//! openraft takes that answer for one to its newest heartbeat, so its lease lasts up to a round trip and an interval
//! too long. That lease only decides when a leader gives up. Reads rely on [`Contacts`](super::contact::Contacts).
//!
//! Invariants:
//! - Each answer reaches openraft once at most. So a follower that stops answering stops renewing the lease.
//! - A conflict reaches openraft only with a heartbeat for the same entry, because openraft takes it for a lost log.
//! - An observer gets one heartbeat in each interval at most, because its answer proves nothing for a read barrier.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use openraft::RaftNetworkV2;
use openraft::errors::RPCError;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Task, Tasks};
use tokio::runtime::Handle;

use crate::types::TypeConfig;

type Heartbeat = AppendEntriesRequest<TypeConfig>;
type HeartbeatAnswer = AppendResult<TypeConfig>;
type HeartbeatAnswers = BoxStream<'static, Result<HeartbeatAnswer, RPCError<TypeConfig>>>;

/// The task ends when this is dropped.
#[derive(Clone)]
pub struct Heartbeats {
    /// A newer heartbeat replaces one that was not sent yet.
    newest: latest::Sender<Option<Heartbeat>>,
    unread: Arc<Mutex<Option<HeartbeatAnswer>>>,
}

impl Heartbeats {
    /// `network` must send the requests of a stream without waiting for earlier answers. `is_observer` is asked for each
    /// heartbeat, because the follower may get a vote.
    pub fn start(
        network: impl RaftNetworkV2<TypeConfig>,
        interval: Duration,
        is_observer: impl Fn() -> bool + Clone + Send + 'static,
        tasks: &Tasks,
    ) -> Self {
        let (newest, wanted) = latest::channel(None);
        let unread = Arc::default();
        let task = keep_stream(network, wanted, Arc::clone(&unread), interval, is_observer);
        tasks.spawn_until_stopped(Task::Heartbeats, &Handle::current(), task);
        Self { newest, unread }
    }

    /// Stands in for `stream_append`, whose input is one heartbeat.
    pub async fn send(&self, mut input: impl Stream<Item = Heartbeat> + Unpin) -> HeartbeatAnswers {
        let heartbeat = input.next().await;
        let entry = heartbeat.as_ref().and_then(|heartbeat| heartbeat.prev_log_id);
        self.newest.send_replace(heartbeat);
        let fits = |answer: &HeartbeatAnswer| !matches!(answer, Err(AppendError::Conflict { log_id, .. }) if Some(*log_id) != entry);
        let answer = self.unread.lock().take().filter(fits);
        futures::stream::iter(answer.map(Ok)).boxed()
    }
}

async fn keep_stream(
    mut network: impl RaftNetworkV2<TypeConfig>,
    mut wanted: latest::Receiver<Option<Heartbeat>>,
    unread: Arc<Mutex<Option<HeartbeatAnswer>>>,
    interval: Duration,
    is_observer: impl Fn() -> bool + Clone + Send + 'static,
) -> Result<(), Infallible> {
    while wanted.changed().await.is_ok() {
        let first = wanted.borrow_and_update().clone();
        let is_observer = is_observer.clone();
        let later = futures::stream::unfold(wanted.clone().into_changes().boxed(), move |mut changes| {
            let pauses = is_observer();
            async move {
                if pauses {
                    tokio::time::sleep(interval).await;
                }
                Some((changes.next().await?, changes))
            }
        });
        let input = futures::stream::iter([first]).chain(later);
        let mut was_accepted = false;
        let opened =
            network.stream_append(input.filter_map(std::future::ready).boxed(), RPCOption::new(interval)).await;
        if let Ok(mut answers) = opened {
            while let Some(Ok(answer)) = answers.next().await {
                let is_accepted = answer.is_ok();
                *unread.lock() = Some(answer);
                if !is_accepted {
                    break;
                }
                was_accepted = true;
            }
        }
        // Otherwise each read barrier would try to connect to a member that is down.
        if !was_accepted {
            tokio::time::sleep(interval / 2).await;
        }
    }
    Ok(())
}
