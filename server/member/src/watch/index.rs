//! Finds the live watches that match a changed key.
//!
//! Invariants:
//! - The cost of a change depends only on the watches that match it. It takes one look-up for the key, one for its
//!   directory and one for each ancestor, and a search in the ranges.
//! - The scopes of one watcher do not overlap, so it is found at most once for a key.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, Path};

use super::interest::Scope;
use super::ranges::Ranges;
use super::watcher::Watcher;

/// The watchers of one scope, by id.
pub type Group = BTreeMap<u64, Arc<Watcher>>;

#[derive(Default)]
pub struct Index {
    keys: HashMap<Key, Group>,
    children: HashMap<Bytes, Group>,
    subtrees: HashMap<Bytes, Group>,
    ranges: Ranges,
    all: Group,
}

impl Index {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    #[cfg(test)]
    pub fn contains(&self, watcher_id: u64) -> bool {
        self.all.contains_key(&watcher_id)
    }

    pub fn insert(&mut self, watcher: &Arc<Watcher>) {
        let id = watcher.id();
        assert!(self.all.insert(id, Arc::clone(watcher)).is_none(), "a watcher joins once");
        self.insert_scope(&watcher.interest().scope, watcher);
    }

    fn insert_scope(&mut self, scope: &Scope, watcher: &Arc<Watcher>) {
        let (id, watcher) = (watcher.id(), Arc::clone(watcher));
        match scope {
            Scope::Key(key) => drop(self.keys.entry(key.clone()).or_default().insert(id, watcher)),
            Scope::Children(directory) => {
                self.children.entry(directory.clone()).or_default().insert(id, watcher);
            }
            Scope::Subtree(top) => drop(self.subtrees.entry(top.clone()).or_default().insert(id, watcher)),
            Scope::Range { start, end } => self.ranges.insert(start, end.as_ref(), watcher),
            Scope::AnyOf(scopes) => scopes.iter().for_each(|scope| self.insert_scope(scope, &watcher)),
        }
    }

    /// Does nothing if the watcher is not in the index.
    pub fn remove(&mut self, watcher: &Watcher) {
        let id = watcher.id();
        if self.all.remove(&id).is_some() {
            self.remove_scope(&watcher.interest().scope, id);
        }
    }

    fn remove_scope(&mut self, scope: &Scope, id: u64) {
        match scope {
            Scope::Key(key) => remove_from(&mut self.keys, key, id),
            Scope::Children(directory) => remove_from(&mut self.children, directory, id),
            Scope::Subtree(top) => remove_from(&mut self.subtrees, top, id),
            Scope::Range { start, end } => self.ranges.remove(start, end.as_ref(), id),
            Scope::AnyOf(scopes) => scopes.iter().for_each(|scope| self.remove_scope(scope, id)),
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Watcher>> {
        self.all.values()
    }

    pub fn of_clients(&self) -> Vec<Arc<Watcher>> {
        self.all.values().filter(|watcher| !watcher.is_internal).cloned().collect()
    }

    pub fn drain(&mut self) -> Group {
        std::mem::take(self).all
    }

    /// Calls `found` for each watcher whose scope has `key`.
    pub fn matching<'a>(&'a self, key: &Key, mut found: impl FnMut(&'a Arc<Watcher>)) {
        let mut group = |group: &'a Group| group.values().for_each(&mut found);
        if let Some(watchers) = self.keys.get(key) {
            group(watchers);
        }
        self.ranges.holding(key.as_bytes(), &mut group);
        if !self.children.is_empty()
            && let Some(path) = Path::of(key)
            && let Some(watchers) = self.children.get(path.parent())
        {
            group(watchers);
        }
        if self.subtrees.is_empty() || !key.as_bytes().starts_with(b"/") {
            return;
        }
        for ancestor in ancestors(key.as_bytes()) {
            if let Some(watchers) = self.subtrees.get(ancestor) {
                group(watchers);
            }
        }
    }
}

/// A key that begins with `/`, and its ancestors: `/a/b`, `/a`, `/`.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(path), |path| match path.iter().rposition(|byte| *byte == b'/') {
        _ if path.len() <= 1 => None,
        Some(0) => Some(&path[..1]),
        Some(slash) => Some(&path[..slash]),
        None => None,
    })
}

fn remove_from<K: std::hash::Hash + Eq>(groups: &mut HashMap<K, Group>, key: &K, id: u64) {
    if let Some(group) = groups.get_mut(key) {
        group.remove(&id);
        if group.is_empty() {
            groups.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::tests::watcher_of;

    #[test]
    fn ancestors_end_at_the_root() {
        let found: Vec<&[u8]> = ancestors(b"/a/bc/d").collect();
        assert_eq!(found, [&b"/a/bc/d"[..], b"/a/bc", b"/a", b"/"]);
        assert_eq!(ancestors(b"/a").count(), 2);
        let found: Vec<&[u8]> = ancestors(b"/a//b/").collect();
        assert_eq!(found, [&b"/a//b/"[..], b"/a//b", b"/a/", b"/a", b"/"]);
        assert_eq!((ancestors(b"/").count(), ancestors(b"//").count()), (1, 2));
    }

    #[test]
    fn the_index_finds_the_watchers_whose_interest_has_the_key() {
        let scopes = [
            Scope::Key(Key::new("/a/b").unwrap()),
            Scope::Key(Key::new("plain").unwrap()),
            Scope::Children("/a".into()),
            Scope::Children("/".into()),
            Scope::Subtree("/a".into()),
            Scope::Subtree("/a/b".into()),
            Scope::Subtree("/".into()),
            Scope::Range { start: "/a".into(), end: Some("/b".into()) },
            Scope::Range { start: Bytes::new(), end: None },
            Scope::AnyOf(vec![Scope::Subtree("/a".into()), Scope::Range { start: "p".into(), end: Some("q".into()) }]),
        ];
        let watchers: Vec<_> = scopes.into_iter().zip(1..).map(|(scope, id)| watcher_of(id, scope)).collect();
        let mut index = Index::default();
        for watcher in &watchers {
            index.insert(watcher);
        }
        for round in 0..2 {
            for key in ["/a", "/a/b", "/a/b/c", "/ab", "/b", "plain", "/a//b", "/a/", "/", "//", "zzz"] {
                let key = Key::new(key).unwrap();
                let mut found = Vec::new();
                index.matching(&key, |watcher| found.push(watcher.id()));
                found.sort_unstable();
                let wanted: Vec<u64> = watchers
                    .iter()
                    .filter(|watcher| index.contains(watcher.id()) && watcher.interest().scope.holds(&key))
                    .map(|watcher| watcher.id())
                    .collect();
                assert_eq!(found, wanted, "{key} in round {round}");
            }
            for watcher in watchers.iter().step_by(2) {
                index.remove(watcher);
            }
        }
        for watcher in &watchers {
            index.remove(watcher);
        }
        assert_eq!(index.len(), 0);
        assert!(index.keys.is_empty() && index.children.is_empty() && index.subtrees.is_empty());
    }
}
