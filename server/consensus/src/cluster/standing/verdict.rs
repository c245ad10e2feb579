//! Decides whether a data directory may serve. [`judge`] is pure, and takes the first row that applies.
//!
//! | when | evidence | verdict |
//! |---|---|---|
//! | always | the mark `forcing`, `replaced` or `outdated` | refuse |
//! | restored | `--join` | refuse |
//! | restored | another process has this member's peer address, or its old directory | refuse |
//! | restored | another restored member of `--cluster` has begun | follow, or refuse if its snapshot differs |
//! | restored | it is no copy, has no address of an old member, and lacks `--replace` | refuse |
//! | restored | a cluster runs that lists this address, or that the restore may replace | wait; hold without `--cluster` |
//! | restored | a member of `--cluster` has another cluster or snapshot, or may go first | wait |
//! | restored | anything else | begin, at a revision of this moment |
//! | start, running | a greeting or a directory beside this one has proof of a replacement | end |
//! | start | each other member and each other name of `--cluster` answers for another cluster | refuse |
//! | start, running | anything else | serve |
//!
//! Invariants:
//! - Only proof ends a member. A quorum or newer writes never outweigh it.
//! - A sign stops only a member that does not serve yet, and leaves no mark.
//! - A restored member begins only after each listed name before its own has answered that it is empty. So of two
//!   restored members, the later one never begins, even if they cannot reach each other.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quorate_proto::peer::HelloResponse;
use quorate_proto::{ClusterId, Revision};
use quorate_state::flaw::Flaw;
use quorate_state::restore::Rise;

use super::lineage::{Lineage, replaced_by_recovery};
use crate::cluster::founding::Starting;
use crate::data_dir::{Mark, SnapshotSource, is_recovered};
use crate::peers::greeting::HelloReply;

#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    pub moment: Moment,
    pub marks: Vec<Mark>,
    pub own: Lineage,
    pub name: String,
    /// The ids in its member list.
    pub members: Vec<u64>,
    pub siblings: Vec<Sibling>,
    pub greetings: Vec<Encounter>,
}

#[derive(Debug, Clone, Default)]
pub(super) enum Moment {
    /// The first start after a restore.
    Restored(Restore),
    Start,
    #[default]
    Running,
}

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a separate observation")]
pub(super) struct Restore {
    pub source: SnapshotSource,
    /// The revision of the snapshot.
    pub revision: Option<i64>,
    pub joins: bool,
    /// The snapshot has a member with this name, whose peer address leads to this one.
    pub has_address_of_source: bool,
    /// The peer address that this member announces leads to it.
    pub has_announced_address: bool,
    /// The operator has said that the restore replaces its source.
    pub is_declared: bool,
    /// The time of the restore, and the present one, in ms since 1970.
    pub restored_ms: i64,
    pub now_ms: i64,
    /// The setting `revision-above`.
    pub floor: Revision,
    /// A running cluster that calls this peer address as that of its own member.
    pub called_by: Option<u64>,
    /// Such a call would have arrived by now.
    pub has_listened: bool,
}

/// A directory in the same folder that has served with this member's name and peer address.
#[derive(Debug, Clone, Default)]
pub(super) struct Sibling {
    pub path: PathBuf,
    pub lineage: Lineage,
    pub revision: Revision,
    pub is_in_use: bool,
    pub is_replaced: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Encounter {
    pub known_as: KnownAs,
    pub name: String,
    pub address: String,
    pub reply: HelloReply,
}

/// Why this member knows an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KnownAs {
    Own,
    /// `--cluster` has it.
    Listed,
    /// The member list has it, or that of the restored snapshot.
    Member,
    /// The other side has called. Its address is unknown.
    Caller,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Ruling {
    Serve,
    Begin(Beginning),
    /// The member sets its restored data aside, and starts again as an empty one.
    Follow,
    /// The member looks again soon. The text has the obstacles, and is empty while the member only listens.
    Wait(String),
    /// Only a new start looks again, so that a short outage of the running cluster does not count as the operator's choice.
    Hold(String),
    Refuse(StartRefusal),
    /// The cluster with this id has replaced the member's. The directory gets the mark `replaced`.
    End(u64),
}

/// How a restored cluster begins. Its revision ranks it among the other recoveries, so it must be that of this moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Beginning {
    pub replaced: BTreeSet<u64>,
    pub revision: Revision,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StartRefusal {
    Marked(Mark),
    /// The directory belongs to the cluster `found`, and the other members to `asked`.
    OtherCluster {
        found: ClusterId,
        asked: ClusterId,
    },
    /// Why the restored data must not begin, and what to do.
    Restored(String),
}

const FOR_A_REHEARSAL: &str =
    "a rehearsal needs a restore with --copy, and other addresses, also in peer-advertise and --cluster";

const AT_A_NEW_ADDRESS: &str = "no member of the snapshot has this name and peer address, so this start may be a \
    rehearsal or a move. Start it with the settings of an old member, or add --replace, after which the old cluster ends when \
    it meets this one. To look at the data, restore it with --copy into another directory";

pub(super) fn judge(evidence: &Evidence) -> Ruling {
    if let Some(mark) = Mark::BARRING.into_iter().find(|mark| evidence.marks.contains(mark)) {
        return Ruling::Refuse(StartRefusal::Marked(mark));
    }
    match (&evidence.moment, evidence.successor(), evidence.wrong_directory()) {
        (Moment::Restored(restore), ..) => evidence.judge_restored(restore),
        (_, Some(successor), _) => Ruling::End(successor),
        (Moment::Start, None, Some(refusal)) => Ruling::Refuse(refusal),
        _ => Ruling::Serve,
    }
}

impl Evidence {
    /// The clusters that a restored member replaces when it begins. An old directory beside it shows an address that the
    /// member has got after the snapshot, and the clusters that have served there.
    pub(super) fn replaced_by(&self, restore: &Restore) -> Option<BTreeSet<u64>> {
        let beside: BTreeSet<u64> = self.related_siblings().flat_map(|it| it.lineage.with_predecessors()).collect();
        let follows_sibling = restore.has_announced_address && !beside.is_disjoint(&restore.source.clusters);
        let is_at_old_address = restore.has_address_of_source || follows_sibling;
        let source = replaced_by_recovery(restore.source.clusters.clone(), is_at_old_address, restore.is_declared)?;
        Some(&source | &beside)
    }

    fn beginning(&self, restore: &Restore, replaced: BTreeSet<u64>) -> Beginning {
        let restored = self.own.first_revision;
        let floor = self.related_siblings().map(|sibling| sibling.revision).fold(restore.floor, Revision::max);
        let step = Rise::from_last_write(restored, restore.restored_ms, restore.now_ms, floor).revision_step;
        let step = if Flaw::RestoreKeepsItsRank.is_planted() { 1 } else { step };
        Beginning { replaced, revision: Revision(restored.get().saturating_add(step)) }
    }

    fn successor(&self) -> Option<u64> {
        let beside = self.siblings.iter().find(|sibling| !sibling.is_replaced && sibling.lineage.replaces(&self.own));
        let mut answers = self.greetings.iter().filter_map(Encounter::answer);
        let answer = answers.find(|answer| self.own.is_replaced_by(&self.members, answer));
        answer.map(|answer| answer.cluster_id).or(beside.map(|sibling| sibling.lineage.cluster))
    }

    fn wrong_directory(&self) -> Option<StartRefusal> {
        let stranger = |greeting: &Encounter| {
            let other = Lineage::of_answer(greeting.answer().filter(|answer| answer.name == greeting.name)?);
            ClusterId::new(other.cluster).filter(|_| other.cluster != self.own.cluster && !self.own.replaces(&other))
        };
        let is_surrounded = self.greetings.iter().all(|greeting| stranger(greeting).is_some());
        let asked = self.greeted(KnownAs::Listed).find_map(stranger).filter(|_| is_surrounded)?;
        Some(StartRefusal::OtherCluster { found: ClusterId::new(self.own.cluster)?, asked })
    }

    fn judge_restored(&self, restore: &Restore) -> Ruling {
        let refuse = |reason| Ruling::Refuse(StartRefusal::Restored(reason));
        if let Some(reason) = self.misplacement(restore) {
            return refuse(reason);
        }
        // Empty members that were started first may have founded a cluster. It must not replace the restored data.
        let mut listed = self.greeted(KnownAs::Listed).filter_map(Encounter::answer);
        if let Some(begun) =
            listed.find(|answer| answer.awaited.contains(&self.name) && is_recovered(answer.cluster_id))
        {
            let difference = other_snapshot(restore.revision, begun.restored_from);
            return difference
                .map_or(Ruling::Follow, |it| refuse(format!("{} has begun the cluster: {it}", begun.name)));
        }
        let Some(replaced) = self.replaced_by(restore) else { return refuse(AT_A_NEW_ADDRESS.to_owned()) };
        let running = self.running_cluster(restore, &replaced);
        if let (Some(running), None) = (&running, self.greeted(KnownAs::Listed).next()) {
            return Ruling::Hold(format!(
                "{running}. If the restore replaces that cluster, stop its members, and restart this one. To join it, move \
                 this directory aside, and use --join; {FOR_A_REHEARSAL}"
            ));
        }
        let obstacles = self.greetings.iter().filter_map(|greeting| {
            let obstacle = self.obstacle(greeting, restore.revision)?;
            Some(format!("{} at {}: {obstacle}", greeting.name, greeting.address))
        });
        let obstacles: Vec<_> = obstacles.chain(running).collect();
        if obstacles.is_empty() && restore.has_listened {
            return Ruling::Begin(self.beginning(restore, replaced));
        }
        Ruling::Wait(obstacles.join("; "))
    }

    /// Why the restored data can never begin with these settings.
    fn misplacement(&self, restore: &Restore) -> Option<String> {
        if restore.joins {
            let reason = "it would be a second cluster beside that of --join; to begin the restored cluster here, start this \
                member without --join; to join, move the directory aside";
            return Some(reason.to_owned());
        }
        let in_use = self.related_siblings().find(|sibling| sibling.is_in_use).map(|it| it.path.display().to_string());
        let answering = self.greeted(KnownAs::Own).find(|own| own.answer().is_some()).map(|own| own.address.clone());
        let place = in_use.or(answering)?;
        Some(format!(
            "the running member at {place} has the same peer address; to replace its cluster, stop that cluster first; \
             {FOR_A_REHEARSAL}"
        ))
    }

    fn running_cluster(&self, restore: &Restore, replaced: &BTreeSet<u64>) -> Option<String> {
        let calling = restore.called_by.map(|cluster| (cluster, "calls this peer address".to_owned()));
        let answering = self.greeted(KnownAs::Member).find_map(|greeting| {
            let other = Lineage::of_answer(greeting.answer()?);
            let would_end = !other.with_predecessors().is_disjoint(replaced);
            would_end.then(|| (other.cluster, format!("answers at {}", greeting.address)))
        });
        let Some((cluster, sign)) = calling.or(answering) else {
            return self.greeted(KnownAs::Member).find_map(|Encounter { name, address, reply, .. }| {
                let HelloReply::Unaskable(reason) = reply else { return None };
                Some(format!("the old member {name} at {address} runs, but cannot be asked ({reason}); check tls-dir"))
            });
        };
        Some(format!("a running member of cluster {cluster:016x} {sign}, and may have newer data"))
    }

    /// Why a reply keeps a restored member from beginning now.
    fn obstacle(&self, greeting: &Encounter, revision: Option<i64>) -> Option<String> {
        let if_it_goes_first = |reason: &str| {
            (greeting.name < self.name).then(|| {
                format!(
                    "{reason}; it goes first if it was restored too, so start it, or start this member without --cluster if \
                     it is the only restored one"
                )
            })
        };
        match (greeting.known_as, &greeting.reply) {
            (_, HelloReply::Starting(Starting::Opening)) => Some("it is starting".to_owned()),
            // With different snapshots, both members wait. If one ended instead, the other could begin with the older data.
            (KnownAs::Listed, HelloReply::Starting(Starting::Restored(other))) => {
                other_snapshot(revision, *other).or_else(|| if_it_goes_first("it is starting from a restored snapshot"))
            }
            (KnownAs::Listed, HelloReply::Silent(reason) | HelloReply::Unaskable(reason)) => if_it_goes_first(reason),
            (KnownAs::Listed, HelloReply::Answer(answer)) if answer.cluster_id != 0 => Some(format!(
                "it belongs to cluster {:016x}; if the restore replaces that, stop it and move its directory aside",
                answer.cluster_id
            )),
            _ => None,
        }
    }

    fn related_siblings(&self) -> impl Iterator<Item = &Sibling> {
        self.siblings.iter().filter(|sibling| sibling.lineage.origin == self.own.origin)
    }

    fn greeted(&self, known_as: KnownAs) -> impl Iterator<Item = &Encounter> {
        self.greetings.iter().filter(move |greeting| greeting.known_as == known_as)
    }
}

impl Encounter {
    pub(super) fn answer(&self) -> Option<&HelloResponse> {
        if let HelloReply::Answer(answer) = &self.reply { Some(answer) } else { None }
    }
}

/// Says so if two members were restored from different revisions.
fn other_snapshot(own: Option<i64>, other: Option<i64>) -> Option<String> {
    let (own, other) = own.zip(other).filter(|(own, other)| own != other)?;
    Some(format!(
        "it was restored from revision {other}, but this member from revision {own}; choose one, usually the higher. Stop \
         the members that have the other, move their directories aside, and start them again"
    ))
}

#[cfg(test)]
mod tests;
