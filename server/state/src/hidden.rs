//! `Debug` for values of keys. Debug output may get into logs, errors and panics, where values must not appear.
//!
//! Invariants:
//! - Only the length of a value is shown.

use std::fmt;

use bytes::Bytes;

use crate::command::{Put, Target};
use crate::nodes::{Create, Import, Node, Step};
use crate::outcome::{ChangeKind, KeyValue};

/// Shows the length of a value.
struct Hidden<'a>(&'a Bytes);

impl fmt::Debug for Hidden<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.0.len())
    }
}

impl fmt::Debug for Put {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, value, owner, expect, return_previous, must_have_parent, sequential } = self;
        f.debug_struct("Put")
            .field("key", key)
            .field("value", &value.as_ref().map(Hidden))
            .field("owner", owner)
            .field("expect", expect)
            .field("return_previous", return_previous)
            .field("must_have_parent", must_have_parent)
            .field("sequential", sequential)
            .finish()
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, target): (_, &dyn fmt::Debug) = match self {
            Self::Version(version) => ("Version", version),
            Self::CreateRevision(revision) => ("CreateRevision", revision),
            Self::ModRevision(revision) => ("ModRevision", revision),
            Self::Lease(lease) => ("Lease", lease),
            Self::Value(value) => ("Value", &Hidden(value)),
            Self::Exists(exists) => ("Exists", exists),
        };
        f.debug_tuple(name).field(target).finish()
    }
}

impl fmt::Debug for KeyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, value, meta } = self;
        f.debug_struct("KeyValue").field("key", key).field("value", &Hidden(value)).field("meta", meta).finish()
    }
}

impl fmt::Debug for ChangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { meta, value } => {
                f.debug_struct("Put").field("meta", meta).field("value", &Hidden(value)).finish()
            }
            Self::Delete { lease_ended } => f.debug_struct("Delete").field("lease_ended", lease_ended).finish(),
        }
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(create) => create.fmt(f),
            Self::Import(import) => import.fmt(f),
            Self::Set { path, data, version } => {
                f.debug_tuple("Set").field(path).field(&data.as_ref().map(Hidden)).field(version).finish()
            }
            Self::Delete { path, version } => f.debug_tuple("Delete").field(path).field(version).finish(),
            Self::Check { path, version } => f.debug_tuple("Check").field(path).field(version).finish(),
            Self::SetAccess { path, access, version } => {
                f.debug_tuple("SetAccess").field(path).field(access).field(version).finish()
            }
            Self::Fail(reason) => f.debug_tuple("Fail").field(reason).finish(),
        }
    }
}

impl fmt::Debug for Create {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, has_bad_name, sequential, kind, data, access } = self;
        f.debug_struct("Create")
            .field("path", path)
            .field("has_bad_name", has_bad_name)
            .field("sequential", sequential)
            .field("kind", kind)
            .field("data", &data.as_ref().map(Hidden))
            .field("access", access)
            .finish()
    }
}

impl fmt::Debug for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, data, access, version, access_version, created_ms, modified_ms, children_created } = self;
        f.debug_struct("Import")
            .field("path", path)
            .field("data", &data.as_ref().map(Hidden))
            .field("access", access)
            .field("version", version)
            .field("access_version", access_version)
            .field("created_ms", created_ms)
            .field("modified_ms", modified_ms)
            .field("children_created", children_created)
            .finish()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stat, data, access } = self;
        let data = data.as_ref().map(Hidden);
        f.debug_struct("Node").field("stat", stat).field("data", &data).field("access", access).finish()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{Key, Revision};

    use super::*;
    use crate::command::{Command, Compare, Owner, Txn, TxnOp};
    use crate::outcome::{Change, Done, Meta, PutDone};

    #[test]
    fn debug_output_has_keys_and_no_values() {
        let (key, secret) = (Key::new("/a").unwrap(), || Bytes::from_static(b"hunter2"));
        let put = Put::new(key.clone(), secret(), Owner::None);
        let compares = vec![Compare::equal(key.clone(), Target::Value(secret()))];
        let txn = Command::Txn(Txn { compares, then: vec![TxnOp::Put(put)], otherwise: Vec::new() });
        let (create_revision, mod_revision) = (Revision(2), Revision(2));
        let meta = Meta { create_revision, mod_revision, version: 1, lease: None, created_ms: 0, modified_ms: 0 };
        let previous = Some(KeyValue { key: key.clone(), value: secret(), meta });
        let done = Done::Put(PutDone { key: key.clone(), lease: None, previous });
        let kind = ChangeKind::Put { meta, value: secret() };
        let change = Change { kind, key, previous: Revision::ZERO };
        let path = || Key::new("/a").unwrap();
        let set = Step::Set { path: path(), data: Some(secret()), version: None };
        let node = (path(), Node { data: Some(secret()), ..Node::default() });
        let create = Step::Create(Create::new(path(), Some(secret())));
        for shown in [
            format!("{set:?}"),
            format!("{node:?}"),
            format!("{create:?}"),
            format!("{txn:?}"),
            format!("{done:?}"),
            format!("{change:?}"),
        ] {
            assert!(shown.contains("\"/a\"") && shown.contains("(7 bytes)") && !shown.contains("hunter"), "{shown}");
        }
        assert!(format!("{:?}", Target::Exists(true)).contains("Exists(true)"));
    }
}
