//! Searches all orders of the steps of a move between two clusters, with a restore or a rewind of either end at each step.
//!
//! Each cluster is the real state machine on a store in memory. The command takes its decisions from `plan.rs`, and a
//! restore runs the real functions. In each state, the search asks both clusters for a lock.
//!
//! Invariants:
//! - No fencing token falls, the two clusters never both grant the lock, and no cluster grants it without the keys.
//! - A restore of an older backup has evidence: the data that it replaces, or the other cluster's record of the move.
//!   The runs that lose both are left out.

use std::collections::{HashMap, HashSet};
use std::time::Instant;

use quorate_proto::{Key, LeaseId, Revision};
use quorate_state::apply::{Entry, LogPosition, Machine, Payload};
use quorate_state::command::{Batch, Command, Delete, Envelope, Owner, Principal, Put, Span};
use quorate_state::restore::{RebaseOptions, Rise, rebase};
use quorate_state::rewind::{Point, rewind};
use quorate_state::rules::{
    MoveRecords, MoveStep, MovedRecord, OtherCluster, RuleChange, RuleOwner, SubtreePage, SubtreeQuery, close_rewound,
    keep_closed,
};
use quorate_state::store::MemoryStore;
use quorate_state::versions::STATE_VERSION;
use quorate_state::view::View;

use super::plan::{self, STAGES, Stage, Start};

const PATH: &str = "/k";
const CONTENDER: &str = "/k/lock/7";
const SOURCE: usize = 0;
const DESTINATION: usize = 1;
const BEGIN_MS: i64 = 1_800_000_000_000;
/// The revision at which the source gets the key that moves. No rewind of the source goes before it.
const FIRST_KEY: Revision = Revision(2);

/// How often each step may still happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Allowance {
    locks: u8,
    /// The operator calls the move off, without `--accept-loss`.
    opens: u8,
    restores: u8,
}

/// A guard that a search leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Guard {
    EvidenceOfRestore,
    CloseOfRewind,
    CheckOfRevisions,
    WaitForHolders,
}

/// The position of a store in [`Search::stores`].
type StoreId = usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    ends: [StoreId; 2],
    backups: [Option<StoreId>; 2],
    /// A new command replaces it, as after its death.
    command: Option<RunningCommand>,
    /// The end at which a program holds the lock.
    holder: Option<usize>,
    /// The highest one so far.
    token: Revision,
    left: Allowance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RunningCommand {
    /// The next one of [`STAGES`].
    stage: usize,
    close_id: u64,
    compares_revisions: bool,
}

/// A change of one store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Change {
    Lock,
    Release,
    Close,
    Open,
    Expect(u64),
    Promise(u64),
    Fill { source: StoreId, close_id: u64 },
    Complete(u64),
    Confirm(u64),
    Restore { minute: i64, until: Option<Revision>, evidence: [Option<StoreId>; 2] },
}

struct KnownStore {
    end: usize,
    store: MemoryStore,
    records: MoveRecords,
    page: SubtreePage,
    oldest: Revision,
    /// The token of the next lock. `None`: the store refuses it.
    next_token: Option<Revision>,
}

/// Many worlds share a store, so each change of a store runs once.
#[derive(Default)]
struct Search {
    without: Option<Guard>,
    stores: Vec<KnownStore>,
    ids: HashMap<String, StoreId>,
    changed: HashMap<(StoreId, Change), Option<StoreId>>,
}

#[test]
#[expect(clippy::disallowed_macros, reason = "the size of the search is its result")]
fn no_order_of_a_move_and_its_restores_grants_a_lock_twice_or_lets_a_token_fall() {
    for left in [Allowance { locks: 2, opens: 1, restores: 1 }, Allowance { locks: 1, opens: 0, restores: 2 }] {
        let began = Instant::now();
        let states = Search::default().run(left).unwrap_or_else(|fault| panic!("{fault}"));
        println!("a move with {left:?}: {states} states in {:.1?}", began.elapsed());
    }
}

#[test]
fn the_search_finds_a_fault_without_each_guard() {
    for (guard, fault) in [
        (Guard::EvidenceOfRestore, "both clusters grant the lock"),
        (Guard::CloseOfRewind, "a cluster grants the lock without the keys"),
        (Guard::CheckOfRevisions, "the token falls"),
        (Guard::WaitForHolders, "both clusters grant the lock"),
    ] {
        let mut search = Search { without: Some(guard), ..Search::default() };
        let found = search.run(Allowance { locks: 1, opens: 0, restores: 1 });
        assert!(found.as_ref().is_err_and(|found| found.starts_with(fault)), "without {guard:?}: {found:?}");
    }
}

impl Search {
    /// Returns the number of states, or a fault with the shortest way to it.
    fn run(&mut self, left: Allowance) -> Result<usize, String> {
        let mut worlds: Vec<(World, Option<usize>)> =
            self.first_worlds(left).into_iter().map(|it| (it, None)).collect();
        let mut seen: HashSet<World> = worlds.iter().map(|(world, _)| *world).collect();
        let (mut at, mut has_moved) = (0, false);
        while let Some(&(world, _)) = worlds.get(at) {
            if let Some(fault) = self.fault(&world) {
                let way = std::iter::successors(Some(at), |at| worlds[*at].1).map(|at| self.describe(&worlds[at].0));
                return Err(format!(
                    "{fault}; the states, from the last one back:\n{}",
                    way.collect::<Vec<_>>().join("\n")
                ));
            }
            has_moved |= world.holder == Some(DESTINATION);
            let new = self.successors(&world).into_iter().filter(|next| seen.insert(*next));
            worlds.extend(new.map(|next| (next, Some(at))));
            at += 1;
        }
        assert!(has_moved, "no move has come to its end");
        Ok(worlds.len())
    }

    /// The destination has its close of the guide's first step, and may have a backup from before it.
    fn first_worlds(&mut self, left: Allowance) -> Vec<World> {
        let (source, destination, ahead) = (founded(&["/k/a"]), founded(&[]), founded(&["/x", "/y"]));
        let pairs =
            [(source.clone(), raised(&destination, 1)), (raised(&source, 2), raised(&destination, 1)), (source, ahead)];
        let mut worlds = Vec::new();
        for (source, destination) in pairs {
            let (source, open) = (self.intern(SOURCE, source), self.intern(DESTINATION, destination));
            let ends = [source, self.change(open, Change::Close).unwrap()];
            let world = World { ends, backups: [None; 2], command: None, holder: None, token: Revision::ZERO, left };
            worlds.extend([world, World { backups: [None, Some(open)], ..world }]);
        }
        worlds
    }

    fn fault(&self, world: &World) -> Option<&'static str> {
        let ends = world.ends.map(|id| &self.stores[id]);
        if ends.iter().all(|end| end.next_token.is_some() || world.holder == Some(end.end)) {
            Some("both clusters grant the lock")
        } else if ends.iter().any(|end| end.next_token.is_some_and(|token| token <= world.token)) {
            Some("the token falls")
        } else if ends.iter().any(|end| end.next_token.is_some() && end.page.keys == 0) {
            Some("a cluster grants the lock without the keys")
        } else {
            None
        }
    }

    fn successors(&mut self, world: &World) -> Vec<World> {
        let (mut next, left) = (Vec::new(), world.left);
        next.extend(self.after(world, SOURCE, Change::Close));
        if left.opens > 0 {
            let left = Allowance { opens: left.opens - 1, ..left };
            next.extend(self.after(world, SOURCE, Change::Open).map(|world| World { left, ..world }));
        }
        next.extend(self.begin_command(world));
        next.extend(world.command.and_then(|command| self.continue_command(world, command)));
        for end in [SOURCE, DESTINATION] {
            let known = &self.stores[world.ends[end]];
            if !known.page.in_use.is_empty() {
                let holder = world.holder.filter(|holder| *holder != end);
                next.extend(self.after(world, end, Change::Release).map(|world| World { holder, ..world }));
            } else if let Some(token) = known.next_token.filter(|_| left.locks > 0) {
                let left = Allowance { locks: left.locks - 1, ..left };
                next.extend(self.after(world, end, Change::Lock).map(|it| World {
                    holder: Some(end),
                    token,
                    left,
                    ..it
                }));
            }
            if left.restores > 0 {
                let mut saved = *world;
                saved.backups[end].get_or_insert(world.ends[end]);
                next.push(saved);
                self.add_restores(world, end, &mut next);
            }
        }
        next
    }

    fn begin_command(&mut self, world: &World) -> Option<World> {
        let [source, here] = world.ends.map(|id| &self.stores[id].records);
        let command = match plan::start(PATH.as_bytes(), source, here) {
            Start::Move { close_id, compares_revisions } => RunningCommand { stage: 0, close_id, compares_revisions },
            Start::AlreadyMoved { is_confirmed: false } => {
                let close_id = source.paths.get(PATH.as_bytes())?.close.as_ref()?.id;
                RunningCommand { stage: STAGES.len() - 1, close_id, compares_revisions: false }
            }
            _ => return None,
        };
        self.passes_revisions(world, command).then_some(World { command: Some(command), ..*world })
    }

    /// `None`: the step is refused, or has to wait.
    fn continue_command(&mut self, world: &World, command: RunningCommand) -> Option<World> {
        let (close_id, source) = (command.close_id, &self.stores[world.ends[SOURCE]]);
        let close = source.records.paths.get(PATH.as_bytes()).and_then(|record| record.close.as_ref());
        let is_unused = source.page.in_use.is_empty() || self.without == Some(Guard::WaitForHolders);
        let can_read = is_unused && close.is_some_and(|close| close.id == close_id);
        let next = match STAGES[command.stage] {
            Stage::Expect => self.after(world, DESTINATION, Change::Expect(close_id))?,
            Stage::Wait => can_read.then_some(*world)?,
            Stage::Recheck => self.passes_revisions(world, command).then_some(*world)?,
            Stage::Promise => self.after(world, SOURCE, Change::Promise(close_id))?,
            Stage::Copy => {
                let fill = can_read.then_some(Change::Fill { source: world.ends[SOURCE], close_id })?;
                let next = self.after(world, DESTINATION, fill)?;
                let [theirs, ours] = next.ends.map(|id| &self.stores[id].page.records);
                (theirs == ours).then_some(next)?
            }
            Stage::Complete => self.after(world, DESTINATION, Change::Complete(close_id))?,
            Stage::Confirm => self.after(world, SOURCE, Change::Confirm(close_id))?,
        };
        let stage = command.stage + 1;
        Some(World { command: (stage < STAGES.len()).then_some(RunningCommand { stage, ..command }), ..next })
    }

    fn passes_revisions(&self, world: &World, command: RunningCommand) -> bool {
        let [source, here] = world.ends.map(|id| self.stores[id].records.revision);
        !command.compares_revisions
            || self.without == Some(Guard::CheckOfRevisions)
            || plan::keeps_tokens_rising(source, here)
    }

    /// Restores one end from its backup or from its newest data, whole or to each earlier revision, with each evidence.
    fn add_restores(&mut self, world: &World, end: usize, next: &mut Vec<World>) {
        let (own, other) = (world.ends[end], world.ends[1 - end]);
        let record = self.stores[other].records.paths.get(PATH.as_bytes());
        let other_knows = record.is_some_and(|record| record.arrival.is_some() || record.destination().is_some());
        let left = Allowance { restores: world.left.restores - 1, ..world.left };
        let backups = if left.restores == 0 { [None; 2] } else { world.backups };
        let (holder, minute) = (world.holder.filter(|holder| *holder != end), 10 - i64::from(left.restores));
        for from in world.backups[end].filter(|backup| *backup != own).into_iter().chain([own]) {
            let (oldest, newest) = (self.stores[from].oldest.get(), self.stores[from].records.revision.get());
            for until in (oldest..newest).map(|revision| Some(Revision(revision))).chain([None]) {
                for evidence in [[Some(own), None], [None, Some(other)], [Some(own), Some(other)]] {
                    if evidence[0].is_some() || other_knows || from == own {
                        let mut ends = world.ends;
                        ends[end] = self.change(from, Change::Restore { minute, until, evidence }).unwrap();
                        next.push(World { ends, backups, holder, left, ..*world });
                    }
                }
            }
        }
    }

    fn after(&mut self, world: &World, end: usize, change: Change) -> Option<World> {
        let mut ends = world.ends;
        ends[end] = self.change(ends[end], change)?;
        Some(World { ends, ..*world })
    }

    /// `None`: the store refuses the change.
    fn change(&mut self, id: StoreId, change: Change) -> Option<StoreId> {
        if let Some(known) = self.changed.get(&(id, change)) {
            return *known;
        }
        let (end, store) = (self.stores[id].end, self.stores[id].store.clone());
        let changed = self.changed_store(end, store, change).map(|store| self.intern(end, store));
        self.changed.insert((id, change), changed);
        changed
    }

    fn changed_store(&self, end: usize, store: MemoryStore, change: Change) -> Option<MemoryStore> {
        let (source, destination) = (cluster(SOURCE), cluster(DESTINATION));
        let step = match change {
            Change::Lock => return run(&store, contender(CONTENDER)).map(|_| store),
            Change::Release => {
                return run(&store, Command::Delete(Delete::new(Span::Key(key(CONTENDER))))).map(|_| store);
            }
            Change::Restore { minute, until, evidence } => {
                return Some(self.restored(end, &store, minute, until, evidence));
            }
            Change::Close => MoveStep::Close { note: String::new() },
            Change::Open => MoveStep::Open { accepts_loss: false },
            Change::Expect(close_id) => MoveStep::Expect { source, close_id },
            Change::Promise(close_id) => MoveStep::Promise { destination, close_id },
            Change::Fill { source: from, close_id } => {
                let records =
                    self.stores[from].page.records.iter().map(|it| MovedRecord::decode(it).unwrap()).collect();
                MoveStep::Fill { source_id: source.id, close_id, records }
            }
            Change::Complete(close_id) => MoveStep::Complete { source_id: source.id, close_id },
            Change::Confirm(close_id) => MoveStep::Confirm { destination_id: destination.id, close_id },
        };
        let change = RuleChange::Move(Box::new(step));
        run(&store, Command::Rules { path: key(PATH), owner: RuleOwner::Operator, change }).map(|_| store)
    }

    fn restored(
        &self,
        end: usize,
        store: &MemoryStore,
        minute: i64,
        until: Option<Revision>,
        evidence: [Option<StoreId>; 2],
    ) -> MemoryStore {
        let evidence = evidence.into_iter().flatten().filter(|_| self.without != Some(Guard::EvidenceOfRestore));
        let evidence: Vec<_> = evidence.map(|id| self.stores[id].records.clone()).collect();
        keep_closed(store, cluster(end).id, &evidence, time_ms(minute)).unwrap();
        if let Some(revision) = until {
            rewind(store, Point::Revision(revision)).unwrap();
            if self.without != Some(Guard::CloseOfRewind) {
                close_rewound(store, revision, time_ms(minute)).unwrap();
            }
        }
        raised(store, minute)
    }

    /// Two stores are the same if they differ only in their log positions, and in texts for people.
    fn intern(&mut self, end: usize, store: MemoryStore) -> StoreId {
        let view = View::new(&store).unwrap();
        let mut records = MoveRecords::of(&store, &[], cluster(end)).unwrap();
        records.paths.values_mut().filter_map(|record| record.close.as_mut()).for_each(|close| close.note.clear());
        let query =
            SubtreeQuery { path: key(PATH), cursor: bytes::Bytes::new(), only_counts: false, skips_leased: false };
        let page = view.subtree_page(&query).unwrap();
        let oldest = view.compact_revision().max(if end == SOURCE { FIRST_KEY } else { Revision::FIRST });
        let history = (oldest < view.revision()).then(|| view.changes(oldest.next(), usize::MAX, |_| true).unwrap());
        let content = format!("{records:?} {} {page:?} {oldest} {history:?}", view.rules().unwrap().revision);
        *self.ids.entry(content).or_insert_with(|| {
            let next_token = run(&store.clone(), contender("/k/lock/7-1"));
            self.stores.push(KnownStore { end, store, records, page, oldest, next_token });
            self.stores.len() - 1
        })
    }

    fn describe(&self, world: &World) -> String {
        let ends = world.ends.map(|id| {
            let KnownStore { records, page, .. } = &self.stores[id];
            format!("  store {id} at {} with {} keys: {:?}", records.revision, page.keys, records.paths.values())
        });
        format!("{world:?}\n{}", ends.join("\n"))
    }
}

fn cluster(end: usize) -> OtherCluster {
    OtherCluster { id: end as u64 + 1, name: end.to_string() }
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).unwrap()
}

fn lease() -> LeaseId {
    LeaseId::new(7).unwrap()
}

fn contender(name: &str) -> Command {
    Command::Put(Put::new(key(name), bytes::Bytes::new(), Owner::Lease(lease())))
}

fn time_ms(minute: i64) -> i64 {
    BEGIN_MS + minute * 60_000
}

fn founded(keys: &[&str]) -> MemoryStore {
    let store = MemoryStore::new();
    let first = [Command::SetStateVersion(STATE_VERSION), Command::LeaseGrant { lease: lease(), ttl_ms: 60_000 }];
    let puts = keys.iter().map(|name| Command::Put(Put::new(key(name), "1".into(), Owner::None)));
    for command in first.into_iter().chain(puts) {
        run(&store, command).unwrap();
    }
    store
}

/// The store with its revision from the clock, as after a restore or `--revision-above`.
fn raised(store: &MemoryStore, minute: i64) -> MemoryStore {
    let (store, now_ms) = (store.clone(), time_ms(minute));
    let revision_step = Rise::of(&store, now_ms, Revision::ZERO).unwrap().revision_step;
    rebase(&store, &RebaseOptions { revision_step, now_ms, membership: bytes::Bytes::new() }).unwrap();
    store
}

/// Applies the command of a client. Returns the revision after it, or `None` if it is refused.
fn run(store: &MemoryStore, command: Command) -> Option<Revision> {
    let mut machine = Machine::open(store).unwrap();
    let position = LogPosition { term: 1, index: machine.applied().0.map_or(1, |last| last.index + 1) };
    let commands = vec![Envelope::new(None, Principal::Nobody, command)];
    let payload = Payload::Batch(Batch { stamp_ms: machine.stamp_ms().max(BEGIN_MS), commands });
    let outcome = machine.apply(&[Entry { position, payload }]).unwrap().remove(0).outcomes.remove(0);
    outcome.result.ok().map(|_| outcome.revision)
}
