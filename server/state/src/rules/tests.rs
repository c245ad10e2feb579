//! Random histories under rules, and the cases that such histories rarely reach.

mod events;
mod fences;
mod moves;
mod teams;
mod uses;

use proptest::prelude::*;
use quorate_proto::{ClientId, LeaseId};

use super::*;
use crate::apply::{Entry, LogPosition, Machine, Payload};
use crate::change_log::{Authorship, LogQuery};
use crate::codec::{decode_envelope, decode_outcome, describe, encode_envelope, encode_outcome};
use crate::command::{
    Author, Batch, Command, CopyTree, Delete, Envelope, Expect, LeaseEnd, Owner, Principal, Put, RangeQuery, RequestId,
};
use crate::compaction::purge_at_most;
use crate::key::KeyEdit;
use crate::outcome::{Done, KeyValue, Rejection};
use crate::rewind::{Point, rewind};
use crate::store::MemoryStore;
use crate::testing::{History, dump, histories, hold_histories, node_histories};
use crate::versions::{RULES, TEAM_RULES};

struct Cluster {
    store: MemoryStore,
    now_ms: i64,
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).unwrap()
}

fn put(name: &str, value: &str, owner: Owner) -> Command {
    Command::Put(Put::new(key(name), value.to_owned().into(), owner))
}

fn delete(path: &str) -> Command {
    Command::Delete(Delete::new(span_of(path.as_bytes())))
}

fn of_operator(path: &str, change: RuleChange) -> Command {
    Command::Rules { path: key(path), owner: RuleOwner::Operator, change }
}

fn name(path: &str) -> RuleName {
    RuleOwner::Operator.at(path.to_owned().into())
}

fn of_client(command: Command) -> Envelope {
    Envelope::new(None, Principal::Nobody, command)
}

fn lease(id: i64) -> LeaseId {
    LeaseId::new(id).unwrap()
}

fn per_minute(amount: u64) -> Budget {
    Budget { amount, period_ms: 60_000 }
}

fn frozen() -> LimitsChange {
    LimitsChange { freeze: Some(Some("incident".to_owned())), ..LimitsChange::default() }
}

impl Cluster {
    fn new() -> Self {
        Self::at(RULES)
    }

    fn at(state_version: u32) -> Self {
        let cluster = Self { store: MemoryStore::new(), now_ms: 1_000_000 };
        cluster.run(Command::SetStateVersion(state_version)).unwrap();
        cluster
    }

    /// Each command passes its encoding, and meets a machine that has read the rules from the store.
    fn send(&self, envelope: &Envelope) -> Result<Done, Rejection> {
        let mut machine = Machine::open(&self.store).unwrap();
        let position = LogPosition { term: 1, index: machine.applied().0.map_or(1, |last| last.index + 1) };
        let commands = vec![decode_envelope(&encode_envelope(envelope)).unwrap()];
        assert_eq!(commands[0], *envelope);
        let entry = Entry { position, payload: Payload::Batch(Batch { stamp_ms: self.now_ms, commands }) };
        let outcome = machine.apply(&[entry]).unwrap().remove(0).outcomes.remove(0);
        assert_eq!(decode_outcome(&encode_outcome(&outcome)).unwrap(), outcome);
        outcome.result
    }

    fn run(&self, command: Command) -> Result<Done, Rejection> {
        self.send(&of_client(command))
    }

    /// `None`: the command has passed.
    fn cause(&self, command: Command) -> Option<Cause> {
        match self.run(command) {
            Ok(_) => None,
            Err(Rejection::Rule(breach)) => Some(breach.cause),
            Err(other) => panic!("{other}"),
        }
    }

    fn change(&self, path: &str, change: RuleChange) -> Result<Done, Rejection> {
        self.run(of_operator(path, change))
    }

    fn set(&self, path: &str, limits: LimitsChange) {
        self.change(path, RuleChange::Set(Box::new(limits))).unwrap();
        let (keys, bytes) = size(&self.keys(path, None));
        self.change(path, RuleChange::Count { at: self.view().revision(), keys, bytes }).unwrap();
    }

    fn view(&self) -> View<&MemoryStore> {
        View::new(&self.store).unwrap()
    }

    fn keys(&self, path: &str, revision: Option<Revision>) -> Vec<KeyValue> {
        self.view().range(&RangeQuery { revision, ..RangeQuery::all(span_of(path.as_bytes())) }).unwrap().kvs
    }

    fn usage(&self, path: &str) -> Usage {
        self.view().rule(&name(path)).unwrap().unwrap().1
    }

    fn offer(&self, path: &str, id: i64) -> Result<Done, Rejection> {
        self.run(Command::LeaseGrant { lease: lease(id), ttl_ms: 1_000 }).unwrap();
        let (key, value) = (key(&format!("{path}/new")), Some("1".into()));
        let edits =
            vec![KeyEdit { key, value, lease: Owner::Keep, expect: Expect::Anything, attributes: None, force: false }];
        let offer = Offer { lease: lease(id), edits, readers: ["a".to_owned()].into(), step: "1".to_owned() };
        self.change(path, RuleChange::Offer(Box::new(offer)))
    }
}

fn size(kvs: &[KeyValue]) -> (u64, u64) {
    (kvs.len() as u64, kvs.iter().map(|kv| (kv.key.as_bytes().len() + kv.value.len()) as u64).sum())
}

fn commands(history: History) -> impl Iterator<Item = Command> {
    let batches = history.entries.into_iter().filter_map(|entry| match entry.payload {
        Payload::Batch(batch) => Some(batch.commands),
        _ => None,
    });
    batches
        .flatten()
        .map(|envelope| envelope.command)
        .filter(|command| !matches!(command, Command::Accounts(_) | Command::SetStateVersion(_)))
}

/// Reads all keys of a path from the kept history, in pages.
fn kept(view: &View<&MemoryStore>, path: &str, at: Revision, limit: usize) -> Vec<KeyValue> {
    let mut kvs = Vec::new();
    for (mut start, end) in ranges_of(path.as_bytes()) {
        loop {
            let span = Span::Range { start, end: end.clone() };
            let page = view
                .kept_range(&RangeQuery { revision: Some(at), limit: Some(limit), ..RangeQuery::all(span) })
                .unwrap();
            kvs.extend(page.kvs);
            let Some(last) = kvs.last().filter(|_| page.more) else { break };
            start = Key::after(last.key.as_bytes()).into();
        }
    }
    kvs
}

const PATHS: [&str; 3] = ["/", "/a", "/a/b"];

proptest! {
    #![proptest_config(ProptestConfig { cases: 120, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn counters_equal_a_recount_and_kept_history_equals_the_past(
        history in prop_oneof![histories(16), node_histories(16), hold_histories(16)],
        set_at in 0_usize..10,
        (keys_max, keep, page) in (1_u64..5, 1_u64..6, 1_usize..4),
        (is_frozen, state_version) in (any::<bool>(), RULES..=TEAM_RULES),
    ) {
        let (cluster, mut past) = (Cluster::at(state_version), BTreeMap::new());
        let plain = |kvs: Vec<KeyValue>| kvs.into_iter().filter(|kv| kv.meta.lease.is_none()).collect::<Vec<_>>();
        for (number, command) in commands(history).enumerate() {
            if number == set_at {
                cluster.set("/", LimitsChange { keep: Some(keep), ..LimitsChange::default() });
                cluster.set("/a", LimitsChange { keys: Some(keys_max), deletes: Some(per_minute(3)), ..LimitsChange::default() });
                cluster.set("/a/b", if is_frozen { frozen() } else { LimitsChange::default() });
            }
            let before = (cluster.view().revision(), cluster.keys("/", None), cluster.keys("/a", None).len());
            past.insert(before.0, plain(before.1.clone()));
            if cluster.run(command).is_err() {
                prop_assert_eq!((cluster.view().revision(), cluster.keys("/", None)), (before.0, before.1));
            }
            if number >= set_at {
                for path in PATHS {
                    let Usage { keys, bytes, uncounted, .. } = cluster.usage(path);
                    prop_assert_eq!((keys.cast_unsigned(), bytes.cast_unsigned(), uncounted), { let (k, b) = size(&cluster.keys(path, None)); (k, b, None) });
                }
                prop_assert!(cluster.keys("/a", None).len() <= before.2.max(usize::try_from(keys_max).unwrap()));
            }
        }
        let Some((_, usage)) = cluster.view().rule(&name("/")).unwrap() else { return Ok(()) };
        cluster.run(Command::Compact { revision: cluster.view().revision(), only_forward: false }).unwrap();
        purge_at_most(&cluster.store, 1_000).unwrap();
        let view = cluster.view();
        for (at, then) in past.range(usage.kept_after..) {
            prop_assert_eq!(&plain(kept(&view, "/", *at, page)), then);
        }
        let log = view.log(&LogQuery { span: Span::below(b"/"), before: None, limit: 100, bytes_max: usize::MAX }).unwrap();
        prop_assert!(log.revisions.len() as u64 == usage.kept_revisions && usage.kept_revisions <= keep);
        for (key, value) in dump(&cluster.store) {
            prop_assert!(!describe(&key, &value).contains("unreadable"));
        }
    }

    #[test]
    fn a_path_covers_the_keys_of_its_span(key in "[/ab0-]{1,6}", path in "/|(/[ab]){1,2}") {
        let (key, path) = (key.as_bytes(), path.as_bytes());
        prop_assert_eq!(covers(path, key), history::holds(&span_of(path), key));
        prop_assert_eq!(covers(path, key), paths_above(key).any(|above| above == path));
    }
}

#[test]
fn a_budget_refills_evenly_and_survives_a_wrong_clock() {
    let mut cluster = Cluster::new();
    for number in 0..20 {
        cluster.run(put(&format!("/c/{number}"), "", Owner::None)).unwrap();
    }
    cluster.set("/c", LimitsChange { deletes: Some(per_minute(2)), ..LimitsChange::default() });
    assert_eq!(cluster.cause(delete("/c")), Some(Cause::Deletes));
    let mut deleted = 0;
    // Each step has the change of the clock, and the deletions that then pass.
    for (step_ms, passing) in [(0, 2), (29_000, 0), (1_000, 1), (1_000_000_000, 2), (-1_000_000_000, 0), (30_000, 1)] {
        cluster.now_ms += step_ms;
        let before = deleted;
        while cluster.cause(delete(&format!("/c/{deleted}"))).is_none() {
            deleted += 1;
        }
        assert_eq!(deleted - before, passing, "after {step_ms} ms");
        // A write stores the usage at the new time.
        cluster.run(put("/c/other", "", Owner::None)).unwrap();
    }
    let ttl = Owner::Ttl { lease: lease(9), ttl_ms: 1_000 };
    assert_eq!(cluster.cause(put("/c/19", "", ttl)), Some(Cause::Deletes), "a lease deletes too");
}

#[test]
fn quotas_pass_shrinking_and_a_warning_only_counts() {
    let cluster = Cluster::new();
    cluster.run(put("/t/a", "0123456789", Owner::None)).unwrap();
    cluster.set("/t", LimitsChange { bytes: Some(8), value_bytes: Some(4), ..LimitsChange::default() });
    assert_eq!(cluster.cause(put("/t/a", "01234567", Owner::None)), None);
    assert_eq!(cluster.cause(put("/t/a", "012345678", Owner::None)), Some(Cause::ValueBytes));
    assert_eq!(cluster.cause(put("/t/b", "", Owner::None)), Some(Cause::Bytes));
    assert_eq!(cluster.cause(put("/t-other", "0123456789", Owner::None)), None);
    cluster.set("/t", LimitsChange { warn: Some(true), ..LimitsChange::default() });
    assert_eq!(cluster.cause(put("/t/b", "", Owner::None)), None);
    assert_eq!((cluster.usage("/t").refusals, cluster.usage("/t").keys), (3, 2));
    cluster.set("/w", LimitsChange { writes: Some(per_minute(12)), ..LimitsChange::default() });
    let causes = [0; 3].map(|_| cluster.cause(put("/w/a", "12", Owner::None)));
    assert_eq!((causes, cluster.cause(delete("/w"))), ([None, None, Some(Cause::Writes)], None));
}

#[test]
fn a_freeze_of_version_8_passes_locks_leases_an_override_and_a_restore() {
    let cluster = Cluster::new();
    cluster.run(Command::LeaseGrant { lease: lease(7), ttl_ms: 1_000 }).unwrap();
    cluster.run(put("/f/leased", "1", Owner::Lease(lease(7)))).unwrap();
    cluster.run(put("/f/plain", "1", Owner::None)).unwrap();
    let good = cluster.view().revision();
    cluster.set("/f", LimitsChange { warn: Some(true), ..frozen() });
    for refused in
        [put("/f/plain", "2", Owner::Lease(lease(7))), put("/f/new", "", Owner::Lease(lease(7))), delete("/f")]
    {
        assert_eq!(cluster.cause(refused), Some(Cause::Freeze));
    }
    let contender = || put("/f/lock/7-1", "", Owner::Lease(lease(7)));
    let expiry = Command::LeaseRevoke { leases: vec![lease(7)], cause: LeaseEnd::Asked };
    for passing in [put("/f/leased", "2", Owner::Keep), contender(), delete("/f/lock"), contender(), expiry] {
        assert_eq!(cluster.cause(passing), None);
    }
    let author = Some(Author { overrides: true, ..Author::default() });
    cluster.send(&Envelope { author, ..of_client(put("/f/plain", "22", Owner::None)) }).unwrap();
    rewind(&cluster.store, Point::Revision(good)).unwrap();
    assert_eq!((&cluster.keys("/f", None)[0].value[..], cluster.usage("/f").bytes), (&b"1"[..], 9));
}

#[test]
fn an_outdated_verdict_is_rejected_and_not_remembered() {
    let cluster = Cluster::new();
    cluster.run(put("/source/a", "1", Owner::None)).unwrap();
    let checked_at = cluster.view().revision();
    cluster.set("/s", LimitsChange { schema: Some("{}".to_owned()), ..LimitsChange::default() });
    let request = RequestId { client: ClientId::new(1).unwrap(), sequence: 1, lowest_unacknowledged: 1, seen_index: 0 };
    let checked = |command, rules_revision, faults| {
        let verdict = Some(Box::new(SchemaVerdict { rules_revision, read_at: checked_at, faults }));
        Envelope { verdict, ..of_client(command) }
    };
    let write = |rules_revision| Envelope {
        request: Some(request),
        ..checked(put("/s/a", "1", Owner::None), rules_revision, vec![])
    };
    assert_eq!(cluster.run(put("/s/a", "1", Owner::None)), Err(Rejection::Unchecked));
    assert_eq!(cluster.send(&write(0)), Err(Rejection::Unchecked));
    cluster.send(&write(1)).unwrap();
    let refused = cluster.send(&checked(put("/s/a", "x", Owner::None), 1, vec![(name("/s"), "no number".to_owned())]));
    assert!(refused.unwrap_err().to_string().starts_with("the rule of /s refuses the change: no number"));

    let copy = |to: &str| {
        let [from, to] = ["/source", to].map(|path| Path::new(path.to_owned()).unwrap());
        checked(Command::CopyTree(CopyTree { from, to, keep_leases: false, remove_source: false, limit: 9 }), 1, vec![])
    };
    cluster.send(&copy("/s/first")).unwrap();
    cluster.run(put("/source/a", "x", Owner::None)).unwrap();
    assert_eq!(cluster.send(&copy("/s/second")), Err(Rejection::Unchecked));
}

#[test]
fn a_rollout_ends_with_its_lease_a_change_a_freeze_or_a_schema() {
    let schema = LimitsChange { schema: Some("{}".to_owned()), ..LimitsChange::default() };
    let set = |path, limits| of_operator(path, RuleChange::Set(Box::new(limits)));
    for (command, ends) in [
        (put("/r-other", "", Owner::None), false),
        (set("/r", LimitsChange { keys: Some(5), ..LimitsChange::default() }), false),
        (Command::LeaseRevoke { leases: vec![lease(1)], cause: LeaseEnd::Expired }, true),
        (put("/r/fix", "", Owner::None), true),
        (set("/", frozen()), true),
        (set("/r/part", schema), true),
    ] {
        let cluster = Cluster::new();
        cluster.offer("/r", 1).unwrap();
        assert_eq!((cluster.keys("/", None), cluster.view().revision()), (vec![], Revision::FIRST));
        assert!(matches!(cluster.offer("/r/inner", 2), Err(Rejection::Precondition { .. })));
        cluster.run(command.clone()).unwrap();
        assert_eq!(cluster.change("/r", RuleChange::Finish(lease(1))).is_err(), ends, "{command:?}");
        assert_eq!(
            (cluster.keys("/r/new", None).is_empty(), cluster.view().rules().unwrap().rollouts.len()),
            (ends, 0)
        );
    }
    let cluster = Cluster::new();
    cluster.set("/r", frozen());
    assert!(matches!(cluster.offer("/r", 1), Err(Rejection::Rule(_))), "the rules are checked before the first step");
}

#[test]
fn a_count_is_added_once_and_forgetting_in_version_8_drops_the_older_revisions() {
    let cluster = Cluster::new();
    cluster.run(put("/k/old", "", Owner::None)).unwrap();
    let at = cluster.view().revision();
    cluster.change("/k", RuleChange::Set(Box::new(LimitsChange { keep: Some(9), ..LimitsChange::default() }))).unwrap();
    for command in [delete("/k/old"), put("/k/secret", "x", Owner::None), put("/k/later", "", Owner::None)] {
        cluster.run(command).unwrap();
    }
    for _ in 0..2 {
        cluster.change("/k", RuleChange::Count { at, keys: 1, bytes: 6 }).unwrap();
    }
    cluster.change("/k/secret", RuleChange::Forget).unwrap();
    assert_eq!((cluster.usage("/k").keys, cluster.usage("/k").kept_revisions), (2, 1));
    cluster.change("/k", RuleChange::Delete).unwrap();
    assert!(dump(&cluster.store).iter().all(|(key, _)| !b"bfy".contains(&key[0])));
}

#[test]
fn golden_records() {
    let limits =
        Limits { keys: 1, deletes: Budget { amount: 2, period_ms: 3 }, freeze: Some("n".into()), ..Limits::default() };
    let rule = Rule { limits, schema_revision: 4, ..Rule::default() };
    assert_eq!(rule.encode(), [1, 1, 0, 0, 0, 0, 2, 3, 0, 0, 0, 1, 1, b'n', 4]);
    let of_team = Rule { role: Some("a".to_owned()), ..rule };
    assert_eq!(of_team.encode(), [2, 1, 0, 0, 0, 0, 2, 3, 0, 0, 0, 1, 1, b'n', 4, 1, b'a']);
    let usage = Usage { keys: 1, bytes: 2, refusals: 3, last_refusal: Some((Cause::Freeze, 4)), ..Usage::default() };
    assert_eq!(usage.encode(), [1, 0, 2, 4, 0, 0, 0, 0, 0, 0, 0, 3, 1, 5, 8]);
    let command = of_operator("/", RuleChange::Finish(lease(7)));
    assert_eq!(encode_envelope(&of_client(command))[..], [0, 0, 0, 17, 1, b'/', 6, 7]);
    let command = Command::Rules { path: key("/"), owner: RuleOwner::Team, change: RuleChange::DeleteUnlessFrozen };
    assert_eq!(encode_envelope(&of_client(command))[..], [0, 0, 0, 18, 1, b'/', 8]);
    let (rule, limit) = (RuleOwner::Team.at("/".into()), Budget::default());
    let breach = Breach { rule, key: key("/k"), cause: Cause::Freeze, limit, detail: "n".to_owned() };
    let authorship = Authorship { author: Author::default(), stamp_ms: 1 };
    let bytes = [1, 3, 0, 0, 0, 0, 0, 2, 2, b'+', b'/', 2, b'/', b'k', 5, 0, 0, 1, b'n', 1];
    assert_eq!(Violation { number: 3, authorship, breach, was_refused: true }.encode(), bytes);
    assert_eq!(keys::violation(b"+/", 3), b"v+/\x00\x01\x03");
}
