//! Nodes and claimed leases in the model. A command runs on a copy of the whole tree, in which each node is an entry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::{Key, Path, Revision};

use super::model::{State, directories};
use super::model_range::covers;
use super::model_work::Work;
use crate::command::{LeaseEnd, Span};
use crate::nodes::{
    AccessList, Claim, ClaimRecord, Create, Import, LeaseClaim, Node, NodeEventKind, NodeKind, NodeStat, Nodes, Step,
    StepDone, StepFailure, permission,
};
use crate::outcome::{Done, LeaseChange, Meta, Rejection};

/// The properties of a node that its key does not have.
#[derive(Debug, Clone, Default)]
pub struct Extra {
    pub access: AccessList,
    pub access_version: i32,
    pub kind: NodeKind,
    pub is_null: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct TreeNode {
    pub(super) meta: Option<Meta>,
    value: Bytes,
    pub(super) extra: Extra,
    pub(super) created: u64,
    children_revision: Revision,
}

/// All nodes by their paths.
pub(super) struct Tree(pub(super) BTreeMap<Key, TreeNode>);

fn key(bytes: &[u8]) -> Key {
    Key::new(bytes.to_vec()).expect("a key")
}

pub(super) fn parent(root: &Key, path: &Key) -> Key {
    let text = path.as_bytes();
    match text.iter().rposition(|byte| *byte == b'/') {
        Some(slash) if path != root => key(&text[..slash.max(1)]),
        _ => path.clone(),
    }
}

fn is_inside(root: &Key, path: &Key) -> bool {
    path == root
        || Path::of(path).is_some() && Path::of(root).is_none_or(|root| covers(&Span::Subtree(root), path.as_bytes()))
}

/// The paths of all nodes, with `/`.
pub(super) fn node_paths(state: &State) -> BTreeSet<Key> {
    let of_keys = state.keys.keys().filter(|key| Path::of(key).is_some()).cloned();
    of_keys.chain(directories(state.keys.keys()).keys().map(|path| key(path))).chain([key(b"/")]).collect()
}

impl Tree {
    pub(super) fn of(state: &State) -> Self {
        let node = |path: Key| {
            let (kv, created) = (state.keys.get(&path), state.created.get(path.as_bytes()).copied().unwrap_or(0));
            let children_revision = state.children_revisions.get(path.as_bytes()).filter(|_| created > 0);
            let node = TreeNode {
                meta: kv.map(|kv| kv.meta),
                value: kv.map(|kv| kv.value.clone()).unwrap_or_default(),
                extra: state.extras.get(&path).cloned().unwrap_or_default(),
                created,
                children_revision: children_revision.copied().unwrap_or_default(),
            };
            (path, node)
        };
        Self(node_paths(state).into_iter().map(node).collect())
    }

    pub(super) fn children(&self, path: &Key) -> Vec<Bytes> {
        let children = self.0.keys().filter_map(Path::of).filter(|child| child.parent() == path.as_bytes());
        children.map(|child| Bytes::copy_from_slice(child.name())).collect()
    }

    #[expect(clippy::cast_possible_truncation, reason = "these counters are cut to 32 bits")]
    pub(super) fn node(&self, path: &Key) -> Option<Node> {
        let (node, children) = (self.0.get(path)?, self.children(path).len() as u64);
        let mut stat = NodeStat {
            children_version: (2 * node.created - children) as i32,
            access_version: node.extra.access_version,
            data_bytes: node.value.len() as u64,
            children,
            children_revision: node.children_revision,
            ..NodeStat::default()
        };
        if let Some(Meta { create_revision, mod_revision, version, lease, created_ms, modified_ms }) = node.meta {
            let (version, children_revision) = ((version - 1) as i32, stat.children_revision.max(create_revision));
            stat = NodeStat {
                create_revision,
                mod_revision,
                created_ms,
                modified_ms,
                version,
                lease,
                children_revision,
                ..stat
            };
        }
        Some(Node { stat, data: (!node.extra.is_null).then(|| node.value.clone()), access: node.extra.access.clone() })
    }
}

struct Steps<'s> {
    tree: Tree,
    command: &'s Nodes,
    /// The metadata of a key that the command creates.
    new: Meta,
    passes_all: bool,
    may_write: &'s dyn Fn(&Key) -> bool,
    events: Vec<(Key, NodeEventKind)>,
}

fn require(holds: bool, otherwise: StepFailure) -> Result<(), StepFailure> {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl Steps<'_> {
    fn node(&self, path: &Key) -> Result<Node, StepFailure> {
        self.tree.node(path).ok_or(StepFailure::NoNode)
    }

    fn entry(&mut self, path: &Key) -> &mut TreeNode {
        self.tree.0.entry(path.clone()).or_default()
    }

    fn allowed(&self, path: &Key, wanted: i32) -> Result<NodeStat, StepFailure> {
        let node = self.node(path)?;
        require(
            self.passes_all || node.access.allows(wanted, &self.command.identities.decoded()),
            StepFailure::NotAllowed,
        )?;
        Ok(node.stat)
    }

    fn write(&mut self, path: &Key, meta: Meta, data: Option<&Bytes>, kind: NodeEventKind) {
        let node = self.entry(path);
        (node.meta, node.value, node.extra.is_null) = (Some(meta), data.cloned().unwrap_or_default(), data.is_none());
        self.events.push((path.clone(), kind));
    }

    fn children_change(&mut self, parent: &Key) {
        let (new, becomes_key) = (self.new, (self.may_write)(parent) && parent.as_bytes() != b"/");
        let node = self.entry(parent);
        node.meta = node.meta.or(becomes_key.then_some(new));
        node.children_revision = new.mod_revision;
    }

    fn check_parent_of_new(&self, parent: &Key) -> Result<(), StepFailure> {
        require(self.node(parent)?.stat.lease.is_none() || parent.as_bytes() == b"/", StepFailure::EphemeralParent)
    }

    fn step(&mut self, step: &Step) -> Result<StepDone, StepFailure> {
        let is =
            |expected: &Option<i32>, actual| require(expected.unwrap_or(actual) == actual, StepFailure::BadVersion);
        let new = self.new;
        match step {
            Step::Create(create) => return self.create(create),
            Step::Set { path, data, version } => {
                is(version, self.allowed(path, permission::WRITE)?.version)?;
                let old = self.entry(path).meta.unwrap_or(new);
                let (mod_revision, modified_ms) = (new.mod_revision, new.modified_ms);
                let meta = Meta { mod_revision, modified_ms, version: old.version + 1, ..old };
                self.write(path, meta, data.as_ref(), NodeEventKind::Changed);
                return Ok(StepDone::Changed(self.node(path)?.stat));
            }
            Step::Delete { path, version } => {
                require(*path != self.command.root, StepFailure::BadArgument)?;
                let parent = parent(&self.command.root, path);
                self.allowed(&parent, permission::DELETE)?;
                let stat = self.node(path)?.stat;
                is(version, stat.version)?;
                require(stat.children == 0, StepFailure::NotEmpty)?;
                self.tree.0.remove(path);
                self.children_change(&parent);
                self.events.push((path.clone(), NodeEventKind::Deleted));
            }
            Step::Check { path, version } => is(version, self.allowed(path, permission::READ)?.version)?,
            Step::SetAccess { path, access, version } => {
                require(!access.entries().is_empty(), StepFailure::InvalidAccessList)?;
                is(version, self.allowed(path, permission::ADMIN)?.access_version)?;
                let node = self.entry(path);
                node.meta = node.meta.or(Some(new));
                node.extra.access = access.clone();
                node.extra.access_version += 1;
                return Ok(StepDone::Changed(self.node(path)?.stat));
            }
            Step::Import(import) => self.import(import)?,
            Step::Fail(reason) => return Err(*reason),
        }
        Ok(StepDone::Passed)
    }

    fn create(&mut self, create: &Create) -> Result<StepDone, StepFailure> {
        require(!create.access.entries().is_empty(), StepFailure::InvalidAccessList)?;
        let parent = parent(&self.command.root, &create.path);
        self.allowed(&parent, permission::CREATE)?;
        let number = if create.sequential { format!("{:010}", self.entry(&parent).created) } else { String::new() };
        let path = key(&[create.path.as_bytes(), number.as_bytes()].concat());
        require(!create.has_bad_name && is_inside(&self.command.root, &path), StepFailure::BadArgument)?;
        require(self.node(&path).is_err(), StepFailure::NodeExists)?;
        self.check_parent_of_new(&parent)?;
        self.children_change(&parent);
        self.entry(&parent).created += 1;
        let lease = self.command.session.map(|claim| claim.lease).filter(|_| create.kind == NodeKind::Ephemeral);
        self.entry(&path).extra = Extra { access: create.access.clone(), kind: create.kind, ..Extra::default() };
        self.write(&path, Meta { lease, ..self.new }, create.data.as_ref(), NodeEventKind::Created);
        Ok(StepDone::Created { stat: self.node(&path)?.stat, path })
    }

    fn import(&mut self, import: &Import) -> Result<(), StepFailure> {
        require(!import.access.entries().is_empty(), StepFailure::InvalidAccessList)?;
        let (path, parent) = (&import.path, parent(&self.command.root, &import.path));
        let siblings = self.node(&parent)?.stat.children;
        require(is_inside(&self.command.root, path), StepFailure::BadArgument)?;
        let is_new = self.node(path).is_err();
        if is_new {
            self.check_parent_of_new(&parent)?;
            self.children_change(&parent);
            let parent = self.entry(&parent);
            parent.created = parent.created.max(siblings + 1);
        }
        let (new, children) = (self.new, self.tree.children(path).len() as u64);
        let node = self.entry(path);
        node.created = import.children_created.max(children);
        node.extra = Extra { access: import.access.clone(), access_version: import.access_version, ..Extra::default() };
        let meta = Meta {
            create_revision: node.meta.unwrap_or(new).create_revision,
            version: i64::from(import.version).rem_euclid(1 << 32) + 1,
            created_ms: import.created_ms,
            modified_ms: import.modified_ms,
            ..new
        };
        let kind = if is_new { NodeEventKind::Created } else { NodeEventKind::Changed };
        self.write(path, meta, import.data.as_ref(), kind);
        Ok(())
    }
}

impl Work<'_> {
    pub(super) fn nodes(
        &mut self,
        command: &Nodes,
        passes_all: bool,
        may_write: &dyn Fn(&Key) -> bool,
    ) -> Result<Vec<StepDone>, Rejection> {
        let is_ephemeral = |step: &Step| matches!(step, Step::Create(create) if create.kind == NodeKind::Ephemeral);
        match command.session {
            Some(claim) => self.check_holder(claim)?,
            None if command.steps.iter().any(is_ephemeral) => return Err(Rejection::Invalid(String::new())),
            None => {}
        }
        let mut tree = Tree::of(&self.state);
        tree.0.retain(|path, _| is_inside(&command.root, path));
        tree.0.entry(command.root.clone()).or_default();
        let (now, ms) = (self.now(), self.state.stamp_ms);
        let new =
            Meta { create_revision: now, mod_revision: now, version: 1, lease: None, created_ms: ms, modified_ms: ms };
        let mut steps = Steps { tree, command, new, passes_all, may_write, events: Vec::new() };
        let run = |(index, step)| steps.step(step).map_err(|reason| Rejection::Step { index, reason });
        let results = command.steps.iter().enumerate().map(run).collect::<Result<_, _>>()?;
        self.take_tree(&command.root, &steps.tree);
        let has_no_step =
            |path: &Key| *path != command.root && (steps.tree.0.contains_key(path) || !is_inside(&command.root, path));
        self.events.retain(|(path, kind)| *kind == NodeEventKind::Deleted && has_no_step(path));
        self.events.splice(..0, steps.events);
        Ok(results)
    }

    /// Makes the state equal to the tree below the root.
    fn take_tree(&mut self, root: &Key, tree: &Tree) {
        for (path, node) in &tree.0 {
            if let Some(meta) = node.meta.filter(|meta| meta.mod_revision == self.now()) {
                self.set_version(path, Some((node.value.clone(), meta)), false, true);
            }
        }
        let gone = self.state.keys.keys().filter(|path| is_inside(root, path) && !tree.0.contains_key(*path));
        for path in gone.rev().cloned().collect::<Vec<_>>() {
            self.set_version(&path, None, false, true);
        }
        let left = node_paths(&self.state);
        for (path, node) in tree.0.iter().filter(|(path, _)| left.contains(*path)) {
            self.state.extras.insert(path.clone(), node.extra.clone());
            self.state.created.insert(path.as_bytes().to_vec(), node.created);
            if !self.changes.is_empty() && node.children_revision == self.now() {
                self.state.children_revisions.insert(path.as_bytes().to_vec(), node.children_revision);
            }
        }
        self.forget_counts();
    }

    /// Follows a change of a key. `before` has the paths of all nodes before it.
    pub(super) fn follow_nodes(&mut self, changed: &Key, before: &BTreeSet<Key>) {
        let (after, events) = (node_paths(&self.state), self.events.len());
        for path in after.difference(before) {
            *self.state.created.entry(Path::of(path).expect("a path").parent().to_vec()).or_default() += 1;
            self.events.push((path.clone(), NodeEventKind::Created));
        }
        for path in before.iter().rev().filter(|path| !after.contains(*path)) {
            self.state.created.remove(path.as_bytes());
            self.events.push((path.clone(), NodeEventKind::Deleted));
        }
        if self.events.len() == events && after.contains(changed) {
            self.events.push((changed.clone(), NodeEventKind::Changed));
        }
        if self.state.keys.contains_key(changed) {
            self.state.extras.entry(changed.clone()).or_default().is_null = false;
        } else {
            self.state.extras.remove(changed);
        }
        if self.state.version < 5 {
            let all = directories(self.state.keys.keys()).into_iter();
            self.state.created = all.map(|(path, children)| (path, children.len() as u64)).collect();
        }
        self.forget_counts();
    }

    /// A directory record without any count is not stored.
    fn forget_counts(&mut self) {
        let State { created, sequences, children_revisions, .. } = &mut self.state;
        created.retain(|_, count| *count > 0);
        children_revisions.retain(|path, _| created.contains_key(path) || sequences.contains_key(path));
    }

    pub(super) fn copy_node(&mut self, source: &Key, copy: &Key) {
        let extra = self.state.extras.get(source).cloned().unwrap_or_default();
        self.state.extras.insert(copy.clone(), extra);
        if let Some(created) = self.state.created.get(source.as_bytes()).copied() {
            self.state.created.insert(copy.as_bytes().to_vec(), created);
        }
    }

    pub(super) fn lease_claim(&mut self, command: &LeaseClaim) -> Result<Done, Rejection> {
        let lease = command.lease();
        let (claim, done) = match *command {
            LeaseClaim::Grant { ttl_ms, secret, .. } => {
                self.grant(lease, ttl_ms, false)?;
                (ClaimRecord { secret, holder: 1 }, Done::LeaseGrant { lease, ttl_ms })
            }
            LeaseClaim::Resume { from, secret } => {
                let claim = self.state.leases.get(&lease).and_then(|record| record.claim);
                claim.filter(|claim| claim.secret == secret).ok_or(Rejection::LeaseNotFound { lease })?;
                self.check_holder(from)?;
                (ClaimRecord { secret, holder: from.holder + 1 }, Done::LeaseClaim { holder: from.holder + 1 })
            }
            LeaseClaim::Revoke(claim) => {
                self.check_holder(claim)?;
                return Ok(Done::LeaseRevoke { deleted: self.revoke(&[lease], LeaseEnd::Asked)? });
            }
        };
        self.state.leases.get_mut(&lease).expect("the lease").claim = Some(claim);
        self.lease_changes.push(LeaseChange::Claimed { lease, holder: claim.holder });
        Ok(done)
    }

    fn check_holder(&self, Claim { lease, holder }: Claim) -> Result<(), Rejection> {
        match self.state.leases.get(&lease).and_then(|record| record.claim) {
            None => Err(Rejection::LeaseNotFound { lease }),
            Some(claim) if claim.holder != holder => Err(Rejection::LeaseClaimed { lease }),
            Some(_) => Ok(()),
        }
    }
}
