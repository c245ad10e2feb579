//! Checks that the tables of a store agree with each other.
//!
//! Directories, attached keys, newest metadata and counts are derived from the newest versions in `h`, and then
//! compared.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::Key;

use super::check::dump;
use super::model::directories;
use crate::codec::{keys, records};
use crate::nodes::NodeKind;
use crate::nodes::records::NodeRecord;
use crate::outcome::Meta;
use crate::store::Read;
use crate::view;

pub fn audit<R: Read>(read: &R) {
    let head = view::head(read).expect("a head");
    audit_nodes(read, head.state_version);
    let (mut current, mut newest) = (BTreeMap::<Key, Meta>::new(), BTreeMap::<Key, Option<Meta>>::new());
    let (mut children, mut counts) = (BTreeSet::new(), BTreeMap::new());
    let (mut attached, mut leases) = (BTreeSet::new(), BTreeSet::new());
    for (stored, value) in dump(read) {
        match stored[0] {
            b'c' => {
                let key = Key::new(stored[1..].to_vec()).expect("a key");
                current.insert(key, records::read_current(&value).expect("c"));
            }
            b'h' => {
                let (key, revision) = keys::split_history(&stored).expect("h");
                let meta = records::version_parts(&value).expect("h").map(|(meta, _)| meta);
                assert!(revision <= head.revision, "a version of the future");
                assert!(meta.is_none_or(|meta| meta.mod_revision == revision), "a version at another revision");
                newest.entry(Key::new(key).expect("a key")).or_insert(meta);
            }
            b'd' => {
                let record = records::DirectoryRecord::decode(&value).expect("d");
                assert!(record.is_needed() && record.created >= record.children, "an empty directory record");
                counts.insert(stored[1..].to_vec(), record.children);
            }
            b'e' => {
                let (dir, name) = keys::split_child(&stored).expect("e");
                let bits = records::ChildBits::decode(&value).expect("e");
                children.insert((dir, name.to_vec(), bits.is_key, bits.is_directory));
            }
            b'a' => {
                let lease = keys::split_lease(&stored).expect("a");
                attached.insert((lease, Key::new(stored[9..].to_vec()).expect("a key")));
            }
            b'l' => leases.extend([keys::split_lease(&stored).expect("l")]),
            b'r' => {
                let (first, index) = keys::split_record(&stored).expect("r");
                let record = records::ChangeRecord::decode(&value).expect("r");
                let last = first.0 + i64::try_from(record.revisions.len()).expect("few") - 1;
                assert!(last <= head.revision.0 && index <= head.applied.expect("applied").index, "r of the future");
            }
            // The machine opens them and compares them with the model.
            b's' | b'u' | b'g' | b't' | b'k' | b'n' | b'x' | b'p' | b'q' => {}
            table => panic!("an unknown table {table}"),
        }
    }
    let live = newest.into_iter().filter_map(|(key, meta)| Some((key, meta?))).collect::<BTreeMap<_, _>>();
    assert_eq!(current, live, "c and h disagree");
    assert_eq!(head.keys, current.len() as u64, "the count of keys");
    assert_eq!(head.leases, leases.len() as u64, "the count of leases");
    let of_lease = current.iter().filter_map(|(key, meta)| Some((meta.lease?, key.clone())));
    assert_eq!(attached, of_lease.collect(), "a and c disagree");
    assert!(attached.iter().all(|(lease, _)| leases.contains(lease)), "a key of a lease that is not there");
    let tree = directories(current.keys());
    let mut wanted = BTreeSet::new();
    for (dir, names) in &tree {
        wanted.extend(names.iter().map(|(name, (key, directory))| (dir.clone(), name.clone(), *key, *directory)));
    }
    assert_eq!(children, wanted, "e and c disagree");
    counts.retain(|_, children| *children > 0);
    let wanted = tree.into_iter().map(|(dir, names)| (dir, names.len() as u64)).collect();
    assert_eq!(counts, wanted, "d and e disagree");
}

/// The bits in `e` must tell of exactly the records of nodes, and older state versions must have none of them.
fn audit_nodes<R: Read>(read: &R, state_version: u32) {
    let (mut found, mut wanted) = (BTreeSet::new(), BTreeSet::new());
    for (stored, value) in dump(read) {
        let is_top = &stored[1..] == b"/";
        match stored[0] {
            b'e' => {
                let (dir, name) = keys::split_child(&stored).expect("e");
                let path = [dir.strip_suffix(b"/").unwrap_or(&dir), b"/", name].concat();
                let bits = records::ChildBits::decode(&value).expect("e");
                wanted.extend(bits.has_record.then(|| keys::node(&path)));
                wanted.extend(bits.had_children.then(|| keys::directory(&path)));
            }
            b'd' => {
                let record = records::DirectoryRecord::decode(&value).expect("d");
                assert!(state_version >= 5 || value[0] == 1, "a new format of d in an old version");
                assert!(state_version >= 6 || value[0] < 3, "a listing revision in an old version");
                assert!(record.children > 0 || is_top || record.listing_revision.0 == 0, "a listing without children");
                found.extend((record.children == 0 && record.created > 0 && !is_top).then_some(stored));
            }
            b'n' => {
                let record = NodeRecord::decode(&value).expect("n");
                assert!(record != NodeRecord::default(), "a default node record");
                assert!(read.get(&keys::current(&stored[1..])).expect("c").is_some(), "a node record without a key");
                wanted.extend((record.removal != NodeKind::Persistent).then(|| keys::removable(&stored[1..])));
                found.extend((!is_top).then_some(stored));
            }
            b'x' => found.extend([stored]),
            _ => {}
        }
    }
    assert_eq!(found, wanted, "e, d, n and x disagree");
    assert!(state_version >= 5 || found.is_empty(), "records of nodes in an old version");
}
