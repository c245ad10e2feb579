//! The first start from a restored snapshot. Each restore makes a cluster of one. Operators who know etcd restore on
//! every member, and start all with the same `--cluster`. Only one of those clusters may serve.
//!
//! The restored member whose name sorts first begins, and records the other listed names as awaited. Empty members claim
//! their names. The other restored members set their data aside, and do the same.
//!
//! Invariants:
//! - The restore does not know at which address it will serve. Nor does it know when. So this start decides
//!   which clusters it replaces, and at which revision it begins.
//! - Only a closed store can take a new revision. So the member stops, records its [`Beginning`], and starts again.
//!   The mark stays until then, so after a crash it decides anew.
//! - Until the member begins, it serves no client. To the other members it says that it is starting, so that they found
//!   no cluster without it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::config::{Config, Start};
use quorate_base::net::addresses::leads_here;
use quorate_proto::Revision;
use quorate_state::restore::Summary;
use tokio::time::{Instant, sleep};

use super::verdict::{Beginning, Encounter, Evidence, KnownAs, Moment, Restore, Ruling, judge};
use crate::Leadership;
use crate::cluster::bootstrap::{Bootstrap, BootstrapError};
use crate::cluster::membership::MembershipLock;
use crate::data_dir::{DataDirError, Mark};
use crate::types::Node;

/// Pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);

/// Members greet each other once a second, and a leader calls a silent member twice a second.
const LISTENING_MIN: Duration = Duration::from_secs(2);

/// The first start after a restore.
#[derive(Debug, Clone, Copy)]
pub struct FirstStart {
    peer_listen: SocketAddr,
    /// The operator has said that the restore replaces its source.
    is_declared: bool,
    floor: Revision,
    has_begun: bool,
}

impl FirstStart {
    /// `has_begun`: this process has recorded the [`Beginning`] already.
    pub fn new(config: &Config, peer_listen: SocketAddr, has_begun: bool) -> Self {
        let floor = config.revision_above.unwrap_or(Revision::ZERO);
        Self { peer_listen, is_declared: config.replaces, floor, has_begun }
    }
}

/// Why a restored member must stop, and start again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecondStart {
    /// It has set its data aside, and is empty then.
    Empty,
    /// This must be in its store by then.
    Begin(Beginning),
}

impl Bootstrap {
    /// Returns at once, unless this is the first start after a restore. Call it before [`Bootstrap::run`].
    pub async fn settle_restore(&self, start: FirstStart) -> Result<Option<SecondStart>, BootstrapError> {
        if !self.data_dir.has(Mark::Restored) {
            return Ok(None);
        }
        if !start.has_begun {
            return Ok(Some(self.wait_for_turn(start).await?));
        }
        self.secure_restored().await?;
        if let Start::Cluster(listed) = &self.start {
            self.await_listed(listed).await?;
        }
        Mark::Restored.clear(self.data_dir.path())?;
        Ok(None)
    }

    /// Waits until this member may begin, or until another restored member has begun.
    async fn wait_for_turn(&self, start: FirstStart) -> Result<SecondStart, DataDirError> {
        let (mut restore, addresses) = (self.restore_at(start)?, self.own_addresses());
        let mut evidence = Evidence { siblings: self.siblings(true), ..self.own_evidence() };
        // A copy has none, and leaves its source alone.
        let old_members = restore.source.members.clone();
        let (began, listening) = (Instant::now(), LISTENING_MIN.max(self.links.timing.election_max));
        let mut logged = String::new();
        loop {
            evidence.greetings = self.greet_as_restored(&addresses, &old_members).await;
            let call = self.local().foreign_call.lock().filter(|(at, _)| at.elapsed() < listening);
            (restore.called_by, restore.has_listened) =
                (call.map(|(_, cluster)| cluster), began.elapsed() >= listening);
            restore.now_ms = quorate_base::runtime::wall_clock::unix_ms();
            evidence.moment = Moment::Restored(restore.clone());
            match judge(&evidence) {
                Ruling::Begin(beginning) => return Ok(SecondStart::Begin(beginning)),
                Ruling::Follow => return self.data_dir.set_aside().map(|()| SecondStart::Empty),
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

    /// The evidence that does not change while the member waits.
    fn restore_at(&self, start: FirstStart) -> Result<Restore, DataDirError> {
        let is_here = |address: &str| leads_here(address, start.peer_listen, &self.peer_address);
        let (source, store) = (self.data_dir.snapshot_source()?, self.consensus.store());
        let summary = Summary::of(&*store, &[])
            .map_err(|error| DataDirError::Io { path: self.data_dir.state(), error: io::Error::other(error) })?;
        Ok(Restore {
            has_address_of_source: source.members.iter().any(|(name, at)| *name == self.local().name && is_here(at)),
            has_announced_address: is_here(&self.peer_address),
            source,
            revision: self.consensus.restore_note().map(|note| note.from.get()),
            joins: matches!(self.start, Start::Join(_)),
            is_declared: start.is_declared,
            restored_ms: summary.last_write_ms.unwrap_or(0),
            floor: start.floor,
            ..Restore::default()
        })
    }

    async fn greet_as_restored(&self, own: &[String], old_members: &[(String, String)]) -> Vec<Encounter> {
        // At a new address, this member may have a namesake among the old ones.
        let old = old_members.iter().filter(|(_, address)| !own.contains(address));
        let old = old.map(|(name, address)| (KnownAs::Member, name, address));
        let own = own.iter().map(|address| (KnownAs::Own, &self.local().name, address));
        let unlisted = own.chain(old).map(|(known_as, name, at)| self.greet(known_as, name, at, self.voter_patience()));
        let (listed, unlisted) = tokio::join!(self.greet_listed(), join_all(unlisted));
        [listed, unlisted].concat()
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
