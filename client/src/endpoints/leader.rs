//! Moves a busy client to the leader, which saves each call two messages between members.
//!
//! Invariants:
//! - Open streams stay where they are.
//! - No call waits for the search, and a failure of the search moves nothing.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_proto::v1;
use tokio::time::{Instant, timeout};

use super::{Endpoint, Endpoints};
use crate::client::ClientState;
use crate::member_stream::OPEN_WITHIN;
use crate::tasks::{self, Task, TaskGuard};

/// A client is busy with this many calls in one period. Others stay spread over the members.
const BUSY_CALLS: u64 = 100;
const BUSY_PERIOD: Duration = Duration::from_secs(10);
/// The client does not move to an endpoint that has failed this recently. Its status may pass where calls do not.
const DISTRUST: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(super) struct LeaderSearch {
    calls: u64,
    period_end: Option<Instant>,
    task: Option<TaskGuard>,
}

impl ClientState {
    /// Notes a call that has needed the leader.
    pub(crate) fn count_call(self: &Arc<Self>) {
        if !self.config.seeks_leader || self.endpoints.is_single() {
            return;
        }
        let (mut search, now) = (self.endpoints.search.lock(), Instant::now());
        if search.period_end.is_none_or(|end| now > end) {
            (search.calls, search.period_end) = (0, Some(now + BUSY_PERIOD));
        }
        search.calls += 1;
        if search.calls == BUSY_CALLS {
            let seeking = seek(Arc::downgrade(self), self.endpoints.pick(), self.endpoints.all.len());
            search.task = Some(tasks::spawn_until_closed(self, Task::LeaderSearch, seeking));
        }
    }
}

async fn seek(client: Weak<ClientState>, home: Arc<Endpoint>, endpoints: usize) {
    let Some((member, leader)) = member_and_leader(&home).await else { return };
    if leader == 0 || leader == member {
        return;
    }
    for at in 0..endpoints {
        let Some(candidate) = client.upgrade().and_then(|it| it.endpoints.candidate(&home, at)) else { continue };
        let is_leader = member_and_leader(&candidate).await.is_some_and(|(member, _)| member == leader);
        client.upgrade().inspect(|client| client.endpoints.settle(&home, &candidate, is_leader));
    }
}

async fn member_and_leader(endpoint: &Endpoint) -> Option<(u64, u64)> {
    let status = timeout(OPEN_WITHIN, endpoint.status(tonic::Request::new(v1::StatusRequest {}))).await.ok()?.ok()?;
    Some((status.header?.member_id, status.leader_id))
}

impl Endpoints {
    /// `None` if the client has left `home`, or must not move to this endpoint.
    fn candidate(&self, home: &Arc<Endpoint>, at: usize) -> Option<Arc<Endpoint>> {
        let choice = self.choice.lock();
        let is_trusted = choice.health[at].rest_until.is_none_or(|until| until + DISTRUST < Instant::now());
        let is_home = self.index(home) == Some(choice.current);
        (is_home && is_trusted && at != choice.current).then(|| self.all[at].lock().clone())
    }

    /// Keeps one of the two connections, unless a failure has moved the client meanwhile.
    fn settle(&self, home: &Arc<Endpoint>, candidate: &Arc<Endpoint>, is_leader: bool) {
        let mut choice = self.choice.lock();
        let Some(at) = self.index(candidate).filter(|_| self.index(home) == Some(choice.current)) else { return };
        if is_leader {
            self.replace(std::mem::replace(&mut choice.current, at), home);
        } else {
            self.replace(at, candidate);
        }
    }
}
