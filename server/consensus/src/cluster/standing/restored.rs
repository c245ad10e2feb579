//! The first start from a restored snapshot. Each restore makes a cluster of one. Operators who know etcd restore on
//! every member, and start all with the same `--cluster`. Only one of those clusters may serve.
//!
//! The restored member whose name sorts first begins, and records the other listed names as awaited. Empty members claim
//! their names. The other restored members set their data aside, and do the same.
//!
//! Invariants:
//! - The restore does not know at which address it will serve. So this start records whose place the cluster takes.
//! - Until the member begins, it serves no client. To the other members it says that it is starting, so that they found
//!   no cluster without it.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::config::Start;
use quorate_base::runtime::tasks::Work;
use quorate_state::restore::Succession;
use tokio::time::{Instant, sleep};

use super::place_of;
use super::verdict::{Encounter, Evidence, KnownAs, Moment, Restore, Ruling, judge};
use crate::Leadership;
use crate::cluster::bootstrap::{Bootstrap, BootstrapError};
use crate::cluster::membership::MembershipLock;
use crate::data_dir::{DataDirError, Mark};
use crate::types::Node;

/// Pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);

/// Members greet each other once a second, and a leader calls a silent member twice a second.
const LISTENING_MIN: Duration = Duration::from_secs(2);

/// The fate of the data of this member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data {
    Kept,
    /// The member must stop, and start again as an empty one.
    SetAside,
}

impl Bootstrap {
    /// Returns at once, unless this is the first start after a restore. Call it before [`Bootstrap::run`].
    pub async fn settle_restore(&self) -> Result<Data, BootstrapError> {
        if !self.data_dir.has(Mark::Restored) {
            return Ok(Data::Kept);
        }
        let Some(taken) = self.wait_for_turn().await? else {
            self.data_dir.set_aside()?;
            return Ok(Data::SetAside);
        };
        self.record_proof(taken).await?;
        self.secure_restored().await?;
        if let Start::Cluster(listed) = &self.start {
            self.await_listed(listed).await?;
        }
        Mark::Restored.clear(self.data_dir.path())?;
        Ok(Data::Kept)
    }

    /// Waits until this member may begin, and gives the clusters that it replaces. `None`: another restored member has begun.
    async fn wait_for_turn(&self) -> Result<Option<BTreeSet<u64>>, DataDirError> {
        let (source, revision) =
            (self.data_dir.snapshot_source()?, self.consensus.restore_note().map(|note| note.from.get()));
        let mut evidence = Evidence { siblings: self.siblings(true), ..self.own_evidence() };
        let (taken, joins) = (evidence.taken_places(&source), matches!(self.start, Start::Join(_)));
        // A restore that replaces no cluster leaves its source alone.
        let old_members = if taken.is_empty() { &[][..] } else { &source.members };
        let (began, listening) = (Instant::now(), LISTENING_MIN.max(self.links.timing.election_max));
        let mut logged = String::new();
        loop {
            evidence.greetings = self.greet_as_restored(&evidence.addresses, old_members).await;
            let call = self.local().foreign_call.lock().filter(|(at, _)| at.elapsed() < listening);
            let (called_by, has_listened) = (call.map(|(_, cluster)| cluster), began.elapsed() >= listening);
            evidence.moment =
                Moment::Restored(Restore { source: source.clone(), revision, joins, called_by, has_listened });
            match judge(&evidence) {
                Ruling::Serve => return Ok(Some(taken)),
                Ruling::Follow => return Ok(None),
                Ruling::Hold(reason) => {
                    tracing::error!("this member was restored, and does not serve: {reason}");
                    return std::future::pending().await;
                }
                Ruling::Wait(obstacles) if !obstacles.is_empty() && obstacles != logged => {
                    tracing::warn!(
                        obstacles,
                        "this member was restored, and waits so that no second cluster begins. It begins once the \
                         obstacles are gone, so stop it now if the restore was a mistake"
                    );
                    logged = obstacles;
                }
                verdict => self.obey(verdict).await?,
            }
            sleep(PAUSE).await;
        }
    }

    async fn greet_as_restored(&self, own: &[String], old_members: &[(String, String)]) -> Vec<Encounter> {
        let own = own.iter().map(|address| (KnownAs::Own, &self.local().name, address));
        let old = self.others(old_members).map(|(name, address)| (KnownAs::Member, name, address));
        let unlisted = own.chain(old).map(|(known_as, name, at)| self.greet(known_as, name, at, self.voter_patience()));
        let (listed, unlisted) = tokio::join!(self.greet_listed(), join_all(unlisted));
        [listed, unlisted].concat()
    }

    /// Puts the proof into the store, and into the snapshot that new members get. It is durable when this returns.
    async fn record_proof(&self, taken: BTreeSet<u64>) -> Result<(), DataDirError> {
        if taken.is_empty() {
            tracing::warn!("this restored cluster runs apart, and replaces no other one");
        } else {
            let clusters = taken.iter().map(|cluster| format!("{cluster:016x}")).collect::<Vec<_>>().join(",");
            tracing::warn!(clusters, "this restored cluster replaces others, whose members end when they meet it");
        }
        let succession = Succession { replaced: taken, place: place_of(&self.local().name, &self.peer_address) };
        let parts = self.consensus.parts.clone();
        let record = move || {
            succession.write(&*parts.applied.store.get()).map_err(io::Error::other)?;
            parts.snapshots.build(&parts.applied.store).map(drop)
        };
        let recorded = self.consensus.parts.tasks.blocking(Work::Snapshot, record).await.map_err(io::Error::other);
        recorded.flatten().map_err(|error| DataDirError::Io { path: self.data_dir.state(), error })
    }

    /// Records the addresses of this member, and the other listed names. A repetition after a crash does no harm.
    async fn await_listed(&self, listed: &[(String, String)]) -> Result<(), BootstrapError> {
        let mut leadership = self.consensus.leadership();
        let leads = leadership.wait_for(|now| matches!(now, Leadership::Leading { .. })).await.is_ok();
        let Some((known, others)) = self.known().await.filter(|_| leads) else { return Err(BootstrapError::Stopped) };
        // The restore may have recorded default addresses, at which the others would not find this member.
        self.record(self.own_node_or(&known)).await?;
        let is_new = |(name, _): &&(String, String)| others.iter().all(|other| other.name != *name);
        let awaited = self.others(listed).filter(is_new);
        let awaited: Vec<_> = awaited.map(|(name, address)| Node::awaited(name.clone(), address.clone())).collect();
        let lock = self.consensus.raft().extension::<MembershipLock>();
        let _locked = lock.0.lock().await;
        if awaited.is_empty() { Ok(()) } else { Ok(self.consensus.await_members(awaited).await?) }
    }
}
