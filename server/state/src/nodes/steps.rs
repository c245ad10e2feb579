//! Runs the steps of a command on scratch copies of the nodes that they touch.
//!
//! Invariants:
//! - Nothing is written before all steps have passed, so a failed one leaves no trace. `net_change.rs` writes the copies.
//! - A step makes its checks in the order that its documentation gives.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Path, Revision};

use super::permission::{ADMIN, CREATE, DELETE, READ, WRITE};
use super::records::{self, NodeRecord, NodeRecords};
use super::{ACCESS_ENTRIES_MAX, EventAccess, LONG_STEPS_MAX, TOP, parent_of};
use super::{AccessList, Create, Import, NodeEventKind, NodeKind, Nodes, STEPS_MAX, Step, StepDone, StepFailure};
use crate::accounts::Rights;
use crate::command::Principal;
use crate::draft::{Draft, OwnLease, Stop};
use crate::history;
use crate::outcome::{Fault, Meta, Rejection};
use crate::store::Read;

const SEQUENCE_DIGITS: usize = 10;

/// A node as the steps so far have left it.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    /// The key and its node record before the command.
    pub(super) stored: Option<Meta>,
    pub(super) stored_record: NodeRecord,
    pub(super) exists: bool,
    /// `None` for a missing or an implied node.
    pub(super) meta: Option<Meta>,
    /// The value, if a step has written the key.
    pub(super) written: Option<Bytes>,
    pub(super) records: NodeRecords,
    /// A step has changed the counters of the directory record.
    pub(super) is_counted: bool,
    /// The permissions that the present access list has given to earlier steps. Thousands of steps may have one parent.
    granted: i32,
    /// The last access list of a node that a step has deleted.
    last_access: AccessList,
}

/// Why a step has not passed.
enum Failed {
    Step(StepFailure),
    Fault(Fault),
}

impl From<StepFailure> for Failed {
    fn from(reason: StepFailure) -> Self {
        Self::Step(reason)
    }
}

impl From<Fault> for Failed {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

struct Run<'r, R> {
    store: &'r R,
    command: &'r Nodes,
    /// `None` while access control is disabled.
    rights: Option<Rights>,
    /// The revision and the time of all changes.
    revision: Revision,
    stamp_ms: i64,
    key_bytes_max: usize,
    nodes: BTreeMap<Key, Box<Scratch>>,
    events: Vec<(Key, NodeEventKind)>,
}

impl<S: Read> Draft<'_, S> {
    pub(crate) fn nodes(&mut self, who: &Principal, command: &Nodes) -> Result<Vec<StepDone>, Stop> {
        check_command(command, self.head.state_version)?;
        if let Some(claim) = command.session {
            self.check_holder(claim)?;
        }
        let (revision, stamp_ms) = (self.revision(), self.head.stamp_ms);
        let rights = self.head.auth.enabled.then(|| self.accounts.rights(who, stamp_ms)).transpose()?;
        if let Some(done) = self.set_plain_node(command)? {
            return Ok(vec![done]);
        }
        let rights = rights.map(|rights| rights.at_version(self.head.state_version));
        let (nodes, events) = (BTreeMap::new(), Vec::new());
        let key_bytes_max = crate::versions::key_bytes_max(self.head.state_version);
        let mut run = Run { store: &self.store, command, rights, revision, stamp_ms, key_bytes_max, nodes, events };
        let mut results = Vec::with_capacity(command.steps.len());
        let mut lists = Vec::new();
        for (index, step) in command.steps.iter().enumerate() {
            match run.step(step) {
                Ok(done) => results.push(done),
                Err(Failed::Step(reason)) => return Err(Rejection::Step { index, reason }.into()),
                Err(Failed::Fault(fault)) => return Err(fault.into()),
            }
            if self.node_events.is_some() {
                let new_events = &run.events[lists.len()..];
                lists.extend(new_events.iter().map(|(path, _)| run.event_access(path)));
            }
        }
        self.event_lists.of_steps = lists;
        let Run { nodes, events, .. } = run;
        self.write_net_change(&command.root, &nodes, events)?;
        Ok(results)
    }

    /// The most frequent command needs no scratch copy: one valid `Set` of a key without a node record. `None`: it is
    /// another command, and nothing was written.
    fn set_plain_node(&mut self, command: &Nodes) -> Result<Option<StepDone>, Fault> {
        if let [Step::Set { path, data: Some(data), version }] = &command.steps[..]
            && is_inside_root(command, path)
            && let Some((true, records)) = records::read(&self.store, path)?
            && records.node == NodeRecord::default()
            && let Some(before) = history::current(&self.store, path.as_bytes())?
            && check_version(*version, records::version_of(Some(&before))).is_ok()
        {
            let (mod_revision, modified_ms) = (self.revision(), self.head.stamp_ms);
            let meta = Meta { mod_revision, modified_ms, version: before.version.saturating_add(1), ..before };
            self.write_version(path, Some(&before), meta, data, OwnLease::Ends)?;
            self.event_lists.of_steps.extend(self.node_events.is_some().then(EventAccess::default));
            return Ok(Some(StepDone::Changed(records.stat(Some(&meta), data.len()))));
        }
        Ok(None)
    }
}

fn check_command(command: &Nodes, state_version: u32) -> Result<(), Rejection> {
    let steps_max = if state_version >= crate::versions::LONG_STEPS { LONG_STEPS_MAX } else { STEPS_MAX };
    if command.steps.len() > steps_max {
        return Err(Rejection::TooManyChanges { limit: u64::try_from(steps_max).unwrap_or(u64::MAX) });
    }
    if !records::is_node_path(&command.root) {
        return Err(Rejection::NotAPath { key: command.root.clone() });
    }
    let is_ephemeral = |step: &Step| matches!(step, Step::Create(Create { kind: NodeKind::Ephemeral, .. }));
    if command.session.is_none() && command.steps.iter().any(is_ephemeral) {
        return Err(Rejection::Invalid("an ephemeral node needs a session".into()));
    }
    Ok(())
}

impl<R: Read> Run<'_, R> {
    fn step(&mut self, step: &Step) -> Result<StepDone, Failed> {
        match step {
            Step::Create(create) => self.create(create),
            Step::Set { path, data, version } => self.set(path, data.as_ref(), *version),
            Step::Delete { path, version } => self.delete(path, *version),
            Step::Check { path, version } => {
                check_version(*version, records::version_of(self.allowed(path, READ)?.meta.as_ref()))?;
                Ok(StepDone::Passed)
            }
            Step::SetAccess { path, access, version } => self.set_access(path, access, *version),
            Step::Import(import) => self.import(import),
            Step::Fail(reason) => Err((*reason).into()),
        }
    }

    /// The access lists of a node that the last step has changed, and of its parent.
    fn event_access(&self, path: &Key) -> EventAccess {
        let list_of = |path: &Key| match self.nodes.get(path) {
            Some(node) if node.exists => node.records.node.access.clone(),
            Some(node) => node.last_access.clone(),
            None => AccessList::open(),
        };
        EventAccess { node: list_of(path), parent: list_of(&parent_of(&self.command.root, path)) }
    }

    fn create(&mut self, create: &Create) -> Result<StepDone, Failed> {
        check_access_list(&create.access)?;
        let parent = parent_of(&self.command.root, &create.path);
        if !create.sequential && self.is_on_the_way(&create.path) {
            return Err(StepFailure::NodeExists.into());
        }
        self.make_way(&parent)?;
        let sequence = self.allowed(&parent, CREATE)?.records.directory.created;
        let path = if create.sequential {
            let number = format!("{sequence:0SEQUENCE_DIGITS$}");
            Key::within([create.path.as_bytes(), number.as_bytes()].concat().into(), self.key_bytes_max)
                .map_err(|_| StepFailure::BadArgument)?
        } else {
            create.path.clone()
        };
        if create.has_bad_name || !self.is_node_path(&path) {
            return Err(StepFailure::BadArgument.into());
        }
        if self.node(&path)?.exists {
            return Err(StepFailure::NodeExists.into());
        }
        let directory = &mut self.add_child(&parent)?.records.directory;
        directory.created = directory.created.saturating_add(1);
        let (lease, removal) = match create.kind {
            NodeKind::Ephemeral => (self.command.session.map(|claim| claim.lease), NodeKind::Persistent),
            kind => (None, kind),
        };
        let meta = self.first_meta(lease);
        let node = self.node(&path)?;
        node.records.node = NodeRecord { access: create.access.clone(), removal, ..NodeRecord::default() };
        node.write(meta, create.data.as_ref());
        let stat = node.records.stat(Some(&meta), create.data.as_ref().map_or(0, Bytes::len));
        self.events.push((path.clone(), NodeEventKind::Created));
        Ok(StepDone::Created { path, stat })
    }

    /// Adds the missing nodes on the way to a grant as implied ones, as a put does. So the sender gives them neither data
    /// nor an access list, which would bind the owners of their other children.
    fn make_way(&mut self, parent: &Key) -> Result<(), Failed> {
        // A further step could delete the only child again.
        if self.command.steps.len() > 1 {
            return Ok(());
        }
        let (mut missing, mut above) = (Vec::new(), parent.clone());
        while !self.node(&above)?.exists && self.is_node_path(&above) && self.is_on_the_way(&above) {
            let next = parent_of(&self.command.root, &above);
            missing.push(std::mem::replace(&mut above, next));
        }
        for path in missing.into_iter().rev() {
            self.allowed(&above, CREATE)?;
            let directory = &mut self.add_child(&above)?.records.directory;
            directory.created = directory.created.saturating_add(1);
            self.node(&path)?.exists = true;
            self.events.push((path.clone(), NodeEventKind::Created));
            above = path;
        }
        Ok(())
    }

    fn is_on_the_way(&self, path: &Key) -> bool {
        self.rights.as_ref().is_some_and(|rights| rights.is_on_the_way(path))
    }

    fn set(&mut self, path: &Key, data: Option<&Bytes>, version: Option<i32>) -> Result<StepDone, Failed> {
        let first = self.first_meta(None);
        let node = self.allowed(path, WRITE)?;
        check_version(version, records::version_of(node.meta.as_ref()))?;
        // An implied node has the version 0 too, so it gets 1. Then only one of two racing writers wins.
        let before = node.meta.unwrap_or(first);
        let (mod_revision, modified_ms) = (first.mod_revision, first.modified_ms);
        let meta = Meta { mod_revision, modified_ms, version: before.version.saturating_add(1), ..before };
        node.write(meta, data);
        let stat = node.records.stat(Some(&meta), data.map_or(0, Bytes::len));
        self.events.push((path.clone(), NodeEventKind::Changed));
        Ok(StepDone::Changed(stat))
    }

    fn delete(&mut self, path: &Key, version: Option<i32>) -> Result<StepDone, Failed> {
        if *path == self.command.root {
            return Err(StepFailure::BadArgument.into());
        }
        let parent = parent_of(&self.command.root, path);
        self.allowed(&parent, DELETE)?;
        let node = self.existing(path)?;
        check_version(version, records::version_of(node.meta.as_ref()))?;
        if node.records.directory.children > 0 {
            return Err(StepFailure::NotEmpty.into());
        }
        let (stored, stored_record) = (node.stored, std::mem::take(&mut node.stored_record));
        let last_access = std::mem::take(&mut node.records.node.access);
        // A node that is created again counts its children from 0.
        *node = Scratch { stored, stored_record, is_counted: true, last_access, ..Scratch::default() };
        let directory = &mut self.change_children(&parent)?.records.directory;
        let left = directory.children.checked_sub(1);
        directory.children = left.ok_or_else(|| Fault::Corrupt(format!("{path} is the child of an empty node")))?;
        self.events.push((path.clone(), NodeEventKind::Deleted));
        Ok(StepDone::Passed)
    }

    fn set_access(&mut self, path: &Key, access: &AccessList, version: Option<i32>) -> Result<StepDone, Failed> {
        check_access_list(access)?;
        let (first, store) = (self.first_meta(None), self.store);
        let node = self.allowed(path, ADMIN)?;
        check_version(version, node.records.node.access_version)?;
        // Only keys have a node record.
        node.become_key(first);
        (node.records.node.access, node.granted) = (access.clone(), 0);
        node.records.node.access_version = node.records.node.access_version.wrapping_add(1);
        let data_bytes = match (&node.written, &node.meta) {
            (None, Some(meta)) => history::value_of(store, path, meta)?.value.len(),
            (written, _) => written.as_ref().map_or(0, Bytes::len),
        };
        Ok(StepDone::Changed(node.records.stat(node.meta.as_ref(), data_bytes)))
    }

    fn import(&mut self, import: &Import) -> Result<StepDone, Failed> {
        check_access_list(&import.access)?;
        let (path, parent) = (&import.path, parent_of(&self.command.root, &import.path));
        self.existing(&parent)?;
        if !self.is_node_path(path) {
            return Err(StepFailure::BadArgument.into());
        }
        let is_new = !self.node(path)?.exists;
        if is_new {
            let directory = &mut self.add_child(&parent)?.records.directory;
            directory.created = directory.created.max(directory.children);
        }
        let first = self.first_meta(None);
        let node = self.node(path)?;
        let meta = Meta {
            create_revision: node.meta.unwrap_or(first).create_revision,
            version: i64::from(import.version.cast_unsigned()) + 1,
            created_ms: import.created_ms,
            modified_ms: import.modified_ms,
            ..first
        };
        let (access, access_version) = (import.access.clone(), import.access_version);
        node.records.node = NodeRecord { access, access_version, ..NodeRecord::default() };
        node.records.directory.created = import.children_created.max(node.records.directory.children);
        (node.is_counted, node.granted) = (true, 0);
        node.write(meta, import.data.as_ref());
        self.events.push((path.clone(), if is_new { NodeEventKind::Created } else { NodeEventKind::Changed }));
        Ok(StepDone::Passed)
    }

    /// Counts a new child among the present ones. The caller counts it among the created ones.
    fn add_child(&mut self, parent: &Key) -> Result<&mut Scratch, Failed> {
        let node = self.change_children(parent)?;
        if node.meta.is_some_and(|meta| meta.lease.is_some()) && parent.as_bytes() != TOP {
            return Err(StepFailure::EphemeralParent.into());
        }
        node.records.directory.children += 1;
        Ok(node)
    }

    /// Prepares a node for the creation or deletion of a child.
    fn change_children(&mut self, parent: &Key) -> Result<&mut Scratch, Fault> {
        let first = self.first_meta(None);
        let may_write = self.rights.as_ref().is_none_or(|rights| rights.may_write(parent));
        let node = self.node(parent)?;
        if may_write && parent.as_bytes() != TOP {
            node.become_key(first);
        }
        node.records.directory.children_revision = first.mod_revision;
        node.is_counted = true;
        Ok(node)
    }

    /// A node that exists, and whose access list gives the caller a permission.
    fn allowed(&mut self, path: &Key, wanted: i32) -> Result<&mut Scratch, Failed> {
        let (passes_all, command) = (self.rights.as_ref().is_some_and(Rights::has_everything), self.command);
        let node = self.existing(path)?;
        let access = &node.records.node.access;
        if passes_all
            || node.granted & wanted != 0
            || access.is_open()
            || access.allows(wanted, &command.identities.decoded())
        {
            node.granted |= wanted;
            return Ok(node);
        }
        cov_mark::hit!(access_list_refuses);
        Err(StepFailure::NotAllowed.into())
    }

    fn existing(&mut self, path: &Key) -> Result<&mut Scratch, Failed> {
        let node = self.node(path)?;
        if node.exists { Ok(node) } else { Err(StepFailure::NoNode.into()) }
    }

    fn node(&mut self, path: &Key) -> Result<&mut Scratch, Fault> {
        if !self.nodes.contains_key(path) {
            let loaded = Box::new(self.load(path)?);
            return Ok(self.nodes.entry(path.clone()).or_insert(loaded));
        }
        Ok(self.nodes.entry(path.clone()).or_default())
    }

    fn load(&self, path: &Key) -> Result<Scratch, Fault> {
        let found = if is_inside_root(self.command, path) { records::read(self.store, path)? } else { None };
        let Some((is_key, records)) = found else { return Ok(Scratch::default()) };
        let stored = if is_key { history::current(self.store, path.as_bytes())? } else { None };
        let exists = stored.is_some() || records.directory.children > 0 || *path == self.command.root;
        let stored_record = records.node.clone();
        Ok(Scratch { stored, stored_record, exists, meta: stored, records, ..Scratch::default() })
    }

    fn is_node_path(&self, key: &Key) -> bool {
        *key == self.command.root || (is_inside_root(self.command, key) && Path::of(key).is_some())
    }

    /// The metadata of a key that this command creates.
    fn first_meta(&self, lease: Option<LeaseId>) -> Meta {
        let (revision, ms) = (self.revision, self.stamp_ms);
        Meta { create_revision: revision, mod_revision: revision, version: 1, lease, created_ms: ms, modified_ms: ms }
    }
}

impl Scratch {
    fn write(&mut self, meta: Meta, data: Option<&Bytes>) {
        self.records.node.null_at = if data.is_none() { meta.mod_revision } else { Revision::ZERO };
        (self.exists, self.meta, self.written) = (true, Some(meta), Some(data.cloned().unwrap_or_default()));
    }

    /// Turns an implied node into an empty key. Its data and version stay the same, so no event tells of it.
    fn become_key(&mut self, first: Meta) {
        if self.meta.is_none() {
            cov_mark::hit!(implied_node_becomes_a_key);
            self.write(first, Some(&Bytes::new()));
        }
    }
}

fn is_inside_root(command: &Nodes, key: &Key) -> bool {
    let root = command.root.as_bytes();
    key.as_bytes().strip_prefix(root).is_some_and(|rest| root == TOP || rest.is_empty() || rest.starts_with(b"/"))
}

fn check_version(expected: Option<i32>, actual: i32) -> Result<(), StepFailure> {
    if expected.is_none_or(|expected| expected == actual) { Ok(()) } else { Err(StepFailure::BadVersion) }
}

fn check_access_list(access: &AccessList) -> Result<(), StepFailure> {
    if (1..=ACCESS_ENTRIES_MAX).contains(&access.entries().len()) {
        Ok(())
    } else {
        Err(StepFailure::InvalidAccessList)
    }
}
