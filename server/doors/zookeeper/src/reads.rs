//! Reads of nodes from this member's store.
//!
//! Invariants:
//! - All answers of one request, and the checks of its roles and ACLs, come from one view. Only a read between two writes
//!   takes the node and its ACL from its place in the run.
//! - A node is read only if the caller's roles allow it. The built-in nodes need only a login.
//! - Any other node on the way to a grant of the caller is present, with an empty `Stat`.
//! - A request reads no more data and names once it has read [`REPLY_BYTES_MAX`] bytes of them.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_member::{Call, Needs, Position, StoreView, Weight};
use quorate_proto::{Key, LeaseId};
use quorate_state::nodes::{CallerIdentities, Identity, Node, PlacedNode, permission};
use quorate_state::outcome::Rejection;
use quorate_state::view::ReadError;
use quorate_zookeeper_wire::{ErrorCode, Response};

use crate::acl;
use crate::paths::{BUILT_IN_NAME, BuiltIn, NodeTarget, Root, count, stat};

/// A small `multiRead` could otherwise ask for the same large node thousands of times. Java's client takes 1 MiB by default.
const REPLY_BYTES_MAX: usize = 32 << 20;

/// Who reads: the door's root, and the identities that ACLs are compared with.
pub(crate) struct NodeReader {
    pub root: Arc<Root>,
    pub identities: Vec<Identity>,
    /// The same for writes.
    pub encoded: CallerIdentities,
}

/// What a request wants to know of one node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Query {
    /// The `Stat` without the length of the data, whatever the ACL says. To set a watch needs only roles.
    Watch,
    Exists,
    /// `exists` without a watch. Clients ask so for each parent of a node that they want to create.
    Presence,
    Data,
    Acl,
    Children {
        with_stat: bool,
    },
    Descendants,
}

/// The answer to a query, or the refusal by the caller's roles.
pub(crate) type NodeAnswer = Result<Result<Response, ErrorCode>, Rejection>;

/// The reads of one request in one view.
struct NodeLookup<'a, 'v> {
    reader: &'a NodeReader,
    view: &'a StoreView<'v>,
    placed: Option<&'a PlacedNode>,
    passes_acls: bool,
    bytes_left: Cell<usize>,
}

/// Whether these queries read a single node.
pub(crate) fn is_light(queries: &[(Option<NodeTarget>, Query)]) -> bool {
    matches!(queries, [(_, query)] if !matches!(query, Query::Children { .. } | Query::Descendants))
}

impl NodeReader {
    /// Answers each query. A query without a target names a path that no node can have. `placed` is the node of a
    /// single query that needs no children. Also returns the bytes of the answers.
    pub async fn read(
        self: &Arc<Self>,
        call: &Call,
        queries: Vec<(Option<NodeTarget>, Query)>,
        placed: Option<PlacedNode>,
    ) -> Result<(Vec<NodeAnswer>, Position, usize), RequestError> {
        let needs = queries.iter().filter_map(|(target, query)| {
            let key = &target.as_ref().filter(|target| target.built_in.is_none())?.key;
            Some(if *query == Query::Presence { Needs::NodeOrWay(key.clone()) } else { Needs::Node(key.to_bytes()) })
        });
        let (needs, reader, sender) = (needs.collect(), Arc::clone(self), call.sender());
        let member = Arc::clone(call.member());
        let weight = if is_light(&queries) { Weight::Light } else { Weight::Heavy };
        let place = placed.as_ref().map(|placed| Position { log_index: placed.log_index, revision: placed.revision });
        let read = call.read_nodes(needs, weight, move |view, who, verdicts| {
            let (passes_acls, bytes_left) = (view.passes_access_lists(who)?, Cell::new(REPLY_BYTES_MAX));
            let (lookup, mut verdicts) = (
                NodeLookup { reader: &reader, view, placed: placed.as_ref(), passes_acls, bytes_left },
                verdicts.iter(),
            );
            let found = queries.iter().map(|(target, query)| {
                let Some(target) = target else { return Ok(Ok(Err(ErrorCode::NoNode))) };
                match target.built_in.is_none().then(|| verdicts.next()).flatten() {
                    Some(Err(refused)) => Ok(Err(refused.clone())),
                    Some(Ok(()))
                        if *query == Query::Presence && !sender.has(view, &Needs::Node(target.key.to_bytes()))? =>
                    {
                        Ok(Ok(Ok(Response::Stat(stat(&Node::default().stat, false)))))
                    }
                    _ => lookup.answer(target, *query).map(Ok),
                }
            });
            let found = found.collect::<Result<Vec<_>, ReadError>>()?;
            for pair in queries.iter().zip(&found) {
                if let ((Some(target), _), Ok(Ok(Response::Data { data: Some(data), .. }))) = pair {
                    member.note_node_read(&target.key, data);
                }
            }
            Ok((found, REPLY_BYTES_MAX - lookup.bytes_left.get()))
        });
        let ((found, bytes), at) = read.await?;
        Ok((found, place.unwrap_or(at), bytes))
    }

    /// The paths of a session's ephemeral nodes that begin with a text.
    pub async fn ephemerals(
        self: &Arc<Self>,
        call: &Call,
        lease: LeaseId,
        prefix: String,
    ) -> Result<(NodeAnswer, Position), RequestError> {
        let root = Arc::clone(&self.root);
        let read = call.read_nodes(vec![Needs::Lease(lease)], Weight::Heavy, move |view, _, verdicts| {
            if let [Err(refused)] = verdicts {
                return Ok(Err(refused.clone()));
            }
            let keys = view.lease_keys(lease, None, usize::MAX)?;
            let paths = keys.iter().filter_map(|key| root.path_of(key.as_bytes()));
            let wanted = paths.filter(|path| prefix.trim().is_empty() || path.starts_with(&prefix));
            Ok(Ok(Ok(Response::Ephemerals(wanted.map(str::to_owned).collect()))))
        });
        read.await
    }
}

impl NodeLookup<'_, '_> {
    fn answer(&self, target: &NodeTarget, query: Query) -> Result<Result<Response, ErrorCode>, ReadError> {
        let is_root = target.key == *self.reader.root.key();
        let node = match (target.built_in, query) {
            (Some(built_in), _) => Some(built_in.node()),
            (None, Query::Watch | Query::Children { with_stat: false } | Query::Descendants) => {
                self.view.node_without_data(&target.key)?
            }
            (None, _) if self.bytes_left.get() == 0 => return Ok(Err(ErrorCode::BadArguments)),
            (None, _) => match self.placed {
                Some(placed) => self.view.placed_node(&target.key, placed)?,
                None => self.view.node(&target.key)?,
            },
        };
        let Some(node) = node.or_else(|| is_root.then(Node::default)) else { return Ok(Err(ErrorCode::NoNode)) };
        // Data that the ACL withholds was read too.
        let has_room = self.spend(node.data.as_ref().map_or(0, Bytes::len));
        let needed = if query == Query::Acl { permission::READ | permission::ADMIN } else { permission::READ };
        if query != Query::Watch && !self.allows(&node, needed) {
            return Ok(Err(ErrorCode::NoAuth));
        }
        let stat = stat(&node.stat, is_root);
        let response = match query {
            Query::Watch | Query::Exists | Query::Presence => Some(Response::Stat(stat)),
            Query::Data => has_room.then_some(Response::Data { data: node.data, stat }),
            Query::Acl => Some(Response::Acl {
                acl: acl::shown(node.access.entries(), self.allows(&node, permission::ADMIN)),
                stat,
            }),
            Query::Children { with_stat } => self
                .children(target, &node, is_root)?
                .map(|names| if with_stat { Response::Children2 { names, stat } } else { Response::Children(names) }),
            Query::Descendants => Some(Response::Count(count(self.descendants(target, is_root)?))),
        };
        Ok(response.ok_or(ErrorCode::BadArguments))
    }

    fn allows(&self, node: &Node, permissions: i32) -> bool {
        self.passes_acls || node.access.allows(permissions, &self.reader.identities)
    }

    /// Whether the reply has room for more bytes. Once it has not, it takes nothing more.
    fn spend(&self, bytes: usize) -> bool {
        let left = self.bytes_left.get().checked_sub(bytes);
        self.bytes_left.set(left.unwrap_or(0));
        left.is_some()
    }

    /// `None`: the reply has no room for the names.
    fn children(&self, target: &NodeTarget, node: &Node, is_root: bool) -> Result<Option<Vec<String>>, ReadError> {
        if let Some(built_in) = target.built_in {
            return Ok(Some(built_in.children().iter().map(|name| (*name).to_owned()).collect()));
        }
        let Some(mut names) = (if node.stat.children == 0 { Some(Vec::new()) } else { self.names(&target.key)? })
        else {
            return Ok(None);
        };
        if is_root && !names.iter().any(|name| name == BUILT_IN_NAME) {
            names.push(BUILT_IN_NAME.to_owned());
        }
        Ok(Some(names))
    }

    fn names(&self, key: &Key) -> Result<Option<Vec<String>>, ReadError> {
        let names = self.view.node_children(key, self.bytes_left.get())?;
        self.spend(names.as_ref().map_or(usize::MAX, |names| names.iter().map(|name| name.len() + 4).sum()));
        Ok(names.map(|names| names.into_iter().map(|name| String::from_utf8_lossy(&name).into_owned()).collect()))
    }

    fn descendants(&self, target: &NodeTarget, is_root: bool) -> Result<u64, ReadError> {
        Ok(match target.built_in {
            Some(built_in) => built_in.children().len() as u64,
            None => self.view.node_descendants(&target.key)? + if is_root { BuiltIn::COUNT } else { 0 },
        })
    }
}
