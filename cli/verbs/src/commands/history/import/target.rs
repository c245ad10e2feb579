//! The part of this cluster that an import from etcd, ZooKeeper or Consul fills, and the flags that the three share.
//!
//! Invariants:
//! - Without `--to`, the keys go where the members show them to the clients of the source.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use quorate::{Client, Path};

use super::open::OpenArgs;
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::shared::writer::subtree::RECORDS_PREFIX;
use crate::{candidates, input};

/// The directory of the instances of services.
pub const SERVICES: &str = "/services";

#[derive(Debug, Default, clap::Args)]
#[command(group = clap::ArgGroup::new("existing_keys"))]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct TargetArgs {
    /// Directory that gets the keys [default: the zookeeper-root or consul-kv-root of the members; for etcd, /]
    #[arg(long, value_name = "PATH", value_parser = directory_as_typed, add = candidates::keys())]
    pub to: Option<String>,
    /// If the directory has keys: replace those that the source has, and delete none
    #[arg(long, group = "existing_keys")]
    pub merge: bool,
    /// If the directory has keys: replace those that the source has, and delete the others unless they are in use
    #[arg(long, group = "existing_keys")]
    pub overwrite: bool,
    /// Also replace or delete keys that are in use. Their holders lose their locks
    #[arg(long, requires = "existing_keys")]
    pub include_leased: bool,
    /// Import although that undoes writes of this cluster, or although the source is empty or older
    #[arg(long)]
    pub accept_loss: bool,
    /// Import although programs still have sessions or locks at the source
    #[arg(long)]
    pub accept_sessions: bool,
    /// Also replace an ACL of this cluster by a wider one, and give its users and roles further rights
    #[arg(long)]
    pub widen_access: bool,
    #[command(flatten)]
    pub open: OpenArgs,
    /// Make all checks and name the keys to replace and to delete, but change nothing
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceKind {
    Etcd,
    ZooKeeper,
    Consul,
}

pub struct Target<'a> {
    pub args: &'a TargetArgs,
    pub kind: SourceKind,
    /// A path, or `/`.
    pub directory: String,
    /// The settings of the members' ports, by name.
    pub settings: BTreeMap<String, String>,
    pub began: Instant,
}

/// Keeps a `/` at the end, which is a part of the prefix for etcd's keys.
fn directory_as_typed(text: &str) -> Result<String, String> {
    input::directory(text).map(|_| text.to_owned())
}

/// Whether a key is at or below a path other than `/`.
pub fn is_within(key: &[u8], path: &str) -> bool {
    matches!(key.strip_prefix(path.as_bytes()), Some([] | [b'/', ..]))
}

impl TargetArgs {
    pub fn may_replace(&self) -> bool {
        self.merge || self.overwrite
    }

    /// The flag for a repetition. Without a flag, the directory was empty, so all its keys come from the source.
    pub fn repeat_flag(&self) -> &'static str {
        if self.merge { "--merge" } else { "--overwrite" }
    }

    /// A failure after the first write. It must not have an exit code that says that nothing was changed.
    pub fn failed_midway(&self, failure: Failure) -> Failure {
        let advice = format!("The import is not complete. Remove the cause, and repeat it with {}", self.repeat_flag());
        match failure {
            failure if self.dry_run => failure,
            Failure::Denied(text) => Failure::Denied(format!("{text}. {advice}")),
            Failure::OutcomeUnknown(text) => Failure::OutcomeUnknown(format!("{text}. {advice}")),
            other => Failure::Failed(format!("{other}. {advice}")),
        }
    }
}

impl<'a> Target<'a> {
    /// Asks the members for the roots of their ports.
    pub async fn find(args: &'a TargetArgs, kind: SourceKind, client: &Client) -> Result<Self, Failure> {
        let (began, settings) = (Instant::now(), client.door_settings().await?);
        let root = kind.root_setting().and_then(|name| settings.get(name)).map(String::as_str);
        let to = args.to.as_deref().map(input::without_slash);
        match (kind.root_setting(), to, root) {
            (Some(setting), None, None) => note(&format!(
                "no endpoint names its {setting}, because it has no {kind} port. The keys go to /; --to names \
                 another directory"
            )),
            (Some(setting), Some(to), Some(root)) if to != root => note(&format!(
                "the {setting} of the members is {}, so {kind}'s clients will not find the keys under their old names",
                printable(root.as_bytes())
            )),
            _ => {}
        }
        let directory = to.or(root).unwrap_or("/").to_owned();
        Ok(Self { args, kind, directory, settings, began })
    }

    /// The roots of the members' ports.
    pub fn roots(&self) -> impl Iterator<Item = &String> {
        [SourceKind::ZooKeeper, SourceKind::Consul]
            .into_iter()
            .filter_map(|kind| self.settings.get(kind.root_setting()?))
    }

    /// Whether a client of the source could have written this key of the directory. An import ignores all others.
    pub fn covers(&self, key: &[u8]) -> bool {
        let text = str::from_utf8(key);
        match self.kind {
            SourceKind::Etcd => !key.starts_with(RECORDS_PREFIX.as_bytes()),
            SourceKind::ZooKeeper => text.is_ok_and(|text| text == "/" || Path::new(text.to_owned()).is_ok()),
            SourceKind::Consul => text.is_ok() && input::prefix_below(&self.directory) != key,
        }
    }
}

impl SourceKind {
    /// Warns that tokens would go back. `theirs` is the revision, the zxid or the index of the source.
    pub fn warn_of_lower_revision(self, theirs: i64) {
        note(&format!(
            "the revision here is lower than that of {self}. If programs keep such numbers, as fencing tokens or as Kafka \
             does, begin a new cluster with `quorate serve --revision-above {theirs}`, and import into that one. A restore \
             of a snapshot raises the revision too"
        ));
    }

    pub fn root_setting(self) -> Option<&'static str> {
        match self {
            Self::Etcd => None,
            Self::ZooKeeper => Some("zookeeper-root"),
            Self::Consul => Some("consul-kv-root"),
        }
    }
}

impl fmt::Display for SourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
            Self::Consul => "Consul",
        })
    }
}
