//! Reads both sides of an export, and finds the changes that make ZooKeeper equal to this cluster.
//!
//! Invariants:
//! - All paths are those of ZooKeeper. In each list, a parent comes before its children.
//! - Ephemeral nodes take no part, but they have used sequence numbers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate::Client;
use quorate_proto::v1;
use quorate_zookeeper_wire::{Acl, Request, Response};

use super::super::super::target::is_within;
use super::super::source::{Source, unexpected_reply};
use super::super::tree::{Tree, check_unmasked, children_created, shown};
use super::super::walk::{IN_FLIGHT_BYTES_MAX, REQUESTS_MAX, RESERVED, Visited, Walk, is_ephemeral};
use crate::failure::Failure;

pub struct OurNode {
    pub data: Option<Bytes>,
    pub acl: Vec<Acl>,
    access_version: i32,
    children_created: u32,
}

#[derive(Default)]
pub struct OurNodes {
    /// `None`: a directory without a key. It only has to exist.
    pub nodes: BTreeMap<String, Option<OurNode>>,
    /// One of the nodes with a lease.
    pub ephemeral: Option<String>,
    pub revision: i64,
}

#[derive(Default)]
pub struct Differences {
    pub created: Vec<String>,
    /// Their data or their ACL differs.
    pub replaced: Vec<String>,
    pub has_other_acl: BTreeSet<String>,
    pub deleted: Vec<String>,
    /// The further children that each node needs after those of `created`, until its sequence number is ours.
    pub raised: Vec<(String, u64)>,
    /// One of ZooKeeper's ephemeral nodes.
    pub ephemeral: Option<String>,
    /// Each path to change, with the zxid of the last change of ZooKeeper that this may undo.
    undone: Vec<(String, i64)>,
}

pub fn parent_of(path: &str) -> Option<&str> {
    Some(&path[..path.rfind('/').filter(|_| path != "/")?.max(1)])
}

impl OurNodes {
    pub async fn read(tree: &Tree, client: &Client) -> Result<Self, Failure> {
        let (mut ours, mut cursor, root) = (Self::default(), Bytes::new(), tree.root_key());
        loop {
            let page = client.list_nodes(v1::ListNodesRequest { root: root.clone(), cursor }).await?;
            ours.revision = page.header.unwrap_or_default().revision;
            for node in page.nodes {
                if let Some(path) = tree.path_of(&node.path).filter(|path| !is_within(path.as_bytes(), RESERVED)) {
                    ours.add(path.to_owned(), node, &tree.chroot);
                }
            }
            cursor = page.next_cursor;
            if cursor.is_empty() {
                break;
            }
        }
        if ours.nodes.is_empty() {
            return Err(Failure::NotFound(format!(
                "this cluster has no node at {}; check the directory and the chroot",
                shown(&root)
            )));
        }
        Ok(ours)
    }

    fn add(&mut self, path: String, node: v1::Node, top: &str) {
        let parents = std::iter::successors(parent_of(&path), |path| parent_of(path));
        for parent in parents.take_while(|parent| parent.len() >= top.len()) {
            if self.nodes.contains_key(parent) {
                break;
            }
            self.nodes.insert(parent.to_owned(), None);
        }
        let v1::Node { data, access, access_version, children_created, lease_id, .. } = node;
        if lease_id != 0 {
            self.ephemeral = Some(path);
            return;
        }
        let acl = access.into_iter().map(|it| Acl::new(it.permissions, it.scheme, it.id)).collect();
        self.nodes.insert(path, Some(OurNode { data, acl, access_version, children_created }));
    }
}

impl Differences {
    pub async fn find(ours: &OurNodes, top: &str, zookeeper: &mut Source) -> Result<Self, Failure> {
        let (mut found, mut theirs) = (Self::default(), BTreeMap::new());
        let mut walk = Walk::begin(zookeeper, top, true).await?;
        while let Some(node) = walk.next().await? {
            if is_ephemeral(&node.stat) {
                found.ephemeral = Some(node.path);
            } else {
                check_unmasked(&node.path, &node.acl)?;
                theirs.insert(node.path.clone(), node);
            }
        }
        for (path, their) in theirs.iter().filter(|(path, _)| !ours.nodes.contains_key(*path)) {
            found.deleted.push(path.clone());
            found.undone.push((path.clone(), their.stat.mzxid));
        }
        let mut new_children = BTreeMap::<&str, u64>::new();
        for path in ours.nodes.keys().filter(|path| !theirs.contains_key(*path)) {
            found.created.push(path.clone());
            let Some(parent) = parent_of(path) else { continue };
            *new_children.entry(parent).or_default() += 1;
            // A delete leaves only this trace.
            found.undone.extend(theirs.get(parent).map(|parent| (parent.path.clone(), parent.stat.pzxid)));
        }
        let mut common = Vec::new();
        for (path, our) in ours.nodes.iter().filter_map(|(path, our)| Some((path, our.as_ref()?))) {
            let their = theirs.get(path);
            let used = their.map_or(0, |their| children_created(&their.stat));
            let steps = u64::from(our.children_created.saturating_sub(used));
            let steps = steps.saturating_sub(new_children.get(&**path).copied().unwrap_or(0));
            found.raised.extend((steps > 0).then(|| (path.clone(), steps)));
            common.extend(their.map(|their| (our, their)));
        }
        found.compare_contents(&common, zookeeper).await?;
        Ok(found)
    }

    async fn compare_contents(
        &mut self,
        common: &[(&OurNode, &Visited)],
        zookeeper: &mut Source,
    ) -> Result<(), Failure> {
        let (mut unrequested, mut in_flight_bytes) = (common.iter(), 0);
        let bytes_of = |their: &Visited| usize::try_from(their.stat.data_length).unwrap_or(0);
        for (our, their) in common {
            while zookeeper.unanswered() < REQUESTS_MAX
                && in_flight_bytes < IN_FLIGHT_BYTES_MAX
                && let Some((_, next)) = unrequested.next()
            {
                zookeeper.send(Request::GetData { path: next.path.clone(), watch: false });
                in_flight_bytes += bytes_of(next);
            }
            in_flight_bytes -= bytes_of(their);
            let has_data = match zookeeper.next().await?.1 {
                Some(Response::Data { data, .. }) => data == our.data,
                Some(_) => return Err(unexpected_reply()),
                None => false,
            };
            if !has_data || their.acl != our.acl {
                // The change of an ACL has no zxid.
                let has_newer_acl = their.acl != our.acl && their.stat.aversion >= our.access_version;
                self.has_other_acl.extend((their.acl != our.acl).then(|| their.path.clone()));
                self.replaced.push(their.path.clone());
                self.undone.push((their.path.clone(), if has_newer_acl { i64::MAX } else { their.stat.mzxid }));
            }
        }
        Ok(())
    }

    pub fn written(&self) -> impl Iterator<Item = &String> {
        self.created.iter().chain(&self.replaced)
    }

    pub fn first(&self) -> Option<&String> {
        self.written().chain(&self.deleted).chain(self.raised.iter().map(|(path, _)| path)).next()
    }

    pub fn sequence_steps(&self) -> u64 {
        self.raised.iter().map(|(_, steps)| steps).sum()
    }

    /// A node at which the export may undo a change that ZooKeeper has got after this zxid.
    pub fn changed_after(&self, zxid: i64) -> Option<&String> {
        self.undone.iter().find(|(_, changed)| *changed > zxid).map(|(path, _)| path)
    }
}
