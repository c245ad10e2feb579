//! Decides what an import from etcd, ZooKeeper or Consul does with the keys that this cluster has, and reports it.
//!
//! | a key of the target | the source has it | the source lacks it |
//! |---|---|---|
//! | is in use | the import is refused if it would change the key | it stays |
//! | is a record of the members | the same | it stays, and does not count |
//! | is below another port's root | it is replaced | it stays, and does not count |
//! | has a key below it that stays | it is replaced | it stays, and so does its ACL |
//! | has an ACL, and a key of the source below it | it is replaced | it stays |
//! | any other | it is replaced | `--overwrite` deletes it |
//!
//! Invariants:
//! - A target that has keys is changed only with `--merge` or `--overwrite`.
//! - A dry run and a real run make the same plan, and refuse it before the first write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use quorate::{Client, Key, Revision};
use quorate_state::key::{is_of_cluster, sequence};
use serde_json::{Value as Json, json};

use super::batches;
use super::loss::WrittenKey;
use super::present::{PresentKey, PresentKeys};
use super::target::{SERVICES, Target, TargetArgs, is_within};
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::provenance::Provenance;
use crate::render::with_bytes;
use crate::shared::writer::acl::WOULD_RETURN_OPEN;
use crate::shared::writer::subtree::{ancestors, counted};

/// A real run prints this many keys of each kind.
const LINES_MAX: usize = 20;

pub struct Plan<'a> {
    pub args: &'a TargetArgs,
    pub provenance: Provenance,
    pub present: PresentKeys,
    /// One sentence for each thing of the source that would not work here.
    pub findings: Vec<String>,
    began: Instant,
    /// The plan knows nothing of later changes.
    pub revision: Revision,
    /// The keys that both sides have, with their owners here.
    common: BTreeMap<Bytes, Option<String>>,
    /// The directories above the keys that stay although the source lacks them. Each has the sequence number that
    /// follows those in the names of these children.
    occupied: BTreeMap<Bytes, u32>,
    /// The keys that `--overwrite` does not delete, with the reason.
    spared: BTreeMap<Bytes, String>,
    /// The keys that have an ACL here.
    restricted: BTreeSet<Bytes>,
    /// Only a dry run notes the keys that are added.
    changes: BTreeMap<Bytes, KeyChange>,
}

#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
enum KeyChange {
    Added,
    Changed,
    Deleted,
}

impl<'a> Plan<'a> {
    /// Announces the source, and chooses the keys to delete. Fails if the target has keys, and no flag says what happens to them.
    pub fn new(
        target: &Target<'a>,
        provenance: Provenance,
        present: PresentKeys,
        source_has: impl Fn(&[u8]) -> bool,
    ) -> Result<Self, Failure> {
        if target.args.may_replace() {
            provenance.announce();
        }
        let (args, foreign) = (target.args, foreign_directories(target, &present, &source_has));
        let (common, occupied) = (BTreeMap::new(), BTreeMap::new());
        let (spared, restricted, changes) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        let (began, revision, findings) = (target.began, present.revision, Vec::new());
        let mut plan = Self {
            args,
            provenance,
            present,
            findings,
            began,
            revision,
            common,
            occupied,
            spared,
            restricted,
            changes,
        };
        // In this order, a key comes after the keys below it.
        for PresentKey { key, owner, restricted, .. } in plan.present.keys.clone().into_iter().rev() {
            let is_record = is_of_cluster(&key);
            let owner = owner.filter(|_| is_record || !args.include_leased);
            plan.restricted.extend(restricted.then(|| key.clone()));
            if source_has(&key) {
                plan.common.insert(key, owner);
            } else if args.merge || is_record || foreign.iter().any(|path| is_within(&key, path)) {
                plan.occupy_above(&key);
            } else if let Some(owner) = owner {
                plan.occupy_above(&key);
                plan.spared.insert(key, format!("it belongs to {owner}"));
            } else if plan.occupied.contains_key(&key) {
                plan.spared.insert(key, "keys below it stay".to_owned());
            } else {
                plan.changes.insert(key, KeyChange::Deleted);
            }
        }
        if !args.may_replace() {
            plan.refuse_existing_keys(target)?;
        }
        Ok(plan)
    }

    fn occupy_above(&mut self, key: &Bytes) {
        let mut child = &key[..];
        while let Some(end) = child.iter().rposition(|byte| *byte == b'/') {
            let next = self.occupied.entry(key.slice(..end.max(1))).or_default();
            *next = sequence::after(child).and_then(|after| u32::try_from(after).ok()).unwrap_or(0).max(*next);
            child = &child[..end];
        }
    }

    fn refuse_existing_keys(&self, target: &Target<'_>) -> Result<(), Failure> {
        let mut keys = self.changes.keys().chain(self.spared.keys()).chain(self.common.keys());
        let Some(example) = keys.next() else { return Ok(()) };
        Err(Failure::Precondition(format!(
            "this cluster has {} at {}, such as {}; --overwrite replaces them by those of {}, and would delete {}. \
             --merge deletes none, and --to names another directory. Add --dry-run to see the changes first",
            counted(keys.count() + 1, "key"),
            printable(target.directory.as_bytes()),
            printable(example),
            target.kind,
            counted(self.deleted(), "key")
        )))
    }

    /// Fails if one of these keys of the source, which the import must write, is in use here.
    pub fn refuse_keys_in_use(&self, must_write: impl Fn(&[u8]) -> bool) -> Result<(), Failure> {
        let in_use = self.common.iter().filter_map(|(key, owner)| Some((key, owner.as_ref()?)));
        let in_use: Vec<_> = in_use.filter(|(key, _)| must_write(key)).collect();
        if in_use.is_empty() {
            return Ok(());
        }
        let lines = in_use.iter().map(|(key, owner)| format!("  {} belongs to {owner}", printable(key)));
        Err(Failure::Precondition(format!(
            "the import would replace {} in use; nothing was changed. Stop the programs that use them, or name another \
             directory with --to. If these programs have ended, add --include-leased\n{}",
            counted(in_use.len(), "key"),
            self.shortened(lines).join("\n")
        )))
    }

    /// For a source without ACLs. Keeps the keys whose ACL guards one of its keys. Without `--widen-access`, it keeps each
    /// key with an ACL.
    pub fn spare_acls<'k>(&mut self, source: impl Iterator<Item = &'k [u8]>) {
        let parents = source.flat_map(ancestors).filter_map(|path| self.restricted.get(path));
        let parents = parents.map(|key| (key, "its ACL guards keys of the source".to_owned()));
        let others = self.restricted.iter().filter(|_| !self.args.widen_access);
        let others = others.map(|key| (key, format!("it {WOULD_RETURN_OPEN}; --widen-access deletes it")));
        for (key, reason) in parents.chain(others) {
            if self.changes.get(key) == Some(&KeyChange::Deleted) {
                self.changes.remove(key);
                self.spared.insert(key.clone(), reason);
            }
        }
    }

    /// Fails if a key that has an ACL here would lose it, or get a wider one.
    pub fn refuse_wider_acls(&self, is_opened: impl Fn(&[u8]) -> bool) -> Result<(), Failure> {
        let opened: Vec<_> = self.restricted.iter().filter(|key| is_opened(key)).collect();
        if opened.is_empty() || self.args.widen_access {
            return Ok(());
        }
        Err(Failure::Precondition(format!(
            "the import would open {} with an ACL to more of ZooKeeper's clients; nothing was changed. If that is \
             right, add --widen-access\n{}",
            counted(opened.len(), "key"),
            self.shortened(opened.iter().map(|key| format!("  {}", printable(key)))).join("\n")
        )))
    }

    /// Notes for the report that the import writes a key of the target.
    pub fn note_write(&mut self, key: &[u8]) {
        self.note_any_write(key, self.common.contains_key(key));
    }

    /// The same for a key that may be outside the target.
    pub fn note_any_write(&mut self, key: &[u8], exists: bool) {
        if exists || self.args.dry_run {
            self.changes
                .insert(Bytes::copy_from_slice(key), if exists { KeyChange::Changed } else { KeyChange::Added });
        }
    }

    /// The lowest sequence number that comes after the children which stay below a key. `None`: no child stays.
    pub fn number_after_kept_children(&self, key: &[u8]) -> Option<u32> {
        self.occupied.get(key).copied()
    }

    /// The replaced keys that had an ACL here.
    pub fn replaced_with_acl(&self) -> impl Iterator<Item = &Bytes> {
        self.keys_with(KeyChange::Changed).filter(|key| self.restricted.contains(*key))
    }

    /// The keys to delete, and the keys to replace that are noted so far.
    pub fn undone_keys(&self) -> impl Iterator<Item = WrittenKey<'_>> + Clone {
        self.present.keys.iter().filter(|it| self.changes.contains_key(&it.key)).map(|it| (&it.key, it.modified_ms))
    }

    pub fn common_keys(&self) -> impl Iterator<Item = WrittenKey<'_>> + Clone {
        self.present.keys.iter().filter(|it| self.common.contains_key(&it.key)).map(|it| (&it.key, it.modified_ms))
    }

    pub fn keys_to_delete(&self) -> impl Iterator<Item = Bytes> {
        self.keys_with(KeyChange::Deleted).cloned()
    }

    pub fn deleted(&self) -> usize {
        self.keys_with(KeyChange::Deleted).count()
    }

    /// Deletes the keys that the source lacks, unless this is a dry run.
    pub async fn delete_others(&self, client: &Client) -> Result<(), Failure> {
        self.delete(self.keys_to_delete().collect(), client).await
    }

    /// Treats keys that the source has lost during the import like those that it lacked before. They must be in order.
    pub async fn delete_lost(&mut self, mut keys: Vec<Bytes>, client: &Client) -> Result<(), Failure> {
        keys.retain(|key| self.args.overwrite && !self.occupied.contains_key(key));
        self.changes.extend(keys.iter().map(|key| (key.clone(), KeyChange::Deleted)));
        self.delete(keys, client).await
    }

    /// Children go first, so that an interrupted import leaves none without the ACL of its parent.
    async fn delete(&self, keys: Vec<Bytes>, client: &Client) -> Result<(), Failure> {
        if self.args.dry_run {
            return Ok(());
        }
        let deletes: Vec<_> = keys.into_iter().rev().filter_map(|key| Some((Key::new(key).ok()?, None))).collect();
        batches::write(&deletes, self.revision, client).await
    }

    /// Prints the summary of an import, and then the keys that it deletes, replaces and spares.
    pub fn report(&self, summary: String, mut document: Json, output: Output) -> Result<(), Failure> {
        let took = self.began.elapsed();
        if output.is_json() {
            document["took_ms"] = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).into();
            let entry = |key: &Bytes, fields: Json| with_bytes([("key", &key[..])], fields);
            document["provenance"] = self.provenance.json();
            document["findings"] = self.findings.clone().into();
            document["dry_run"] = self.args.dry_run.into();
            document["changes"] = self.changes.iter().map(|(key, it)| entry(key, json!({"change": it}))).collect();
            document["spared"] = self.spared.iter().map(|(key, it)| entry(key, json!({"reason": it}))).collect();
            return output.json(&document);
        }
        let mut lines = vec![summary];
        lines.extend(self.findings.iter().map(|finding| format!("! {finding}")));
        for (sign, change) in [('-', KeyChange::Deleted), ('~', KeyChange::Changed)] {
            lines.extend(self.shortened(self.keys_with(change).map(|key| format!("{sign} {}", printable(key)))));
        }
        lines.extend(self.shortened(self.spared.iter().map(|(key, why)| format!("= {} stays: {why}", printable(key)))));
        output.line(&lines.join("\n"))?;
        if !self.args.dry_run {
            let prediction = if self.args.may_replace() {
                "expect as much for the last one, while the programs are stopped"
            } else {
                "repeat it with --overwrite --accept-sessions to learn how long the last one will stop the programs"
            };
            note(&format!("this pass took {took:.1?}; {prediction}"));
        }
        Ok(())
    }

    fn keys_with(&self, change: KeyChange) -> impl Iterator<Item = &Bytes> {
        self.changes.iter().filter(move |(_, it)| **it == change).map(|(key, _)| key)
    }

    pub fn shortened(&self, mut lines: impl Iterator<Item = String>) -> Vec<String> {
        let mut shown: Vec<_> = lines.by_ref().take(if self.args.dry_run { usize::MAX } else { LINES_MAX }).collect();
        let more = lines.count();
        shown.extend((more > 0).then(|| format!("… and {more} more")));
        shown
    }
}

/// The directories inside the target that belong to others: the roots of ports, and that of the services. Programs of
/// etcd and ZooKeeper also keep plain keys in `/services`, so it belongs to a source that has one of the keys in it.
fn foreign_directories(target: &Target<'_>, present: &PresentKeys, source_has: impl Fn(&[u8]) -> bool) -> Vec<String> {
    let is_shared = |key: &[u8]| key.len() > SERVICES.len() && is_within(key, SERVICES) && source_has(key);
    let services = (!present.keys.iter().any(|it| is_shared(&it.key))).then(|| SERVICES.to_owned());
    let is_inside = |path: &String| path != "/" && !is_within(target.directory.as_bytes(), path);
    target.roots().cloned().chain(services).filter(is_inside).collect()
}

#[cfg(test)]
mod tests {
    use super::super::open::OpenArgs;
    use super::super::target::SourceKind;
    use super::*;

    /// The keys that `--overwrite` deletes, and those that it spares. A key that ends with `!` has an owner.
    fn planned(directory: &str, here: &str, source: &str) -> [String; 2] {
        let args = TargetArgs {
            to: None,
            merge: false,
            overwrite: true,
            include_leased: false,
            accept_loss: false,
            accept_sessions: false,
            widen_access: false,
            open: OpenArgs::default(),
            dry_run: false,
        };
        let roots = [("consul-kv-root", "/"), ("zookeeper-root", "/doors/zk")];
        let settings = roots.map(|(name, root)| (name.to_owned(), root.to_owned())).into();
        let target = Target {
            args: &args,
            kind: SourceKind::Etcd,
            directory: directory.to_owned(),
            settings,
            began: Instant::now(),
        };
        let present = |key: &str| PresentKey {
            restricted: false,
            modified_ms: 0,
            create_revision: Revision(1),
            mod_revision: Revision(1),
            key: key.to_owned().into(),
            lease: None,
            owner: key.ends_with('!').then(String::new),
        };
        let present = PresentKeys { revision: Revision(1), keys: here.split(' ').map(present).collect() };
        let plan =
            Plan::new(&target, Provenance::default(), present, |key| source.split(' ').any(|it| it.as_bytes() == key))
                .unwrap();
        let text = |keys: Vec<&Bytes>| keys.into_iter().map(|key| printable(key)).collect::<Vec<_>>().join(" ");
        [text(plan.changes.keys().collect()), text(plan.spared.keys().collect())]
    }

    #[test]
    fn keys_in_use_and_of_other_ports_stay_with_their_parents() {
        assert_eq!(planned("/", "/ /a /a-b /a/b/c! /a/d /e", "/e"), ["/a-b /a/d", "/ /a /a/b/c!"]);
        assert_eq!(planned("/", "/doors /doors/zk/a /doors/zk2 quorate.flags/a", ""), ["/doors/zk2", "/doors"]);
        assert_eq!(planned("/doors/zk", "/doors/zk/a", ""), ["/doors/zk/a", ""]);
        assert_eq!(planned("/", "/services /services/a /services/b", "/services"), ["", ""]);
        assert_eq!(planned("/", "/services/a /services/b", "/services/a"), ["/services/b", ""]);
    }
}
