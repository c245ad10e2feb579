//! The reference model, by examples.

use super::*;

#[test]
fn an_action_sees_the_changes_of_earlier_actions() {
    let mut keys = Keys::default();
    let txn = Txn {
        then: vec![
            Action::Put { key: "/a/1".into(), value: "x".into(), lease: 4 },
            Action::Read { span: Span::Children("/a".into()), limit: None },
            Action::PutSequential { directory: "/q".into(), value: "y".into(), lease: 0 },
        ],
        ..Txn::default()
    };
    let name = Octets::from("/q/00000000000000000007");
    let known = Known { revision: 2, succeeded: None, names: std::slice::from_ref(&name) };
    let effect = keys.evaluate(&Input::Txn(txn), known).unwrap();
    let first = Kv { key: "/a/1".into(), value: "x".into(), create_revision: 2, mod_revision: 2, version: 1, lease: 4 };
    assert_eq!(effect.response.results[1], ActionResult::Read(vec![first]));
    effect.changes.iter().for_each(|change| keys.apply(change));
    assert_eq!(keys.get(&name).map(|kv| &kv.value), Some(&"y".into()));
    let effect = keys.evaluate(&Input::Revoke { lease: 4 }, Known { revision: 3, ..Known::default() }).unwrap();
    assert_eq!(effect.changes, [Change::Delete { key: "/a/1".into(), revision: 3 }]);
}

#[test]
fn a_missing_key_matches_no_value_and_its_numbers_are_zero() {
    let of = |relation, target| Compare { key: "k".into(), relation, target };
    assert!(!compare_holds(&of(Relation::NotEqual, Target::Value("x".into())), None));
    assert!(compare_holds(&of(Relation::Equal, Target::Version(0)), None));
    assert!(compare_holds(&of(Relation::Equal, Target::Exists(false)), None));
}

#[test]
fn only_paths_have_a_parent() {
    assert_eq!(Octets::from("/a/b").parent(), Some(&b"/a"[..]));
    assert_eq!(Octets::from("/a").parent(), Some(&b"/"[..]));
    for not_a_path in ["/", "a", "", "/a/", "//a", "/a//b"] {
        assert_eq!(Octets::from(not_a_path).parent(), None, "{not_a_path}");
    }
}
