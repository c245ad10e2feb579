//! The paths of clients as keys below the door's root, and the three nodes that ZooKeeper itself has.
//!
//! Invariants:
//! - Each key that leaves this file begins with the root. `..` is only a name, so no path leads out of the root.
//! - Keys at or below `<root>/zookeeper` are hidden.
//!
//! Example: with the root `/zk`, the path `/a/b` is the key `/zk/a/b`, and the path `/` is the key `/zk`.

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Path};
use quorate_state::nodes::{AccessEntry, AccessList, Node, NodeStat, permission};
use quorate_zookeeper_wire::Stat;

/// The name of the built-in child of `/`.
pub(crate) const BUILT_IN_NAME: &str = "zookeeper";

/// The key that clients see as `/`.
pub(crate) struct Root {
    key: Key,
    /// The key without a final `/`.
    prefix: Bytes,
}

/// A path that may have a node.
#[derive(Clone)]
pub(crate) struct NodeTarget {
    pub key: Key,
    pub built_in: Option<BuiltIn>,
}

/// Clients and tools expect these nodes. They never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuiltIn {
    Top,
    /// It stays empty. If it named servers, Curator would replace its connect string by them.
    Config,
    Quota,
}

impl Root {
    pub fn new(root: Option<Path>) -> Self {
        let prefix = root.as_ref().map(|root| root.as_key().to_bytes()).unwrap_or_default();
        let top = || Key::new("/").unwrap_or_else(|_| unreachable!("one byte is a key"));
        Self { key: root.map_or_else(top, Path::into_key), prefix }
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The key of a path that begins with `/`. `None`: it is too long.
    pub fn key_of(&self, path: &str) -> Option<Key> {
        if path == "/" { Some(self.key.clone()) } else { self.joined(path) }
    }

    /// The root and the text, as they are. A sequential create appends its number to this.
    pub fn joined(&self, text: &str) -> Option<Key> {
        Key::new([&self.prefix[..], text.as_bytes()].concat()).ok()
    }

    /// The node that a read names. `None`: no node can have this path. Reads take the empty path for `/`.
    pub fn target(&self, path: &str) -> Option<NodeTarget> {
        if path.is_empty() || path == "/" {
            return Some(NodeTarget { key: self.key.clone(), built_in: None });
        }
        let built_in = BuiltIn::at(path);
        let may_exist = path.starts_with('/') && (built_in.is_some() || !is_hidden(path));
        let key = self.joined(path).filter(|key| may_exist && Path::of(key).is_some())?;
        Some(NodeTarget { key, built_in })
    }

    /// The path under which clients see a key. `None`: they do not see it.
    pub fn path_of<'k>(&self, key: &'k [u8]) -> Option<&'k str> {
        match str::from_utf8(key.strip_prefix(&self.prefix[..])?).ok()? {
            "" => Some("/"),
            path => (path.starts_with('/') && !is_hidden(path)).then_some(path),
        }
    }
}

/// The `Stat` of a node. That of the root counts the built-in child, which was never created.
pub(crate) fn stat(node: &NodeStat, is_root: bool) -> Stat {
    let built_in = i32::from(is_root);
    Stat {
        czxid: node.create_revision.get(),
        mzxid: node.mod_revision.get(),
        ctime: node.created_ms,
        mtime: node.modified_ms,
        version: node.version,
        cversion: node.children_version.wrapping_sub(built_in),
        aversion: node.access_version,
        ephemeral_owner: LeaseId::wire(node.lease),
        data_length: count(node.data_bytes),
        num_children: count(node.children).saturating_add(built_in),
        pzxid: node.children_revision.get(),
    }
}

/// A number as the wire has it.
pub(crate) fn count(number: u64) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

/// Whether a path is `/zookeeper`, or lies below it.
pub(crate) fn is_hidden(path: &str) -> bool {
    is_within(path, "/zookeeper")
}

pub(crate) fn is_within(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl BuiltIn {
    pub const COUNT: u64 = 3;

    pub fn at(path: &str) -> Option<Self> {
        match path {
            "/zookeeper" => Some(Self::Top),
            "/zookeeper/config" => Some(Self::Config),
            "/zookeeper/quota" => Some(Self::Quota),
            _ => None,
        }
    }

    pub fn children(self) -> &'static [&'static str] {
        if self == Self::Top { &["config", "quota"] } else { &[] }
    }

    /// The node as a new ZooKeeper server shows it.
    pub fn node(self) -> Node {
        let mut node = Node::default();
        match self {
            Self::Top => (node.stat.children, node.stat.children_version) = (2, -2),
            Self::Config => {
                let read = AccessEntry { permissions: permission::READ, scheme: "world".into(), id: "anyone".into() };
                (node.access, node.stat.access_version) = (AccessList::new(vec![read]), -1);
            }
            Self::Quota => {}
        }
        node
    }
}

#[cfg(test)]
mod tests {
    use quorate_zookeeper_wire::is_valid_path;

    use super::*;

    #[test]
    fn paths_stay_below_the_root() {
        let root = Root::new(Some(Path::new("/zk").unwrap()));
        let key = |path| root.target(path).map(|target| target.key.to_string());
        assert_eq!(key("/a/b").as_deref(), Some("/zk/a/b"));
        assert_eq!((key("/").as_deref(), key("").as_deref()), (Some("/zk"), Some("/zk")));
        assert_eq!(key("/../a").as_deref(), Some("/zk/../a"));
        for missing in ["a", "/a/", "//a", "/zookeeper/other", &format!("/{}", "a".repeat(Key::BYTES_MAX - 3))] {
            assert_eq!(key(missing), None, "{missing}");
        }
        assert_eq!((root.path_of(b"/zk"), root.path_of(b"/zk/a")), (Some("/"), Some("/a")));
        for unseen in ["/zk2", "/", "/a", "/zk/zookeeper", "/zk/zookeeper/config"] {
            assert_eq!(root.path_of(unseen.as_bytes()), None, "{unseen}");
        }
        assert_eq!(Root::new(None).path_of(b"/"), Some("/"));
        assert_eq!(Root::new(None).path_of(b"/zookeeper2"), Some("/zookeeper2"));
    }

    #[test]
    fn writes_need_the_syntax_of_zookeeper() {
        assert!(["/", "/a", "/a/..b", "/ä/\u{f900}"].iter().all(|path| is_valid_path(path, false)));
        let wrong = ["", "a", "/a/", "//a", "/.", "/a/../b", "/\u{1f}", "/\u{9f}", "/\u{e000}", "/\u{fff0}", "/🙂"];
        assert!(wrong.iter().all(|path| !is_valid_path(path, false)));
        assert!(["/", "/a/", "/a/.."].iter().all(|path| is_valid_path(path, true)));
        assert!(["//", "/../a", "a/"].iter().all(|path| !is_valid_path(path, true)));
    }
}
