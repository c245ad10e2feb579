//! Compares the rights that a command or a read needs with those that roles grant.
//!
//! Invariants:
//! - A range needs a right for each of its keys. Rights of several grants and roles count together, as in etcd: `a..c`
//!   and `c..e` allow `b..d`, but `a..c` and `d..f` do not.
//! - A right on one key never allows a range from that key on.
//! - A range without keys needs the right on its first key, so that a principal without rights gets no answer at all.
//! - A right on an instance of a service includes the records that discovery keeps beside the instance.
//! - From state version 6 on, a right on a key includes its records of [`holds`]. Only that right lets a principal change
//!   them, because the leader releases or deletes the key as they say.
//!
//! Example: a right on all keys below `/services/web` also covers `quorate.maintenance/web/a` and `quorate.ttl/web/a/0`.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::Key;

use super::{Access, FIRST_KEY, Right, Role, is_empty, text};
use crate::command::{Principal, Span};
use crate::history::{self, Bounds};
use crate::{holds, rules, versions};

/// The instances of all services, and the records beside them.
const INSTANCES: &[u8] = b"/services/";
const RECORDS: [&[u8]; 2] = [b"quorate.maintenance/", b"quorate.ttl/"];

/// What a principal may do, at one auth revision.
#[derive(Debug, Default)]
pub(crate) struct Rights {
    /// The principal has the role `root`, or is the cluster itself.
    pub(super) everything: bool,
    /// The principal is a user who may replace its password.
    pub(super) own_password: bool,
    /// The state version in force has the records of [`holds`].
    pub(super) has_holds: bool,
    pub(super) state_version: u32,
    pub(super) roles: Vec<Arc<KnownRole>>,
}

/// A role, and its rights as ranges.
#[derive(Debug)]
pub(crate) struct KnownRole {
    pub(super) name: String,
    pub(super) role: Role,
    readable: Ranges,
    writable: Ranges,
    /// The `flags` and `held` records of the readable keys.
    readable_records: Ranges,
    /// The writable keys that are no records of [`holds`], and their `flags` and `held` records.
    changeable: Ranges,
}

/// Ranges of keys in order. They do not touch each other.
#[derive(Debug)]
struct Ranges(Vec<Bounds>);

/// How far a principal has access to all keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach<'r> {
    /// Not even to the first one.
    Nowhere,
    Upto(&'r Bytes),
    /// To the last one.
    End,
}

/// Whether a principal may do something, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    /// Names the roles and rights that allow it, or what is missing.
    pub reason: String,
}

impl KnownRole {
    pub(super) fn new(name: &str, role: Role) -> Self {
        let ranges = |wanted| Ranges::of(role.rights.iter().flat_map(|right| bounds_with(right, wanted)).collect());
        let (readable, writable) = (ranges(Access::Read), ranges(Access::Write));
        let readable_records = Ranges::of(held_records(&readable.0));
        let changeable = Ranges::of([without_records(writable.0.clone()), held_records(&writable.0)].concat());
        Self { name: name.to_owned(), role, readable, writable, readable_records, changeable }
    }
}

impl Ranges {
    fn of(mut granted: Vec<Bounds>) -> Self {
        granted.sort_unstable();
        let mut ranges: Vec<Bounds> = Vec::new();
        for (start, end) in granted {
            match ranges.last_mut() {
                Some((_, upto)) if upto.as_ref().is_none_or(|upto| start <= *upto) => {
                    if upto.as_ref().is_some_and(|upto| end.as_ref().is_none_or(|end| end > upto)) {
                        *upto = end;
                    }
                }
                _ => ranges.push((start, end)),
            }
        }
        Self(ranges)
    }

    fn reach(&self, key: &[u8]) -> Reach<'_> {
        let after = self.0.partition_point(|(start, _)| &start[..] <= key);
        match self.0[..after].last().filter(|bounds| history::is_within(bounds, key)) {
            None => Reach::Nowhere,
            Some((_, None)) => Reach::End,
            Some((_, Some(end))) => Reach::Upto(end),
        }
    }
}

/// The keys to which a right gives the wanted access.
fn bounds_with(right: &Right, wanted: Access) -> Vec<Bounds> {
    let mut keys = match right {
        Right::Keys { span, access } if access.includes(wanted) => history::bounds_of(span),
        _ => return Vec::new(),
    };
    let records_of = |keys| RECORDS.iter().filter_map(move |records| history::moved(keys, INSTANCES, records));
    let records: Vec<Bounds> = keys.iter().flat_map(records_of).collect();
    keys.extend(records);
    keys
}

/// The `flags` and `held` records of ranges of keys.
fn held_records(keys: &[Bounds]) -> Vec<Bounds> {
    keys.iter().flat_map(|keys| holds::OF_KEYS.iter().filter_map(|prefix| holds::records_of(prefix, keys))).collect()
}

/// Ranges without the records of [`holds`].
fn without_records(mut ranges: Vec<Bounds>) -> Vec<Bounds> {
    for (first, after) in holds::all_records() {
        let around = |(start, end): Bounds| {
            let before = end.clone().filter(|end| *end < first).unwrap_or_else(|| first.clone());
            [(start.clone(), Some(before)), (start.max(after.clone()), end)]
        };
        ranges = ranges.into_iter().flat_map(around).filter(|bounds| !is_empty(bounds)).collect();
    }
    ranges
}

impl Rights {
    /// Applies the rules of a state version.
    pub(crate) fn at_version(self, state_version: u32) -> Self {
        Self { has_holds: state_version >= versions::HOLDS, state_version, ..self }
    }

    pub(crate) fn has_everything(&self) -> bool {
        self.everything
    }

    pub(crate) fn may_write(&self, key: &Key) -> bool {
        self.reach_of_changes(key.as_bytes()) != Reach::Nowhere
    }

    /// Whether the principal may read and write the whole subtree of a rule.
    pub(crate) fn may_own(&self, path: &[u8]) -> bool {
        self.allow(Access::ReadWrite, &rules::span_of(path))
    }

    /// Whether the principal may write any key in the subtree of a rule.
    pub(super) fn writes_below(&self, path: &[u8]) -> bool {
        let (covered, mut granted) = (rules::ranges_of(path), self.roles.iter().flat_map(|role| &role.writable.0));
        self.everything || granted.any(|granted| covered.iter().any(|covered| history::intersect(granted, covered)))
    }

    /// The role whose room a new rule of this path takes. Teams with separate grants never get the same one. `None`: the
    /// principal is an operator.
    pub(crate) fn role_of_team(&self, path: &[u8]) -> Option<String> {
        let role = self.roles.iter().find(|role| role.writable.reach(path) != Reach::Nowhere);
        role.filter(|_| !self.has(&Right::Cluster)).map(|role| role.name.clone())
    }

    /// Whether a node is above the keys of a grant, and is not the principal's to create. Clients of nodes
    /// create each parent of a node. For them, such a node always exists, and it comes into being with its first child.
    pub(crate) fn is_on_the_way(&self, path: &Key) -> bool {
        if self.state_version < versions::WAY_TO_GRANT || self.may_write(path) {
            return false;
        }
        let below = history::below(path.as_bytes()).0;
        let mut granted = self.roles.iter().flat_map(|role| role.readable.0.iter().chain(&role.writable.0));
        granted.any(|(start, _)| start.starts_with(&below))
    }

    pub(super) fn allow(&self, access: Access, span: &Span) -> bool {
        match (access, span) {
            _ if self.everything => true,
            (Access::ReadWrite, _) => self.allow(Access::Read, span) && self.allow(Access::Write, span),
            (Access::Write, Span::Key(key)) => self.may_write(key),
            (_, Span::Key(key)) => self.reach(access, key.as_bytes()) != Reach::Nowhere,
            _ => history::bounds_of(span).iter().all(|bounds| self.cover(access, bounds)),
        }
    }

    /// `access` is [`Access::Read`] or [`Access::Write`], here and below.
    fn cover(&self, access: Access, (start, end): &Bounds) -> bool {
        let mut at = first_key(start);
        loop {
            at = match self.reach(access, at) {
                Reach::Nowhere => return false,
                Reach::End => return true,
                Reach::Upto(upto) if end.as_ref().is_some_and(|end| end <= upto) => return true,
                Reach::Upto(upto) => &upto[..],
            };
        }
    }

    /// How far the rights of one role reach from the key `at` on.
    pub(super) fn reach(&self, access: Access, at: &[u8]) -> Reach<'_> {
        if self.everything {
            return Reach::End;
        }
        self.roles.iter().map(|role| role.reach(access, at, self.has_holds)).max().unwrap_or(Reach::Nowhere)
    }

    /// The same for keys that really change. A grant that only happens to cover a record of [`holds`] does not count.
    pub(super) fn reach_of_changes(&self, at: &[u8]) -> Reach<'_> {
        if self.everything || !self.has_holds {
            return self.reach(Access::Write, at);
        }
        self.roles.iter().map(|role| role.changeable.reach(at)).max().unwrap_or(Reach::Nowhere)
    }

    /// Whether a role has a right that is not on keys.
    pub(super) fn has(&self, right: &Right) -> bool {
        self.everything || self.roles.iter().any(|role| role.has(right))
    }

    /// Explains whether `who` has a right, for people.
    pub(super) fn explain(&self, who: &Principal, right: &Right) -> Decision {
        if self.everything {
            return Decision { allowed: true, reason: format!("{who} has the role root") };
        }
        let reasons = if let Right::Keys { span, access } = right {
            self.explain_keys(span, *access)
        } else {
            let role = self.roles.iter().find(|role| role.has(right));
            role.map(|role| vec![role.may(right)]).ok_or_else(|| "no role allows it".to_owned())
        };
        match reasons {
            Ok(reasons) => Decision { allowed: true, reason: reasons.join(", ") },
            Err(missing) => Decision { allowed: false, reason: format!("{who} may not {right}: {missing}") },
        }
    }

    /// The rights that together allow access to all keys of a span, or the first key for which there is none.
    fn explain_keys(&self, span: &Span, wanted: Access) -> Result<Vec<String>, String> {
        let mut reasons = Vec::new();
        for access in [Access::Read, Access::Write].into_iter().filter(|access| wanted.includes(*access)) {
            let mut granted = Vec::new();
            for role in &self.roles {
                for right in role.role.shown() {
                    let mut keys = bounds_with(&right, access);
                    if self.has_holds {
                        let records = held_records(&keys);
                        if access == Access::Write && matches!(span, Span::Key(_)) {
                            keys = without_records(keys);
                        }
                        keys.extend(records);
                    }
                    granted.extend(keys.into_iter().map(|bounds| (role.may(&right), bounds)));
                }
            }
            for (start, end) in history::bounds_of(span) {
                let mut at = Bytes::copy_from_slice(first_key(&start));
                loop {
                    let around = granted.iter().filter(|(_, bounds)| history::is_within(bounds, &at));
                    let longest = around.max_by_key(|(_, (_, end))| (end.is_none(), end.clone()));
                    let Some((reason, (_, upto))) = longest else {
                        return Err(format!("no role may {access} {}", text(&at)));
                    };
                    if !reasons.contains(reason) {
                        reasons.push(reason.clone());
                    }
                    match upto {
                        Some(upto) if end.as_ref().is_none_or(|end| end > upto) => at = upto.clone(),
                        _ => break,
                    }
                }
            }
        }
        Ok(reasons)
    }
}

impl KnownRole {
    fn has(&self, right: &Right) -> bool {
        self.role.rights.contains(right)
            || (matches!(right, Right::Compact | Right::Rules) && self.has(&Right::Cluster))
    }

    fn may(&self, right: &Right) -> String {
        format!("the role {} may {right}", self.name)
    }

    fn reach(&self, access: Access, at: &[u8], has_holds: bool) -> Reach<'_> {
        let (granted, with_records) = match access {
            Access::Read => (&self.readable, &self.readable_records),
            Access::Write | Access::ReadWrite => (&self.writable, &self.changeable),
        };
        if has_holds { granted.reach(at).max(with_records.reach(at)) } else { granted.reach(at) }
    }
}

fn first_key(start: &Bytes) -> &[u8] {
    if start.is_empty() { FIRST_KEY } else { &start[..] }
}
