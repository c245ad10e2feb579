//! One member, as every door uses it. A door is one API for clients: it translates, and does nothing else.
//!
//! A door opens a [`Port`], and registers each [`Method`]. For each request it asks the [`Connection`] for a [`Call`].
//! Only a `Call` reads or writes, so rights, limits, the audit log and metrics need no code in the door. The [`Member`]
//! itself only tells its [`MemberStatus`]. The program that runs the member keeps the [`MemberOwner`].
//!
//! This crate may use `quorate-consensus`, `quorate-services` and the crates below. It passes neither openraft nor
//! `RocksDB` on. It has the rules that need the store, also those of one API, such as Consul's sessions in [`holds`].
#![deny(clippy::disallowed_macros)]

pub mod access;
mod call;
pub mod holds;
pub mod in_use;
pub mod leader;
mod leading;
mod load;
pub mod locks;
mod member;
pub mod port;
mod readers;
pub mod schema;
pub mod watch;

pub use access::meter::OpenWatches;
pub use access::method::{KnownMethod, Login, Method};
pub use call::Call;
pub use call::answer::AnswerRoom;
pub use call::changes::ChangeWait;
pub use call::cipher::Cipher;
pub use call::compact::HistoryGuard;
pub use call::connection::{Connection, RefusedCall};
pub use call::needs::{Needs, SenderRights};
pub use call::nodes::NodeWatches;
pub use call::operator::{Operator, Reloaded, SnapshotError};
pub use call::read::{Freshness, ReadSteps, StoreView, Weight};
pub use call::reader::ReaderStream;
pub use call::rules::RuleSet;
pub use call::run::{RunResult, write_around_reads};
pub use call::scan::scan;
pub use call::trusted::{TrustToken, TrustedCall};
pub use call::watches::Watches;
pub use call::write::{UNEXPECTED, Written, new_lease_id, unexpected};
pub use leading::while_leading;
pub use member::backups::bucket::{Bucket, StoredBackup};
pub use member::backups::directory::{newer_backup_beside, newer_backup_in};
pub use member::contact::{Outages, watch_contact};
pub use member::owner::{MemberOwner, MemberParts};
pub use member::status::{Alarm, MemberStatus};
pub use member::{Identity, Member, MemberExtension};
pub use port::socket::MeteredSocket;
pub use port::{Accepted, Door, Port, PortHandle, PortRules, PortThreads};
pub use quorate_consensus::MemberRecord;
pub use quorate_consensus::archive::EtcdEnding;
pub use quorate_consensus::cluster::admission::was_announced_for;
pub use quorate_consensus::cluster::shared_settings::SharedDoor;
pub use watch::nodes::{NodeChange, NodeNotice, NodeWatchEnd};
pub use watch::position::Position;
