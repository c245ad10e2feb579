//! Finds the watched ranges that contain a key. It is an interval tree (Cormen et al., § 14.3), balanced as a treap.
//!
//! Invariants:
//! - Nodes are ordered by (start, end). The priority of a node is not below that of its children.
//! - `reach` is the greatest end in the subtree of a node. A search skips subtrees that end too early.
//!
//! Example with the ranges [a,c), [b,z), [m,n): a search for "d" skips a subtree that reaches only to "c", and finds
//! [b,z). It does not go right of a node that starts after "d".

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::runtime::chance;

use super::index::Group;
use super::watcher::Watcher;

/// The end of a range. `Open` is after every key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    At(Bytes),
    Open,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::At(end) => key < &end[..],
            Self::Open => true,
        }
    }
}

type Link = Option<Box<RangeNode>>;

struct RangeNode {
    start: Bytes,
    end: End,
    reach: End,
    priority: u64,
    group: Group,
    left: Link,
    right: Link,
}

impl RangeNode {
    fn range(&self) -> (&Bytes, &End) {
        (&self.start, &self.end)
    }
}

#[derive(Default)]
pub struct Ranges {
    root: Link,
}

impl Ranges {
    pub fn insert(&mut self, start: &Bytes, end: Option<&Bytes>, watcher: Arc<Watcher>) {
        let end = end_of(end);
        if let Some(node) = find(&mut self.root, (start, &end)) {
            node.group.insert(watcher.id(), watcher);
            return;
        }
        let (start, reach, priority) = (start.clone(), end.clone(), chance::draw());
        let group = Group::from([(watcher.id(), watcher)]);
        insert(&mut self.root, Box::new(RangeNode { start, end, reach, priority, group, left: None, right: None }));
    }

    pub fn remove(&mut self, start: &Bytes, end: Option<&Bytes>, watcher_id: u64) {
        remove(&mut self.root, (start, &end_of(end)), watcher_id);
    }

    /// Calls `found` for each range that contains `key`.
    pub fn holding<'a>(&'a self, key: &[u8], found: &mut impl FnMut(&'a Group)) {
        holding(&self.root, key, found);
    }
}

fn end_of(end: Option<&Bytes>) -> End {
    end.map_or(End::Open, |end| End::At(end.clone()))
}

fn holding<'a>(link: &'a Link, key: &[u8], found: &mut impl FnMut(&'a Group)) {
    let Some(node) = link else { return };
    if !node.reach.is_after(key) {
        return;
    }
    holding(&node.left, key, found);
    if node.start[..] <= *key {
        if node.end.is_after(key) {
            found(&node.group);
        }
        holding(&node.right, key, found);
    }
}

fn find<'a>(link: &'a mut Link, range: (&Bytes, &End)) -> Option<&'a mut RangeNode> {
    let node = link.as_mut()?;
    match range.cmp(&node.range()) {
        Ordering::Less => find(&mut node.left, range),
        Ordering::Greater => find(&mut node.right, range),
        Ordering::Equal => Some(node),
    }
}

/// Adds a node whose range is not in the tree.
fn insert(link: &mut Link, mut new: Box<RangeNode>) {
    match link {
        Some(node) if node.priority >= new.priority => {
            let side = if new.range() < node.range() { &mut node.left } else { &mut node.right };
            insert(side, new);
        }
        _ => {
            (new.left, new.right) = split(link.take(), new.range());
            *link = Some(new);
        }
    }
    update(link);
}

/// Splits a tree into the nodes before a range and those after it.
fn split(link: Link, range: (&Bytes, &End)) -> (Link, Link) {
    let Some(mut node) = link else { return (None, None) };
    let (mut before, mut after);
    if node.range() < range {
        (node.right, after) = split(node.right.take(), range);
        before = Some(node);
        update(&mut before);
    } else {
        (before, node.left) = split(node.left.take(), range);
        after = Some(node);
        update(&mut after);
    }
    (before, after)
}

fn remove(link: &mut Link, range: (&Bytes, &End), watcher_id: u64) {
    let Some(node) = link else { return };
    match range.cmp(&node.range()) {
        Ordering::Less => remove(&mut node.left, range, watcher_id),
        Ordering::Greater => remove(&mut node.right, range, watcher_id),
        Ordering::Equal => {
            node.group.remove(&watcher_id);
            if node.group.is_empty() {
                let (left, right) = (node.left.take(), node.right.take());
                *link = merge(left, right);
            }
        }
    }
    update(link);
}

/// Joins two trees. All nodes of `left` come before all nodes of `right`.
fn merge(left: Link, right: Link) -> Link {
    let mut merged = match (left, right) {
        (None, other) | (other, None) => return other,
        (Some(mut left), Some(right)) if left.priority >= right.priority => {
            left.right = merge(left.right.take(), Some(right));
            Some(left)
        }
        (left, Some(mut right)) => {
            right.left = merge(left, right.left.take());
            Some(right)
        }
    };
    update(&mut merged);
    merged
}

fn update(link: &mut Link) {
    let Some(node) = link else { return };
    let children = node.left.iter().chain(node.right.iter()).map(|child| &child.reach);
    node.reach = children.chain([&node.end]).max().unwrap_or(&node.end).clone();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::tests::watcher_of_range;

    #[test]
    fn finds_exactly_the_ranges_that_hold_a_key() {
        let mut state = 7_u64;
        let mut next = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let mut ranges = Ranges::default();
        let mut model: Vec<(u64, Bytes, Option<Bytes>)> = Vec::new();
        for step in 0..2000 {
            if step % 3 == 2 && !model.is_empty() {
                let at = usize::try_from(next(model.len() as u64)).unwrap();
                let (id, start, end) = model.swap_remove(at);
                ranges.remove(&start, end.as_ref(), id);
            } else {
                let start = Bytes::from(format!("{:02}", next(100)));
                let end = (next(10) > 0).then(|| Bytes::from(format!("{:02}", next(100))));
                let watcher = watcher_of_range(step, start.clone(), end.clone());
                model.push((watcher.id(), start.clone(), end.clone()));
                ranges.insert(&start, end.as_ref(), watcher);
            }
            let key = format!("{:02}", next(100));
            let mut found = Vec::new();
            ranges.holding(key.as_bytes(), &mut |group| found.extend(group.keys().copied()));
            found.sort_unstable();
            let mut wanted: Vec<u64> = model
                .iter()
                .filter(|(_, start, end)| {
                    start[..] <= *key.as_bytes() && end.as_ref().is_none_or(|end| *key.as_bytes() < end[..])
                })
                .map(|(id, ..)| *id)
                .collect();
            wanted.sort_unstable();
            assert_eq!(found, wanted);
        }
    }
}
