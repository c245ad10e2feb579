//! What the audit log says about a command: its kind, the names of its keys, and what else it changes.
//!
//! Invariants:
//! - Nothing here reads a value, an access list, an identity, or the hash of a password or of a secret.

use quorate_base::error::shorten::shortened;
use quorate_proto::{Key, LeaseId};
use quorate_state::accounts::{AccountChange, Binding, IssuerChange};
use quorate_state::command::{Command, Span, Txn, TxnOp};
use quorate_state::nodes::{LeaseClaim, Step, StepDone};
use quorate_state::outcome::{Done, PutDone, TxnDone, TxnResult};
use quorate_state::rules::{MoveStep, RuleChange, RuleOwner, span_of};

/// The names of keys in a line. A transaction may have many more.
const KEYS_MAX: usize = 32;
/// A longer name of a key or a range loses its middle.
const NAME_BYTES_MAX: usize = 384;

/// The names of the first keys, and the number of the others.
#[derive(Debug, Default)]
pub struct KeyNames {
    shown: Vec<String>,
    more: usize,
}

impl KeyNames {
    /// The keys that a command writes, without an outcome those that it might write.
    pub fn written(command: &Command, done: Option<&Done>) -> Self {
        let mut names = Self::default();
        match (command, done) {
            (Command::Put(_), Some(Done::Put(PutDone { key, .. }))) => names.add_key(key),
            (Command::Put(put), _) => names.add_key(&put.key),
            (Command::Delete(delete), _) => names.add(&delete.span),
            (Command::Txn(txn), Some(Done::Txn(done))) => names.add_txn(txn, Some(done)),
            (Command::Txn(txn), _) => names.add_txn(txn, None),
            (Command::Nodes(nodes), Some(Done::Nodes(done))) => names.add_steps(&nodes.steps, done),
            (Command::Nodes(nodes), _) => names.add_steps(&nodes.steps, &[]),
            (Command::Edit(edits), _) => edits.iter().for_each(|edit| names.add_key(&edit.key)),
            (Command::Rules { path, .. }, _) => names.add(&span_of(path.as_bytes())),
            (Command::CopyTree(copy), _) => {
                names.add(&Span::Subtree(copy.to.clone()));
                if copy.remove_source {
                    names.add(&Span::Subtree(copy.from.clone()));
                }
            }
            _ => {}
        }
        names
    }

    /// The name of one span.
    pub fn one(span: &Span) -> String {
        shortened(name(span), NAME_BYTES_MAX)
    }

    pub fn add(&mut self, span: &Span) {
        self.add_name(|| name(span));
    }

    /// Adds the path of a node.
    pub fn add_path(&mut self, path: &[u8]) {
        self.add_name(|| text(path));
    }

    /// Adds the keys that a transaction without writes reads, in both branches.
    pub fn add_read(&mut self, txn: &Txn) {
        txn.compares.iter().for_each(|compare| self.add(&compare.span));
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                TxnOp::Range(query) => self.add(&query.span),
                TxnOp::Txn(txn) => self.add_read(txn),
                TxnOp::Put(_) | TxnOp::Delete(_) => {}
            }
        }
    }

    /// A stream or a retry may read the same keys again and again.
    pub fn drop_repetitions(&mut self) {
        self.shown.dedup();
    }

    fn add_name(&mut self, name: impl FnOnce() -> String) {
        if self.shown.len() < KEYS_MAX {
            self.shown.push(shortened(name(), NAME_BYTES_MAX));
        } else {
            self.more += 1;
        }
    }

    fn add_key(&mut self, key: &Key) {
        self.add_name(|| text(key.as_bytes()));
    }

    fn add_txn(&mut self, txn: &Txn, done: Option<&TxnDone>) {
        let (then, otherwise): (&[TxnOp], &[TxnOp]) = match done {
            Some(TxnDone { succeeded: true, .. }) => (&txn.then, &[]),
            Some(_) => (&[], &txn.otherwise),
            None => (&txn.then, &txn.otherwise),
        };
        let results = done.map_or(&[][..], |done| &done.results[..]);
        for (i, op) in then.iter().chain(otherwise).enumerate() {
            match (op, results.get(i)) {
                (TxnOp::Put(_), Some(TxnResult::Put(PutDone { key, .. }))) => self.add_key(key),
                (TxnOp::Put(put), _) => self.add_key(&put.key),
                (TxnOp::Delete(delete), _) => self.add(&delete.span),
                (TxnOp::Txn(txn), Some(TxnResult::Txn(done))) => self.add_txn(txn, Some(done)),
                (TxnOp::Txn(txn), _) => self.add_txn(txn, None),
                (TxnOp::Range(_), _) => {}
            }
        }
    }

    fn add_steps(&mut self, steps: &[Step], done: &[StepDone]) {
        for (i, step) in steps.iter().enumerate() {
            match (step, done.get(i)) {
                (Step::Check { .. }, _) => {}
                (_, Some(StepDone::Created { path, .. })) => self.add_key(path),
                _ => step.path().into_iter().for_each(|path| self.add_key(path)),
            }
        }
    }

    pub fn shown(&self) -> &[String] {
        &self.shown
    }

    /// `None`: all are shown.
    pub fn more(&self) -> Option<usize> {
        Some(self.more).filter(|more| *more > 0)
    }
}

/// Keys as in the grants of the command line: `/a/b` is a key, `/a/b/` a subtree, `/a/b*` a prefix, `/a../b` a range.
fn name(span: &Span) -> String {
    match span {
        Span::Key(key) => text(key.as_bytes()),
        Span::Subtree(path) => format!("{}/", text(path.as_bytes())),
        Span::Range { start, end: None } => format!("{}..", text(start)),
        Span::Range { start, end: Some(end) } if Key::prefix_end(start).as_ref() == Some(end) => {
            format!("{}*", text(start))
        }
        Span::Range { start, end: Some(end) } => format!("{}..{}", text(start), text(end)),
    }
}

/// Text as it is. Other bytes are escaped.
fn text(bytes: &[u8]) -> String {
    // In etcd's API, the bounds of a range may be far longer than any key.
    let bytes = &bytes[..bytes.len().min(Key::BYTES_MAX)];
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

pub fn kind(command: &Command) -> &'static str {
    match command {
        Command::Put(_) => "put",
        Command::Delete(_) => "delete",
        Command::Txn(_) => "txn",
        Command::Edit(_) => "apply",
        Command::CopyTree(copy) if copy.remove_source => "move",
        Command::CopyTree(_) => "copy",
        Command::Nodes(nodes) => kind_of_steps(&nodes.steps),
        Command::LeaseGrant { .. } | Command::LeaseClaim(LeaseClaim::Grant { .. }) => "grant-lease",
        Command::LeaseClaim(LeaseClaim::Resume { .. }) => "claim-lease",
        Command::LeaseRevoke { .. } | Command::LeaseClaim(LeaseClaim::Revoke(_)) => "revoke-lease",
        Command::LeaseCheckpoint(_) => "checkpoint-leases",
        Command::Compact { .. } => "compact",
        Command::SetStateVersion(_) => "raise-state-version",
        Command::Scrub => "scrub",
        Command::Accounts(_) => "accounts",
        Command::Rules { change, .. } => match change {
            RuleChange::Set(_) => "set-rule",
            RuleChange::Count { .. } => "count-rule",
            RuleChange::Delete | RuleChange::DeleteUnlessFrozen => "delete-rule",
            RuleChange::Forget => "forget",
            RuleChange::Offer(_) => "offer",
            RuleChange::Finish(_) => "finish-rollout",
            RuleChange::Abort { has_failed: true, .. } => "fail-rollout",
            RuleChange::Abort { .. } => "abort-rollout",
            RuleChange::Move(step) => match **step {
                MoveStep::Close { .. } => "close-subtree",
                MoveStep::Open { .. } => "open-subtree",
                _ => "move-subtree",
            },
        },
        Command::Refused(..) => "refused",
    }
}

fn kind_of_steps(steps: &[Step]) -> &'static str {
    match steps {
        [Step::Create(_)] => "create-node",
        [Step::Set { .. }] => "set-node",
        [Step::Delete { .. }] => "delete-node",
        [Step::SetAccess { .. }] => "set-access-list",
        [Step::Import(_), ..] => "import-nodes",
        _ => "nodes",
    }
}

/// What a command changes besides keys.
pub fn detail(command: &Command) -> Option<String> {
    Some(match command {
        Command::LeaseGrant { lease, ttl_ms } | Command::LeaseClaim(LeaseClaim::Grant { lease, ttl_ms, .. }) => {
            format!("lease {lease} for {ttl_ms} ms")
        }
        Command::LeaseClaim(claim) => format!("lease {}", claim.lease()),
        Command::LeaseRevoke { leases, .. } => {
            format!("lease {}", leases.iter().map(LeaseId::to_string).collect::<Vec<_>>().join(", "))
        }
        Command::Compact { revision, .. } => format!("up to revision {revision}"),
        Command::Accounts(change) => account(change),
        Command::Rules { owner: RuleOwner::Team, change: RuleChange::Set(change), .. } => {
            format!("of a team: {change}")
        }
        Command::Rules { owner: RuleOwner::Team, .. } => "of a team".to_owned(),
        Command::Rules { change: RuleChange::Set(change), .. } => change.to_string(),
        Command::Rules { change: RuleChange::Move(step), .. } => match &**step {
            MoveStep::Close { note } if !note.is_empty() => note.clone(),
            MoveStep::Open { accepts_loss: true } => "accepts a loss".to_owned(),
            MoveStep::Promise { destination, .. } => format!("to {destination}"),
            MoveStep::Expect { source, .. } => format!("from {source}"),
            MoveStep::Fill { records, .. } => format!("{} records", records.len()),
            MoveStep::Complete { .. } | MoveStep::Confirm { .. } => "complete".to_owned(),
            MoveStep::Close { .. } | MoveStep::Open { .. } => return None,
        },
        _ => return None,
    })
}

fn account(change: &AccountChange) -> String {
    match change {
        AccountChange::Enable => "enable access control".to_owned(),
        AccountChange::Disable => "disable access control".to_owned(),
        AccountChange::UserAdd { name, .. } => format!("add the user {name}"),
        AccountChange::UserDelete { name } => format!("delete the user {name}"),
        AccountChange::UserPassword { name, password: Some(_) } => format!("set the password of {name}"),
        AccountChange::UserPassword { name, password: None } => format!("remove the password of {name}"),
        AccountChange::UserGrantRole { name, role } => format!("give the role {role} to {name}"),
        AccountChange::UserRevokeRole { name, role } => format!("take the role {role} from {name}"),
        AccountChange::RoleAdd { name } => format!("add the role {name}"),
        AccountChange::RoleDelete { name } => format!("delete the role {name}"),
        AccountChange::RoleGrant { name, right } => format!("allow the role {name} to {right}"),
        AccountChange::RoleRevoke { name, right } => format!("no longer allow the role {name} to {right}"),
        AccountChange::TokenAdd { id, token } => format!("add the API token {id} with the role {}", token.role),
        AccountChange::TokenDelete { id } => format!("delete the API token {id}"),
        AccountChange::SessionKey { member, public_key: Some(_) } => format!("store the session key of {member}"),
        AccountChange::SessionKey { member, public_key: None } => format!("delete the session key of {member}"),
        AccountChange::Issuers(change) => issuers(change),
        AccountChange::Secret(_) => "store the secret of the cluster".to_owned(),
    }
}

fn issuers(change: &IssuerChange) -> String {
    match change {
        IssuerChange::Add { name, issuer, replace } => {
            let verb = if *replace { "add or replace" } else { "add" };
            format!("{verb} the issuer {name} at {} with the audience {}", issuer.url, issuer.audience)
        }
        IssuerChange::Delete { name } => format!("delete the issuer {name}"),
        IssuerChange::Fetched { name, .. } => format!("store the keys of the issuer {name}"),
        IssuerChange::Bind(Binding { issuer, claims, user }) => {
            let claims: Vec<String> = claims.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("bind the user {user} to the issuer {issuer} with {}", claims.join(", "))
        }
        IssuerChange::Unbind { issuer, id } => format!("delete the binding {id} of the issuer {issuer}"),
    }
}
