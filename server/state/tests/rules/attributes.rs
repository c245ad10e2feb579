//! The attributes and owners of keys: their history, and what edits, copies and restores do with them.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_proto::{Key, LeaseId, Path, Revision};
use quorate_state::apply::{Entry, LogPosition, Machine, Payload};
use quorate_state::codec::{decode_envelope, encode_envelope};
use quorate_state::command::*;
use quorate_state::compaction::{Purge, purge_step};
use quorate_state::key::{Attributes, EDITS_MAX, KeyEdit, KeyOwner};
use quorate_state::nodes::*;
use quorate_state::outcome::{Done, Rejection};
use quorate_state::rewind::{Point, rewind};
use quorate_state::store::MemoryStore;
use quorate_state::testing::{dump, node_histories};
use quorate_state::view::View;

const SESSION: &str = "00000000-0000-002f-f000-00000000001c";

#[derive(Clone)]
struct Keys(MemoryStore);

impl Keys {
    fn at_version(version: u32) -> Self {
        let keys = Self(MemoryStore::new());
        keys.run(Command::SetStateVersion(version)).unwrap();
        keys
    }

    fn run(&self, command: Command) -> Result<Done, Rejection> {
        let mut machine = Machine::open(&self.0).unwrap();
        let position = LogPosition { term: 1, index: machine.applied().0.map_or(1, |last| last.index + 1) };
        let sent = encode_envelope(&Envelope::new(None, Principal::Cluster, command));
        let payload = Payload::Batch(Batch { stamp_ms: 1, commands: vec![decode_envelope(&sent).unwrap()] });
        machine.apply(&[Entry { position, payload }]).unwrap().remove(0).outcomes.remove(0).result
    }

    fn view(&self) -> View<&MemoryStore> {
        View::new(&self.0).unwrap()
    }

    fn put(&self, name: &str, value: &str, owner: Owner) {
        self.run(Command::Put(Put::new(key(name), value.to_owned().into(), owner))).unwrap();
    }

    fn remove(&self, name: &str) {
        self.run(Command::Delete(Delete::new(Span::Subtree(path(name))))).unwrap();
    }

    fn create(&self, create: Create, session: Option<Claim>) -> Key {
        let nodes = Nodes {
            root: key("/"),
            session,
            identities: CallerIdentities::default(),
            steps: vec![Step::Create(create)],
        };
        let Ok(Done::Nodes(mut done)) = self.run(Command::Nodes(nodes)) else { panic!("the create has failed") };
        let StepDone::Created { path, .. } = done.remove(0) else { panic!("no create") };
        path
    }

    fn enqueue(&self) -> Key {
        self.create(Create { sequential: true, ..Create::new(key("/q/n-"), None) }, None)
    }

    fn copy(&self, from: &str, to: &str, remove_source: bool) -> Result<Done, Rejection> {
        let (from, to) = (path(from), path(to));
        self.run(Command::CopyTree(CopyTree { from, to, keep_leases: false, remove_source, limit: 100 }))
    }

    /// Each edit is also a test of the dry run.
    fn edit(&self, edits: Vec<KeyEdit>) -> Result<(), Rejection> {
        let tried =
            self.view().try_edits(&edits, &Envelope::new(None, Principal::Nobody, Command::Edit(Vec::new()))).unwrap();
        let tried = tried.map(drop);
        assert_eq!(self.run(Command::Edit(edits)).map(drop), tried);
        tried
    }

    fn about(&self, name: &str, at: Option<Revision>) -> (Option<Attributes>, Option<KeyOwner>) {
        let view = self.view();
        let kv = view.get(&key(name), at).unwrap().unwrap();
        (view.attributes(&kv, at).unwrap(), view.owner(&kv, at).unwrap())
    }

    /// The keys below `/` that have no lease, without their counters. The attributes pass through their text.
    fn all(&self, revision: Option<Revision>) -> BTreeMap<Key, (Bytes, Attributes)> {
        let view = self.view();
        let kvs = view.range(&RangeQuery { revision, ..RangeQuery::all(Span::below(b"/")) }).unwrap().kvs;
        let whole = kvs.into_iter().filter(|kv| kv.meta.lease.is_none()).map(|kv| {
            let attributes = view.attributes(&kv, revision).unwrap().unwrap();
            assert_eq!(Attributes::from_text(&attributes.to_text()).as_ref(), Ok(&attributes));
            (kv.key, (kv.value, Attributes { sequence: 0, ..attributes }))
        });
        whole.collect()
    }

    fn purge(&self, revision: Revision) {
        self.run(Command::Compact { revision, only_forward: false }).unwrap();
        let before = self.view().scrub(|_| true).unwrap();
        while purge_step(&self.0).unwrap() == Purge::More {}
        assert_eq!(self.view().scrub(|_| true).unwrap(), before);
    }
}

fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

fn path(name: &str) -> Path {
    Path::new(name.to_owned()).unwrap()
}

fn delete(key: Key) -> KeyEdit {
    KeyEdit { key, value: None, lease: Owner::None, expect: Expect::Anything, attributes: None, force: false }
}

fn write(name: &str, attributes: Attributes) -> KeyEdit {
    KeyEdit { value: Some(Bytes::new()), attributes: Some(attributes), ..delete(key(name)) }
}

fn every_attribute() -> Attributes {
    let access = AccessList::new(vec![AccessEntry { permissions: 31, scheme: "digest".into(), id: "b:h".into() }]);
    Attributes { access, kind: NodeKind::Container, is_null: true, flags: 42, sequence: 10 }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn attributes_have_a_history_and_return_with_their_keys(history in node_histories(24), pick in 0..100_usize) {
        let (keys, mut seen) = (Keys::at_version(7), BTreeMap::new());
        for entry in history.entries {
            let Payload::Batch(batch) = entry.payload else { continue };
            for envelope in batch.commands {
                let _ = keys.run(envelope.command);
                seen.insert(keys.view().revision(), keys.all(None));
            }
        }
        seen.retain(|revision, _| *revision >= keys.view().compact_revision());
        let (&mark, then) = seen.iter().nth(pick % seen.len()).unwrap();
        keys.purge(mark);

        let restored = keys.clone();
        assert_eq!(rewind(&restored.0, Point::Revision(mark)).unwrap().keys_of_unknown_attributes, 0);
        assert_eq!(restored.all(None), *then);

        let added = keys.all(None).into_keys().filter(|key| !then.contains_key(key)).map(delete);
        let old = then.clone().into_iter().map(|(key, (value, attributes))| {
            KeyEdit { value: Some(value), attributes: Some(attributes), ..delete(key) }
        });
        keys.edit(added.chain(old).map(|edit| KeyEdit { force: true, ..edit }).collect()).unwrap();
        assert_eq!(keys.all(None), *then);

        for (revision, all) in seen.range(mark..) {
            assert_eq!(keys.all(Some(*revision)), *all, "at {revision}");
        }
        keys.purge(keys.view().revision());
        assert!(dump(&keys.0).iter().all(|(stored, _)| !b"pq".contains(&stored[0])));
    }

    #[test]
    fn any_text_is_attributes_or_an_error(text in "(010[01])?[0-3a+ä]{0,16}") {
        if let Ok(attributes) = Attributes::from_text(&text) {
            assert_eq!(Attributes::from_text(&attributes.to_text()), Ok(attributes));
        }
    }
}

#[test]
fn every_attribute_survives_a_copy_a_move_and_a_restore() {
    let (keys, all) = (Keys::at_version(7), every_attribute());
    assert_eq!(all.to_text(), "0101013e0664696765737403623a6802012a+10");
    assert_eq!(all.describe()[0], ("ACL", "digest:b:x:cdrwa".to_owned()));
    keys.edit(vec![write("/a", all.clone())]).unwrap();
    keys.copy("/a", "/b", false).unwrap();
    keys.copy("/b", "/c", true).unwrap();
    let before = keys.view().revision();
    keys.remove("/c");
    assert_eq!(keys.about("/c", Some(before)), (Some(all.clone()), None));
    rewind(&keys.0, Point::Revision(before)).unwrap();
    assert_eq!(keys.about("/c", None), (Some(all), None));
    keys.edit(vec![write("/c", Attributes::default())]).unwrap();
    assert_eq!(keys.about("/c", None).0, Some(Attributes { sequence: 10, ..Attributes::default() }));
    assert_eq!(keys.view().get(&key("quorate.flags/c"), None).unwrap(), None);
}

#[test]
fn a_restore_counts_the_keys_that_were_protected_later() {
    let keys = Keys::at_version(7);
    let protect = |name| write(name, every_attribute());
    keys.edit(vec![write("/a", Attributes::default()), write("/b", Attributes::default()), protect("/c")]).unwrap();
    let before = keys.view().revision();
    keys.edit(vec![protect("/a"), protect("/b"), protect("/c")]).unwrap();
    keys.remove("/b");
    assert_eq!(rewind(&keys.0, Point::Revision(before)).unwrap().keys_protected_later, 2);
}

#[test]
fn older_history_has_unknown_attributes() {
    let keys = Keys::at_version(6);
    for name in ["/gone", "/kept"] {
        keys.create(Create { access: every_attribute().access, ..Create::new(key(name), None) }, None);
    }
    let before = keys.view().revision();
    keys.remove("/gone");
    assert!(dump(&keys.0).iter().all(|(stored, _)| !b"pq".contains(&stored[0])));
    keys.run(Command::SetStateVersion(7)).unwrap();
    keys.remove("/kept");
    assert_eq!(keys.about("/gone", Some(before)).0, None);
    assert_eq!(keys.about("/kept", Some(before)).0.unwrap().access, every_attribute().access);
    assert_eq!(rewind(&keys.0, Point::Revision(before)).unwrap().keys_of_unknown_attributes, 1);
}

#[test]
fn a_counter_stays_above_numbered_children_and_a_jammed_one_heals() {
    let keys = Keys::at_version(6);
    keys.put("/q/n-0000000001", "", Owner::None);
    keys.put("/q/other-0000000008", "", Owner::None);
    let (restored, before) = (keys.clone(), keys.view().revision());
    restored.remove("/q");
    rewind(&restored.0, Point::Revision(before)).unwrap();
    assert_eq!(restored.enqueue(), key("/q/n-0000000009"));

    keys.run(Command::SetStateVersion(7)).unwrap();
    assert_eq!(keys.enqueue(), key("/q/n-0000000009"));
    keys.put("/q/n-0000000020/below", "", Owner::None);
    keys.put("/q/1800000000", "", Owner::None);
    assert_eq!(keys.enqueue(), key("/q/n-0000000022"));
}

#[test]
fn keys_in_use_are_spared_and_no_copy_blocks_a_lock() {
    let (keys, lease, session) = (Keys::at_version(7), LeaseId::new(0x2f).unwrap(), LeaseId::new(3).unwrap());
    keys.run(Command::LeaseGrant { lease, ttl_ms: 500 }).unwrap();
    let grant = LeaseClaim::Grant { lease: session, ttl_ms: 500, secret: LeaseSecret([0; 32]) };
    keys.run(Command::LeaseClaim(grant)).unwrap();
    for name in ["/t/2f", "/t/2f-1c", "/t/leased", &format!("quorate.held/t/{SESSION}")] {
        keys.put(name, SESSION, Owner::Lease(lease));
    }
    let ephemeral = Create { kind: NodeKind::Ephemeral, ..Create::new(key("/t/node"), None) };
    keys.create(ephemeral, Some(Claim { lease: session, holder: 1 }));
    keys.put("/t/held", "", Owner::None);
    let held = format!(r#"{{"hold":1,"flags":7,"lock_index":1,"holder":{{"session":"{SESSION}"}}}}"#);
    keys.put("quorate.flags/t/held", &held, Owner::None);
    keys.put("/services/web/a", r#"{"address":"h","port":1,"health":"critical"}"#, Owner::None);
    let semaphore = Attributes { flags: 0xe0f6_9a2b_aa41_4de0, ..Attributes::default() };
    keys.edit(vec![write("/t", every_attribute()), write("/t/.lock", semaphore)]).unwrap();

    assert_eq!(keys.copy("/t", "/copy", false), Ok(Done::CopyTree(4)));
    assert_eq!(keys.about("/copy/held", None), (Some(Attributes { flags: 7, ..Attributes::default() }), None));
    let refused = keys.edit(vec![write("/new", every_attribute()), delete(key("/t"))]).unwrap_err();
    assert!(refused.to_string().contains("ACL") && !keys.all(None).contains_key(&key("/new")), "{refused}");
    for (name, owner) in [
        ("/t/2f", KeyOwner::Contender),
        ("/t/2f-1c", KeyOwner::Contender),
        ("/t/node", KeyOwner::Session(session)),
        ("/t/held", KeyOwner::ConsulLock(SESSION.into())),
        ("/t/.lock", KeyOwner::ConsulLock(SESSION.into())),
        ("/services/web/a", KeyOwner::Registration),
        ("/t/leased", KeyOwner::Lease(lease)),
    ] {
        assert_eq!(keys.about(name, None).1, Some(owner));
        assert!(matches!(keys.edit(vec![delete(key(name))]), Err(Rejection::Precondition { .. })), "{name}");
        assert_eq!(keys.copy(name, "/moved", true).is_ok(), name == "/t/leased");
        keys.edit(vec![KeyEdit { force: true, ..delete(key(name)) }]).unwrap();
    }
    keys.edit(vec![KeyEdit { force: true, ..delete(key("quorate.flags/t")) }]).unwrap_err();
}

#[test]
fn ten_thousand_edits_are_one_revision_or_none() {
    let keys = Keys::at_version(7);
    let edits = |count| (0..count).map(|n| write(&format!("/k/{n}"), Attributes::default())).collect::<Vec<_>>();
    keys.edit(edits(EDITS_MAX + 1)).unwrap_err();
    let stale = KeyEdit { expect: Expect::Present, ..delete(key("/z")) };
    for last in [stale, delete(key("/k/0")), write("no path", every_attribute())] {
        keys.edit([edits(3), vec![write("/l", every_attribute()), last]].concat()).unwrap_err();
    }
    keys.edit(edits(EDITS_MAX)).unwrap();
    assert_eq!((keys.view().revision(), keys.view().counts().keys), (Revision(2), 10_000));
}

#[test]
fn a_key_above_4_kib_needs_state_version_10_also_if_apply_makes_it() {
    let (near, long) = (format!("/{}", "n".repeat(4_094)), format!("/{}", "l".repeat(16_383)));
    let put = |name: &str| Put::new(key(name), "".into(), Owner::None);
    let copy = CopyTree { from: path("/a"), to: path(&near), keep_leases: false, remove_source: false, limit: 9 };
    let commands =
        [Command::Put(put(&long)), Command::Put(Put { sequential: true, ..put(&near) }), Command::CopyTree(copy)];
    for (nth, command) in commands.into_iter().enumerate() {
        for version in [9, 10] {
            let keys = Keys::at_version(version);
            keys.put("/a/child", "", Owner::None);
            assert_eq!(keys.run(command.clone()).is_ok(), version == 10, "{nth} at {version}");
        }
    }
}
