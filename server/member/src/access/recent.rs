//! A cache with a bound. It keeps the entries that were used last.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::mem;

/// Entries are in two halves. Once the newer half is full, it becomes the older one, and the entries of the older one
/// are dropped. An entry that is used moves to the newer half.
pub struct Recent<K, V> {
    newer: HashMap<K, V>,
    older: HashMap<K, V>,
    half: usize,
}

impl<K: Eq + Hash, V: Clone> Recent<K, V> {
    /// A cache of at most `entries_max` entries, which is an even number.
    pub fn new(entries_max: usize) -> Self {
        Self { newer: HashMap::new(), older: HashMap::new(), half: entries_max / 2 }
    }

    pub fn get<Q: Eq + Hash + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        if let Some(value) = self.newer.get(key) {
            return Some(value.clone());
        }
        let (key, value) = self.older.remove_entry(key)?;
        self.insert(key, value.clone());
        Some(value)
    }

    pub fn insert(&mut self, key: K, value: V) {
        if self.newer.len() >= self.half {
            self.older = mem::take(&mut self.newer);
        }
        self.newer.insert(key, value);
    }

    pub fn remove<Q: Eq + Hash + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        self.newer.remove(key);
        self.older.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_are_used_outlive_others_and_the_number_is_bounded() {
        let mut recent = Recent::new(4);
        recent.insert("used".to_owned(), 0);
        for other in 1..100 {
            recent.insert(other.to_string(), other);
            assert_eq!(recent.get("used"), Some(0));
            assert!(recent.newer.len() + recent.older.len() <= 4);
        }
        assert_eq!((recent.get("99"), recent.get("1")), (Some(99), None));
        recent.remove("used");
        assert_eq!(recent.get("used"), None);
    }
}
