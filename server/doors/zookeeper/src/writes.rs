//! Translates a write into the steps of one command, and the command's outcome into its reply.
//!
//! Invariants:
//! - An item with bad syntax becomes a step that fails. So an earlier item of its multi fails first, as in ZooKeeper.
//! - No step changes a key below `/zookeeper`.

use quorate_base::error::RequestError;
use quorate_member::{Call, Written, unexpected};
use quorate_proto::Key;
use quorate_state::nodes::{self, AccessList, Identity, LONG_STEPS_MAX, NodeKind, Step, StepDone, StepFailure};
use quorate_state::outcome::{Done, Rejection};
use quorate_zookeeper_wire::{
    ANY_VERSION, Acl, Create, CreateOp, ErrorCode, ItemResult, Mode, Request, Response, WriteItem, is_valid_path,
};

use crate::acl;
use crate::hangup::{Hangup, end, refuse};
use crate::paths::{BuiltIn, Root, is_hidden, stat};

/// ZooKeeper has 40 bits for a TTL.
const TTL_MS_MAX: u64 = (1 << 40) - 1;

/// What the reply to a write needs besides the outcome.
pub(crate) enum ReplyForm {
    One(ItemForm),
    Multi(Vec<ItemForm>),
}

#[derive(Clone, Copy)]
pub(crate) enum ItemForm {
    Create { with_stat: bool },
    Change { is_root: bool },
    Delete,
    Check,
}

/// Turns the requests of one connection into steps.
pub(crate) struct Translator<'a> {
    pub root: &'a Root,
    pub identities: &'a [Identity],
}

/// Whether a request goes into the log. ZooKeeper cannot even decode a multi that has an unknown mode.
pub(crate) fn is_write(request: &Request) -> bool {
    let has_unknown_mode = |item: &WriteItem| match item {
        WriteItem::Create(Create { op: CreateOp::Ttl { .. }, .. }) => false,
        WriteItem::Create(create) => Mode::from_number(create.mode).is_none(),
        _ => false,
    };
    match request {
        Request::Create(_) | Request::Delete { .. } | Request::SetData { .. } | Request::SetAcl { .. } => true,
        Request::Multi(items) => items.len() <= LONG_STEPS_MAX && !items.iter().any(has_unknown_mode),
        _ => false,
    }
}

impl Translator<'_> {
    /// The steps of a request for which [`is_write`] holds.
    pub fn steps(&self, request: Request) -> (Vec<Step>, ReplyForm) {
        let (step, form) = match request {
            Request::Create(create) => self.item(WriteItem::Create(create)),
            Request::Delete { path, version } => self.item(WriteItem::Delete { path, version }),
            Request::SetData { path, data, version } => self.item(WriteItem::SetData { path, data, version }),
            Request::SetAcl { path, acl, aversion } => {
                (self.set_acl(&path, &acl, aversion), ItemForm::Change { is_root: path == "/" })
            }
            Request::Multi(items) => {
                let items = items.into_iter().map(|item| self.item(as_in_multi(item)));
                let (steps, forms) = items.map(|(step, form)| (step.unwrap_or_else(Step::Fail), form)).unzip();
                return (steps, ReplyForm::Multi(forms));
            }
            _ => return (Vec::new(), ReplyForm::Multi(Vec::new())),
        };
        (vec![step.unwrap_or_else(Step::Fail)], ReplyForm::One(form))
    }

    fn item(&self, item: WriteItem) -> (Result<Step, StepFailure>, ItemForm) {
        match item {
            WriteItem::Create(create) => {
                let with_stat = create.op != CreateOp::Create;
                (self.create(create), ItemForm::Create { with_stat })
            }
            WriteItem::Delete { path, version } => (self.delete(&path, version), ItemForm::Delete),
            WriteItem::SetData { path, data, version } => {
                let step = self.existing(&path).map(|path| Step::Set { path, data, version: expected(version) });
                (step, ItemForm::Change { is_root: path == "/" })
            }
            WriteItem::Check { path, version } => {
                (self.existing(&path).map(|path| Step::Check { path, version: expected(version) }), ItemForm::Check)
            }
        }
    }

    fn create(&self, Create { op, path, data, acl, mode }: Create) -> Result<Step, StepFailure> {
        let mode = Mode::from_number(mode).ok_or(StepFailure::BadArgument)?;
        let (kind, sequential) = (kind_of(mode, op)?, mode.is_sequential());
        let parent = parent_of(&path)?;
        let access = self.access(&acl)?;
        if BuiltIn::at(&path).is_some() && !sequential {
            return Err(StepFailure::NodeExists);
        }
        if is_hidden(parent) || !path.starts_with('/') {
            return Err(if BuiltIn::at(parent).is_some() { StepFailure::NotAllowed } else { StepFailure::NoNode });
        }
        let has_bad_name = !is_valid_path(&path, sequential);
        let key = if sequential { self.root.joined(&path) } else { self.root.key_of(&path) };
        let path = key.ok_or(StepFailure::BadArgument)?;
        Ok(Step::Create(nodes::Create { path, has_bad_name, sequential, kind, data, access }))
    }

    fn delete(&self, path: &str, version: i32) -> Result<Step, StepFailure> {
        parent_of(path)?;
        let target = self.root.target(path).ok_or(StepFailure::NoNode)?;
        if target.built_in.is_some() {
            return Err(StepFailure::BadArgument);
        }
        Ok(Step::Delete { path: target.key, version: expected(version) })
    }

    fn set_acl(&self, path: &str, acl: &[Acl], version: i32) -> Result<Step, StepFailure> {
        let key = self.existing(path);
        if key == Err(StepFailure::BadArgument) {
            return Err(StepFailure::BadArgument);
        }
        Ok(Step::SetAccess { access: self.access(acl)?, path: key?, version: expected(version) })
    }

    /// The key of a node that a step changes or checks.
    fn existing(&self, path: &str) -> Result<Key, StepFailure> {
        let key = self.root.key_of(path).filter(|_| is_valid_path(path, false)).ok_or(StepFailure::BadArgument)?;
        match BuiltIn::at(path) {
            Some(_) => Err(StepFailure::NotAllowed),
            None if is_hidden(path) => Err(StepFailure::NoNode),
            None => Ok(key),
        }
    }

    fn access(&self, acl: &[Acl]) -> Result<AccessList, StepFailure> {
        acl::stored(acl, self.identities).map(AccessList::new).ok_or(StepFailure::InvalidAccessList)
    }
}

impl ReplyForm {
    /// Ends the call of a write, and gives its reply.
    pub fn reply(
        &self,
        call: &Call,
        root: &Root,
        result: Result<Written, RequestError>,
    ) -> Result<Result<Response, ErrorCode>, Hangup> {
        let (index, code) = match result {
            Ok(Written { done, .. }) => {
                let response = self.response(root, &done).ok_or_else(|| unexpected(&done))?;
                end(call, None);
                return Ok(Ok(response));
            }
            Err(RequestError::Rejected(Rejection::Step { index, reason })) => {
                end(call, Some(code_of(reason)));
                (index, code_of(reason))
            }
            // Roles and limits refuse a whole command. Clients expect a failed item, so the first one fails.
            Err(error) => (0, refuse(call, error)?),
        };
        Ok(match self {
            Self::Multi(items) if !items.is_empty() => {
                Ok(Response::Multi(ItemResult::failure(items.len(), index, code)))
            }
            _ => Err(code),
        })
    }

    /// `None`: the outcome belongs to another command.
    fn response(&self, root: &Root, done: &Done) -> Option<Response> {
        let Done::Nodes(steps) = done else { return None };
        let form = match self {
            Self::One(form) => form,
            Self::Multi(forms) => {
                let results = forms.iter().zip(steps).map(|(form, step)| form.result(root, step));
                return results.collect::<Option<_>>().map(Response::Multi);
            }
        };
        Some(match form.result(root, steps.first()?)? {
            ItemResult::Path(path) => Response::Path(path),
            ItemResult::Created { path, stat } => Response::Created { path, stat },
            ItemResult::DataSet(stat) => Response::Stat(stat),
            _ => Response::Empty,
        })
    }
}

impl ItemForm {
    fn result(self, root: &Root, step: &StepDone) -> Option<ItemResult> {
        Some(match (self, step) {
            (Self::Create { with_stat }, StepDone::Created { path, stat: node }) => {
                let path = root.path_of(path.as_bytes())?.to_owned();
                if with_stat { ItemResult::Created { path, stat: stat(node, false) } } else { ItemResult::Path(path) }
            }
            (Self::Change { is_root }, StepDone::Changed(node)) => ItemResult::DataSet(stat(node, is_root)),
            (Self::Delete, StepDone::Passed) => ItemResult::Deleted,
            (Self::Check, StepDone::Passed) => ItemResult::Checked,
            _ => return None,
        })
    }
}

/// Inside a multi, the result of a container always has a `Stat`.
fn as_in_multi(mut item: WriteItem) -> WriteItem {
    if let WriteItem::Create(create) = &mut item
        && create.op == CreateOp::Create
        && create.mode == Mode::Container.number()
    {
        create.op = CreateOp::Container;
    }
    item
}

fn kind_of(mode: Mode, op: CreateOp) -> Result<NodeKind, StepFailure> {
    let ttl_ms = if let CreateOp::Ttl { ttl_ms } = op { u64::try_from(ttl_ms).ok() } else { None };
    match (mode, ttl_ms) {
        (Mode::Ttl | Mode::SequentialTtl, Some(ttl_ms @ 1..=TTL_MS_MAX)) => Ok(NodeKind::Ttl { ttl_ms }),
        (Mode::Persistent | Mode::Sequential, None) => Ok(NodeKind::Persistent),
        (Mode::Ephemeral | Mode::EphemeralSequential, None) => Ok(NodeKind::Ephemeral),
        (Mode::Container, None) => Ok(NodeKind::Container),
        _ => Err(StepFailure::BadArgument),
    }
}

/// The text before the last `/`. Create and delete check no more of a path before they look for its parent.
fn parent_of(path: &str) -> Result<&str, StepFailure> {
    path.rsplit_once('/').filter(|_| !path.contains('\0')).map(|(parent, _)| parent).ok_or(StepFailure::BadArgument)
}

fn expected(version: i32) -> Option<i32> {
    (version != ANY_VERSION).then_some(version)
}

fn code_of(failure: StepFailure) -> ErrorCode {
    match failure {
        StepFailure::BadArgument => ErrorCode::BadArguments,
        StepFailure::InvalidAccessList => ErrorCode::InvalidAcl,
        StepFailure::NoNode => ErrorCode::NoNode,
        StepFailure::NotAllowed => ErrorCode::NoAuth,
        StepFailure::BadVersion => ErrorCode::BadVersion,
        StepFailure::NodeExists => ErrorCode::NodeExists,
        StepFailure::NotEmpty => ErrorCode::NotEmpty,
        StepFailure::EphemeralParent => ErrorCode::NoChildrenForEphemerals,
    }
}
