//! Waits for states of members and for events of a watch.
//!
//! Invariants:
//! - Every wait has a deadline.
//! - No result depends on the polling interval.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt;
use quorate::{Client, Event, Status, WatchStream};
use tokio::time::{Instant, sleep, timeout};

use super::members::Members;
use super::narrator::Narrator;
use crate::commands::jobs::watch::line_of;
use crate::failure::Failure;

/// The time limit of each step of the demo. It is long, so that no claim fails only because the machine is slow.
pub const PATIENCE: Duration = Duration::from_mins(1);

const POLL_EVERY: Duration = Duration::from_millis(20);

/// Polls until there is a result.
pub async fn until<T>(what: &str, mut poll: impl AsyncFnMut() -> Result<Option<T>, Failure>) -> Result<T, Failure> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = poll().await? {
            return Ok(found);
        }
        if Instant::now() > deadline {
            return Err(Failure::Failed(format!("waited {} s without success for {what}", PATIENCE.as_secs())));
        }
        sleep(POLL_EVERY).await;
    }
}

/// The status of all members, or `None` if one does not answer.
pub async fn all_statuses(endpoints: &[String]) -> Option<Vec<Status>> {
    let client = Client::builder().endpoints(endpoints).deadline(Duration::from_secs(1)).build().ok()?;
    client.status_of_all().await.into_iter().map(|(_, status)| status.ok()).collect()
}

/// Waits until all members know the same leader, and returns its status.
pub async fn common_leader(members: &mut Members, endpoints: &[String]) -> Result<Status, Failure> {
    until("a leader that all members know", async || {
        members.check_alive()?;
        let Some(statuses) = all_statuses(endpoints).await else { return Ok(None) };
        let leader = statuses[0].leader;
        if leader.is_none() || statuses.iter().any(|status| status.leader != leader) {
            return Ok(None);
        }
        Ok(statuses.into_iter().find(|status| status.member.id == leader))
    })
    .await
}

/// A watch that prints its events.
pub struct PrintedWatch {
    changes: WatchStream,
    /// Events that have arrived, but were not returned yet.
    events: VecDeque<Event>,
    narrator: Narrator,
}

impl PrintedWatch {
    /// Watches changes from now on.
    pub async fn start(client: &Client, path: &str, narrator: Narrator) -> Result<Self, Failure> {
        let changes = client.watch(path).subtree().start().await?;
        Ok(Self { changes, events: VecDeque::new(), narrator })
    }

    pub async fn next(&mut self) -> Result<Event, Failure> {
        loop {
            if let Some(event) = self.events.pop_front() {
                self.narrator.watched(&line_of(&event, self.narrator.output()))?;
                return Ok(event);
            }
            match timeout(PATIENCE, self.changes.next()).await {
                Ok(Some(changes)) => self.events.extend(changes?.events),
                Ok(None) => return Err(Failure::Failed("the watch ended by itself".to_owned())),
                Err(_) => return Err(Failure::Failed("the watch missed an acknowledged change".to_owned())),
            }
        }
    }
}
