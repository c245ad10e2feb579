//! State versions. They keep new commands out of the log until all members know them.
//!
//! Invariants:
//! - A command is proposed and applied only if the version in force has all of its parts. So each member can read the
//!   whole log.
//! - A command raises the version in force, after all members have reported that they know it. It never falls.
//! - Until a version is in force, a member writes nothing that the previous release cannot read: to its disk, into an
//!   archive, or to another member. So an operator can go back to that release.
//! - A new command, or a new field of one, does not compile until this file gives it a version.
//!
//! | version | adds |
//! |---|---|
//! | 1 | everything else |
//! | 2 | [`Command::Scrub`] |
//! | 3 | [`Command::Accounts`], and with it [`Principal::ApiToken`](crate::command::Principal::ApiToken) |
//! | 4 | [`Command::Refused`]. Request ids remember their sender and their command. Only `root` gives a first password |
//! | 5 | [`Command::Nodes`] and [`Command::LeaseClaim`]. Directories count the children that they have ever had |
//! | 6 | No command. Directories note each change of their listing. Rights cover the records of [`holds`](crate::holds) |
//! | 7 | [`Command::Edit`], and the rules of [`key`](crate::key). The time of the store can fall. [`Right::Compact`]. A grant includes the way to its nodes |
//! | 8 | [`Command::Rules`], [`Envelope::verdict`], and the author of each revision. Members write the Raft log into segment files |
//! | 9 | [`RuleChange::Abort`]. The ends of rollouts and the changes of rules are stored as events. [`RuleOwner::Team`], [`Right::Rules`], larger schemas, the last violations, and another judge. [`AccountChange::Issuers`], and users with a JWT. [`RuleChange::Move`] |
//! | 10 | [`Envelope::fences`]. [`Command::Refused`] with a breach. Locks and jobs end no rollout. Each user may compare whether the record of a session exists. [`AccountChange::Secret`]. Keys above 4 KiB |

use quorate_proto::Key;

use crate::accounts::{AccountChange, ApiToken, Right};
use crate::command::{Command, Compare, CopyTree, Delete, Envelope, Put, RangeQuery, Refine, Span, Txn, TxnOp};
use crate::key::{Attributes, KeyEdit};
use crate::nodes::{Create, Import, LeaseClaim, Nodes, Step};
use crate::rules::{Limits, LimitsChange, Offer, RuleChange, RuleOwner};

/// The highest version that this program knows.
pub const STATE_VERSION: u32 = 10;

/// For each version, the first release that knows it.
const RELEASES: [&str; STATE_VERSION as usize] =
    ["0.1.0", "0.1.0", "0.2.0", "0.3.0", "0.3.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"];

/// The version of the previous release. A member serves no client below it, so only apply knows the lower versions.
pub const FLOOR: u32 = 9;

/// The version of a new store.
pub const FIRST: u32 = 1;

/// The first version with users, roles and API tokens.
pub(crate) const ACCOUNTS: u32 = 3;

/// The first version in which a request id remembers its sender and its command.
pub(crate) const ORIGINS: u32 = 4;

/// The first version in which a user without a password cannot give itself one.
pub(crate) const FIRST_PASSWORD_BY_ROOT: u32 = 4;

/// The first version with nodes and claimed leases.
pub(crate) const NODES: u32 = 5;

/// The first version with the revisions of prefixes, the records of held keys, and named health checks.
pub(crate) const HOLDS: u32 = 6;

/// The first version in which each user may compare whether the record of a session exists.
pub const SESSION_COMPARES: u32 = 10;

/// The first version in which the time of the store returns from the future.
pub(crate) const FALLING_TIME: u32 = 7;

/// The first version in which compaction is a right of its own.
pub(crate) const COMPACT_RIGHT: u32 = 7;

/// The first version in which a node can be created without a right on its parent.
pub(crate) const WAY_TO_GRANT: u32 = 7;

/// The first version in which a command may have [`LONG_STEPS_MAX`](crate::nodes::LONG_STEPS_MAX) steps.
pub(crate) const LONG_STEPS: u32 = 7;

/// The first version in which the attributes of keys have a history, and apply knows their owners.
pub(crate) const ATTRIBUTES: u32 = 7;

/// The first version whose releases read the Raft log from segment files. Apply does not see them.
pub const LOG_SEGMENTS: u32 = 8;

/// The first version in which each revision has an author.
pub(crate) const AUTHORS: u32 = 8;

/// The first version with rules for subtrees, and with rollouts.
pub(crate) const RULES: u32 = 8;

/// The first version in which rules and rollouts leave events, and a rollout can be aborted.
pub(crate) const RULE_EVENTS: u32 = 9;

/// The first version in which teams have rules, a freeze stops only keys that last, and more schemas are accepted.
pub(crate) const TEAM_RULES: u32 = 9;

/// The first version with issuers of JWTs.
pub(crate) const ISSUERS: u32 = 9;

/// The first version in which a subtree can be closed, and moved to another cluster.
pub(crate) const MOVES: u32 = 9;

/// The first version in which locks and jobs in a subtree do not end its rollout.
pub const LOCKS_IN_ROLLOUTS: u32 = 10;

/// The first version in which any command can have fences.
pub const FENCES: u32 = 10;

/// The first version that counts a refusal whose command is not in the log.
pub const WITHHELD: u32 = 10;

/// The first version in which members look up the metadata of a host, so that its instances need no copy.
pub const HOST_METADATA: u32 = 10;

/// The first version in which the cluster can have a secret.
pub const SECRET: u32 = 10;

/// The first version with keys above [`Key::SHORT_BYTES_MAX`].
pub const LONG_KEYS: u32 = 10;

/// The first version in which each registration keeps the weight that an operator has set.
pub const STEERED_WEIGHTS: u32 = 10;

/// The longest key that apply may make.
pub(crate) fn key_bytes_max(version: u32) -> usize {
    if version >= LONG_KEYS { Key::BYTES_MAX } else { Key::SHORT_BYTES_MAX }
}

/// The first release that knows a version of this program.
pub fn first_release(version: u32) -> &'static str {
    RELEASES[version.clamp(FIRST, STATE_VERSION) as usize - 1]
}

/// The lowest version that has all parts of an envelope.
pub fn of_envelope(Envelope { request: _, principal, author, verdict, fences, command }: &Envelope) -> u32 {
    let has_jwt = principal.jwt().is_some() || author.as_ref().is_some_and(|author| author.who.jwt().is_some());
    let parts =
        [(author.is_some(), AUTHORS), (verdict.is_some(), RULES), (has_jwt, ISSUERS), (!fences.is_empty(), FENCES)];
    parts.into_iter().filter_map(|(is_present, version)| is_present.then_some(version)).fold(since(command), u32::max)
}

/// The lowest version that has all parts of a command.
pub fn since(command: &Command) -> u32 {
    match command {
        Command::Put(put) => of_put(put),
        Command::Delete(delete) => of_delete(delete),
        Command::Txn(txn) => of_txn(txn),
        Command::CopyTree(CopyTree { from, to, keep_leases: _, remove_source: _, limit: _ }) => {
            of_key(from.as_key()).max(of_key(to.as_key()))
        }
        Command::LeaseGrant { lease: _, ttl_ms: _ }
        | Command::LeaseRevoke { leases: _, cause: _ }
        | Command::LeaseCheckpoint(_)
        | Command::Compact { revision: _, only_forward: _ }
        | Command::SetStateVersion(_) => FIRST,
        Command::Scrub => 2,
        Command::Rules { path, owner: RuleOwner::Operator, change } => of_rule_change(change).max(of_key(path)),
        Command::Rules { path, owner: RuleOwner::Team, change } => {
            of_rule_change(change).max(of_key(path)).max(TEAM_RULES)
        }
        Command::Edit(edits) => edits.iter().map(of_edit).max().unwrap_or(ATTRIBUTES),
        Command::Accounts(change) => of_change(change),
        Command::Refused(_, None) => ORIGINS,
        Command::Refused(_, Some(_)) => WITHHELD,
        Command::Nodes(Nodes { root, session: _, identities: _, steps }) => {
            let paths = steps.iter().filter_map(Step::path).chain([root]);
            steps.iter().map(of_step).chain(paths.map(of_key)).fold(NODES, u32::max)
        }
        Command::LeaseClaim(
            LeaseClaim::Grant { lease: _, ttl_ms: _, secret: _ }
            | LeaseClaim::Resume { from: _, secret: _ }
            | LeaseClaim::Revoke(_),
        ) => NODES,
    }
}

fn of_rule_change(change: &RuleChange) -> u32 {
    match change {
        RuleChange::Set(limits) => {
            let LimitsChange {
                keys: _,
                bytes: _,
                value_bytes: _,
                writes: _,
                deletes: _,
                keep: _,
                schema,
                warn: _,
                freeze: _,
            } = &**limits;
            let is_large = schema.as_ref().is_some_and(|text| text.len() > Limits::EARLIER_SCHEMA_BYTES_MAX);
            if is_large { TEAM_RULES } else { RULES }
        }
        RuleChange::Offer(offer) => {
            let Offer { lease: _, edits, readers: _, step: _ } = &**offer;
            edits.iter().map(of_edit).fold(RULES, u32::max)
        }
        RuleChange::Count { at: _, keys: _, bytes: _ }
        | RuleChange::Delete
        | RuleChange::Forget
        | RuleChange::Finish(_) => RULES,
        RuleChange::Abort { id: _, has_failed: _ } => RULE_EVENTS,
        RuleChange::DeleteUnlessFrozen => TEAM_RULES,
        RuleChange::Move(_) => MOVES,
    }
}

fn of_edit(edit: &KeyEdit) -> u32 {
    let KeyEdit { key, value: _, lease: _, expect: _, attributes, force: _ } = edit;
    match attributes {
        None | Some(Attributes { access: _, kind: _, is_null: _, flags: _, sequence: _ }) => {
            ATTRIBUTES.max(of_key(key))
        }
    }
}

fn of_step(step: &Step) -> u32 {
    match step {
        Step::Create(Create { path: _, has_bad_name: _, sequential: _, kind: _, data: _, access: _ })
        | Step::Set { path: _, data: _, version: _ }
        | Step::Delete { path: _, version: _ }
        | Step::Check { path: _, version: _ }
        | Step::SetAccess { path: _, access: _, version: _ }
        | Step::Import(Import {
            path: _,
            data: _,
            access: _,
            version: _,
            access_version: _,
            created_ms: _,
            modified_ms: _,
            children_created: _,
        })
        | Step::Fail(_) => NODES,
    }
}

fn of_change(change: &AccountChange) -> u32 {
    match change {
        AccountChange::Enable
        | AccountChange::Disable
        | AccountChange::UserAdd { name: _, password: _ }
        | AccountChange::UserDelete { name: _ }
        | AccountChange::UserPassword { name: _, password: _ }
        | AccountChange::UserGrantRole { name: _, role: _ }
        | AccountChange::UserRevokeRole { name: _, role: _ }
        | AccountChange::RoleAdd { name: _ }
        | AccountChange::RoleDelete { name: _ }
        | AccountChange::TokenAdd { id: _, token: ApiToken { hash: _, role: _, expires_ms: _, note: _ } }
        | AccountChange::TokenDelete { id: _ }
        | AccountChange::SessionKey { member: _, public_key: _ } => ACCOUNTS,
        AccountChange::Issuers(_) => ISSUERS,
        AccountChange::Secret(_) => SECRET,
        AccountChange::RoleGrant { name: _, right } | AccountChange::RoleRevoke { name: _, right } => match right {
            Right::Keys { span, access: _ } => ACCOUNTS.max(of_span(span)),
            Right::Cluster | Right::Snapshot => ACCOUNTS,
            Right::Compact => COMPACT_RIGHT,
            Right::Rules => TEAM_RULES,
        },
    }
}

fn of_put(put: &Put) -> u32 {
    let Put { key, value: _, owner: _, expect: _, return_previous: _, must_have_parent: _, sequential: _ } = put;
    of_key(key)
}

fn of_delete(delete: &Delete) -> u32 {
    let Delete { span, expect: _, must_be_empty: _, return_previous: _, limit: _ } = delete;
    of_span(span)
}

fn of_txn(txn: &Txn) -> u32 {
    let Txn { compares, then, otherwise } = txn;
    let compares = compares.iter().map(of_compare);
    compares.chain(then.iter().chain(otherwise).map(of_op)).max().unwrap_or(FIRST)
}

fn of_op(op: &TxnOp) -> u32 {
    match op {
        TxnOp::Range(query) => of_query(query),
        TxnOp::Put(put) => of_put(put),
        TxnOp::Delete(delete) => of_delete(delete),
        TxnOp::Txn(txn) => of_txn(txn),
    }
}

fn of_compare(compare: &Compare) -> u32 {
    let Compare { span, empty_as_missing: _, relation: _, target: _ } = compare;
    of_span(span)
}

fn of_query(query: &RangeQuery) -> u32 {
    let RangeQuery {
        span,
        revision: _,
        limit: _,
        bytes_max: _,
        descending: _,
        keys_only: _,
        count_only: _,
        count_all: _,
        refine: Refine { sort: _, window_first: _, mod_min: _, mod_max: _, create_min: _, create_max: _ },
    } = query;
    of_span(span)
}

fn of_key(key: &Key) -> u32 {
    if key.as_bytes().len() > Key::SHORT_BYTES_MAX { LONG_KEYS } else { FIRST }
}

/// The bounds of a range are no keys, so each version reads long ones.
fn of_span(span: &Span) -> u32 {
    match span {
        Span::Key(key) => of_key(key),
        Span::Subtree(path) => of_key(path.as_key()),
        Span::Range { start: _, end: _ } => FIRST,
    }
}
