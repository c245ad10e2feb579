//! Locks and elections, built from keys, transactions, leases and watches only. The state machine knows nothing of
//! them.
//!
//! Each call that wants a lock has a contender key below the lock's name. The contenders form a queue, and the first of
//! them hold. An election is a lock whose holder is the leader. Begin with `acquire.rs`.
//!
//! Invariants:
//! - The keys below the name alone decide which contenders hold, by the rule in `queue.rs`. So a client that knows the
//!   rule takes part through any API.
//! - A hold is reported only after its key was written, or was seen behind a quorum round that began after the call.
//! - A waiting call gets one message when its contender holds, not one for each release.

mod acquire;
mod contender;
mod error;
mod fence;
mod follower;
mod handle;
mod leaders;
mod list;
mod overlap;
mod pending;
mod queue;
mod queues;
mod recent_holds;
mod reenter;
mod release;
mod spelling;
mod wait;

pub use acquire::{AcquireSpec, Held, acquire};
pub use contender::{LockDocument, LockMode, Name, QueueKind};
pub use error::LockError;
pub use handle::LockHandle;
pub use leaders::{Observed, Observer, created_at, proclaim};
pub use queues::{Cost, FollowedQueues};
pub use release::{ReleaseTarget, downgrade, force_release, release};
pub use wait::LockWait;
