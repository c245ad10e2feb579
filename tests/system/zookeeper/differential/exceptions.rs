//! The differences that the comparison tolerates, and the facts of a sequence that decide where they apply.
//!
//! Invariants:
//! - `docs/reference/zookeeper-compatibility.md` lists each exception, and each one occurs in a run with the default seeds.

use std::collections::BTreeSet;

use quorate_zookeeper_wire::{ErrorCode, EventType, ItemResult, Reply, Request, Response, Stat, WriteItem};

use super::step::{BASE, Outcome, Seen, Step};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exception {
    /// A node that one multi creates and deletes changes no key, so it makes no revision.
    CreatedAndDeleted,
    /// ZooKeeper takes these orders from hash tables: names, logins, and the deletions at the end of a session.
    OrderOfLists,
    /// The root has the zxid and the time at which it became a key.
    RootBecomesKey,
    /// Quorate keeps no watch on a path that no node can have, and does not look for the parent when it is deleted.
    BadPaths,
    /// ZooKeeper's code would end the session of an old kazoo.
    Reconfig,
}

impl Exception {
    /// Each exception, with the words that begin its entry in the document.
    pub const LISTED: &[(Self, &str)] = &[
        (Self::CreatedAndDeleted, "A node that one `multi` creates and deletes"),
        (Self::OrderOfLists, "Lists have another order"),
        (Self::RootBecomesKey, "The root gets a `czxid`"),
        (Self::BadPaths, "A path with bad syntax"),
        (Self::Reconfig, "`reconfig` gets `NoAuth`"),
    ];
}

pub fn names_root(request: &Request) -> bool {
    match request {
        Request::MultiRead(items) => items.iter().all(|item| matches!(item.path(), "" | "/")),
        other => matches!(other.path(), Some("" | "/")),
    }
}

/// Clears the fields that only tell of the root's creation as a key.
pub fn forget_creation(expected: &mut Stat, got: &mut Stat) {
    if got.pzxid == got.czxid {
        (expected.pzxid, got.pzxid) = (0, 0);
    }
    if got.version == 0 {
        (got.mzxid, got.mtime) = (0, 0);
    }
    (got.czxid, got.ctime) = (0, 0);
}

pub fn differs_by_bad_path(request: &Request, expected: &Reply, got: &Reply) -> bool {
    let is_bad = |path: &str| !path.starts_with('/') || path.ends_with('/') || path.contains("//");
    match (request, &expected.result, &got.result) {
        (
            Request::CheckWatches { path, .. } | Request::RemoveWatches { path, .. },
            Ok(_),
            Err(ErrorCode::NoWatcher),
        )
        | (Request::Delete { path, .. }, Err(ErrorCode::NoAuth), Err(ErrorCode::NoNode)) => is_bad(path),
        (Request::Multi(items), Ok(Response::Multi(expected)), Ok(Response::Multi(got))) => {
            items.iter().enumerate().any(|(at, item)| {
                matches!(item, WriteItem::Delete { path, .. } if is_bad(path))
                    && *expected == ItemResult::failure(items.len(), at, ErrorCode::NoAuth)
                    && *got == ItemResult::failure(items.len(), at, ErrorCode::NoNode)
            })
        }
        _ => false,
    }
}

/// The facts that ZooKeeper's replies have shown so far.
pub struct History {
    base: String,
    /// The zxids of the multis that created and deleted one node, and the parents of these nodes.
    transient_zxids: BTreeSet<i64>,
    transient_parents: BTreeSet<String>,
}

impl History {
    pub fn new(base: &str) -> Self {
        let (transient_zxids, transient_parents) = Default::default();
        Self { base: base.to_owned(), transient_zxids, transient_parents }
    }

    pub fn learn(&mut self, step: &Step, outcome: &Outcome) {
        for (request, reply) in step.answered(outcome) {
            if let (Request::Multi(items), Ok(Response::Multi(results))) = (request, &reply.result) {
                self.learn_multi(items, results, reply.zxid);
            }
        }
    }

    fn learn_multi(&mut self, items: &[WriteItem], results: &[ItemResult], zxid: i64) {
        let mut created = BTreeSet::new();
        for pair in items.iter().zip(results) {
            match pair {
                (WriteItem::Create(_), ItemResult::Path(path) | ItemResult::Created { path, .. }) => {
                    created.insert(path.clone());
                }
                (WriteItem::Delete { path, .. }, ItemResult::Deleted) => {
                    let path = path.replace(BASE, &self.base);
                    if created.contains(&path) {
                        self.transient_zxids.insert(zxid);
                        self.transient_parents.insert(path.rsplit_once('/').unwrap().0.to_owned());
                    }
                }
                _ => {}
            }
        }
    }

    pub fn is_transient(&self, zxid: i64) -> bool {
        self.transient_zxids.contains(&zxid)
    }

    /// Whether only ZooKeeper's `setWatches` has reported a node that one multi created and deleted.
    pub fn has_missed_children(&self, expected: &Outcome, got: &Outcome) -> bool {
        let is_such = |seen: &&Seen| {
            matches!(seen, Seen::Event(event) if event.zxid == -1
                && event.kind == EventType::ChildrenChanged
                && self.transient_parents.contains(&event.path))
        };
        expected.iter().flatten().filter(is_such).count() > got.iter().flatten().filter(is_such).count()
    }
}
