//! `quorate import file`: makes a subtree match a document or a folder of files.
//!
//! Invariants:
//! - The whole file is read before the first write, so a fault in it changes nothing.
//! - Keys are deleted only with `--prune`, and never because a file is empty.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use quorate::Client;

use crate::commands::diff::apply::{ApplyArgs, on_thread};
use crate::commands::diff::changes::Changes;
use crate::commands::diff::owners::LeftOut;
use crate::commands::diff::subtree::Subtree;
use crate::commands::diff::wanted::Wanted;
use crate::commands::export::formats::{BYTES_MAX, FileFormat, Values, folder, split_entry};
use crate::failure::Failure;
use crate::output::{Output, byte_count, note, printable};
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
Shows the changes and asks. Up to 10000 changes get one revision; otherwise the command says so first.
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
    /// File or folder to read, or - for stdin
    file: PathBuf,
    /// Directory that gets the keys
    #[arg(long, value_name = "PATH", value_parser = input::directory, add = candidates::keys())]
    to: String,
    /// Format [default: by the name of the file]
    #[arg(long)]
    format: Option<FileFormat>,
    /// Split the names in the file into directories at this text, such as . or __
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    separator: Option<String>,
    /// Spring's profiles, which choose among the documents of a file; `default` for none
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    profile: Vec<String>,
    /// Delete the keys at and below PATH that the file does not have
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    apply: ApplyArgs,
}

pub async fn run(args: FileArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let FileArgs { file, to, format, separator, profile, prune, apply } = args;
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
    apply.run(changes, &now, LeftOut::default(), client, output).await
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

fn read(
    file: &Path,
    format: Option<FileFormat>,
    separator: Option<&str>,
    profiles: &[String],
) -> Result<Values, Failure> {
    let name = if file == "-" { "stdin".to_owned() } else { file.display().to_string() };
    let cannot = |error: std::io::Error| Failure::io(&format!("cannot read {name}"), &error);
    let is_folder = file != "-" && file.metadata().map_err(cannot)?.is_dir();
    match format.or(is_folder.then_some(FileFormat::Folder)).or_else(|| FileFormat::of_name(file)) {
        None => Err(Failure::Usage(format!(
            "the format of {name} is not known; add --format json, yaml, toml, env or properties"
        ))),
        Some(FileFormat::Folder) if separator.is_some() => {
            Err(Failure::Usage("--separator splits the names in a file, not those in a folder".to_owned()))
        }
        Some(FileFormat::Folder) => folder::read(file),
        Some(format) => {
            let bytes = folder::read_at_most(file, BYTES_MAX).map_err(cannot)?.ok_or_else(|| {
                Failure::Usage(format!("{name} has more than {}; split it", byte_count(BYTES_MAX as u64)))
            })?;
            let values =
                format.read(&bytes, separator, profiles).map_err(|fault| Failure::Usage(format!("{name}, {fault}")))?;
            if format == FileFormat::Env && values.values().any(|value| value.windows(2).any(|pair| pair == b"${")) {
                note("values with ${…} are stored as that text; variables are not expanded");
            }
            Ok(values)
        }
    }
}
