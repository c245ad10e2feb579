//! Makes the nodes of this cluster equal to those of the [`Tree`]. It writes only the differences, and reads all back.
//!
//! Invariants:
//! - Keys are deleted first, because a node's next sequence number cannot be lower than the number of its children.
//! - That number does not fall while other children stay. A new contender would otherwise overtake a lock's holder.
//! - Otherwise it falls only with `--accept-loss`, because clients of this cluster may have got those numbers.
//! - Keys that are no paths, such as `/a//b`, are no nodes, and stay as they are.
//! - The data in memory is bounded: one page of this cluster, one batch, and the replies that are in flight.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate::Client;
use quorate_proto::v1;
use quorate_state::nodes::{AccessEntry, AccessList};
use quorate_zookeeper_wire::{Acl, Request, Response, Stat};

use super::super::plan::Plan;
use super::source::{Source, unexpected_reply};
use super::tree::{Fingerprint, Tree, changes_of, check_unmasked, children_created, hash, shown, stamp};
use super::walk::{IN_FLIGHT_BYTES_MAX, REQUESTS_MAX, is_ephemeral};
use crate::failure::Failure;
use crate::progress::Progress;
use crate::shared::writer::acl::widens;

/// The size of one write. It keeps the entries of the log short, so that other clients hardly wait.
const BATCH_NODES_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// A node and each entry of its ACL count this much besides their texts. This also bounds the entries of a batch.
const OVERHEAD_BYTES: usize = 64;

#[derive(Default)]
pub struct CopyCounts {
    pub nodes: usize,
    pub written: usize,
    /// The revision of this cluster at the end.
    pub revision: i64,
}

/// The directory of this cluster that gets the nodes.
pub struct TargetDirectory<'c> {
    client: &'c Client,
    root: String,
    pub value_bytes_max: usize,
    batch_bytes_max: usize,
    dry_run: bool,
}

impl<'c> TargetDirectory<'c> {
    /// Fails if the caller is not root, or if a member is too old.
    pub async fn open(client: &'c Client, root: String, dry_run: bool) -> Result<Self, Failure> {
        let page = client.list_nodes(v1::ListNodesRequest { root: root.clone(), cursor: Bytes::new() }).await;
        let page = page.map_err(|error| match Failure::from(error) {
            Failure::Denied(cause) => Failure::Denied(format!("this import needs the role root: {cause}")),
            other => other,
        })?;
        let size = |bytes: i64| usize::try_from(bytes).unwrap_or(0);
        let batch_bytes_max = size(page.request_bytes_max / 2).min(BATCH_BYTES_MAX);
        Ok(Self { client, root, value_bytes_max: size(page.value_bytes_max), batch_bytes_max, dry_run })
    }

    pub fn check_sizes(&self, tree: &Tree) -> Result<(), Failure> {
        let too_large = || tree.entries.iter().filter(|entry| entry.data_bytes > self.value_bytes_max);
        let Some(largest) = too_large().max_by_key(|entry| entry.data_bytes) else { return Ok(()) };
        Err(Failure::Failed(format!(
            "{} has {} bytes, but this cluster allows {}; raise the setting value-bytes-max of all members. Nodes above \
             the limit: {}",
            shown(&largest.path),
            largest.data_bytes,
            self.value_bytes_max,
            too_large().count()
        )))
    }

    /// Follows [`Self::compare`].
    pub async fn copy(&self, source: &mut Source, tree: &mut Tree, plan: &mut Plan<'_>) -> Result<CopyCounts, Failure> {
        source.stay_alive(plan.delete_others(self.client)).await?;
        let written = self.write_differences(source, tree, plan).await?;
        let lost = tree.entries.iter().filter(|entry| entry.existing.is_some() && entry.copied.is_none());
        let lost = lost.map(|entry| Bytes::from(tree.key(&entry.path))).collect();
        source.stay_alive(plan.delete_lost(lost, self.client)).await?;
        let nodes = tree.entries.iter().filter(|entry| entry.copied.is_some()).count();
        let revision =
            if self.dry_run { plan.revision.get() } else { source.stay_alive(self.check(tree, nodes)).await? };
        Ok(CopyCounts { nodes, written, revision })
    }

    /// Reads the page at the cursor, and advances the cursor. The cursor is `None` after the last page.
    async fn page(&self, cursor: &mut Option<Bytes>) -> Result<Option<v1::ListNodesResponse>, Failure> {
        let Some(at) = cursor.take() else { return Ok(None) };
        let page = self.client.list_nodes(v1::ListNodesRequest { root: self.root.clone(), cursor: at }).await?;
        *cursor = Some(page.next_cursor.clone()).filter(|next| !next.is_empty());
        Ok(Some(page))
    }

    /// Notes the nodes that this cluster has already. Fails if ZooKeeper's ACL would open one to more clients.
    /// Returns a line for each ACL that was set here. No revision of a key shows that, but the version of its ACL does.
    pub async fn compare(&self, tree: &mut Tree, plan: &Plan<'_>) -> Result<Vec<String>, Failure> {
        let (mut opened, mut set_here) = (BTreeSet::new(), Vec::new());
        let (mut cursor, mut progress, mut seen) = (Some(Bytes::new()), Progress::new(), 0);
        while let Some(page) = self.page(&mut cursor).await? {
            seen += page.nodes.len();
            for node in page.nodes {
                if let Some(index) = tree.find_key(&node.path) {
                    tree.entries[index].existing = Some((digest(&node), node.children_created));
                    let (versions, bytes) =
                        ([node.version, node.access_version], node.data.as_ref().map_or(0, Bytes::len));
                    let here = stamp(versions, [node.created_unix_ms, node.modified_unix_ms], bytes);
                    tree.entries[index].is_present = here == tree.entries[index].stamp;
                    let entry = |v1::AccessEntry { permissions, scheme, id }| AccessEntry { permissions, scheme, id };
                    let present = AccessList::new(node.access.into_iter().map(entry).collect());
                    let theirs = &tree.entries[index];
                    let is_newer =
                        node.created_unix_ms == theirs.created_ms && node.access_version >= theirs.access_version;
                    if is_newer && present != theirs.access {
                        set_here.push(format!("the ACL of {} was set here", shown(&node.path)));
                    }
                    if widens(&present, &theirs.access) {
                        opened.insert(node.path.into_bytes());
                    }
                }
            }
            progress.show(|| format!("compared {seen} existing keys"));
        }
        plan.refuse_wider_acls(|key| opened.contains(key)).map(|()| set_here)
    }

    /// Reads all nodes from ZooKeeper, and returns the number of those that it had to write.
    async fn write_differences(
        &self,
        source: &mut Source,
        tree: &mut Tree,
        plan: &mut Plan<'_>,
    ) -> Result<usize, Failure> {
        let (order, mut progress) = (tree.creation_order(), Progress::new());
        let (mut unrequested, mut in_flight_bytes) = (order.iter(), 0);
        let (mut batch, mut batch_bytes, mut written) = (Vec::new(), 0, 0);
        for (done, &index) in order.iter().enumerate() {
            while source.unanswered() < REQUESTS_MAX
                && in_flight_bytes < IN_FLIGHT_BYTES_MAX
                && let Some(entry) = unrequested.next().map(|next| &tree.entries[*next])
            {
                source.send(Request::GetData { path: entry.path.to_string(), watch: false });
                source.send(Request::GetAcl { path: entry.path.to_string() });
                in_flight_bytes += entry.data_bytes;
            }
            in_flight_bytes -= tree.entries[index].data_bytes;
            progress.show(|| format!("copied {done} of {} nodes", order.len()));
            let Some(node) = receive(source, tree, index, plan).await? else { continue };
            plan.note_write(node.path.as_bytes());
            written += 1;
            if self.dry_run {
                continue;
            }
            let bytes = size_of_node(&node);
            if !batch.is_empty() && (batch.len() == BATCH_NODES_MAX || batch_bytes + bytes > self.batch_bytes_max) {
                source.stay_alive(self.client.import_nodes(&self.root, std::mem::take(&mut batch))).await?;
                batch_bytes = 0;
            }
            batch.push(node);
            batch_bytes += bytes;
        }
        if !batch.is_empty() {
            source.stay_alive(self.client.import_nodes(&self.root, batch)).await?;
        }
        Ok(written)
    }

    /// Fails unless this cluster has the copied nodes. Returns its revision.
    async fn check(&self, tree: &Tree, nodes: usize) -> Result<i64, Failure> {
        let differs = |how| Failure::Failed(format!("the copy differs: {how}; stop all writers of this cluster"));
        let (mut cursor, mut progress) = (Some(Bytes::new()), Progress::new());
        let (mut found, mut revision) = (0, 0);
        while let Some(page) = self.page(&mut cursor).await? {
            for node in &page.nodes {
                let copied = tree.find_key(&node.path).and_then(|index| tree.entries[index].copied);
                let Some(copied) = copied else { continue };
                found += 1;
                if copied.digest != digest(node) || node.children_created < copied.children_created {
                    return Err(differs(format!("{} is not as it was in ZooKeeper", shown(&node.path))));
                }
            }
            revision = page.header.unwrap_or_default().revision;
            progress.show(|| format!("read back {found} of {nodes} nodes"));
        }
        if found == nodes { Ok(revision) } else { Err(differs(format!("this cluster has {found} of {nodes} nodes"))) }
    }
}

/// Takes the two replies for an entry, and notes its fingerprint. Returns the node if it must be written.
async fn receive(
    source: &mut Source,
    tree: &mut Tree,
    index: usize,
    plan: &Plan<'_>,
) -> Result<Option<v1::Node>, Failure> {
    let (data, stat, acl) = match (source.next().await?.1, source.next().await?.1) {
        (Some(Response::Data { data, stat }), Some(Response::Acl { acl, .. })) => (data, stat, acl),
        (None, _) | (_, None) => return Ok(None),
        _ => return Err(unexpected_reply()),
    };
    // The node or its parent was deleted after the first walk, and created again. The second walk reports that.
    if is_ephemeral(&stat) || tree.parent(index).is_some_and(|parent| tree.entries[parent].copied.is_none()) {
        return Ok(None);
    }
    check_unmasked(&tree.entries[index].path, &acl)?;
    let mut node = node_of(tree.key(&tree.entries[index].path), data.as_deref(), &stat, acl);
    let (entry, digest) = (&mut tree.entries[index], digest(&node));
    entry.copied = Some(Fingerprint { digest, children_created: node.children_created, changes: changes_of(&stat) });
    let kept = plan.number_after_kept_children(node.path.as_bytes());
    if let Some(lowest) = kept.or((!plan.args.accept_loss).then_some(0)) {
        node.children_created = node.children_created.max(lowest).max(entry.existing.map_or(0, |(_, here)| here));
    }
    Ok((entry.existing != Some((digest, node.children_created))).then_some(node))
}

fn node_of(path: String, data: Option<&[u8]>, stat: &Stat, acl: Vec<Acl>) -> v1::Node {
    // ZooKeeper allows everything on a node without ACL entries.
    let acl = if acl.is_empty() { Acl::open() } else { acl };
    let entry = |Acl { permissions, scheme, id }| v1::AccessEntry { permissions, scheme, id };
    v1::Node {
        path,
        // A copy, because the reply shares the memory of many others.
        data: data.map(Bytes::copy_from_slice),
        access: acl.into_iter().map(entry).collect(),
        version: stat.version,
        access_version: stat.aversion,
        created_unix_ms: stat.ctime,
        modified_unix_ms: stat.mtime,
        children_created: children_created(stat),
        lease_id: 0,
    }
}

fn digest(node: &v1::Node) -> u64 {
    let versions = (node.version, node.access_version);
    hash(&(&node.data, &node.access, versions, node.created_unix_ms, node.modified_unix_ms, node.lease_id))
}

fn size_of_node(node: &v1::Node) -> usize {
    let access: usize = node.access.iter().map(|entry| OVERHEAD_BYTES + entry.scheme.len() + entry.id.len()).sum();
    OVERHEAD_BYTES + node.path.len() + node.data.as_ref().map_or(0, Bytes::len) + access
}
