//! What a request needs, as data. The check of rights, the dry run, the audit log and the timer follow from this value.
//!
//! Invariants:
//! - The dry run makes the same check as the request, in a view in which access control counts as enabled.

use bytes::Bytes;
use quorate_proto::{Key, LeaseId};
use quorate_state::accounts::{Right, Verdict};
use quorate_state::command::{Command, Principal, Span};
use quorate_state::nodes::read_span;
use quorate_state::outcome::Fault;

use crate::access::KeyNames;
use crate::access::meter::first_keys;
use crate::{Call, StoreView};

/// What the sender of a request must have while access control is enabled. All but `Nothing` include valid credentials.
#[derive(Debug, Clone)]
pub enum Needs {
    /// The answer says nothing about keys or accounts.
    Nothing,
    /// Only valid credentials.
    Login,
    /// Only valid credentials. The answer lists those keys of the span that the [`SenderRights`] may read.
    Listing(Span),
    /// The right to read all keys of the span.
    Keys(Span),
    /// The right to read a node and everything below it, because a node tells of its children.
    Node(Bytes),
    /// The same, or a grant below the node. With only that grant, the answer must not depend on the store.
    NodeOrWay(Key),
    Right(Right),
    /// All rights that apply would ask of this command.
    Command(Box<Command>),
    /// The right to read all keys of the lease.
    Lease(LeaseId),
    /// The right to read the keys of all leases.
    AllLeases,
    /// The right to write all keys of the lease.
    Renewal(LeaseId),
    /// The role `root`.
    Root,
    /// The sender is this user, or has the role `root`.
    User(String),
    /// The sender has this role, or the role `root`.
    Role(String),
    All(Vec<Needs>),
}

/// Whose rights a call has. A list asks it which entries it may show.
#[derive(Debug, Clone)]
pub struct SenderRights {
    pub(super) who: Principal,
    /// The door has no credentials. Its calls may read the keys that this role may read.
    pub(super) role: Option<&'static str>,
}

impl Call {
    pub fn sender(&self) -> SenderRights {
        SenderRights { who: self.who.clone(), role: self.meter().and_then(|meter| meter.role()) }
    }
}

impl SenderRights {
    pub const fn of_role(role: &'static str) -> Self {
        Self { who: Principal::Nobody, role: Some(role) }
    }

    /// Whether a list may show an entry. A request that fails without a right states that in its [`Needs`] instead.
    pub fn has(&self, view: &StoreView<'_>, needs: &Needs) -> Result<bool, Fault> {
        Ok(self.verdict(view, needs)?.is_ok())
    }

    /// Whether the rules of this path bind the sender, because it may write a key there.
    pub fn writes_below(&self, view: &StoreView<'_>, path: &[u8]) -> Result<bool, Fault> {
        view.writes_below(&self.who, path)
    }

    pub(super) fn verdict(&self, view: &StoreView<'_>, needs: &Needs) -> Verdict {
        let who = &self.who;
        match needs {
            _ if !view.auth().enabled => Ok(Ok(())),
            Needs::Nothing => Ok(Ok(())),
            Needs::Login | Needs::Listing(_) => view.may_ask(who),
            Needs::Keys(span) => {
                self.role.map_or_else(|| view.may_read(who, span), |role| view.role_may_read(role, span))
            }
            Needs::Node(path) => self.verdict(view, &Needs::Keys(node_span(path))),
            Needs::NodeOrWay(path) => match self.verdict(view, &Needs::Keys(read_span(path)))? {
                Err(_) if view.is_on_the_way(who, path)? => Ok(Ok(())),
                verdict => Ok(verdict),
            },
            Needs::Right(right) => view.may(who, right),
            Needs::Command(command) => view.may_run(who, command),
            Needs::Lease(lease) => view.may_see_lease(who, *lease),
            Needs::AllLeases => view.may_see_all_leases(who),
            Needs::Renewal(lease) => view.may_renew(who, *lease),
            Needs::User(asked) if matches!(who, Principal::User { name, .. } if name == asked) => Ok(Ok(())),
            Needs::Role(role) if view.has_role(who, role)? => Ok(Ok(())),
            Needs::Root | Needs::User(_) | Needs::Role(_) => view.may_change_accounts(who),
            Needs::All(all) => {
                all.iter().try_fold(view.may_ask(who)?, |verdict, needs| Ok(verdict.and(self.verdict(view, needs)?)))
            }
        }
    }
}

impl Needs {
    /// The right to change the cluster.
    pub const CLUSTER: Self = Self::Right(Right::Cluster);

    /// Whether the metrics count the request as a read of keys.
    pub(super) fn is_of_keys(&self) -> bool {
        match self {
            Self::Listing(_)
            | Self::Keys(_)
            | Self::Node(_)
            | Self::NodeOrWay(_)
            | Self::Right(Right::Keys { .. })
            | Self::All(_) => true,
            Self::Command(command) => matches!(**command, Command::Txn(_)),
            _ => false,
        }
    }

    /// The keys for which the request counts as load.
    pub(super) fn first_keys(&self) -> Option<Span> {
        match self {
            Self::Listing(span) | Self::Keys(span) | Self::Right(Right::Keys { span, .. }) => Some(span.clone()),
            Self::Node(path) => Key::new(path.clone()).ok().map(Span::Key),
            Self::NodeOrWay(path) => Some(Span::Key(path.clone())),
            Self::Command(command) => first_keys(command),
            Self::All(all) => all.iter().find_map(Self::first_keys),
            _ => None,
        }
    }

    /// Adds the keys for the audit log.
    pub(super) fn name_keys(&self, names: &mut KeyNames) {
        match self {
            Self::Listing(span) | Self::Keys(span) | Self::Right(Right::Keys { span, .. }) => names.add(span),
            Self::Node(path) => names.add_path(path),
            Self::NodeOrWay(path) => names.add_path(&path.to_bytes()),
            Self::Command(command) => {
                if let Command::Txn(txn) = &**command {
                    names.add_read(txn);
                }
            }
            Self::All(all) => all.iter().for_each(|needs| needs.name_keys(names)),
            _ => {}
        }
    }
}

/// A path that is too long for a key needs the right to read all keys.
pub(super) fn node_span(path: &Bytes) -> Span {
    Key::new(path.clone()).map_or(Span::Range { start: Bytes::new(), end: None }, |key| read_span(&key))
}
