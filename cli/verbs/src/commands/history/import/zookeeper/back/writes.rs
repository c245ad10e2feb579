//! Writes the differences of an export to ZooKeeper.
//!
//! Invariants:
//! - No data is in ZooKeeper without its ACL. A new node has both at once, and an old one gets its ACL first.
//! - The child that raises a sequence number is created and deleted in one transaction, so none stays behind.

use quorate_zookeeper_wire::{ANY_VERSION, Create, CreateOp, ErrorCode, Mode, Request, WriteItem};

use super::super::source::{NEEDS_SUPERUSER, Source};
use super::super::tree::shown;
use super::differences::{Differences, OurNodes, parent_of};
use crate::failure::Failure;
use crate::progress::Progress;

/// The size of one transaction. ZooKeeper's default limit is 1 MiB, also for the reply.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// An item and each entry of its ACL count this much besides their texts.
const OVERHEAD_BYTES: usize = 128;
const STEP_NAME: &str = "quorate-sequence-step";

struct Batches<'s> {
    zookeeper: &'s mut Source,
    items: Vec<WriteItem>,
    bytes: usize,
    /// The path of the first item, for an error.
    first: String,
    sent: usize,
    progress: Progress,
}

pub async fn apply(ours: &OurNodes, changes: &Differences, top: &str, zookeeper: &mut Source) -> Result<(), Failure> {
    let mut out =
        Batches { zookeeper, items: Vec::new(), bytes: 0, first: String::new(), sent: 0, progress: Progress::new() };
    if changes.created.first().is_some_and(|path| path == top) {
        let parents: Vec<_> = std::iter::successors(parent_of(top), |path| parent_of(path)).collect();
        for parent in parents.into_iter().rev().skip(1) {
            let created = out.zookeeper.write(&Request::Create(persistent(parent))).await?;
            created.or_else(|code| if code == ErrorCode::NodeExists { Ok(()) } else { Err(refused(parent, code)) })?;
        }
    }
    let replaced = || changes.replaced.iter().filter_map(|path| Some((path, ours.nodes.get(path)?.as_ref()?)));
    for (path, node) in replaced().filter(|(path, _)| changes.has_other_acl.contains(*path)) {
        let request = Request::SetAcl { path: path.clone(), acl: node.acl.clone(), aversion: ANY_VERSION };
        out.zookeeper.write(&request).await?.map_err(|code| refused(path, code))?;
    }
    for path in changes.deleted.iter().rev() {
        out.add(path, 0, [WriteItem::Delete { path: path.clone(), version: ANY_VERSION }]).await?;
    }
    for (path, node) in replaced() {
        let item = WriteItem::SetData { path: path.clone(), data: node.data.clone(), version: ANY_VERSION };
        out.add(path, node.data.as_ref().map_or(0, bytes::Bytes::len), [item]).await?;
    }
    for path in &changes.created {
        let create = match ours.nodes.get(path).and_then(Option::as_ref) {
            Some(node) => Create { data: node.data.clone(), acl: node.acl.clone(), ..persistent(path) },
            None => persistent(path),
        };
        let acl_bytes: usize = create.acl.iter().map(|entry| OVERHEAD_BYTES + entry.id.len()).sum();
        out.add(path, acl_bytes + create.data.as_ref().map_or(0, bytes::Bytes::len), [WriteItem::Create(create)])
            .await?;
    }
    for (parent, steps) in &changes.raised {
        let path = format!("{}/{STEP_NAME}", parent.trim_end_matches('/'));
        for _ in 0..*steps {
            let delete = WriteItem::Delete { path: path.clone(), version: ANY_VERSION };
            out.add(&path, 0, [WriteItem::Create(persistent(&path)), delete]).await?;
        }
    }
    out.flush().await
}

fn persistent(path: &str) -> Create {
    Create { op: CreateOp::Create, ..Create::new(path, Some(bytes::Bytes::new()), Mode::Persistent) }
}

fn refused(path: &str, code: ErrorCode) -> Failure {
    let advice = if code == ErrorCode::NoAuth { format!("; {NEEDS_SUPERUSER}") } else { String::new() };
    Failure::Failed(format!("ZooKeeper refuses a write at or after {} with the error {code}{advice}", shown(path)))
}

impl Batches<'_> {
    async fn add<const N: usize>(
        &mut self,
        path: &str,
        content_bytes: usize,
        items: [WriteItem; N],
    ) -> Result<(), Failure> {
        let bytes = N * (OVERHEAD_BYTES + path.len()) + content_bytes;
        if self.bytes + bytes > BATCH_BYTES_MAX {
            self.flush().await?;
        }
        if self.items.is_empty() {
            path.clone_into(&mut self.first);
        }
        self.items.extend(items);
        self.bytes += bytes;
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        if self.items.is_empty() {
            return Ok(());
        }
        (self.sent, self.bytes) = (self.sent + self.items.len(), 0);
        let written = self.zookeeper.write(&Request::Multi(std::mem::take(&mut self.items))).await?;
        self.progress.show(|| format!("made {} writes", self.sent));
        written.map_err(|code| refused(&self.first, code))
    }
}
