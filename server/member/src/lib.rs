//! One member, as every door uses it. A door is one API for clients: it translates, and does nothing else.
//!
//! A door opens a [`Port`], and registers each [`Method`]. For each request it asks the [`Connection`] for a [`Call`].
//! Only a `Call` reads or writes, so rights, limits, the audit log and metrics need no code in the door. The [`Member`]
//! itself only tells its [`MemberStatus`]. The program that runs the member keeps the [`MemberOwner`].
//!
//! This crate may use `quorate-consensus`, `quorate-base` and `quorate-state`. It passes neither openraft nor
//! `RocksDB` on. It has the rules that need the store, also those of one API, such as Consul's sessions in [`holds`].
#![deny(clippy::disallowed_macros)]

pub mod access;
mod call;
pub mod discovery;
pub mod holds;
pub mod leader;
mod load;
pub mod locks;
mod member;
pub mod port;
pub mod watch;

pub use call::Call;
pub use call::answer::AnswerRoom;
pub use call::changes::ChangeWait;
pub use call::compact::HistoryGuard;
pub use call::connection::{Connection, RefusedCall};
pub use call::method::{KnownMethod, Login, Method};
pub use call::needs::{Needs, SenderRights};
pub use call::nodes::NodeWatches;
pub use call::operator::{Operator, SnapshotError};
pub use call::position::Position;
pub use call::read::{Freshness, StoreView, Weight};
pub use call::run::{RunResult, write_around_reads};
pub use call::scan::scan;
pub use call::watches::Watches;
pub use call::write::{UNEXPECTED, Written, new_lease_id, unexpected};
pub use member::backups::bucket::{Bucket, StoredBackup};
pub use member::backups::directory::{newer_backup_beside, newer_backup_in};
pub use member::contact::watch_contact;
pub use member::operations::Reloaded;
pub use member::owner::{MemberOwner, MemberParts};
pub use member::status::{Alarm, MemberStatus};
pub use member::{Identity, Member};
pub use port::socket::MeteredSocket;
pub use port::{Accepted, Door, Port, PortHandle, PortRules, PortThreads};
pub use quorate_consensus::MemberRecord;
pub use quorate_consensus::archive::EtcdEnding;
pub use quorate_consensus::cluster::admission::was_announced_for;
pub use quorate_consensus::cluster::shared_settings::SharedDoor;
pub use watch::nodes::{NodeChange, NodeNotice, NodeWatchEnd};
