//! Finds what ZooKeeper's clients will miss after an import, although each copied node is equal to its original.

use quorate_zookeeper_wire::{Acl, Request, Response};

use super::source::Source;
use super::tree::{Tree, shown};
use super::walk::RESERVED;
use crate::failure::Failure;
use crate::shared::writer::subtree::counted;

/// A `setData` has these bytes besides path and data: its id, its kind, two lengths and the version.
const SET_DATA_BYTES: usize = 20;
/// The length of a SHA-1 hash in base64.
const SHA1_CHARS: usize = 28;

/// Whether an entry comes from a server with another `digestAlg` than SHA-1.
pub fn has_other_hash(entry: &Acl) -> bool {
    entry.scheme == "digest" && entry.id.split_once(':').is_some_and(|(_, hash)| hash.len() > SHA1_CHARS)
}

/// One sentence for each difference, with its remedy. `request_bytes_max` is the limit of the members' ZooKeeper port.
pub async fn find(
    source: &mut Source,
    tree: &Tree,
    request_bytes_max: usize,
    value_bytes_max: usize,
) -> Result<Vec<String>, Failure> {
    let mut gaps = if tree.chroot == "/" { reserved(source).await? } else { parents(source, &tree.chroot).await? };
    let sizes = tree.entries.iter().map(|entry| (SET_DATA_BYTES + entry.path.len() + entry.data_bytes, &entry.path));
    let large = sizes.filter(|(bytes, _)| *bytes > request_bytes_max);
    if let Some((bytes, path)) = large.clone().max() {
        gaps.push(format!(
            "clients cannot write the data of {} again, such as {}: that takes a request of {bytes} bytes, and the \
             ZooKeeper port accepts {request_bytes_max}. Raise the setting zookeeper-request-bytes-max",
            counted(large.count(), "node"),
            shown(path)
        ));
    }
    if let Some((count, refusal)) = &tree.refused_ephemeral {
        let nodes = counted(*count, "ephemeral node");
        gaps.push(format!("programs cannot create {nodes} here, such as {refusal}. Change these names first"));
    }
    let bytes_max = value_bytes_max.min(request_bytes_max);
    if let Some((bytes, path)) = tree.largest_ephemeral.as_ref().filter(|(bytes, _)| *bytes > bytes_max) {
        gaps.push(format!(
            "the ephemeral node {path} has {bytes} bytes, but this cluster allows {bytes_max}. Raise the settings \
             value-bytes-max and zookeeper-request-bytes-max"
        ));
    }
    if let Some((count, path)) = &tree.other_hashes {
        gaps.push(format!(
            "no password matches a digest in the ACL of {}, such as {path}, because its hash is not SHA-1. Set these \
             ACLs again as a user with the role root",
            counted(*count, "node")
        ));
    }
    Ok(gaps)
}

/// The nodes that clients have created in the server's own subtree.
async fn reserved(source: &mut Source) -> Result<Vec<String>, Failure> {
    let (config, quota) = (format!("{RESERVED}/config"), format!("{RESERVED}/quota"));
    let mut gaps = Vec::new();
    for parent in [RESERVED, config.as_str(), quota.as_str()] {
        source.send(Request::GetChildren { path: parent.to_owned(), watch: false });
        let mut names = match source.next().await {
            Ok((_, Some(Response::Children(names)))) => names,
            Ok(_) => continue,
            Err(Failure::Denied(_)) => {
                gaps.push(format!("{parent} is left out, and its ACL hides whether it has nodes of clients"));
                continue;
            }
            Err(failure) => return Err(failure),
        };
        names.retain(|name| parent != RESERVED || !["config", "quota"].contains(&name.as_str()));
        if let Some(name) = names.iter().min().filter(|_| parent != quota) {
            let (count, path) = (counted(names.len(), "subtree"), shown(&format!("{parent}/{name}")));
            gaps.push(format!("left out {count} of {parent}, such as {path}. Move them in ZooKeeper first"));
        }
    }
    Ok(gaps)
}

/// The ACLs above a chroot. They say who may list, delete and create the nodes on the way to it.
async fn parents(source: &mut Source, chroot: &str) -> Result<Vec<String>, Failure> {
    let mut gaps = Vec::new();
    for parent in chroot.match_indices('/').map(|(end, _)| &chroot[..end.max(1)]) {
        source.send(Request::GetAcl { path: parent.to_owned() });
        let is_protected = match source.next().await {
            Ok((_, Some(Response::Acl { acl, .. }))) => !acl.is_empty() && acl != Acl::open(),
            Ok(_) => false,
            Err(Failure::Denied(_)) => true,
            Err(failure) => return Err(failure),
        };
        if is_protected {
            gaps.push(format!(
                "the ACL of {} is not copied, because that node is above the chroot. Set it here with setAcl",
                shown(parent)
            ));
        }
    }
    Ok(gaps)
}
