//! The bounds of commands on nodes, and a restore to a time after an import. Scripts cannot show these.

use bytes::Bytes;
use quorate_proto::{ClientId, Key, Revision};
use quorate_state::apply::{Entry, LogPosition, Machine, Payload};
use quorate_state::codec::encode_outcome;
use quorate_state::command::{Batch, Command, Envelope, Owner, Principal, Put, RequestId};
use quorate_state::nodes::*;
use quorate_state::outcome::{Outcome, Rejection};
use quorate_state::restore::{RebaseOptions, rebase};
use quorate_state::rewind::{Point, rewind};
use quorate_state::store::MemoryStore;

fn key(path: &'static str) -> Key {
    Key::new(path).unwrap()
}

fn nodes(steps: Vec<Step>) -> Command {
    Command::Nodes(Nodes { root: key("/"), session: None, identities: CallerIdentities::default(), steps })
}

/// Opens the store anew for each command, as after a restart.
fn run(store: &MemoryStore, stamp_ms: i64, request: Option<RequestId>, command: Command) -> Outcome {
    let mut machine = Machine::open(store).unwrap();
    let position = LogPosition { term: 1, index: machine.applied().0.map_or(1, |last| last.index + 1) };
    let commands = vec![Envelope::new(request, Principal::Nobody, command)];
    let entry = Entry { position, payload: Payload::Batch(Batch { stamp_ms, commands }) };
    machine.apply(&[entry]).unwrap().remove(0).outcomes.remove(0)
}

fn store() -> MemoryStore {
    let store = MemoryStore::new();
    run(&store, 0, None, Command::SetStateVersion(5));
    store
}

#[test]
fn the_longest_command_is_remembered_whole_and_a_longer_one_is_refused() {
    let store = store();
    let creates =
        |count| nodes(vec![Step::Create(Create { sequential: true, ..Create::new(key("/n-"), None) }); count]);
    let refused = run(&store, 1, None, creates(STEPS_MAX + 1));
    assert_eq!(refused.result, Err(Rejection::TooManyChanges { limit: 10_000 }));
    let request = RequestId { client: ClientId::new(1).unwrap(), sequence: 1, lowest_unacknowledged: 1, seen_index: 0 };
    let first = run(&store, 1_800_000_000_000, Some(request), creates(STEPS_MAX));
    assert!(first.result.is_ok() && encode_outcome(&first).len() < 512 << 10, "a small part of the window");
    assert!(run(&store, 2, Some(request), creates(STEPS_MAX)) == Outcome { replayed: true, ..first });
}

#[test]
fn an_access_list_with_too_many_entries_is_refused() {
    let entry = |number: usize| AccessEntry { permissions: 1, scheme: "sasl".into(), id: number.to_string() };
    let result = |entries| {
        let access = AccessList::new((0..entries).map(entry).collect());
        run(&store(), 1, None, nodes(vec![Step::Create(Create { access, ..Create::new(key("/a"), None) })])).result
    };
    assert!(result(ACCESS_ENTRIES_MAX).is_ok());
    assert_eq!(
        result(ACCESS_ENTRIES_MAX + 1),
        Err(Rejection::Step { index: 0, reason: StepFailure::InvalidAccessList })
    );
}

#[test]
fn the_old_time_of_an_imported_node_does_not_mislead_a_restore_to_a_time() {
    let store = store();
    for stamp_ms in [100, 200] {
        run(&store, stamp_ms, None, Command::Put(Put::new(key("/a"), Bytes::new(), Owner::None)));
    }
    let import = Import {
        path: key("/b"),
        data: None,
        access: AccessList::open(),
        version: 0,
        access_version: 0,
        created_ms: 5,
        modified_ms: 5,
        children_created: 0,
    };
    assert_eq!(run(&store, 300, None, nodes(vec![Step::Import(import)])).revision, Revision(4));
    assert_eq!(rewind(&store, Point::Time(150)).unwrap().revision, Revision(2));
}

#[test]
fn a_restore_to_a_time_keeps_each_delete_before_it() {
    for (unix_ms, revision) in [(199, 2), (200, 3), (299, 3), (300, 4)] {
        let store = store();
        run(&store, 0, None, Command::SetStateVersion(quorate_state::versions::STATE_VERSION));
        let put = || Command::Put(Put::new(key("/a"), Bytes::new(), Owner::None));
        let delete = quorate_state::command::Delete::new(quorate_state::command::Span::Key(key("/a")));
        for (stamp_ms, command) in [(100, put()), (200, Command::Delete(delete)), (300, put())] {
            run(&store, stamp_ms, None, command);
        }
        assert_eq!(rewind(&store, Point::Time(unix_ms)).unwrap().revision, Revision(revision));
    }
}

#[test]
fn a_put_under_a_wrong_date_does_not_mislead_a_restore_to_a_time() {
    let store = store();
    run(&store, 0, None, Command::SetStateVersion(quorate_state::versions::FLOOR));
    for stamp_ms in [100_000, 9_000_000, 200_000, 300_000] {
        run(&store, stamp_ms, None, Command::Put(Put::new(key("/a"), Bytes::new(), Owner::None)));
    }
    assert_eq!(rewind(&store, Point::Time(250_000)).unwrap().revision, Revision(4));
    assert_eq!(Machine::open(&store).unwrap().stamp_ms(), 300_000);
}

#[test]
fn a_restore_ends_a_wrong_date_also_at_an_older_state_version() {
    let store = store();
    run(&store, 9_000_000, None, Command::Put(Put::new(key("/a"), Bytes::new(), Owner::None)));
    rebase(&store, &RebaseOptions { revision_step: 1, now_ms: 1_000, membership: Bytes::new() }).unwrap();
    assert_eq!(Machine::open(&store).unwrap().stamp_ms(), 1_000);
}
