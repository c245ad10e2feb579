//! Tries each order of an operator's steps at three machines. The real functions make each decision.
//!
//! A member starts without contact to other clusters, so no greeting can stop a slip. Only the step `Meet` brings two
//! clusters together. Each recovery takes a millisecond, and all clocks are right.
//!
//! Invariants:
//! - A cluster begins above each token of its origin, and ends only for a cluster with higher tokens.
//! - Two clusters of one origin that have met never both grant locks. A declared copy has another origin.
//! - A cluster ends only if an operator has replaced it: at an old address, or with `--replace`.
//! - A run is left out once all three members are empty and found a cluster, because no evidence is left.

use std::collections::{BTreeSet, HashSet};
use std::time::Instant;

use quorate_proto::Revision;
use quorate_proto::peer::HelloResponse;
use quorate_state::flaw::Flaw;
use quorate_state::restore::Rise;

use super::lineage::{Lineage, replaced_by_recovery};
use super::verdict::{Encounter, Evidence, KnownAs, Moment, Restore, Ruling, Sibling, judge};
use crate::cluster::founding::Turnout;
use crate::data_dir::SnapshotSource;
use crate::peers::greeting::HelloReply;

/// The founded cluster, and three recoveries.
const CLUSTERS: usize = 4;
const BACKUPS: usize = 2;
const STEPS_DEFAULT: usize = 6;
const FOUNDED_MS: i64 = 1_800_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Ports {
    Usual,
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Word {
    None,
    Replace,
    Copy,
}

/// The first number is a machine.
#[derive(Debug, Clone, Copy)]
enum Step {
    Stop(usize),
    StopAll,
    LoseDisk(usize),
    Backup(usize),
    Restore(usize, usize, Word),
    Force(usize, Ports, Word),
    Start(usize, Ports, Word),
    /// The directory that a restore has moved aside returns.
    RollBack(usize),
    Meet(usize, usize),
}

/// Sets of clusters are bit masks, and a cluster is its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Cluster {
    origin: u8,
    replaced: u8,
    first_revision: i64,
    began_ms: i64,
    /// The backup of a restored cluster that has not begun.
    awaits_start: Option<u8>,
    has_granted: bool,
    /// An operator has meant it to replace its source.
    is_meant: bool,
    met: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Directory {
    cluster: u8,
    is_marked_replaced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
struct Machine {
    directory: Option<Directory>,
    aside: Option<Directory>,
    runs_at: Option<Ports>,
    /// Its address in the member list of each cluster, and of each backup.
    in_cluster: [Option<Ports>; CLUSTERS],
    in_backup: [Option<Ports>; BACKUPS],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    machines: [Machine; 3],
    clusters: [Cluster; CLUSTERS],
    cluster_count: u8,
    /// The cluster of each backup.
    backups: [Option<u8>; BACKUPS],
    now_ms: i64,
    founds_with_majority: bool,
}

/// Why a run does not go on.
#[derive(Debug, PartialEq, Eq)]
enum RunEnd {
    /// The step is refused, or has no effect.
    Refused,
    NoEvidence,
    Violation(&'static str),
}

const TOKEN_FALLS: &str = "a fencing token falls";
const BOTH_GRANT: &str = "two clusters that have met grant locks";
const SOUND_CLUSTER_ENDS: &str = "a cluster ends that nobody has replaced";

fn ids(mask: u8) -> BTreeSet<u64> {
    (0..8).filter(|index| mask >> index & 1 == 1).map(|index| index + 1).collect()
}

fn mask(ids: &BTreeSet<u64>) -> u8 {
    ids.iter().map(|id| 1 << (id - 1)).sum()
}

fn require(holds: bool, otherwise: RunEnd) -> Result<(), RunEnd> {
    if holds { Ok(()) } else { Err(otherwise) }
}

fn all_steps() -> Vec<Step> {
    let mut steps = vec![Step::StopAll];
    for at in 0..3 {
        steps.extend([Step::Stop(at), Step::LoseDisk(at), Step::Backup(at), Step::RollBack(at)]);
        steps.extend((0..3).filter(|other| *other != at).map(|other| Step::Meet(at, other)));
        steps.extend((0..BACKUPS).flat_map(|backup| [Word::None, Word::Copy].map(|it| Step::Restore(at, backup, it))));
        for ports in [Ports::Usual, Ports::Other] {
            steps.extend([Word::None, Word::Replace].map(|word| Step::Start(at, ports, word)));
            steps.extend([Word::None, Word::Replace, Word::Copy].map(|word| Step::Force(at, ports, word)));
        }
    }
    steps
}

impl World {
    /// Three members serve, and have one backup.
    fn new(founds_with_majority: bool) -> Self {
        let directory = Some(Directory { cluster: 0, is_marked_replaced: false });
        let mut machine = Machine { directory, runs_at: Some(Ports::Usual), ..Machine::default() };
        (machine.in_cluster[0], machine.in_backup[0]) = (machine.runs_at, machine.runs_at);
        let mut clusters = [Cluster::default(); CLUSTERS];
        clusters[0] = Cluster { began_ms: FOUNDED_MS, has_granted: true, ..Cluster::default() };
        let (machines, backups) = ([machine; 3], [Some(0), None]);
        Self { machines, clusters, cluster_count: 1, backups, now_ms: FOUNDED_MS, founds_with_majority }
    }

    fn after(mut self, step: Step) -> Result<Self, RunEnd> {
        match step {
            Step::Stop(at) => self.machines[at].runs_at = None,
            Step::StopAll => self.machines.iter_mut().for_each(|machine| machine.runs_at = None),
            Step::LoseDisk(at) => {
                self.machines[at] = Machine { directory: None, aside: None, runs_at: None, ..self.machines[at] };
            }
            Step::Backup(at) => self.back_up(at)?,
            Step::Restore(at, backup, word) => self.restore(at, backup, word)?,
            Step::Force(at, ports, word) => self.force(at, ports, word)?,
            Step::Start(at, ports, word) => self.start(at, ports, word)?,
            Step::RollBack(at) => {
                let machine = &mut self.machines[at];
                require(machine.runs_at.is_none() && machine.aside.is_some(), RunEnd::Refused)?;
                std::mem::swap(&mut machine.directory, &mut machine.aside);
            }
            Step::Meet(at, other) => self.meet(at, other)?,
        }
        self.grant_locks().map(|()| self)
    }

    fn back_up(&mut self, at: usize) -> Result<(), RunEnd> {
        let cluster = self.running_at(at).filter(|_| self.backups[1].is_none()).ok_or(RunEnd::Refused)?;
        self.backups[1] = Some(cluster);
        self.machines.iter_mut().for_each(|machine| machine.in_backup[1] = machine.in_cluster[usize::from(cluster)]);
        Ok(())
    }

    fn restore(&mut self, at: usize, backup: usize, word: Word) -> Result<(), RunEnd> {
        let source = self.backups[backup].filter(|_| self.machines[at].runs_at.is_none()).ok_or(RunEnd::Refused)?;
        let old = self.machines[at].directory;
        self.machines[at].aside = old.or(self.machines[at].aside);
        self.recover(at, source, word)?.awaits_start = u8::try_from(backup).ok();
        Ok(())
    }

    fn force(&mut self, at: usize, ports: Ports, word: Word) -> Result<(), RunEnd> {
        let machine = self.machines[at];
        let source = machine.directory.filter(|_| machine.runs_at.is_none()).ok_or(RunEnd::Refused)?.cluster;
        let mut clusters = self.lineage(source).with_predecessors();
        let mut recorded = machine.in_cluster[usize::from(source)];
        if let Some(backup) = self.cluster(source).awaits_start {
            clusters.extend(self.snapshot_source(source, backup));
            recorded = machine.in_backup[usize::from(backup)];
        }
        let clusters = if word == Word::Copy { BTreeSet::new() } else { clusters };
        let (is_at_old_address, is_declared) = (recorded == Some(ports), word == Word::Replace);
        let replaced = replaced_by_recovery(clusters, is_at_old_address, is_declared).ok_or(RunEnd::Refused)?;
        let new = self.recover(at, source, word)?;
        (new.replaced, new.is_meant) = (mask(&replaced), is_at_old_address || is_declared);
        self.serve(at, self.cluster_count - 1, ports)
    }

    /// Gives a machine a new cluster with the data of `source`.
    fn recover(&mut self, at: usize, source: u8, word: Word) -> Result<&mut Cluster, RunEnd> {
        let (index, old) = (self.cluster_count, self.cluster(source));
        require(usize::from(index) < CLUSTERS, RunEnd::Refused)?;
        (self.cluster_count, self.now_ms) = (index + 1, self.now_ms + 1);
        let revision = old.first_revision + 1;
        let step = Rise::from_last_write(Revision(revision), old.began_ms, self.now_ms, Revision::ZERO).revision_step;
        self.machines[at].directory = Some(Directory { cluster: index, is_marked_replaced: false });
        let origin = if word == Word::Copy { index } else { old.origin };
        let new = &mut self.clusters[usize::from(index)];
        *new = Cluster { origin, first_revision: revision + step, began_ms: self.now_ms, ..Cluster::default() };
        Ok(new)
    }

    fn start(&mut self, at: usize, ports: Ports, word: Word) -> Result<(), RunEnd> {
        require(self.machines[at].runs_at.is_none(), RunEnd::Refused)?;
        let Some(directory) = self.machines[at].directory else {
            require(ports == Ports::Usual, RunEnd::Refused)?;
            self.machines[at].runs_at = Some(ports);
            return self.found();
        };
        require(!directory.is_marked_replaced, RunEnd::Refused)?;
        if let Some(backup) = self.cluster(directory.cluster).awaits_start {
            self.begin_restored(at, directory.cluster, backup, ports, word)?;
        }
        self.serve(at, directory.cluster, ports)
    }

    /// The empty members that run reach each other. A member with data does not answer.
    fn found(&self) -> Result<(), RunEnd> {
        let empty = self.machines.iter().filter(|it| it.runs_at.is_some() && it.directory.is_none()).count();
        if !(Turnout { listed: 3, empty, is_any_starting: false }).allows_founding(self.founds_with_majority) {
            return Ok(());
        }
        let has_evidence = self.machines.iter().any(|machine| machine.directory.is_some());
        Err(if has_evidence { RunEnd::Violation(TOKEN_FALLS) } else { RunEnd::NoEvidence })
    }

    fn begin_restored(&mut self, at: usize, cluster: u8, backup: u8, ports: Ports, word: Word) -> Result<(), RunEnd> {
        self.now_ms += 1;
        let (old, siblings) = (self.cluster(cluster), self.siblings(at, ports));
        let restore = Restore {
            source: SnapshotSource { clusters: self.snapshot_source(cluster, backup), members: Vec::new() },
            has_address_of_source: self.machines[at].in_backup[usize::from(backup)] == Some(ports),
            has_announced_address: true,
            is_declared: word == Word::Replace,
            restored_ms: old.began_ms,
            now_ms: self.now_ms,
            has_listened: true,
            ..Restore::default()
        };
        let has_served_here = siblings.iter().any(|sibling| sibling.lineage.origin == u64::from(old.origin) + 1);
        let is_meant = restore.has_address_of_source || restore.is_declared || has_served_here;
        let evidence = Evidence { moment: Moment::Restored(restore), siblings, ..self.evidence(cluster) };
        let Ruling::Begin(beginning) = judge(&evidence) else { return Err(RunEnd::Refused) };
        let (replaced, first_revision) = (mask(&beginning.replaced), beginning.revision.get());
        self.clusters[usize::from(cluster)] =
            Cluster { replaced, first_revision, began_ms: self.now_ms, awaits_start: None, is_meant, ..old };
        Ok(())
    }

    /// The start of a member with data. It looks at the directory beside its own, and marks that if it has replaced it.
    fn serve(&mut self, at: usize, cluster: u8, ports: Ports) -> Result<(), RunEnd> {
        let siblings = self.siblings(at, ports);
        let replaces_sibling = siblings.iter().any(|sibling| self.lineage(cluster).replaces(&sibling.lineage));
        let machine = &mut self.machines[at];
        (machine.runs_at, machine.in_cluster[usize::from(cluster)]) = (Some(ports), Some(ports));
        if let Some(aside) = machine.aside.as_mut().filter(|_| replaces_sibling) {
            aside.is_marked_replaced = true;
        }
        self.obey(cluster, &Evidence { moment: Moment::Start, siblings, ..self.evidence(cluster) })
    }

    /// An empty member joins the other one. Members of two clusters greet each other.
    fn meet(&mut self, at: usize, other: usize) -> Result<(), RunEnd> {
        let theirs = self.running_at(other).ok_or(RunEnd::Refused)?;
        let Some(own) = self.running_at(at) else {
            require(self.machines[at].runs_at.is_some() && self.has_quorum(theirs), RunEnd::Refused)?;
            self.machines[at].directory = Some(Directory { cluster: theirs, is_marked_replaced: false });
            return self.serve(at, theirs, Ports::Usual);
        };
        require(own < theirs, RunEnd::Refused)?;
        self.clusters[usize::from(own)].met |= 1 << theirs;
        for (hearer, speaker) in [(own, theirs), (theirs, own)] {
            let (mut evidence, speaker) = (self.evidence(hearer), self.lineage(speaker));
            let lineage = speaker.told_to(evidence.own.cluster);
            let answer = HelloResponse { cluster_id: speaker.cluster, lineage, ..HelloResponse::default() };
            let (name, address, reply) = (String::new(), String::new(), HelloReply::Answer(Box::new(answer)));
            evidence.greetings.push(Encounter { known_as: KnownAs::Member, name, address, reply });
            self.obey(hearer, &evidence)?;
        }
        Ok(())
    }

    /// A member that ends passes the proof on to the running members of its cluster.
    fn obey(&mut self, cluster: u8, evidence: &Evidence) -> Result<(), RunEnd> {
        let Ruling::End(successor) = judge(evidence) else { return Ok(()) };
        let (ended, successor) = (self.cluster(cluster), self.cluster(successor.to_le_bytes()[0] - 1));
        require(successor.is_meant && successor.origin == ended.origin, RunEnd::Violation(SOUND_CLUSTER_ENDS))?;
        require(successor.first_revision > ended.first_revision, RunEnd::Violation(TOKEN_FALLS))?;
        for at in (0..3).filter(|at| self.running_at(*at) == Some(cluster)).collect::<Vec<_>>() {
            self.machines[at].runs_at = None;
            self.machines[at].directory = Some(Directory { cluster, is_marked_replaced: true });
        }
        Ok(())
    }

    /// Each cluster with a quorum grants a lock, whose token follows its first revision.
    fn grant_locks(&mut self) -> Result<(), RunEnd> {
        let granting: Vec<u8> = (0..self.cluster_count).filter(|cluster| self.has_quorum(*cluster)).collect();
        for index in &granting {
            let own = self.cluster(*index);
            let is_above =
                |it: &Cluster| it.origin == own.origin && it.has_granted && it.first_revision >= own.first_revision;
            require(own.has_granted || !self.clusters.iter().any(is_above), RunEnd::Violation(TOKEN_FALLS))?;
            let is_rival = |other: &u8| own.met >> other & 1 == 1 && self.cluster(*other).origin == own.origin;
            require(!granting.iter().any(is_rival), RunEnd::Violation(BOTH_GRANT))?;
            self.clusters[usize::from(*index)].has_granted = true;
        }
        Ok(())
    }

    fn has_quorum(&self, cluster: u8) -> bool {
        let voters = self.machines.iter().filter(|machine| machine.in_cluster[usize::from(cluster)].is_some()).count();
        (0..3).filter(|at| self.running_at(*at) == Some(cluster)).count() > voters / 2
    }

    fn running_at(&self, at: usize) -> Option<u8> {
        self.machines[at].runs_at.and(self.machines[at].directory).map(|directory| directory.cluster)
    }

    fn cluster(&self, index: u8) -> Cluster {
        self.clusters[usize::from(index)]
    }

    fn lineage(&self, index: u8) -> Lineage {
        let Cluster { origin, replaced, first_revision, .. } = self.cluster(index);
        let (cluster, origin) = (u64::from(index) + 1, u64::from(origin) + 1);
        Lineage { cluster, origin, first_revision: Revision(first_revision), replaced: ids(replaced) }
    }

    fn evidence(&self, cluster: u8) -> Evidence {
        Evidence { own: self.lineage(cluster), ..Evidence::default() }
    }

    /// A copy has none.
    fn snapshot_source(&self, restored: u8, backup: u8) -> BTreeSet<u64> {
        let source = self.backups[usize::from(backup)].filter(|_| self.cluster(restored).origin != restored);
        source.map(|source| self.lineage(source).with_predecessors()).unwrap_or_default()
    }

    /// The directory beside a member's own, if it has served at these ports.
    fn siblings(&self, at: usize, ports: Ports) -> Vec<Sibling> {
        let machine = self.machines[at];
        let aside = machine.aside.filter(|aside| machine.in_cluster[usize::from(aside.cluster)] == Some(ports));
        let sibling = |Directory { cluster, is_marked_replaced }| Sibling {
            lineage: self.lineage(cluster),
            revision: Revision(self.cluster(cluster).first_revision + 1),
            is_replaced: is_marked_replaced,
            ..Sibling::default()
        };
        aside.map(sibling).into_iter().collect()
    }

    /// No decision here depends on the name of a machine.
    fn without_names(mut self) -> Self {
        self.machines.sort_unstable();
        self
    }
}

/// Returns the number of states, or the first violation with a shortest run to it.
fn search(start: &World, steps_max: usize) -> Result<usize, (&'static str, Vec<Step>)> {
    let (steps, mut seen) = (all_steps(), HashSet::from([start.without_names()]));
    let mut level = vec![(*start, Vec::new())];
    for depth in 1..=steps_max {
        for (world, run) in std::mem::take(&mut level) {
            for step in &steps {
                let longer = || [&run[..], &[*step]].concat();
                match world.after(*step) {
                    Ok(next) if seen.insert(next.without_names()) && depth < steps_max => level.push((next, longer())),
                    Err(RunEnd::Violation(what)) => return Err((what, longer())),
                    Ok(_) | Err(RunEnd::Refused | RunEnd::NoEvidence) => {}
                }
            }
        }
    }
    Ok(seen.len())
}

#[test]
#[expect(clippy::disallowed_macros, reason = "the size of the search is its result")]
fn no_order_of_steps_lets_a_token_fall_splits_a_cluster_or_ends_a_sound_one() {
    let steps_max = std::env::var("QUORATE_STEPS").map_or(STEPS_DEFAULT, |text| text.parse().unwrap());
    let began = Instant::now();
    let states = search(&World::new(false), steps_max).unwrap();
    println!("{states} states within {steps_max} steps, in {:.1?}", began.elapsed());
}

#[test]
#[expect(clippy::disallowed_macros, reason = "the runs explain the rules")]
fn the_search_finds_each_rule_that_is_taken_out() {
    for (founds_with_majority, flaw, expected) in [
        (true, None, TOKEN_FALLS),
        (false, Some(Flaw::RestoreKeepsItsRank), TOKEN_FALLS),
        (false, Some(Flaw::RecoveryRunsApart), BOTH_GRANT),
    ] {
        Flaw::put_in(flaw);
        let found = search(&World::new(founds_with_majority), STEPS_DEFAULT);
        Flaw::put_in(None);
        println!("{flaw:?}: {found:?}");
        assert_eq!(found.map_err(|(what, _)| what), Err(expected));
    }
}
