//! Histories of real clusters: clients of both APIs record their requests and responses during faults, and a report
//! shows the verdicts of the checkers. The program `quorate-chaos`, the fault tests and the soak test use it.
//!
//! | file | what |
//! |---|---|
//! | `load.rs` | all clients of a run, from the start to the end of its history |
//! | `world.rs`, `caller.rs` | what all clients share, and what each client has |
//! | `native.rs`, `etcd.rs` | clients of keys and leases: the crate `quorate`, and the crate `etcd-client` |
//! | `watchers.rs`, `etcd_watchers.rs` | watches of both APIs |
//! | `holders.rs`, `readers.rs` | leases, directories |
//! | `lockers.rs`, `etcd_lockers.rs` | locks of both APIs, permits |
//! | `candidates.rs`, `election_watchers.rs` | elections: the candidates, and the clients that observe the leader |
//! | `guests.rs` | access control: clients whose right comes and goes |
//! | `leader_changes.rs` | changes of the cluster's own leader |
//! | `ending.rs` | reads the keys, changes and digests after all clients have ended |
//! | `recorder.rs` | one clock, one history, one list of faults |
//! | `forwarder.rs` | a link with a delay or with faults, for tests and the bench |
//! | `neighbour.rs` | another user, who causes load without restraint |
//! | `report.rs`, `chart.rs`, `figures.rs` | the report |
//!
//! Invariants:
//! - All moments of a run come from one monotonic clock, so the order of requests and responses is real.
//! - A run writes only below its own prefix. The history marks all other keys as unrecorded.

mod caller;
mod candidates;
mod chart;
mod convert;
mod election_watchers;
mod ending;
mod etcd;
mod etcd_lockers;
mod etcd_watchers;
mod figures;
mod forwarder;
mod guests;
mod holders;
mod leader_changes;
mod load;
mod lockers;
mod native;
mod neighbour;
mod readers;
mod recorder;
mod report;
pub mod rng;
mod watchers;
mod world;

pub use ending::FinishError;
pub use figures::{Figures, percentile};
pub use forwarder::{Delay, Forwarder, Route};
pub use load::{Load, RunResult};
pub use native::REPLAYED;
pub use neighbour::{Disturbance, Neighbour, Noise};
pub use recorder::{Fault, Recorder};
pub use report::{Report, ReportHeader};
pub use rng::Rng;
pub use world::Plan;
