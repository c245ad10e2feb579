//! Directories that match the keys or do not.

use super::super::history::{ChangeLog, DirectoryStat, Outcome, Response, Txn};
use super::*;

/// The verdict after revision 2 put /a/x/1 and /a/y, 3 overwrote /a/y, and 4 deleted /a/x/1.
fn broken_rule(directory: Directory) -> Option<&'static str> {
    let put = |key: &str, create_revision, mod_revision, version| {
        Change::Put(Kv { key: key.into(), value: "v".into(), create_revision, mod_revision, version, lease: 0 })
    };
    let deleted = Change::Delete { key: "/a/x/1".into(), revision: 4 };
    let changes = vec![put("/a/x/1", 2, 2, 1), put("/a/y", 2, 2, 1), put("/a/y", 2, 3, 2), deleted];
    let log = Some(ChangeLog { from: 2, to: 4, changes });
    let history = History { log, directories: vec![directory], ..History::default() };
    check(&history).err().map(|violation| violation.rule)
}

fn list(revision: i64, children: &[(&str, bool, bool)]) -> Option<&'static str> {
    let child = |(name, is_key, is_directory): &(&str, bool, bool)| Child {
        name: (*name).into(),
        is_key: *is_key,
        is_directory: *is_directory,
    };
    let children = Some(children.iter().map(child).collect());
    broken_rule(Directory { path: "/a".into(), revision, children, stat: None })
}

fn stat(revision: i64, children: u64, children_revision: i64) -> Option<&'static str> {
    let stat = Some(DirectoryStat { children, children_revision, next_sequence: 0 });
    broken_rule(Directory { path: "/a".into(), revision, children: None, stat })
}

#[test]
fn a_listing_has_exactly_the_children_in_order() {
    assert_eq!(list(3, &[("x", false, true), ("y", true, false)]), None);
    assert_eq!(list(3, &[("y", true, false), ("x", false, true)]), Some(CHILDREN), "out of order");
    assert_eq!(list(3, &[("y", true, false)]), Some(CHILDREN), "x is missing");
    assert_eq!(list(3, &[("x", true, true), ("y", true, false)]), Some(CHILDREN), "x is not a key");
    assert_eq!(list(4, &[("y", true, false)]), None);
    assert_eq!(list(4, &[("x", false, true), ("y", true, false)]), Some(CHILDREN), "x is deleted");
}

#[test]
fn a_record_has_the_number_of_children_and_the_revision_that_changed_them_last() {
    assert_eq!(stat(3, 2, 2), None);
    assert_eq!(stat(3, 2, 3), Some(RECORD), "overwriting a key does not change the children");
    assert_eq!(stat(3, 1, 2), Some(RECORD), "there are two");
    assert_eq!(stat(4, 1, 4), None);
    assert_eq!(stat(4, 1, 2), Some(RECORD), "revision 4 deleted one");
}

#[test]
fn a_used_sequence_number_is_never_next() {
    let check = |next_sequence| {
        let stat = Some(DirectoryStat { children: 1, children_revision: 2, next_sequence });
        let key = Octets::from("/q/00000000000000000003");
        let action = Action::PutSequential { directory: "/q".into(), value: "v".into(), lease: 0 };
        let response = Response::of(vec![ActionResult::Put { key, previous: None }]);
        let operation = Operation {
            client: 1,
            request: None,
            invoked: 1,
            completed: 2,
            input: Input::Txn(Txn::of(action)),
            outcome: Outcome::Done { revision: 2, response },
        };
        let directories = vec![Directory { path: "/q".into(), revision: 2, children: None, stat }];
        let history = History { operations: vec![operation], directories, ..History::default() };
        super::check(&history).err().map(|violation| violation.rule)
    };
    assert_eq!(check(4), None);
    assert_eq!(check(3), Some(RECORD));
}
