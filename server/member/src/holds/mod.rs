//! Sessions that hold keys, as Consul's API has them. A session is a lease, and a held key outlives it.
//!
//! | file | content |
//! |---|---|
//! | `records.rs` | the id of a session, and the values of the three records |
//! | `sessions.rs` | creates, renews, destroys and lists sessions |
//! | `creator.rs` | keeps other callers from ending a session, and from using its lease |
//! | `finish.rs` | releases or deletes the keys of ended sessions, and starts their lock delay |
//! | `job.rs` | the leader's job, which finds those keys |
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
mod records;
mod sessions;

use bytes::Bytes;
use quorate_proto::Key;

pub use creator::SessionCreator;
pub(crate) use creator::may_use_sessions;
pub use records::{FlagsRecord, KeyHolder, SessionBehavior, SessionChecks, SessionId, SessionRecord};
pub(crate) use sessions::WITHOUT_TTL_MS;
pub use sessions::{HoldingSessions, SessionListing, StoredSession, session, sessions_scope};

use crate::watch::Scope;

/// The flags that Consul's API shows for a key with a lease: `lease` in ASCII. An export of Consul keeps only values and
/// flags. Without this mark, its import would turn a contender or an ephemeral node into a lock that never ends.
pub const LEASED_FLAGS: u64 = 0x6c_6561_7365;

/// All keys that begin with the prefix of a kind of records.
fn bounds(prefix: &'static str) -> (Bytes, Bytes) {
    (prefix.into(), Key::prefix_end(prefix.as_bytes()).unwrap_or_default())
}

fn scope(prefix: &'static str) -> Scope {
    let (start, end) = bounds(prefix);
    Scope::Range { start, end: Some(end) }
}
