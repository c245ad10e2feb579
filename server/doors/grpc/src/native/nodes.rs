//! `Kv.ImportNodes` and `Kv.ListNodes`: keys with the metadata that they have as nodes, for an import and its check.
//!
//! Invariants:
//! - Both need the role `root`, because they pass all access lists and show the hashes in them.
//! - A node that was imported is listed with the same fields.

use bytes::Bytes;
use quorate_member::{Call, Freshness, Needs, StoreView, Weight};
use quorate_proto::{Key, LeaseId, Path, v1};
use quorate_state::command::{Command, RangeQuery, Span};
use quorate_state::nodes::{AccessEntry, AccessList, CallerIdentities, Import, Node, Nodes, STEPS_MAX, Step};
use quorate_state::outcome::Done;
use quorate_state::view::ReadError;

use crate::answers::convert;
use crate::answers::errors::{Refusal, Result, unexpected_outcome};
use crate::requests::limits::{ANSWER_BYTES_MAX, PAGE_DEFAULT};
use crate::requests::validate;

pub async fn import(call: Call, request: v1::ImportNodesRequest) -> Result<v1::ImportNodesResponse> {
    let id = validate::request_id(request.id.as_ref())?;
    let written = call.write(id, importing(request)?).await?;
    let Done::Nodes(_) = written.done else { return Err(unexpected_outcome(&written.done)) };
    Ok(v1::ImportNodesResponse { header: Some(written.header), log_index: written.log_index })
}

pub(super) fn importing(request: v1::ImportNodesRequest) -> Result<Command> {
    let root = Key::new(validate::directory(request.root)?)?;
    let count = request.nodes.len();
    if !(1..=STEPS_MAX).contains(&count) {
        return Err(Refusal::invalid(format!("the request has {count} nodes; send 1 to {STEPS_MAX}")));
    }
    let steps = request.nodes.into_iter().map(|node| step(&root, node)).collect::<Result<_>>()?;
    Ok(Command::Nodes(Nodes { root, session: None, identities: CallerIdentities::default(), steps }))
}

fn step(root: &Key, node: v1::Node) -> Result<Step> {
    let path = Key::new(validate::directory(node.path)?)?;
    let rest = path.as_bytes().strip_prefix(root.as_bytes());
    if !rest.is_some_and(|rest| rest.is_empty() || rest[0] == b'/' || root.as_bytes() == b"/") {
        return Err(Refusal::invalid(format!("the node {path} is not at or below the root {root}")));
    }
    if node.access.is_empty() {
        return Err(Refusal::invalid(format!("the node {path} has no access entry; give it at least one")));
    }
    if node.lease_id != 0 {
        return Err(Refusal::invalid(format!("the node {path} has a lease_id, but imported nodes are persistent")));
    }
    let entry = |v1::AccessEntry { permissions, scheme, id }| AccessEntry { permissions, scheme, id };
    Ok(Step::Import(Import {
        path,
        data: node.data,
        access: AccessList::new(node.access.into_iter().map(entry).collect()),
        version: node.version,
        access_version: node.access_version,
        created_ms: node.created_unix_ms,
        modified_ms: node.modified_unix_ms,
        children_created: node.children_created.into(),
    }))
}

pub async fn list(call: Call, request: v1::ListNodesRequest) -> Result<v1::ListNodesResponse> {
    let (root, cursor) = (Key::new(validate::directory(request.root)?)?, request.cursor);
    let read = call.read(Freshness::LINEARIZABLE, Needs::Root, Weight::Heavy, move |view| {
        Ok((page(view, &root, &cursor)?, view.revision()))
    });
    let (page, revision) = read.await?;
    let limits = call.member().limits();
    Ok(v1::ListNodesResponse {
        header: Some(call.header(revision)),
        value_bytes_max: convert::count(limits.value_bytes_max as u64),
        request_bytes_max: convert::count(limits.request_bytes_max as u64),
        ..page
    })
}

/// The cursor is the last key that the previous page has looked at.
fn page(view: &StoreView<'_>, root: &Key, cursor: &Bytes) -> Result<v1::ListNodesResponse, ReadError> {
    let mut below = Span::below(root.as_bytes());
    if let Span::Range { start, end } = &mut below {
        // The range below `/` begins with the key `/` itself.
        let after = Bytes::from(Key::after(root.as_bytes().max(cursor)));
        *start = after.max(start.clone());
        if end.as_ref().is_some_and(|end| end <= start) {
            return Ok(v1::ListNodesResponse::default());
        }
    }
    let found = view.range(&RangeQuery { limit: Some(PAGE_DEFAULT), keys_only: true, ..RangeQuery::all(below) })?;
    let own = if cursor.is_empty() { view.get(root, None)? } else { None };
    let (mut page, mut bytes) = (v1::ListNodesResponse::default(), 0);
    for kv in own.into_iter().chain(found.kvs) {
        if bytes >= ANSWER_BYTES_MAX {
            return Ok(page);
        }
        page.next_cursor = kv.key.to_bytes();
        if (kv.key == *root || Path::of(&kv.key).is_some())
            && let Some(node) = view.node(&kv.key)?
        {
            let node = listed(&kv.key, node);
            bytes += prost::Message::encoded_len(&node);
            page.nodes.push(node);
        }
    }
    if !found.more {
        page.next_cursor.clear();
    }
    Ok(page)
}

fn listed(path: &Key, Node { stat, data, access }: Node) -> v1::Node {
    let entry = |AccessEntry { permissions, scheme, id }| v1::AccessEntry { permissions, scheme, id };
    // Each child counts in `children_version` when it is created, and again when it is deleted.
    let twice_created = u64::from(stat.children_version.cast_unsigned()).wrapping_add(stat.children);
    v1::Node {
        path: String::from_utf8_lossy(path.as_bytes()).into_owned(),
        data,
        access: access.entries().iter().cloned().map(entry).collect(),
        version: stat.version,
        access_version: stat.access_version,
        created_unix_ms: stat.created_ms,
        modified_unix_ms: stat.modified_ms,
        children_created: u32::try_from(twice_created / 2 % (1 << 31)).unwrap_or_default(),
        lease_id: stat.lease.map_or(0, LeaseId::get),
    }
}
