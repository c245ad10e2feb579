//! The applied state on disk: its database, its read cache, its snapshots, its free space, and the removal of old history.

pub mod disk_space;
pub(crate) mod merges;
pub(crate) mod purger;
pub mod read_cache;
pub(crate) mod reclaim;
mod rewrites;
pub mod rocks;
pub mod snapshot;
pub mod snapshotter;
pub mod state_dir;
mod verify;
