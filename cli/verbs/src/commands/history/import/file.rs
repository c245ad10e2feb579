//! `quorate import file`: makes a subtree match a document or a folder of files.
//!
//! Invariants:
//! - The whole file is read before the first write, so a fault in it changes nothing.
//! - Keys are deleted only with `--prune`, and never because a file is empty.
//! - An older file gets a note, not a refusal. Putting one back is a purpose of this command, which asks first.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use quorate::Client;
use quorate_formats::Format;

use super::loss::described;
use crate::failure::Failure;
use crate::output::{Output, byte_count, note, printable};
use crate::provenance::Provenance;
use crate::shared::files::{self, BYTES_MAX, Values, folder, split_entry};
use crate::shared::writer::acl;
use crate::shared::writer::apply::{ApplyArgs, on_thread};
use crate::shared::writer::changes::{Change, Changes};
use crate::shared::writer::owners::LeftOut;
use crate::shared::writer::subtree::Subtree;
use crate::shared::writer::wanted::Wanted;
use crate::{candidates, input};

/// File systems round the time of a file down by up to this much.
const FILE_TIME_STEP_MS: i64 = 2_000;

pub const EXAMPLES: &str = "\
Shows the changes and asks. Up to 10000 changes get one revision; otherwise the command says so first.
Without a terminal, the diff has values only with --show-values. An ACL becomes wider only with --widen-access.
A mapping becomes a directory, and a list one key with JSON. Values keep their spelling, also `no` and `010`.
Limits: 256 MiB, 2000000 values, 64 levels of nesting. Aliases of YAML may add 100000 values and 16 MiB.
Exit code 2 if the file has a fault, 4 if a key is in use or another client has changed it since the diff.

Examples:
  quorate import file config.yaml --to /config
  quorate import file config.yaml --to /config --prune --dry-run
  quorate import file config/ --to /config --yes                 a key for each file
  quorate import file .env --to /env/orders
  quorate import file app.properties --to /app --separator .     db.url becomes /app/db/url
  quorate --at test export /config | quorate import file - --format json --to /config --yes";

#[derive(Debug, clap::Args)]
pub struct FileArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    apply: ApplyArgs,
}

/// A file, and the subtree that is to match it.
#[derive(Debug, clap::Args)]
pub struct SourceArgs {
    /// File or folder to read, or - for stdin
    pub file: PathBuf,
    /// Directory that gets the keys
    #[arg(long, value_name = "PATH", value_parser = input::directory, add = candidates::keys())]
    pub to: String,
    /// Format [default: by the name of the file]
    #[arg(long)]
    format: Option<Source>,
    /// Split the names in the file into directories at this text, such as . or __
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    separator: Option<String>,
    /// Spring's profiles, which choose among the documents of a file; `default` for none
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    profile: Vec<String>,
    /// Delete the keys at and below PATH that the file does not have
    #[arg(long)]
    prune: bool,
}

/// The values of `--format`.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Source {
    Json,
    #[value(alias = "yml")]
    Yaml,
    Toml,
    Env,
    Properties,
    Folder,
}

pub async fn run(FileArgs { source, apply }: FileArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let (changes, now, left_out) = source.changes(&apply, client).await?;
    apply.run(changes, &now, left_out, client, output).await
}

impl SourceArgs {
    /// The changes that make the subtree match the file, the subtree as it is, and the keys that stay despite `--prune`.
    pub async fn changes(self, apply: &ApplyArgs, client: &Client) -> Result<(Changes, Subtree, LeftOut), Failure> {
        let Self { file, to, format, separator, profile, prune } = self;
        let provenance = provenance_of(&file);
        let wanted =
            on_thread(move || read(&file, format, separator.as_deref(), &profile).and_then(with_attributes)).await?;
        if prune && wanted.is_empty() {
            return Err(Failure::Usage(format!(
                "the file has no keys, so --prune would delete all of {to}; `quorate delete --recursive` does that"
            )));
        }
        if wanted.is_empty() {
            note("the file has no keys");
        }
        let now = Subtree::read(&to, None, client).await?;
        let mut changes = Changes::between(&now, wanted);
        changes.0.retain(|change| prune || change.after.is_some());
        let mut left_out = LeftOut::default();
        if !apply.widen_access {
            acl::keep_unpruned(&mut changes, &mut left_out);
        }
        apply.seals.check_pruning(changes.0.iter().map(|Change { key, before, after }| {
            (&key[..], before.as_ref().map(|it| &it.kv.value[..]), after.as_ref().map(|it| &it.value[..]))
        }))?;
        if prune {
            provenance.announce();
        }
        let undone = changes.0.iter().filter_map(|change| change.before.as_ref());
        let undone = undone
            .filter(|it| it.owner.is_none() || apply.include_leased)
            .map(|it| (&it.kv.key, it.kv.modified_unix_ms));
        let newer = undone
            .filter(|(_, at_ms)| provenance.last_write_ms.is_some_and(|file_ms| *at_ms - FILE_TIME_STEP_MS > file_ms));
        described(newer).inspect(|keys| note(&format!("this cluster is newer than the file in {keys}")));
        Ok((changes, now, left_out))
    }
}

/// The time of a pipe or a folder says nothing about its content.
pub fn provenance_of(file: &Path) -> Provenance {
    if file == "-" {
        return Provenance { source: "stdin".to_owned(), ..Provenance::default() };
    }
    let modified = file.metadata().ok().filter(std::fs::Metadata::is_file).and_then(|it| it.modified().ok());
    let last_write_ms = modified.and_then(|at| at.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok());
    Provenance { source: file.display().to_string(), last_write_ms, ..Provenance::default() }
}

fn with_attributes(values: Values) -> Result<BTreeMap<Bytes, Wanted>, Failure> {
    let mut wanted: BTreeMap<Bytes, Wanted> = BTreeMap::new();
    for (entry, content) in values {
        if let (part, true) = split_entry(&entry) {
            let lone = || Failure::Usage(format!("the file has attributes for `{}`, but no value", printable(part)));
            wanted.get_mut(part).ok_or_else(lone)?.import_attributes(&content);
        } else {
            wanted.insert(entry, Wanted::value(content));
        }
    }
    Ok(wanted)
}

fn read(file: &Path, format: Option<Source>, separator: Option<&str>, profiles: &[String]) -> Result<Values, Failure> {
    let name = if file == "-" { "stdin".to_owned() } else { file.display().to_string() };
    let cannot = |error: std::io::Error| Failure::io(&format!("cannot read {name}"), &error);
    let is_folder = file != "-" && file.metadata().map_err(cannot)?.is_dir();
    let format = match format.or(is_folder.then_some(Source::Folder)) {
        Some(Source::Folder) if separator.is_some() => {
            return Err(Failure::Usage("--separator splits the names in a file, not those in a folder".to_owned()));
        }
        Some(Source::Folder) => return folder::read(file),
        Some(Source::Json) => Format::Json,
        Some(Source::Yaml) => Format::Yaml,
        Some(Source::Toml) => Format::Toml,
        Some(Source::Env) => Format::Env,
        Some(Source::Properties) => Format::Properties,
        None => Format::of_name(file).ok_or_else(|| {
            Failure::Usage(format!(
                "the format of {name} is not known; add --format json, yaml, toml, env or properties"
            ))
        })?,
    };
    let too_large = || Failure::Usage(format!("{name} has more than {}; split it", byte_count(BYTES_MAX as u64)));
    let bytes = folder::read_at_most(file, BYTES_MAX).map_err(cannot)?.ok_or_else(too_large)?;
    let values =
        files::read(format, &bytes, separator, profiles).map_err(|fault| Failure::Usage(format!("{name}, {fault}")))?;
    if format == Format::Env && values.values().any(|value| value.windows(2).any(|pair| pair == b"${")) {
        note("values with ${…} are stored as that text; variables are not expanded");
    }
    Ok(values)
}
