//! Delivers changes to watches, as they happen or from any revision that is not compacted.
//!
//! The [`Hub`] keeps the recent revisions in a window, and an index of the live watches. A `WatchSession` has the watches
//! of one stream. Each of them is either live, which means that the hub wakes it, or reads `History`. Watches of
//! nodes have an index of their own, in `nodes/`.
//!
//! Invariants:
//! - A watch gets every matching change once, in the order of revisions, and never a part of a transaction.
//! - The memory for a slow reader is bounded. Its queue has positions in the window, not events. When the window has
//!   moved on, the watch reads history again. The large messages of all streams share a budget, in `room.rs`.
//!
//! Example: the window has revisions 40 to 90, and a watch resumes at 10. The first chunk of history covers 10 to 55,
//! where it reached its bound of bytes. Revision 56 is in the window, so the watch goes live there. If the window began
//! at 60, the watch would read another chunk from 56.

mod catch_up;
mod encoded;
mod hub;
mod index;
mod interest;
pub(crate) mod nodes;
mod notice;
mod old_copies;
pub(crate) mod position;
mod ranges;
mod room;
mod session;
pub mod wake_batcher;
mod watcher;
mod window;

pub(crate) use catch_up::ConsensusHistory;
pub use encoded::{Encoded, Wire};
pub use hub::Hub;
pub use interest::{Interest, Scope};
pub use notice::{MatchedRevision, OnContactLoss, WatchNotice, WatchOver, WatchSpec};
pub use room::{Need, RoomClaim, StreamRoom};
pub use session::WatchSession;
pub use window::Published;

#[cfg(test)]
pub use watcher::Mailbox;

#[cfg(test)]
pub mod tests;
