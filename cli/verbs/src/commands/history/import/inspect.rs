//! Names what a source has that would not work in this cluster, and stops a last import while programs use the source.
//!
//! Invariants:
//! - `--overwrite`, and each `--merge` but the first, may be the last import. Only these refuse live sessions.
//! - Sizes and paths that the cluster cannot store are not judged here. Each import refuses them.

use quorate::Client;

use super::last::LastImport;
use super::open::has_access_control;
use super::plan::Plan;
use super::target::{SERVICES, SourceKind, Target, is_within};
use crate::failure::Failure;
use crate::output::printable;
use crate::shared::writer::subtree::counted;

impl Plan<'_> {
    /// `keys` are those of the source, with their names here. `sessions` has a line for each sign of a running program.
    pub async fn inspect<K: AsRef<[u8]>>(
        &mut self,
        target: &Target<'_>,
        last: &LastImport<'_>,
        keys: impl Iterator<Item = K> + Clone,
        sessions: &[String],
        client: &Client,
    ) -> Result<(), Failure> {
        let (args, kind) = (self.args, target.kind);
        if let Some(example) = sessions.first() {
            if !args.accept_sessions && (args.overwrite || args.merge && last.exists()) {
                return Err(Failure::Precondition(format!(
                    "programs still use {kind}, and its locks do not exclude those of this cluster; nothing was changed. \
                     Stop these programs, and wait until their sessions have ended. If this is not the last import, or \
                     if they move without a restart, add --accept-sessions\n{}",
                    self.shortened(sessions.iter().map(|line| format!("  {line}"))).join("\n")
                )));
            }
            self.findings.push(format!(
                "programs still use {kind}, and its locks do not exclude those of this cluster. Stop them before the \
                 last import. The first of {}: {example}",
                counted(sessions.len(), "sign")
            ));
        }
        self.findings.extend(collisions(target, &keys));
        if !last.exists() {
            self.findings.extend(logins(kind, self.provenance.has_access_control, has_access_control(client).await?));
        }
        Ok(())
    }
}

/// One sentence for each directory of another API in which the source has keys.
fn collisions<K: AsRef<[u8]>>(target: &Target<'_>, keys: &(impl Iterator<Item = K> + Clone)) -> Vec<String> {
    let own_root = target.kind.root_setting().and_then(|name| target.settings.get(name));
    let roots = target.roots().filter(|root| *root != "/" && Some(*root) != own_root);
    let roots = roots.map(|root| (root.as_str(), "the root of another port, whose clients see and change them"));
    let services = "where this cluster keeps its instances. Clients of the source may fail on those, as Dubbo does";
    let remedy = match target.kind.root_setting() {
        Some(setting) => format!("Give the members another {setting}, and import again"),
        None => "Import with --to, and give that prefix to the programs as their namespace".to_owned(),
    };
    let collision = |(directory, meaning): (&str, &str)| {
        let mut inside = keys.clone().filter(|key| is_within(key.as_ref(), directory));
        let example = printable(inside.next()?.as_ref());
        let (count, directory) = (counted(inside.count() + 1, "key"), printable(directory.as_bytes()));
        Some(format!("the source has {count}, such as {example}, in {directory}, {meaning}. {remedy}"))
    };
    roots.chain([(SERVICES, services)]).filter_map(collision).collect()
}

/// The users of etcd and the ACLs of ZooKeeper are copied, and have separate notes.
fn logins(kind: SourceKind, source_has_control: Option<bool>, cluster_has_control: bool) -> Option<String> {
    match (kind, source_has_control) {
        (SourceKind::Consul, Some(true)) => {
            Some("Consul's tokens and policies are not copied. Create roles and tokens for its programs".to_owned())
        }
        (SourceKind::ZooKeeper, _) | (_, Some(false)) if cluster_has_control => Some(format!(
            "this cluster has access control, and does not know the clients of {kind}. Give them logins, or let them in \
             as guests"
        )),
        _ => None,
    }
}
