//! Reads all keys, every change, and the digests of the members after a run.
//!
//! Invariants:
//! - Everything is read after all clients have ended and all faults are healed.

use std::time::Duration;

use futures::StreamExt as _;
use quorate::{Client, Revision, Status};
use quorate_checkers::history::{ChangeLog, Digest, LeaseEvent, Octets, Snapshot, Span};
use tokio::time::Instant;

use crate::convert::{event, kv};
use crate::recorder::Recorder;
use crate::world::{World, below};

/// A healed cluster must agree within this time.
const AGREEMENT: Duration = Duration::from_mins(1);

/// Every lease of a run ends within this time after its last renewal.
const LEASES_END: Duration = Duration::from_secs(12);

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Why a run could not be finished.
#[derive(Debug, thiserror::Error)]
pub enum FinishError {
    #[error("the cluster does not answer although all faults are healed: {0}")]
    NoAnswer(#[from] quorate::Error),
    #[error("a minute after all faults were healed the members are not at one index: {0}")]
    Disagree(String),
    #[error(
        "a minute after all faults were healed {0} clients have not ended: a watch misses changes, or a call hangs"
    )]
    Hang(usize),
    #[error("the changes of this run cannot be read any more because they were compacted: {0}")]
    Compacted(String),
}

/// Waits until no key of the run has a lease. Otherwise a lease could end, and delete keys, while they are read. The
/// checkers judge the leases that are left when the time is over.
pub(crate) async fn leases_end(world: &World, client: &Client) -> Result<(), FinishError> {
    let (start, end) = below(&world.plan.prefix);
    let until = Instant::now() + LEASES_END;
    loop {
        let invoked = world.recorder.moment();
        let left = client.range(start.clone(), end.clone()).await?;
        let leases: Vec<_> = left.kvs.iter().filter_map(|kv| kv.lease).collect();
        if leases.is_empty() || Instant::now() > until {
            for lease in leases {
                world.recorder.lease(lease.get(), invoked, LeaseEvent::Seen);
            }
            return Ok(());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Waits until all members are at one index, and records their digests.
pub(crate) async fn agree(recorder: &Recorder, client: &Client) -> Result<(), FinishError> {
    let until = Instant::now() + AGREEMENT;
    loop {
        let members = client.status_of_all().await;
        let statuses: Vec<&Status> = members.iter().filter_map(|(_, status)| status.as_ref().ok()).collect();
        let same = statuses.windows(2).all(|pair| pair[0].digest_index == pair[1].digest_index);
        if same && statuses.len() == members.len() {
            // A user without the right `cluster` gets no digests.
            let digests = statuses.iter().filter(|status| status.digest_index != 0).map(|status| Digest {
                member: status.member.name.clone(),
                index: status.digest_index,
                digest: status.digest,
                healed: true,
            });
            recorder.with(|history| history.digests.extend(digests));
            return Ok(());
        }
        if Instant::now() > until {
            let indexes = members.iter().map(|(endpoint, status)| match status {
                Ok(status) => format!("{endpoint} at {}", status.digest_index),
                Err(error) => format!("{endpoint}: {error}"),
            });
            return Err(FinishError::Disagree(indexes.collect::<Vec<_>>().join(", ")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// All keys of the run.
pub(crate) async fn snapshot(world: &World, client: &Client) -> Result<Snapshot, FinishError> {
    let (start, end) = below(&world.plan.prefix);
    let found = client.range(start, end).await?;
    Ok(Snapshot { revision: found.header.revision.get(), keys: found.kvs.iter().map(kv).collect() })
}

/// Every change of the store from one revision to another.
pub(crate) async fn log(client: &Client, from: i64, to: i64) -> Result<ChangeLog, FinishError> {
    let mut changes = Vec::new();
    let all = client.watch("\0").range_to("").from(Revision(from)).progress(Duration::from_millis(100));
    let mut stream = all.start().await?;
    let mut read = from - 1;
    while read < to {
        let Ok(Some(item)) = tokio::time::timeout(AGREEMENT, stream.next()).await else {
            return Err(FinishError::Compacted(format!("after revision {}", stream.next_revision())));
        };
        let item = item.map_err(|error| match error {
            quorate::Error::Compacted { .. } => FinishError::Compacted(error.to_string()),
            error => FinishError::NoAnswer(error),
        })?;
        let events = item.events.iter().filter(|event| event.kv.mod_revision.get() <= to);
        changes.extend(events.map(|one| event(one).change));
        read = item.revision.get();
    }
    Ok(ChangeLog { from, to, changes })
}

/// Keys outside of the run, those of locks and elections, which the members write, and those of guests.
pub(crate) fn unrecorded(world: &World) -> Vec<Span> {
    let (start, end) = below(&world.plan.prefix);
    vec![
        Span::Range(Octets::EMPTY, Some(start.into())),
        Span::Range(end.into(), None),
        Span::Subtree(world.path(World::LOCKS).into()),
        Span::Subtree(world.path(World::ELECTIONS).into()),
        Span::Subtree(world.path(World::GUESTS).into()),
    ]
}
