//! Sessions that hold keys, as Consul's API has them. A session is a lease, and a held key outlives it.
//!
//! | file | content |
//! |---|---|
//! | `sessions.rs` | creates, renews, destroys and lists sessions |
//! | `creator.rs` | keeps other callers from ending a session, and from using its lease |
//! | `finish.rs` | releases or deletes the keys of ended sessions, and starts their lock delay |
//! | `job.rs` | the leader's job, which finds those keys |
//!
//! `quorate_services::holds` has the id of a session, and the values of the three records.
//!
//! Invariants:
//! - It uses only keys, transactions, leases and watches. The state machine knows only the rights on the records.
//! - The held record of a key has the lease of its holder. So a write that compares this record is fenced from the
//!   moment when the session ends.
//! - The flags record names the holder until the key is finished. Until then no other session can acquire the key, so
//!   none can slip in before the lock delay.
//!
//! Example: a session holds `/a`. Its lease expires, which deletes `quorate.held/a`. The leader sees that, and one
//! transaction removes the holder from `quorate.flags/a`, puts `/a` again, and puts an empty `quorate.held/a` with a
//! lease of 15 s. When that lease ends, the next session can acquire `/a`.

mod creator;
mod finish;
pub(crate) mod job;
mod sessions;

use bytes::Bytes;
use quorate_proto::Key;

pub(crate) use creator::may_use_sessions;
pub use quorate_services::holds::{
    FlagsRecord, KeyHolder, LEASED_FLAGS, SessionBehavior, SessionChecks, SessionCreator, SessionId, SessionRecord,
};
pub(crate) use sessions::WITHOUT_TTL_MS;
pub use sessions::{HoldingSessions, SessionListing, StoredSession, session, sessions_scope};

use crate::watch::Scope;

/// All keys that begin with the prefix of a kind of records.
fn bounds(prefix: &'static str) -> (Bytes, Bytes) {
    (prefix.into(), Key::prefix_end(prefix.as_bytes()).unwrap_or_default())
}

fn scope(prefix: &'static str) -> Scope {
    let (start, end) = bounds(prefix);
    Scope::Range { start, end: Some(end) }
}
