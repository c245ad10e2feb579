//! Closed subtrees, and their move from one store to another.

use super::uses::{INSTANCE, consul, flags_record, leased, node, plain, txn, with_leases};
use super::*;
use crate::nodes::{AccessEntry, AccessList, CallerIdentities, NodeKind, Nodes, Step};
use crate::versions::MOVES;

fn other(id: u64) -> OtherCluster {
    OtherCluster { id, name: "other".to_owned() }
}

fn of_nodes(steps: Vec<Step>) -> Command {
    Command::Nodes(Nodes { root: key("/"), session: None, identities: CallerIdentities::default(), steps })
}

impl Cluster {
    fn step(&self, path: &str, step: MoveStep) -> Result<(), String> {
        let tried = self.view().try_move(&key(path), &step).unwrap();
        let done = self.change(path, RuleChange::Move(Box::new(step))).map(drop);
        assert_eq!(tried, done);
        done.map_err(|rejection| rejection.to_string())
    }

    /// Returns the id of the close.
    fn close(&self, path: &str) -> u64 {
        self.step(path, MoveStep::Close { note: "now at b".to_owned() }).unwrap();
        self.rule(path).close.unwrap().id
    }

    fn rule(&self, path: &str) -> Rule {
        self.view().rule(&name(path)).unwrap().unwrap().0
    }

    fn pages(&self, path: &str) -> Vec<SubtreePage> {
        let mut pages = Vec::<SubtreePage>::new();
        while pages.last().is_none_or(|last| !last.next.is_empty()) {
            let cursor = pages.last().map(|last| last.next.clone()).unwrap_or_default();
            let query = SubtreeQuery { path: key(path), cursor, only_counts: false, skips_leased: true };
            pages.push(self.view().subtree_page(&query).unwrap());
        }
        pages
    }

    fn records(&self, path: &str) -> Vec<Bytes> {
        self.pages(path).into_iter().flat_map(|page| page.records).collect()
    }

    fn is_in_use(&self, path: &str) -> bool {
        self.pages(path).iter().any(|page| !page.in_use.is_empty())
    }

    /// Sends each page twice.
    fn import(&self, source: &Self, path: &str) {
        let (source_id, close_id) = (1, source.close(path));
        self.step(path, MoveStep::Expect { source: other(source_id), close_id }).unwrap();
        for page in source.pages(path) {
            let records = page.records.iter().map(|record| MovedRecord::decode(record).unwrap()).collect();
            let fill = MoveStep::Fill { source_id, close_id, records };
            self.step(path, fill.clone()).and_then(|()| self.step(path, fill)).unwrap();
        }
        self.step(path, MoveStep::Complete { source_id, close_id }).unwrap();
    }

    /// All that clients see of the keys and directories of a subtree, without revisions.
    fn visible(&self, path: &str) -> Vec<String> {
        let (view, mut lines) = (self.view(), Vec::new());
        for KeyValue { key, value, meta } in self.keys(path, None) {
            let flags = crate::key::flags::in_force(&self.store, &key, &meta, history::NEWEST).unwrap();
            let attributes = crate::key::Attributes::read(&self.store, &key, &meta, history::NEWEST).unwrap();
            let (numbers, held) = ((meta.version, meta.created_ms, meta.modified_ms), flags.map(|it| it.lock_index()));
            lines.push(format!("{key} {value:?} {numbers:?} {attributes:?} {}", held.unwrap_or(0)));
            for above in paths_above(key.as_bytes()).filter(|above| covers(path.as_bytes(), above)) {
                let next = view.stat(above).ok().and_then(|stat| stat.directory).map_or(0, |it| it.next_sequence);
                let stat = view.node(&Key::new(above.to_vec()).unwrap()).unwrap().map(|node| node.stat);
                lines
                    .push(format!("{next} {:?}", stat.map(|it| (it.children, it.children_version, it.access_version))));
            }
        }
        lines
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn an_unused_closed_subtree_never_changes_and_its_copy_is_equal(
        history in prop_oneof![histories(24), node_histories(24), hold_histories(24)],
        earlier in prop_oneof![histories(6), node_histories(6)],
        (path, close_at, overrides) in (prop::sample::select(&PATHS[..]), 0_usize..40, any::<bool>()),
    ) {
        let (source, mut unused) = (Cluster::at(MOVES), None);
        for (number, command) in commands(history).enumerate() {
            if number == close_at {
                source.close(path);
            }
            if number >= close_at && unused.is_none() && !source.is_in_use(path) {
                unused = Some(source.records(path));
            }
            let author = Some(Author { overrides, ..Author::default() });
            let _ = source.send(&Envelope { author, ..of_client(command) });
            if let Some(records) = &unused {
                prop_assert!(!source.is_in_use(path));
                prop_assert_eq!(&source.records(path), records);
            }
        }
        prop_assume!(!source.is_in_use(path));
        let copy = Cluster { now_ms: 2_000_000, ..Cluster::at(MOVES) };
        commands(earlier).chain([delete(path)]).for_each(|command| drop(copy.run(command)));
        copy.import(&source, path);
        prop_assert_eq!(copy.records(path), source.records(path));
        let leases = source.view().leases(None, usize::MAX).unwrap().into_iter().map(|(lease, _)| lease).collect();
        source.run(Command::LeaseRevoke { leases, cause: LeaseEnd::Expired }).unwrap();
        prop_assert_eq!(copy.visible(path), source.visible(path));
        prop_assert_eq!(copy.usage(path).keys.cast_unsigned(), size(&copy.keys(path, None)).0);
        for (key, value) in dump(&copy.store) {
            prop_assert!(!describe(&key, &value).contains("unreadable"));
        }
    }
}

#[test]
fn a_close_passes_only_renewals_releases_and_the_records_of_a_running_job() {
    let (contender, instance) = (|value| txn([leased("/l/7-1", value)]), |value| leased(INSTANCE, value));
    let acl = AccessList::new(vec![AccessEntry { permissions: 1, scheme: "world".into(), id: "anyone".into() }]);
    let create = Step::Create(crate::nodes::Create::new(key("/k"), None));
    let revoke = Command::LeaseRevoke { leases: vec![lease(7)], cause: LeaseEnd::Asked };
    let cases = [
        (vec![], plain("/k", "1"), false),
        (vec![plain("/k", "1")], plain("/k", "1"), false),
        (vec![plain("/k", "1")], delete("/k"), false),
        (
            vec![plain("/k", "1")],
            of_nodes(vec![Step::SetAccess { path: key("/k"), access: acl, version: None }]),
            false,
        ),
        (vec![], of_nodes(vec![create, Step::Delete { path: key("/k"), version: None }]), false),
        (vec![], leased("/k", "1"), false),
        (vec![leased("/k", "1")], leased("/k", "2"), false),
        (vec![leased("/k", "1")], plain("/k", "1"), false),
        (vec![leased("/k", "1")], put("/k", "1", Owner::Ttl { lease: lease(9), ttl_ms: 1_000 }), true),
        (vec![leased("/k", "1")], put("/k", "1", Owner::Lease(lease(8))), false),
        (vec![leased("/k", "1")], delete("/k"), true),
        (vec![leased("/k", "1")], revoke, true),
        (vec![], contender("a"), false),
        (vec![contender("a")], contender("b"), true),
        (vec![contender("a")], delete("/l"), true),
        (vec![contender("")], txn([plain("/l.slot", "12")]), true),
        (vec![], txn([plain("/l.slot", "12")]), false),
        (vec![], node("/e-", NodeKind::Ephemeral, ""), false),
        (
            vec![node("/e", NodeKind::Ephemeral, "")],
            of_nodes(vec![Step::Delete { path: key("/e"), version: None }]),
            true,
        ),
        (vec![], consul("a", true), false),
        (vec![consul("a", false)], consul("a", true), false),
        (vec![consul("a", false)], delete("/k"), false),
        (vec![plain("/k", "a")], flags_record(true), false),
        (vec![consul("a", true)], consul("b", true), false),
        (vec![consul("a", true)], consul("b", false), true),
        (vec![], instance("a"), false),
        (vec![instance("a")], instance("b"), true),
        (vec![instance("a")], delete(INSTANCE), true),
    ];
    for (earlier, command, passes) in cases {
        let cluster = with_leases();
        for command in &earlier {
            cluster.run(command.clone()).unwrap();
        }
        cluster.close("/");
        cluster.set("/", LimitsChange { warn: Some(true), ..LimitsChange::default() });
        assert_eq!(cluster.cause(command.clone()), (!passes).then_some(Cause::Close), "{command:?} after {earlier:?}");
    }
}

#[test]
fn an_empty_container_waits_while_its_subtree_is_closed() {
    let cluster = with_leases();
    for command in [node("/c", NodeKind::Container, ""), plain("/c/a", ""), delete("/c/a")] {
        cluster.run(command).unwrap();
    }
    let due = || cluster.view().due_nodes(|_| 0, None, 9).unwrap().deletes;
    let removal = Envelope::new(None, Principal::Cluster, due().remove(0));
    cluster.close("/c");
    assert_eq!(due(), []);
    assert!(matches!(cluster.send(&removal), Err(Rejection::Rule(_))));
    cluster.step("/c", MoveStep::Open { accepts_loss: false }).unwrap();
    cluster.send(&removal).unwrap();
}

#[test]
fn a_source_promises_a_subtree_and_its_neighbours_once() {
    let source = Cluster::at(MOVES);
    source.offer("/a/b", 5).unwrap();
    let promise = |path, id, close_id| source.step(path, MoveStep::Promise { destination: other(id), close_id });
    let close_id = source.close("/a/b");
    assert!(source.view().rules().unwrap().rollouts.is_empty());
    assert_eq!(source.close("/a/b"), close_id);
    promise("/a/b", 2, close_id).and_then(|()| promise("/a/b", 2, close_id)).unwrap();
    let refusals = [
        promise("/a/b", 3, close_id),
        promise("/a", 3, source.close("/a")),
        promise("/a/b/c", 3, source.close("/a/b/c")),
        source.step("/a/b", MoveStep::Open { accepts_loss: false }),
        source.step("/a/b", MoveStep::Expect { source: other(3), close_id: 1 }),
    ];
    for refusal in refusals {
        assert!(refusal.unwrap_err().contains("/a/b is not as expected: it has moved to the cluster other"));
    }
    assert!(source.change("/a/b", RuleChange::Delete).unwrap_err().to_string().contains("rule open"));
    source.step("/a/b", MoveStep::Open { accepts_loss: true }).unwrap();
    assert_ne!(source.close("/a/b"), close_id);
    assert!(promise("/a/b", 2, close_id).unwrap_err().contains("was opened"));
}

#[test]
fn only_a_confirmed_move_lets_an_override_delete_the_old_copy() {
    let source = Cluster::at(MOVES);
    source.run(plain("/a/k", "")).unwrap();
    let (close_id, author) = (source.close("/a"), Author { overrides: true, ..Author::default() });
    let overriding = |command| source.send(&Envelope { author: Some(author.clone()), ..of_client(command) }).is_ok();
    source.step("/a", MoveStep::Promise { destination: other(2), close_id }).unwrap();
    source.step("/a", MoveStep::Confirm { destination_id: 3, close_id }).unwrap_err();
    assert!(!overriding(delete("/a")));
    source.step("/a", MoveStep::Confirm { destination_id: 2, close_id }).unwrap();
    assert!(!overriding(plain("/a/k", "1")) && source.run(delete("/a")).is_err());
    assert!(overriding(delete("/a")) && source.keys("/a", None).is_empty());
    source.step("/a", MoveStep::Promise { destination: other(2), close_id }).unwrap_err();
}

#[test]
fn a_destination_takes_only_the_import_that_it_expects() {
    let (source, copy) = (Cluster::at(MOVES), Cluster::at(MOVES));
    (0..2_500).for_each(|number| drop(source.run(plain(&format!("/a/{number}/k"), "")).unwrap()));
    let expect = |close_id| copy.step("/a", MoveStep::Expect { source: other(1), close_id });
    let fill = |close_id| {
        let records = vec![MovedRecord::decode(&source.records("/a")[0]).unwrap()];
        copy.step("/a", MoveStep::Fill { source_id: 1, close_id, records })
    };
    copy.run(plain("/a/old", "")).unwrap();
    assert!(expect(7).unwrap_err().contains("has keys"));
    copy.run(delete("/a")).unwrap();
    expect(6).and_then(|()| expect(7)).unwrap();
    assert!(fill(6).unwrap_err().contains("no longer expects"));
    fill(7).and_then(|()| expect(7)).unwrap();
    assert!(expect(8).unwrap_err().contains("incomplete"));
    assert!(copy.step("/a", MoveStep::Open { accepts_loss: false }).unwrap_err().contains("incomplete"));
    copy.step("/a", MoveStep::Open { accepts_loss: true }).unwrap();
    copy.run(delete("/a")).unwrap();

    copy.import(&source, "/a");
    assert_eq!((source.pages("/a").len(), copy.visible("/a")), (6, source.visible("/a")));
    assert!(expect(8).unwrap_err().contains("imported earlier"));
    // A late repetition must not open the subtree for its next move.
    let close_id = source.close("/a");
    copy.close("/a");
    copy.step("/a", MoveStep::Complete { source_id: 1, close_id }).unwrap();
    assert!(fill(close_id).is_err() && expect(close_id).is_err() && copy.rule("/a").close.is_some());
}

/// `make trial NAME=fuzz` finds its targets by the name of this module.
mod fuzz {
    use super::*;

    #[test]
    fn a_damaged_record_is_refused_or_leaves_a_subtree_that_works() {
        crate::testing::fuzz::fuzz("moved records", include_str!("../../../../../tests/corpus/moved.txt"), |input| {
            let Ok(record) = MovedRecord::decode(&Bytes::copy_from_slice(input)) else { return false };
            let (copy, source_id, close_id) = (with_leases(), 1, 1);
            copy.step("/a", MoveStep::Expect { source: other(source_id), close_id }).unwrap();
            let fill = RuleChange::Move(Box::new(MoveStep::Fill { source_id, close_id, records: vec![record] }));
            if copy.change("/a", fill).is_err() {
                return false;
            }
            copy.step("/a", MoveStep::Complete { source_id, close_id }).unwrap();
            let uses =
                [plain("/a/k", "w"), node("/a/k/e-", NodeKind::Ephemeral, ""), node("/a/e-", NodeKind::Ephemeral, "")];
            for command in uses.into_iter().chain([delete("/a")]) {
                let _ = (copy.visible("/a"), copy.records("/a"), copy.run(command));
                assert_eq!(copy.usage("/a").keys.cast_unsigned(), size(&copy.keys("/a", None)).0);
            }
            assert!(dump(&copy.store).iter().all(|(key, value)| !describe(key, value).contains("unreadable")));
            true
        });
    }
}

#[test]
fn golden_records_of_moves() {
    let cluster = Cluster::at(MOVES);
    cluster.run(plain("/a/k", "v")).unwrap();
    let time = [0x80, 0x89, 0x7a];
    let moved = [&[1, 4][..], b"/a/k", &[1, b'v', 2], &time, &time, &[1, 0, 0, 0, 0, 0, 0]].concat();
    assert_eq!(cluster.records("/a"), [&moved[..], &[2, 2, b'/', b'a', 1, 0]]);
    let (destination, source) =
        (OtherCluster { id: 2, name: "b".to_owned() }, OtherCluster { id: 4, name: String::new() });
    let close = Some(Close { id: 1, note: "n".to_owned(), destination: Some(destination), is_confirmed: false });
    let rule = Rule { close, arrival: Some(Arrival { source, close_id: 5, is_complete: true }), ..Rule::default() };
    let bytes =
        [&[3][..], &[0; 12], &[1, 1, 1, b'n', 1], &[0; 7], &[2, 1, b'b', 0, 1], &[0; 7], &[4, 0, 5, 1]].concat();
    assert_eq!((rule.encode(), Rule::decode(&bytes).unwrap()), (bytes, rule));
    let command = of_operator("/", RuleChange::Move(Box::new(MoveStep::Open { accepts_loss: true })));
    assert_eq!(encode_envelope(&of_client(command))[..], [0, 0, 0, 17, 1, b'/', 9, 2, 1]);
}
