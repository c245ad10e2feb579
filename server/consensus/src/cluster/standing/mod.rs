//! May this directory serve? `verdict.rs` decides that. This file collects the evidence, and acts on the verdict.
//!
//! Two clusters in one place would grant the same locks, and the clients of most APIs cannot tell them apart.
//!
//! Invariants:
//! - A member that returns greets all others before it serves, because the old voters may all come back with their data.
//! - A replaced member does not start again with its data, unless it is forced itself.
//! - It passes the proof on to its own cluster, whose other members may have a quorum, and no contact with the successor.
//!   It commits nothing while it waits for their answers.
//! - A directory that another process uses is never marked.

mod lineage;
mod restored;
#[cfg(all(test, debug_assertions))]
mod search_tests;
mod strangers;
mod verdict;

use std::time::Duration;

use futures::future::join_all;
use quorate_base::net::addresses::is_same;
use quorate_base::runtime::tasks::Task;
use quorate_proto::ClusterId;
use quorate_proto::peer::{self, HelloRequest};
use tokio::time::sleep;

use crate::cluster::bootstrap::{Bootstrap, BootstrapError};
use crate::data_dir::{DataDir, DataDirError, Mark, Survey, is_recovered};
use crate::peers::links::{ANSWER_MAX, DISTANT_ANSWER_MAX};
use crate::types::RaftMetrics;
pub use lineage::{Lineage, replaced_by_recovery};
pub use restored::{FirstStart, SecondStart};
use strangers::{Strangers, tell};
pub use verdict::Beginning;
use verdict::{Encounter, Evidence, KnownAs, Moment, Ruling, Sibling, StartRefusal, judge};

/// Pause between two rounds of greetings to `--cluster`.
const PAUSE: Duration = Duration::from_secs(1);

/// Judges a directory before its databases are opened.
pub(crate) fn check_marks(dir: &DataDir) -> Result<(), DataDirError> {
    let marks = Mark::BARRING.into_iter().filter(|mark| dir.has(*mark)).collect();
    match judge(&Evidence { marks, ..Evidence::default() }) {
        Ruling::Refuse(refusal) => Err(error_of(refusal, dir)),
        _ => Ok(()),
    }
}

impl Bootstrap {
    /// Judges a member that starts with data.
    pub(crate) async fn check_return(&self) -> Result<(), BootstrapError> {
        // Raft reports the members of its log only once it runs. An error means that it has ended.
        let has_log = self.consensus.last_log_id().is_some();
        let is_known = |now: &RaftMetrics| !has_log || now.membership_config.nodes().next().is_some();
        self.consensus.raft().metrics().wait_for(is_known).await.map(drop).map_err(|_| BootstrapError::Stopped)?;
        let mut others = self.consensus.status().members;
        let observes = others.iter().any(|member| member.observer && member.id == self.local().id);
        others.retain(|member| member.id != self.local().id);
        let members = join_all(others.iter().map(|other| {
            let patience = if observes || other.observer { DISTANT_ANSWER_MAX } else { self.voter_patience() };
            self.greet(KnownAs::Member, &other.name, &other.peer_address, patience)
        }));
        let (members, listed) = tokio::join!(members, self.greet_listed());
        let (greetings, siblings) = ([members, listed, self.consensus.strangers()].concat(), self.siblings(false));
        Ok(self.obey(judge(&Evidence { moment: Moment::Start, siblings, greetings, ..self.own_evidence() })).await?)
    }

    /// Judges the running member whenever it meets another cluster. Works until the member ends.
    pub(crate) async fn watch_strangers(self) -> Result<(), DataDirError> {
        let mut met = self.consensus.raft().extension::<Strangers>().0.subscribe();
        loop {
            let verdict = judge(&Evidence { greetings: self.consensus.strangers(), ..self.own_evidence() });
            if let Ruling::End(successor) = verdict {
                // The member's stop must not cancel the proof for the others.
                let (tasks, runtime) = (self.consensus.parts.tasks.clone(), self.consensus.parts.runtime.clone());
                tasks.spawn(Task::Strangers, &runtime, self.end_running(successor));
                return Ok(());
            }
            self.obey(verdict).await?;
            if met.changed().await.is_err() {
                return Ok(());
            }
        }
    }

    /// Greets `--cluster` until a member of this cluster answers. The member list may lack these addresses, as when two
    /// survivors were forced at the same time.
    pub(crate) async fn seek_listed(self) -> Result<(), DataDirError> {
        loop {
            for greeting in self.greet_listed().await {
                match greeting.answer() {
                    Some(answer) if answer.cluster_id == self.cluster() => {
                        if answer.asker_removed {
                            self.local().set_removed();
                        }
                        return Ok(());
                    }
                    Some(answer) => self.consensus.note_answer(&self.links, &greeting.address, answer).await,
                    None => {}
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Calls the old members after a recovery at a new address, because they cannot know that address. Their addresses may be
    /// used again, so only a replaced cluster is told. Works until the member ends.
    pub(crate) async fn seek_replaced(self, old_members: Vec<(String, String)>) -> Result<(), DataDirError> {
        let Some(own) = self.consensus.lineage(self.cluster()) else { return Ok(()) };
        loop {
            let greet = |(name, address): &(String, String)| {
                let (name, address, this) = (name.clone(), address.clone(), &self);
                async move { this.greet(KnownAs::Member, &name, &address, DISTANT_ANSWER_MAX).await }
            };
            let greetings: Vec<_> = old_members.iter().map(greet).collect();
            for greeting in join_all(greetings).await {
                if let Some(answer) = greeting.answer().filter(|answer| own.replaces(&Lineage::of_answer(answer))) {
                    self.consensus.note_answer(&self.links, &greeting.address, answer).await;
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Marks the directories beside this one that its cluster has replaced, so that a rollback of the settings cannot bring
    /// them back. The proof arrives with the member's data.
    pub fn mark_predecessors(&self) {
        let Some(own) = self.consensus.lineage(self.cluster()).filter(|own| !own.replaced.is_empty()) else { return };
        for Sibling { path, .. } in self.siblings(false).into_iter().filter(|sibling| own.replaces(&sibling.lineage)) {
            match Mark::Replaced.set_if_unused(&path) {
                Ok(()) => tracing::warn!(path = %path.display(), "this old directory is replaced, and keeps its data"),
                Err(error) => tracing::warn!(%error, "an old directory cannot be marked as replaced; move it away"),
            }
        }
    }

    /// Fails if the verdict stops the member.
    async fn obey(&self, verdict: Ruling) -> Result<(), DataDirError> {
        match verdict {
            Ruling::Refuse(refusal) => Err(error_of(refusal, &self.data_dir)),
            Ruling::End(successor) => {
                self.data_dir.set(Mark::Replaced)?;
                self.pass_on(successor).await;
                Err(error_of(StartRefusal::Marked(Mark::Replaced), &self.data_dir))
            }
            Ruling::Serve | Ruling::Begin(_) | Ruling::Follow | Ruling::Wait(_) | Ruling::Hold(_) => Ok(()),
        }
    }

    /// Ends Raft first, because a silent member delays the proof.
    async fn end_running(self, successor: u64) -> Result<(), DataDirError> {
        self.data_dir.set(Mark::Replaced)?;
        // Only the first reason is kept, and the end of Raft gives one too.
        self.consensus.parts.tasks.fail(error_of(StartRefusal::Marked(Mark::Replaced), &self.data_dir).to_string());
        drop(self.consensus.raft().shutdown().await);
        self.pass_on(successor).await;
        Ok(())
    }

    async fn pass_on(&self, successor: u64) {
        tracing::error!("the restored or forced cluster {successor:016x} has taken the place of this one");
        let proof = peer::Lineage { replaced: vec![self.cluster()], ..peer::Lineage::default() };
        let greeting = HelloRequest { cluster_id: successor, lineage: Some(proof), ..HelloRequest::default() };
        let members = self.consensus.status().members;
        let others = members.iter().filter(|member| member.id != self.local().id);
        join_all(others.map(|other| tell(&self.links, &other.peer_address, greeting.clone(), ANSWER_MAX))).await;
    }

    fn own_evidence(&self) -> Evidence {
        let (cluster, members) = (self.cluster(), self.consensus.status().members);
        Evidence {
            own: self.consensus.lineage(cluster).unwrap_or(Lineage { cluster, ..Lineage::default() }),
            name: self.local().name.clone(),
            members: members.iter().map(|member| member.id.get()).collect(),
            ..Evidence::default()
        }
    }

    /// A survey opens the databases, so replaced directories are read only on demand.
    fn siblings(&self, with_replaced: bool) -> Vec<Sibling> {
        let (own, addresses) = (self.cluster(), self.own_addresses());
        let mut found = Survey::beside(self.data_dir.path(), &self.local().name, |path, cluster| {
            let may_be_related = cluster != own && (is_recovered(cluster) || is_recovered(own));
            may_be_related && !Mark::Restored.is_in(path) && (with_replaced || !Mark::Replaced.is_in(path))
        });
        let is_own = |address: &str| addresses.iter().any(|own| is_same(own, address));
        found.retain(|(_, survey)| survey.own.as_ref().is_some_and(|node| is_own(&node.peer_address)));
        let siblings = found.into_iter().map(|(path, Survey { lineage, summary, .. })| {
            let (is_in_use, is_replaced) = (DataDir::is_in_use(&path), Mark::Replaced.is_in(&path));
            Sibling { path, lineage, revision: summary.revision, is_in_use, is_replaced }
        });
        siblings.collect()
    }

    async fn greet_listed(&self) -> Vec<Encounter> {
        let others = self.others(self.start.listed());
        join_all(others.map(|(name, address)| self.greet(KnownAs::Listed, name, address, self.voter_patience()))).await
    }

    async fn greet(&self, known_as: KnownAs, name: &str, address: &str, patience: Duration) -> Encounter {
        let reply = self.links.greet(address, patience).await;
        Encounter { known_as, name: name.to_owned(), address: address.to_owned(), reply }
    }

    /// Two round trips between voters fit into an election timeout, and a new connection takes up to four.
    fn voter_patience(&self) -> Duration {
        (2 * self.links.timing.election_min).max(ANSWER_MAX)
    }

    /// The others may know this member by the address that it announces, or by that in `--cluster`.
    fn own_addresses(&self) -> Vec<String> {
        let listed =
            self.start.listed().iter().filter(|(name, at)| *name == self.local().name && *at != self.peer_address);
        listed.map(|(_, address)| address).chain([&self.peer_address]).cloned().collect()
    }

    fn cluster(&self) -> u64 {
        self.local().cluster().map_or(0, ClusterId::get)
    }
}

fn error_of(refusal: StartRefusal, dir: &DataDir) -> DataDirError {
    let path = dir.path().to_owned();
    match refusal {
        StartRefusal::Marked(Mark::Forcing) => DataDirError::HalfForced { path },
        StartRefusal::Marked(Mark::Outdated) => DataDirError::Outdated { path },
        StartRefusal::Marked(_) => DataDirError::Replaced { path },
        StartRefusal::OtherCluster { found, asked } => DataDirError::OtherCluster { path, found, asked },
        StartRefusal::Restored(reason) => DataDirError::Restored { path, reason },
    }
}
