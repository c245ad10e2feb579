//! The names that etcd's keys and permissions get with `import etcd --to`.
//!
//! Invariants:
//! - The prefix stands before each key as it was typed, as with the `namespace` of etcd's clients. So keys keep their order.
//! - No key and no permission ends outside the directory.

use bytes::Bytes;
use quorate::Key;
use quorate_proto::etcd::authpb::Permission;

use super::side::ALL;
use crate::input::prefix_below;

/// `None`: keys keep their names.
#[derive(Clone, Copy)]
pub struct KeyPrefix<'a>(Option<&'a str>);

impl<'a> KeyPrefix<'a> {
    pub const NONE: Self = Self(None);

    pub fn new(to: Option<&'a str>) -> Self {
        Self(to.filter(|to| *to != "/"))
    }

    /// All keys that can have come from etcd, as a range of etcd's API.
    pub fn range(self) -> (Bytes, Bytes) {
        let Some(start) = self.0.map(prefix_below) else { return (ALL, ALL) };
        let end = Key::prefix_end(&start).unwrap_or(ALL);
        (start, end)
    }

    /// `None`: the key would be outside the directory, as `/etcd` and `job` make `/etcdjob`.
    pub fn key(self, key: &[u8]) -> Option<Bytes> {
        self.0.is_none_or(|prefix| prefix.ends_with('/') || key.starts_with(b"/")).then(|| self.before(key))
    }

    /// `None`: the permission covers no key of the directory.
    pub fn permission(self, permission: Permission) -> Option<Permission> {
        if self.0.is_none() {
            return Some(permission);
        }
        if permission.range_end.is_empty() {
            return Some(Permission { key: self.key(&permission.key)?, ..permission });
        }
        let (start, end) = self.range();
        let key = if permission.key == ALL { start } else { self.before(&permission.key).max(start) };
        let range_end = if permission.range_end == ALL { end } else { self.before(&permission.range_end).min(end) };
        (key < range_end).then_some(Permission { key, range_end, ..permission })
    }

    fn before(self, key: &[u8]) -> Bytes {
        [self.0.unwrap_or_default().as_bytes(), key].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covers(Permission { key: start, range_end: end, .. }: &Permission, key: &[u8]) -> bool {
        if end.is_empty() { start == key } else { &start[..] <= key && (*end == ALL || key < &end[..]) }
    }

    #[test]
    fn a_permission_covers_the_same_keys_as_in_etcd_and_none_outside_the_directory() {
        let keys = ["\0", "-", "/", "/a", "/a/b", "/b", "0", "job"];
        let ranges = keys.into_iter().flat_map(|start| keys.into_iter().chain([""]).map(move |end| (start, end)));
        for (start, end) in ranges {
            let old = Permission { key: start.into(), range_end: end.into(), ..Permission::default() };
            for prefix in ["/e", "/e/"].map(|to| KeyPrefix::new(Some(to))) {
                let new = prefix.permission(old.clone());
                let is_covered = |key: &[u8]| new.as_ref().is_some_and(|new| covers(new, key));
                for key in keys.map(str::as_bytes) {
                    assert!(prefix.key(key).is_none_or(|moved| is_covered(&moved) == covers(&old, key)), "{old:?}");
                }
                assert!(!["/a", "/e", "/e-", "/e0", "/ejob"].map(str::as_bytes).into_iter().any(is_covered), "{old:?}");
            }
        }
    }
}
