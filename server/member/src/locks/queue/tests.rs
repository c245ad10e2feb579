//! What the rule of the queue grants, and random histories against a literal version of the rule.

use proptest::prelude::*;

use super::*;

fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

fn contender(name: &str, created: i64, mode: LockMode) -> ContenderKey {
    let created = Revision(created);
    ContenderKey { key: key(name), created, modified: created, mode, stands_for: None }
}

fn companion(name: &str, of: &str, created: i64, mode: LockMode) -> ContenderKey {
    ContenderKey { stands_for: Some(key(of)), ..contender(name, created, mode) }
}

fn queue(contenders: &[(&str, i64, LockMode)]) -> ContenderQueue {
    let mut queue = ContenderQueue::default();
    for (name, created, mode) in contenders {
        queue.put(contender(name, *created, *mode));
    }
    queue
}

fn granted(queue: &mut ContenderQueue) -> Vec<String> {
    queue.update_holders().iter().map(|key| String::from_utf8(key.as_bytes().to_vec()).unwrap()).collect()
}

const X: LockMode = LockMode::Exclusive;
const S: LockMode = LockMode::Shared;

#[test]
fn a_holder_that_is_created_again_by_one_put_goes_to_the_end() {
    let mut queue = queue(&[("a", 5, X), ("b", 7, X)]);
    assert_eq!(granted(&mut queue), ["a"]);
    queue.put(contender("a", 9, X));
    assert_eq!(granted(&mut queue), ["b"]);
    assert!(!queue.holds(&key("a")));
}

#[test]
fn the_first_exclusive_contender_holds_and_then_the_next() {
    let mut queue = queue(&[("c", 9, X), ("a", 5, X), ("b", 7, X)]);
    assert_eq!(granted(&mut queue), ["a"]);
    assert!(granted(&mut queue).is_empty(), "reported once");
    queue.remove(&key("b"));
    assert!(granted(&mut queue).is_empty());
    queue.remove(&key("a"));
    assert_eq!(granted(&mut queue), ["c"]);
}

#[test]
fn shared_contenders_hold_together_and_wait_behind_an_exclusive_one() {
    let mut queue = queue(&[("a", 5, S), ("b", 7, S), ("x", 8, X), ("c", 9, S)]);
    assert_eq!(granted(&mut queue), ["a", "b"]);
    assert!(!queue.would_hold(S), "one waits");
    queue.remove(&key("a"));
    assert!(granted(&mut queue).is_empty());
    queue.remove(&key("b"));
    assert_eq!(granted(&mut queue), ["x"]);
    queue.remove(&key("x"));
    assert_eq!(granted(&mut queue), ["c"]);
    assert!(queue.would_hold(S) && !queue.would_hold(X));
}

#[test]
fn no_more_permits_are_held_than_there_are() {
    let two = LockMode::Permit(2);
    let mut queue = queue(&[("a", 5, two), ("b", 6, two), ("c", 7, two), ("d", 8, LockMode::Permit(3)), ("e", 9, two)]);
    assert_eq!(granted(&mut queue), ["a", "b"]);
    assert_eq!(
        (queue.other_permits(&key("c"), two), queue.other_permits(&key("d"), LockMode::Permit(3))),
        (None, Some(2))
    );
    assert_eq!((queue.other_permits(&key("e"), two), queue.other_permits(&key("new"), S)), (Some(3), None));
    queue.remove(&key("b"));
    assert_eq!(granted(&mut queue), ["c"]);
    queue.remove(&key("a"));
    assert!(granted(&mut queue).is_empty(), "d asks for another number of permits");
    queue.remove(&key("d"));
    assert_eq!(granted(&mut queue), ["e"]);
    assert_eq!(queue.other_permits(&key("e"), two), None);
}

#[test]
fn a_downgrade_lets_the_next_shared_contenders_in() {
    let mut queue = queue(&[("a", 5, X), ("b", 6, S), ("c", 7, X)]);
    assert_eq!(granted(&mut queue), ["a"]);
    queue.put(contender("a", 5, S));
    assert_eq!(granted(&mut queue), ["b"]);
    assert!(queue.holds(&key("a")) && queue.holds(&key("b")) && !queue.holds(&key("c")));
}

#[test]
fn a_companion_keeps_the_position_and_never_blocks_its_own_contender() {
    let mut queue = queue(&[("b", 7, X)]);
    queue.put(companion("d", "a", 5, X));
    queue.put(contender("a", 5, X));
    assert_eq!(granted(&mut queue), ["a"]);
    queue.remove(&key("a"));
    assert!(granted(&mut queue).is_empty(), "the delay is not over");
    assert_eq!(queue.first().unwrap().key, key("d"));
    queue.remove(&key("d"));
    assert_eq!(granted(&mut queue), ["b"]);
    let one = LockMode::Permit(2);
    for (name, of, created) in [("p1", "p", 10), ("q1", "q", 11)] {
        queue.put(contender(of, created, one));
        queue.put(companion(name, of, created, one));
    }
    queue.remove(&key("b"));
    assert_eq!(granted(&mut queue), ["p", "q"], "each pair takes one permit");
}

#[test]
fn two_that_become_shared_before_anybody_is_told_do_not_hold_on() {
    let three = LockMode::Permit(3);
    let mut queue = queue(&[("a", 5, three), ("b", 6, three), ("c", 7, three)]);
    assert_eq!(granted(&mut queue), ["a", "b", "c"]);
    queue.put(contender("c", 7, S));
    queue.put(contender("b", 6, S));
    assert!(granted(&mut queue).is_empty());
    assert_eq!(["a", "b", "c"].map(|name| queue.holds(&key(name))), [true, false, false]);
}

#[test]
fn a_key_that_is_put_again_has_a_new_position() {
    let mut queue = queue(&[("a", 5, X), ("b", 6, X)]);
    granted(&mut queue);
    queue.put(contender("a", 9, X));
    assert_eq!(granted(&mut queue), ["b"]);
    assert!(!queue.holds(&key("a")));
}

fn modes() -> impl Strategy<Value = LockMode> {
    prop_oneof![
        Just(X),
        Just(S),
        Just(S),
        Just(LockMode::Permit(1)),
        Just(LockMode::Permit(2)),
        Just(LockMode::Permit(3))
    ]
}

/// The rule as the header of the queue states it.
fn holds(ahead: &[LockMode], mode: LockMode) -> bool {
    match mode {
        LockMode::Exclusive => ahead.is_empty(),
        LockMode::Shared => ahead.iter().all(|other| *other == S),
        LockMode::Permit(permits) => {
            ahead.iter().all(|other| *other == mode) && u32::try_from(ahead.len()).unwrap() < permits
        }
    }
}

proptest! {
    /// Contenders are added (last, or anywhere, as by a restore), removed, and downgraded to shared.
    #[test]
    fn after_any_history_the_holders_are_those_of_the_rule_and_each_is_reported(
        steps in prop::collection::vec((0..10u8, modes(), any::<bool>(), any::<prop::sample::Index>()), 1..60),
    ) {
        let mut queue = ContenderQueue::default();
        let mut model: Vec<(i64, String, LockMode)> = Vec::new();
        let mut reported: BTreeSet<String> = BTreeSet::new();
        for (revision, (step, mode, settle, index)) in (1..).zip(steps) {
            if step < 4 || model.is_empty() {
                let name = format!("k{revision}");
                queue.put(contender(&name, revision, mode));
                model.push((revision, name, mode));
            } else if step == 4 {
                // It has the revision of an existing contender and comes behind it by its key.
                let at = index.index(model.len());
                let (created, name) = (model[at].0, format!("{}+{revision}", model[at].1));
                queue.put(contender(&name, created, mode));
                model.push((created, name, mode));
                model.sort_by(|left, right| (left.0, &left.1).cmp(&(right.0, &right.1)));
            } else if step < 8 {
                let (_, name, _) = model.remove(index.index(model.len()));
                queue.remove(&key(&name));
                reported.remove(&name);
            } else {
                let at = index.index(model.len());
                model[at].2 = S;
                let (created, name, mode) = model[at].clone();
                queue.put(contender(&name, created, mode));
            }
            if !settle {
                continue;
            }
            let mut ahead = Vec::new();
            let mut now = BTreeSet::new();
            for (_, name, mode) in &model {
                if holds(&ahead, *mode) {
                    now.insert(name.clone());
                }
                ahead.push(*mode);
            }
            let new: Vec<String> = granted(&mut queue);
            for name in &new {
                prop_assert!(now.contains(name), "{name} {now:?} {reported:?}");
            }
            reported.extend(new);
            reported.retain(|name| now.contains(name));
            prop_assert_eq!(&reported, &now);
            for (_, name, _) in &model {
                prop_assert_eq!(queue.holds(&key(name)), now.contains(name));
            }
        }
    }
}
