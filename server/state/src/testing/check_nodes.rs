//! Compares the reads of nodes with the model.

use quorate_proto::{Key, Path};

use super::check::same;
use super::model::State;
use super::model_nodes::Tree;
use super::model_range::covers;
use crate::command::{Command, Delete, Expect, Span};
use crate::nodes::{NodeKind, read_span};
use crate::store::Read;
use crate::view::View;

/// The paths of all nodes, and of some keys that may be no nodes.
fn asked_paths(tree: &Tree) -> Vec<Key> {
    let others = ["/a", "/a/b", "/a/b/c", "/b", "/a/", "k"].map(|path| Key::new(path).expect("a key"));
    others.into_iter().filter(|path| !tree.0.contains_key(path)).chain(tree.0.keys().cloned()).collect()
}

/// Compares the reads that a read cache can answer.
pub(super) fn compare_nodes<R: Read>(view: &View<R>, tree: &Tree) {
    for path in asked_paths(tree) {
        let (found, wanted) = (view.node(&path).expect("a node"), tree.node(&path));
        let data = [&found, &wanted].map(|node| node.as_ref().map(|node| node.data.clone()));
        same(&format!("node {path}, data {data:?}"), found, wanted);
    }
}

pub(super) fn compare_tree<R: Read>(view: &View<R>, state: &State) {
    let tree = Tree::of(state);
    compare_nodes(view, &tree);
    for path in asked_paths(&tree) {
        let emptied = tree.node(&path).map(|mut node| {
            (node.stat.data_bytes, node.data) = (0, node.data.map(|_| bytes::Bytes::new()));
            node
        });
        same(&format!("node {path} without data"), view.node_without_data(&path).expect("a node"), emptied);
        let names = tree.children(&path);
        let bytes: usize = names.iter().map(|name| 4 + name.len()).sum();
        same(&format!("children of {path}"), view.node_children(&path, bytes).expect("names"), Some(names));
        if let Some(too_few) = bytes.checked_sub(1) {
            same("children beyond the bound", view.node_children(&path, too_few).expect("names"), None);
        }
        let is_below = |other: &&Key| **other != path && covers(&read_span(&path), other.as_bytes());
        let below = tree.0.keys().filter(is_below).filter(|other| Path::of(other).is_some()).count() as u64;
        same(&format!("descendants of {path}"), view.node_descendants(&path).expect("a count"), below);
    }
    let mut wanted = Vec::new();
    for (path, node) in tree.0.iter().filter(|(path, _)| tree.children(path).is_empty()) {
        let Some(meta) = node.meta else { continue };
        let is_due = match node.extra.kind {
            NodeKind::Container => node.created > 0,
            NodeKind::Ttl { ttl_ms } => meta.modified_ms + ttl_ms.cast_signed() < state.stamp_ms,
            NodeKind::Persistent | NodeKind::Ephemeral => false,
        };
        let (delete, expect) = (Delete::new(Span::Key(path.clone())), Expect::ModRevision(meta.mod_revision));
        wanted.extend(is_due.then_some(Command::Delete(Delete { expect, must_be_empty: true, ..delete })));
    }
    let mut page = view.due_nodes(|meta| state.stamp_ms - meta.modified_ms, None, 1).expect("due nodes");
    let mut found = page.deletes;
    while let Some(after) = page.next {
        page = view.due_nodes(|meta| state.stamp_ms - meta.modified_ms, Some(&after), 2).expect("due nodes");
        found.extend(page.deletes);
    }
    same("due nodes", found, wanted);
}
