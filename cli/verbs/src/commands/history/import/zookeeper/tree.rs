//! The list of the nodes to import. It holds their paths and some numbers, but no data.
//!
//! Invariants:
//! - The entries are sorted by path, and the parent of each but the first is among them.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher as _};

use quorate::Path;
use quorate_state::nodes::{AccessEntry, AccessList};
use quorate_zookeeper_wire::{Acl, Stat, permission};
use xxhash_rust::xxh3::Xxh3;

use super::gaps::has_other_hash;
use super::source::{NEEDS_SUPERUSER, Source};
use super::walk::{Visited, Walk, is_ephemeral};
use crate::failure::Failure;
use crate::output::printable;
use crate::progress::Progress;
use crate::shared::writer::subtree::counted;

/// An error shows this many characters of a path.
const PATH_SHOWN_CHARS_MAX: usize = 200;

pub struct Tree {
    /// The topmost path in ZooKeeper.
    pub chroot: String,
    /// The text before each path in its key. It is empty for the directory `/`.
    prefix: String,
    pub entries: Vec<Entry>,
    /// The number of nodes that are left out.
    pub ephemeral: u64,
    /// By the id of each session: the number of its ephemeral nodes, and one of them.
    sessions: BTreeMap<i64, (usize, String)>,
    /// The number of ephemeral nodes whose path this cluster refuses, and the refusal of one.
    pub refused_ephemeral: Option<(usize, String)>,
    /// The size of the largest data of an ephemeral node, and its path.
    pub largest_ephemeral: Option<(usize, String)>,
    /// The newest `mtime`, also of ephemeral nodes. A delete leaves no time.
    pub last_write_ms: Option<i64>,
    /// The number of ACL entries with each scheme.
    pub schemes: BTreeMap<String, u64>,
    /// The number of nodes with a digest that is not SHA-1, and one of them.
    pub other_hashes: Option<(usize, String)>,
    /// A node that a client without a login may not read.
    pub unreadable: Option<String>,
    /// Most nodes have one of a few ACLs, so the entries share them.
    acls: BTreeMap<Vec<AccessEntry>, AccessList>,
}

pub struct Entry {
    /// The path in ZooKeeper.
    pub path: Box<str>,
    /// The node's czxid, or that of an ancestor if it is higher.
    order: i64,
    pub data_bytes: usize,
    /// The ACL at the first walk.
    pub access: AccessList,
    pub access_version: i32,
    pub created_ms: i64,
    /// See [`stamp`].
    pub stamp: u64,
    /// This cluster had the node with the same stamp before the import.
    pub is_present: bool,
    /// The digest and the next sequence number of the node that this cluster had before the import.
    pub existing: Option<(u64, u32)>,
    /// `None` until the node is read, and if it was gone by then.
    pub copied: Option<Fingerprint>,
}

/// A node at the time of its copy.
#[derive(Clone, Copy)]
pub struct Fingerprint {
    /// Covers all that this cluster must have, except for the next sequence number.
    pub digest: u64,
    /// The next sequence number here must be at least this.
    pub children_created: u32,
    /// See [`changes_of`].
    pub changes: u64,
}

pub fn hash(value: &impl Hash) -> u64 {
    let mut hasher = Xxh3::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A hash of the versions and times of a node. It shows a difference without the data, and so before the first write.
pub fn stamp(versions: [i32; 2], times_ms: [i64; 2], data_bytes: usize) -> u64 {
    hash(&(versions, times_ms, data_bytes))
}

/// A hash that moves with each change of a node that the copy must have. `pzxid` is left out, because it also moves when
/// an ephemeral child ends. A new child still counts, because it takes a sequence number.
pub fn changes_of(stat: &Stat) -> u64 {
    hash(&(stat.czxid, stat.mzxid, stat.aversion, children_created(stat)))
}

/// The next sequence number. A child counts in `cversion` when it is created, and again when it is deleted.
pub fn children_created(stat: &Stat) -> u32 {
    stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2
}

pub fn shown(path: &str) -> String {
    match path.char_indices().nth(PATH_SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", printable(&path.as_bytes()[..end])),
        None => printable(path.as_bytes()),
    }
}

/// Fails if the server has replaced the hashes of the ACL by `x`, as it does for a client without ADMIN.
pub fn check_unmasked(path: &str, acl: &[Acl]) -> Result<(), Failure> {
    let mut digests = acl.iter().filter(|entry| entry.scheme == "digest").peekable();
    let is_admin = acl.iter().any(|entry| entry.scheme == "world" && entry.permissions & permission::ADMIN != 0);
    if !is_admin && digests.peek().is_some() && digests.all(|entry| entry.id.ends_with(":x")) {
        return Err(Failure::Denied(format!(
            "ZooKeeper hides the digests in the ACL of {}; {NEEDS_SUPERUSER}. If the superuser sees USER:x too, repair \
             that ACL with setAcl",
            shown(path)
        )));
    }
    Ok(())
}

impl Tree {
    /// Both arguments are a path or `/`.
    pub fn new(chroot: &str, directory: &str) -> Self {
        let (chroot, prefix) = (chroot.to_owned(), directory.trim_end_matches('/').to_owned());
        Self {
            chroot,
            prefix,
            entries: Vec::new(),
            ephemeral: 0,
            sessions: BTreeMap::new(),
            refused_ephemeral: None,
            largest_ephemeral: None,
            last_write_ms: None,
            schemes: BTreeMap::new(),
            other_hashes: None,
            unreadable: None,
            acls: BTreeMap::new(),
        }
    }

    /// The key of the topmost node.
    pub fn root_key(&self) -> String {
        self.key(&self.chroot)
    }

    pub fn key(&self, path: &str) -> String {
        if path == "/" && !self.prefix.is_empty() { self.prefix.clone() } else { [&self.prefix, path].concat() }
    }

    /// One line for each session that has ephemeral nodes.
    pub fn session_lines(&self) -> Vec<String> {
        let line = |(id, (nodes, example)): (&i64, &(usize, String))| {
            format!("the session {id:#x} has {}, such as {example}", counted(*nodes, "ephemeral node"))
        };
        self.sessions.iter().map(line).collect()
    }

    /// The index of the entry with this key.
    pub fn find_key(&self, key: &str) -> Option<usize> {
        self.find(self.path_of(key)?)
    }

    /// The reverse of [`Self::key`].
    pub fn path_of<'k>(&self, key: &'k str) -> Option<&'k str> {
        key.strip_prefix(&self.prefix).map(|path| if path.is_empty() { "/" } else { path })
    }

    fn find(&self, path: &str) -> Option<usize> {
        self.entries.binary_search_by(|entry| (*entry.path).cmp(path)).ok()
    }

    /// The index of an entry's parent. The topmost node has none.
    pub fn parent(&self, index: usize) -> Option<usize> {
        let path = &self.entries[index].path;
        self.find(&path[..path.rfind('/')?.max(1)]).filter(|parent| *parent != index)
    }

    /// The indexes of all entries in the order of their creation. A parent comes before its children.
    pub fn creation_order(&self) -> Vec<usize> {
        let mut indexes: Vec<_> = (0..self.entries.len()).collect();
        indexes.sort_unstable_by_key(|index| (self.entries[*index].order, *index));
        indexes
    }

    /// The first walk. It fails at a node that cannot be read or imported.
    pub async fn fill(&mut self, source: &mut Source) -> Result<(), Failure> {
        let (mut walk, mut progress) = (Walk::begin(source, &self.chroot, true).await?, Progress::new());
        while let Some(visited) = walk.next().await? {
            self.add(visited)?;
            progress.show(|| format!("found {} nodes", self.entries.len()));
        }
        if self.entries.is_empty() {
            return Err(Failure::NotFound(format!(
                "ZooKeeper has no persistent node {}; check the chroot in --from, which stands once, after the last server",
                shown(&self.chroot)
            )));
        }
        self.sort();
        Ok(())
    }

    fn add(&mut self, Visited { path, stat, acl }: Visited) -> Result<(), Failure> {
        self.last_write_ms = self.last_write_ms.max(Some(stat.mtime).filter(|at_ms| *at_ms > 0));
        if is_ephemeral(&stat) {
            self.add_ephemeral(&path, &stat);
            return Ok(());
        }
        check_unmasked(&path, &acl)?;
        let key = self.key(&path);
        if key != "/" {
            let refused = |error| Failure::Failed(format!("the node {} cannot be imported: {error}", shown(&path)));
            Path::new(key).map_err(refused)?;
        }
        if acl.iter().any(has_other_hash) {
            self.other_hashes.get_or_insert_with(|| (0, shown(&path))).0 += 1;
        }
        for entry in &acl {
            *self.schemes.entry(entry.scheme.clone()).or_default() += 1;
        }
        let access = self.shared(acl);
        if !access.allows(permission::READ, &[]) {
            self.unreadable.get_or_insert_with(|| shown(&path));
        }
        let data_bytes = usize::try_from(stat.data_length).unwrap_or(0);
        self.entries.push(Entry {
            path: path.into(),
            order: stat.czxid,
            data_bytes,
            access,
            stamp: stamp([stat.version, stat.aversion], [stat.ctime, stat.mtime], data_bytes),
            access_version: stat.aversion,
            created_ms: stat.ctime,
            is_present: false,
            existing: None,
            copied: None,
        });
        Ok(())
    }

    /// The node is not copied, but its program will create it again in this cluster.
    fn add_ephemeral(&mut self, path: &str, stat: &Stat) {
        self.ephemeral += 1;
        self.sessions.entry(stat.ephemeral_owner).or_insert_with(|| (0, shown(path))).0 += 1;
        if let Err(error) = Path::new(self.key(path)) {
            self.refused_ephemeral.get_or_insert_with(|| (0, format!("{}: {error}", shown(path)))).0 += 1;
        }
        let bytes = usize::try_from(stat.data_length).unwrap_or(0);
        if self.largest_ephemeral.as_ref().is_none_or(|(largest, _)| *largest < bytes) {
            self.largest_ephemeral = Some((bytes, shown(path)));
        }
    }

    fn shared(&mut self, acl: Vec<Acl>) -> AccessList {
        // ZooKeeper allows everything on a node without ACL entries.
        if acl.is_empty() {
            return AccessList::open();
        }
        let entries = acl.into_iter().map(|Acl { permissions, scheme, id }| AccessEntry { permissions, scheme, id });
        self.acls.entry(entries.collect()).or_insert_with_key(|entries| AccessList::new(entries.clone())).clone()
    }

    fn sort(&mut self) {
        self.entries.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        // A parent that was created again during the walk is younger than the children that it had.
        for index in 0..self.entries.len() {
            if let Some(parent) = self.parent(index) {
                self.entries[index].order = self.entries[index].order.max(self.entries[parent].order);
            }
        }
    }

    /// The second walk. Returns the number of nodes that were created, changed or deleted since their copy, and one of them.
    pub async fn changes(&self, source: &mut Source) -> Result<Option<(usize, String)>, Failure> {
        let (mut walk, mut progress) = (Walk::begin(source, &self.chroot, false).await?, Progress::new());
        let (mut is_visited, mut visited, mut changes) = (vec![false; self.entries.len()], 0, None);
        let mut count = |path: &str| changes.get_or_insert_with(|| (0, shown(path))).0 += 1;
        while let Some(Visited { path, stat, .. }) = walk.next().await? {
            if is_ephemeral(&stat) {
                continue;
            }
            let copied = self.find(&path).and_then(|index| {
                is_visited[index] = true;
                self.entries[index].copied
            });
            if copied.is_none_or(|copied| copied.changes != changes_of(&stat)) {
                count(&path);
            }
            visited += 1;
            progress.show(|| format!("checked {visited} of {} nodes in ZooKeeper", self.entries.len()));
        }
        for (entry, is_visited) in self.entries.iter().zip(is_visited) {
            if entry.copied.is_some() && !is_visited {
                count(&entry.path);
            }
        }
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(directory: &str, nodes: &[(&str, i64)]) -> Tree {
        let mut tree = Tree::new(nodes[0].0, directory);
        for (path, czxid) in nodes {
            let stat = Stat { czxid: *czxid, ..Stat::default() };
            tree.add(Visited { path: (*path).to_owned(), stat, acl: Acl::open() }).unwrap();
        }
        tree.sort();
        tree
    }

    #[test]
    fn nodes_are_ordered_by_creation_but_never_before_their_parent() {
        let tree = tree("/", &[("/", 0), ("/b", 1), ("/a", 9), ("/a/old", 2), ("/a-", 5), ("/b/x", 1), ("/b/c", 10)]);
        let paths: Vec<_> = tree.creation_order().into_iter().map(|index| &*tree.entries[index].path).collect();
        assert_eq!(paths, ["/", "/b", "/b/x", "/a-", "/a", "/a/old", "/b/c"]);
    }

    #[test]
    fn a_key_is_the_directory_and_the_whole_path() {
        for (directory, top, root, child) in
            [("/", "/", "/", "/k/a"), ("/zk", "/", "/zk", "/zk/k/a"), ("/zk", "/k", "/zk/k", "/zk/k/a")]
        {
            let tree = tree(directory, &[(top, 0), ("/k/a", 1)]);
            assert_eq!((&*tree.root_key(), &*tree.key("/k/a")), (root, child));
            assert_eq!([root, child, "/zkk/a"].map(|key| tree.find_key(key)), [Some(0), Some(1), None]);
        }
    }

    #[test]
    fn the_next_sequence_number_follows_from_the_stat_also_after_an_overflow() {
        let next = |cversion, num_children| children_created(&Stat { cversion, num_children, ..Stat::default() });
        assert_eq!([next(0, 0), next(-1, 1), next(7, 3)], [0, 0, 5]);
        assert_eq!(next(2_000_000_000_i32.wrapping_mul(2) - 4, 4), 2_000_000_000);
    }

    #[test]
    fn an_acl_is_masked_if_all_digests_are_hidden_from_a_client_without_admin() {
        let digest = |id| Acl::new(permission::ALL, "digest", id);
        let is_masked = |acl: &[Acl]| check_unmasked("/a", acl).is_err();
        assert!(is_masked(&[digest("a:x"), Acl::anyone(permission::READ)]));
        assert!(!is_masked(&[digest("a:x"), Acl::anyone(permission::ALL)]));
        assert!(!is_masked(&[digest("a:x"), digest("b:aGFzaA==")]) && !is_masked(&[Acl::anyone(permission::READ)]));
    }
}
