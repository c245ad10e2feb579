//! `quorate export`: writes a subtree as a document or as a folder of files.
//!
//! Invariants:
//! - The export shows one revision, and `import file` reads it back without loss.
//! - Keys that end with their owner are left out unless the user asks, because an import would make them permanent.
//! - Contenders of locks are never exported.

use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate::Client;
use quorate_formats::{Format, VALUES_MAX};
use serde_json::json;

use super::import::to_zookeeper;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Output, note};
use crate::output_file::{OutputFile, is_stdout, write_failure};
use crate::shared::files::{BYTES_MAX, Values, attributes_entry, folder, write};
use crate::shared::writer::owners::{
    LeftOut, NEVER_COPIED, is_never_copied, note_keys, outlives_owner, unknown_attributes,
};
use crate::shared::writer::subtree::{Subtree, counted};
use crate::shared::writer::wanted::{Wanted, has_unknown_attributes};
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
Each directory becomes a mapping, and each value a string. `quorate import file` reads the result back.
A key with an ACL, flags or other attributes has them in the field $attributes. A sequence counter alone is not kept.
Locks, the records of jobs, instances and keys with a lease are left out. A key that outlives its Consul session has no holder.
Exit code 3 if there is no key to export.

Examples:
  quorate export /config                                 JSON on stdout
  quorate export /config --format yaml
  quorate export /config --to config.toml --overwrite
  quorate export /config --to config/                    a new folder, with a file for each key
  quorate export /config --revision 42
  quorate export zookeeper --to zk1:2181 --overwrite     the way back to ZooKeeper";

#[derive(Debug, clap::Subcommand)]
enum OtherSystem {
    /// Copy the nodes into a running ZooKeeper, with their ACLs and sequence numbers
    #[command(name = "zookeeper", after_help = to_zookeeper::EXAMPLES)]
    ZooKeeper(Box<to_zookeeper::BackArgs>),
}

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct ExportArgs {
    #[command(subcommand)]
    system: Option<OtherSystem>,
    /// Key or directory to export, or / for all paths
    #[arg(required = true, value_parser = input::directory, add = candidates::keys())]
    path: Option<String>,
    /// Format [default: by the name after --to, or json]
    #[arg(long)]
    format: Option<ExportFormat>,
    /// File or new folder to write, instead of stdout
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Replace the file if it exists
    #[arg(long, requires = "to")]
    overwrite: bool,
    /// Export the state at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Also export the records of jobs, instances and keys that have a lease, but no locks; the file does not hold the lease
    #[arg(long)]
    include_leased: bool,
    /// Export the outdated keys of a subtree that has moved to another cluster
    #[arg(long)]
    old_copy: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ExportFormat {
    Json,
    #[value(alias = "yml")]
    Yaml,
    Toml,
    Folder,
}

pub fn run(mut args: ExportArgs, global: &Global, output: Output) -> Result<(), Failure> {
    let connection = global.connection()?.with_old_copies(args.old_copy);
    match (args.system.take(), args.path.take().unwrap_or_default()) {
        (Some(OtherSystem::ZooKeeper(args)), _) => crate::shared::running::block_on(
            crate::shared::running::until_interrupted(Box::pin(to_zookeeper::run(*args, &connection, output))),
        ),
        (None, path) => crate::shared::running::request_on(&connection, output, async |client| {
            export(&path, args, client, output).await
        }),
    }
}

async fn export(path: &str, args: ExportArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let to = args.to.as_deref().unwrap_or(Path::new("-"));
    let as_text: Option<fn(&Values) -> String> = match args.format.map_or_else(|| format_of(to), Ok)? {
        ExportFormat::Json => Some(write::json),
        ExportFormat::Yaml => Some(write::yaml),
        ExportFormat::Toml => Some(write::toml),
        ExportFormat::Folder if is_stdout(to) => return Err(Failure::Usage("a folder needs --to FOLDER".to_owned())),
        ExportFormat::Folder => folder::check_unused(to).map(|()| None)?,
    };
    let document =
        as_text.map(|as_text| OutputFile::open(to, args.overwrite).map(|file| (as_text, file))).transpose()?;
    let mut subtree = Subtree::read(path, args.revision, client).await?;
    let outside = subtree.note_keys_outside(client).await?;
    let left_out = leave_out_owned(&mut subtree, args.include_leased);
    left_out.note();
    let unknown = subtree.keys.values().filter(|key| has_unknown_attributes(key));
    let unknown = note_keys(unknown.map(|key| &key.kv.key), unknown_attributes);
    note_keys(subtree.keys.values().filter(|key| key.attributes_hidden).map(|key| &key.kv.key), |keys| {
        format!("only the role root may export the ACL of {keys}; an import of this file does not create such a key")
    });
    let values = entries(&subtree);
    if values.is_empty() {
        return Err(Failure::NotFound(format!("{path} has no key to export")));
    }
    let mut bytes = values.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    if let Some((as_text, mut file)) = document {
        let text = as_text(&values);
        bytes = bytes.max(text.len());
        file.write_all(text.as_bytes()).map_err(|error| write_failure(to, &error))?;
        file.finish()?;
    } else {
        folder::write(&values, to)?;
    }
    if bytes > BYTES_MAX || values.len() >= VALUES_MAX {
        note(
            "this export is larger than `import file` accepts; export smaller subtrees, or use `quorate snapshot save`",
        );
    }
    if is_stdout(to) {
        return Ok(());
    }
    let (keys, revision, file) = (subtree.keys.len(), subtree.revision, to.display().to_string());
    output.either(
        || format!("{} of revision {revision} written to {file}", counted(keys, "key")),
        || {
            json!({
                "keys": keys, "revision": revision.get(), "file": file, "leased_left_out": left_out.count(),
                "left_out": left_out.json(), "attributes_unknown": unknown, "outside_tree": outside,
            })
        },
    )
}

fn leave_out_owned(subtree: &mut Subtree, include_leased: bool) -> LeftOut {
    let mut left_out = LeftOut::default();
    subtree.keys.retain(|_, key| {
        if is_never_copied(key) {
            left_out.add_owned(key, NEVER_COPIED);
        } else if include_leased || outlives_owner(key) {
            return true;
        } else {
            left_out.add_owned(key, "--include-leased exports such keys too");
        }
        false
    });
    left_out
}

fn entries(subtree: &Subtree) -> Values {
    let mut values = Values::new();
    for (part, key) in &subtree.keys {
        values.insert(part.clone(), key.kv.value.clone());
        if let Some(text) = Wanted::like(key).exported_attributes() {
            values.insert(attributes_entry(part).into(), Bytes::copy_from_slice(text.as_bytes()));
        }
    }
    values
}

fn format_of(to: &Path) -> Result<ExportFormat, Failure> {
    match Format::of_name(to) {
        _ if to.as_os_str().as_bytes().ends_with(b"/") || to.is_dir() => Ok(ExportFormat::Folder),
        Some(Format::Json) => Ok(ExportFormat::Json),
        Some(Format::Yaml) => Ok(ExportFormat::Yaml),
        Some(Format::Toml) => Ok(ExportFormat::Toml),
        _ if is_stdout(to) => Ok(ExportFormat::Json),
        _ => Err(Failure::Usage(format!(
            "the name {} shows no format that export writes; add --format json, yaml, toml or folder",
            to.display()
        ))),
    }
}
