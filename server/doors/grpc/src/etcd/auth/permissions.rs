//! Converts between the rights of a role and etcd's permissions.
//!
//! etcd has permissions on keys and ranges only. A role stores a subtree as a key and a range, so `etcdctl role get`
//! shows two permissions, and each can be revoked. The rights that are not about keys are shown as permissions on
//! ranges without keys:
//!
//! | right | permission | `etcdctl` revokes it with |
//! |---|---|---|
//! | change the cluster | read and write `[cluster, (no key))` | `role revoke-permission ROLE cluster '(no key)'` |
//! | save snapshots | read `[snapshot, (no key))` | `role revoke-permission ROLE snapshot '(no key)'` |
//! | compact history | write `[compact, (no key))` | `role revoke-permission ROLE compact '(no key)'` |
//!
//! Invariants:
//! - The right of a permission is shown as the same permission again.
//! - A real permission always has keys, as in etcd. So it is never mistaken for one of these two.

use bytes::Bytes;
use quorate_proto::etcd::authpb::Permission;
use quorate_proto::etcd::authpb::permission::Type;
use quorate_state::accounts::{Access, ROOT, Right, Role};
use quorate_state::command::Span;

use crate::etcd::requests;

/// The end of a range that goes on to the last key.
const OPEN_END: &[u8] = b"\0";

/// The end of the ranges without keys. It is below their start.
const NO_KEY: &[u8] = b"(no key)";

/// The permissions of a role, in order of their keys.
pub fn of_role(name: &str, role: &Role) -> Vec<Permission> {
    if name == ROOT {
        return vec![permission(Access::ReadWrite, Bytes::new(), Bytes::from_static(OPEN_END))];
    }
    role.rights.iter().map(of_right).collect()
}

/// The right that a permission grants. If the permission has no keys or an unknown type, the right has no keys. Apply
/// refuses to grant such a right.
pub fn granted(asked: Permission) -> Right {
    let access = match Type::try_from(asked.perm_type) {
        Ok(Type::Read) => Access::Read,
        Ok(Type::Write) => Access::Write,
        Ok(Type::Readwrite) => Access::ReadWrite,
        Err(_) => return on_no_key(),
    };
    not_about_keys(|shown| *shown == asked).unwrap_or_else(|| on_keys(access, asked.key, asked.range_end))
}

/// The right that is revoked with the keys of a permission. No role has a right on a range without keys.
pub fn revoked(key: Bytes, range_end: Bytes) -> Right {
    let right = not_about_keys(|shown| shown.key == key && shown.range_end == range_end);
    // A role finds its right by the keys. The access does not matter.
    right.unwrap_or_else(|| on_keys(Access::ReadWrite, key, range_end))
}

fn of_right(right: &Right) -> Permission {
    let no_key = || Bytes::from_static(NO_KEY);
    match right {
        Right::Cluster => permission(Access::ReadWrite, Bytes::from_static(b"cluster"), no_key()),
        Right::Snapshot => permission(Access::Read, Bytes::from_static(b"snapshot"), no_key()),
        Right::Compact => permission(Access::Write, Bytes::from_static(b"compact"), no_key()),
        Right::Rules => permission(Access::Write, Bytes::from_static(b"rules"), no_key()),
        Right::Keys { span: Span::Range { start, end }, access } => {
            let range_end = end.clone().unwrap_or_else(|| Bytes::from_static(OPEN_END));
            permission(*access, start.clone(), range_end)
        }
        Right::Keys { span: Span::Key(key), access } => permission(*access, key.to_bytes(), Bytes::new()),
        // Roles store no subtrees.
        Right::Keys { span: Span::Subtree(path), access } => {
            permission(*access, path.as_key().to_bytes(), Bytes::new())
        }
    }
}

fn permission(access: Access, key: Bytes, range_end: Bytes) -> Permission {
    let kind = match access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    Permission { perm_type: kind.into(), key, range_end }
}

/// Finds a right that is not on keys by its permission.
fn not_about_keys(is_asked: impl Fn(&Permission) -> bool) -> Option<Right> {
    [Right::Cluster, Right::Snapshot, Right::Compact, Right::Rules].into_iter().find(|right| is_asked(&of_right(right)))
}

fn on_keys(access: Access, key: Bytes, range_end: Bytes) -> Right {
    requests::span(key, range_end).map_or_else(|_| on_no_key(), |span| Right::Keys { span, access })
}

fn on_no_key() -> Right {
    let first = || Bytes::from_static(b"\0");
    Right::Keys { span: Span::Range { start: first(), end: Some(first()) }, access: Access::Read }
}

#[cfg(test)]
mod tests {
    use quorate_proto::Key;

    use super::*;

    fn asked(kind: i32, key: &'static str, range_end: &'static str) -> Permission {
        Permission { perm_type: kind, key: key.into(), range_end: range_end.into() }
    }

    fn range(start: &'static str, end: Option<&'static str>, access: Access) -> Right {
        Right::Keys { span: Span::Range { start: start.into(), end: end.map(Bytes::from) }, access }
    }

    #[test]
    fn a_permission_becomes_a_right_that_is_shown_as_the_same_permission() {
        let key = |key: &'static str| Span::Key(Key::new(key).unwrap());
        for (permission, right) in [
            (asked(0, "/a", ""), Right::Keys { span: key("/a"), access: Access::Read }),
            (asked(1, "/p/", "/p0"), range("/p/", Some("/p0"), Access::Write)),
            (asked(2, "x", "\0"), range("x", None, Access::ReadWrite)),
            (asked(2, "\0", "\0"), range("\0", None, Access::ReadWrite)),
            (asked(2, "cluster", "(no key)"), Right::Cluster),
            (asked(0, "snapshot", "(no key)"), Right::Snapshot),
            (asked(1, "compact", "(no key)"), Right::Compact),
            (asked(1, "rules", "(no key)"), Right::Rules),
        ] {
            assert_eq!(granted(permission.clone()), right);
            assert_eq!(of_right(&right), permission);
        }
    }

    /// Apply refuses a right on a range without keys as `invalid auth management`.
    #[test]
    fn a_permission_without_keys_or_with_an_unknown_type_grants_a_right_without_keys() {
        let long: Bytes = vec![b'k'; 17_000].into();
        let too_long = Permission { key: long, ..Permission::default() };
        for permission in [asked(0, "", ""), asked(2, "", "\0"), asked(0, "", "b"), asked(7, "a", ""), too_long] {
            assert_eq!(granted(permission.clone()), range("\0", Some("\0"), Access::Read), "{permission:?}");
        }
        // The right to change the cluster includes writing.
        assert_eq!(granted(asked(0, "cluster", "(no key)")), range("cluster", Some("(no key)"), Access::Read));
    }

    #[test]
    fn each_permission_that_a_role_shows_can_be_revoked() {
        let subtree = Right::Keys { span: Span::Key(Key::new("/a").unwrap()), access: Access::Write };
        let range_below = range("/a/", Some("/a0"), Access::Write);
        let open_range = range("b", None, Access::Read);
        let role = Role { rights: vec![subtree, range_below, open_range, Right::Cluster, Right::Snapshot] };
        let shown = of_role("ops", &role);
        let expected = [
            asked(1, "/a", ""),
            asked(1, "/a/", "/a0"),
            asked(0, "b", "\0"),
            asked(2, "cluster", "(no key)"),
            asked(0, "snapshot", "(no key)"),
        ];
        assert_eq!(shown, expected);
        let without_access = |right: Right| match right {
            Right::Keys { span, .. } => Right::Keys { span, access: Access::Read },
            right => right,
        };
        for (right, permission) in role.rights.into_iter().zip(shown) {
            let revoked = revoked(permission.key, permission.range_end);
            assert_eq!(without_access(revoked), without_access(right));
        }
    }

    #[test]
    fn the_role_root_may_use_all_keys() {
        assert_eq!(of_role(ROOT, &Role::default()), [asked(2, "", "\0")]);
    }
}
