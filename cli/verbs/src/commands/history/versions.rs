//! `quorate history`: shows the earlier values of a key.
//!
//! Invariants:
//! - The newest version comes first.
//! - The command says so if older versions exist, or if compaction may have removed some.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{Client, Error, InspectedKey, Key, KeyValue, KeyVersion, Reason, Revision};
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Output, Style, note};
use crate::render::{self, short_value};
use crate::shared::authors::{author_cells, author_json, byline};
use crate::shared::writer::changes::{attributes_diff, value_diff};
use crate::shared::writer::subtree::inspect_key;
use crate::shared::writer::wanted::{Wanted, details, has_unknown_attributes};
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
The newest version comes first. A cluster keeps replaced values for one day by default (setting compact-age-s).
Exit code 3 if the key has no version.

Examples:
  quorate history /config/db/url
  quorate history /config/nginx.conf --diff --limit 3
  quorate get /config/db/url --revision 42          a whole old value
  quorate revert /config/db/url --revision 42       restore it";

/// The largest page that a member sends.
const PAGE_VERSIONS: u32 = 10_000;
/// The attributes of each version need a read of their own.
const READS_IN_FLIGHT: usize = 16;

#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// Key whose versions are shown; it may be deleted
    #[arg(value_parser = input::key_parser(), add = candidates::keys())]
    key: Key,
    /// Show at most this many versions
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Show how each version differs from the one before
    #[arg(long)]
    diff: bool,
}

pub fn run(args: HistoryArgs, global: &Global, output: Output) -> Result<(), Failure> {
    crate::shared::running::request(global, output, async |client| history(args, client, output).await)
}

async fn history(args: HistoryArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let limit = args.limit as usize;
    // One more version shows that older ones exist, and is the base of the last diff.
    let (versions, compacted) = read(&args.key, limit + 1, client).await?;
    let (shown, older) = versions.split_at(limit.min(versions.len()));
    let Some(oldest) = shown.last() else {
        return Err(Failure::NotFound(format!("{} has no history; for a directory, see quorate log PATH", args.key)));
    };
    if output.is_json() {
        let inspected = inspect(shown, client).await?;
        let versions: Vec<Json> =
            shown.iter().zip(&inspected).map(|(version, key)| version_json(version, key.as_ref())).collect();
        let document = json!({"versions": versions, "more": !older.is_empty(), "compact_revision": compacted.get()});
        return output.json(&render::with_bytes([("key", args.key.as_bytes())], document));
    }
    if args.diff {
        let inspected = inspect(&versions, client).await?;
        for (index, version) in shown.iter().enumerate() {
            print_diff(version, versions.get(index + 1), output)?;
            let before = inspected.get(index + 1).and_then(Option::as_ref);
            let after = inspected[index].as_ref().map(Wanted::like);
            if let Some(after) = after.filter(|after| after.changes_attributes_of(before)) {
                output.line(&attributes_diff(
                    &before.map(details).unwrap_or_default(),
                    &after.details,
                    output.paint,
                ))?;
            }
        }
    } else {
        let rows: Vec<_> = shown.iter().map(row).collect();
        output.table(&["REVISION", "TIME", "CHANGE", "VALUE", "AUTHOR", "NOTE"], &rows)?;
    }
    if !older.is_empty() {
        note("older versions exist; a higher --limit shows them");
    } else if oldest.kv.as_ref().is_none_or(|kv| kv.create_revision != kv.mod_revision) {
        note(&format!("older versions are gone: the history is compacted up to revision {compacted}"));
    }
    Ok(())
}

/// Returns the newest `count` versions, and the revision of the last compaction.
async fn read(key: &Key, count: usize, client: &Client) -> Result<(Vec<KeyVersion>, Revision), Failure> {
    let mut versions: Vec<KeyVersion> = Vec::new();
    loop {
        let limit = u32::try_from(count - versions.len()).unwrap_or(u32::MAX).min(PAGE_VERSIONS);
        let before = versions.last().map(|version| version.revision).unwrap_or_default();
        let page = client.history(key).before(before).limit(limit).await?;
        let is_last = !page.more || page.versions.is_empty();
        versions.extend(page.versions);
        if is_last || versions.len() >= count {
            return Ok((versions, page.compact_revision));
        }
    }
}

/// Each version with the attributes that it had last. `None` for a deletion, or if they are unknown.
async fn inspect(versions: &[KeyVersion], client: &Client) -> Result<Vec<Option<InspectedKey>>, Error> {
    let ends = std::iter::once(None).chain(versions.iter().map(|newer| Some(Revision(newer.revision.get() - 1))));
    let reads = versions.iter().zip(ends).map(|(version, end)| inspect_version(version, end, client));
    stream::iter(reads).buffered(READS_IN_FLIGHT).try_collect().await
}

async fn inspect_version(
    version: &KeyVersion,
    at: Option<Revision>,
    client: &Client,
) -> Result<Option<InspectedKey>, Error> {
    let Some(kv) = &version.kv else { return Ok(None) };
    match inspect_key(&kv.key, at, client).await {
        Err(error) if error.reason() == Some(Reason::Compacted) => Ok(None),
        found => Ok(found?.filter(|key| key.kv.mod_revision == version.revision && !has_unknown_attributes(key))),
    }
}

fn change(version: &KeyVersion) -> &'static str {
    match &version.kv {
        None => "deleted",
        // A node of the ZooKeeper port may begin with a higher version than 1.
        Some(kv) if kv.create_revision == kv.mod_revision => "created",
        Some(_) => "changed",
    }
}

/// Only its author has the time of a deletion.
fn time(version: &KeyVersion) -> Option<String> {
    let written = version.kv.as_ref().map(|kv| kv.modified_unix_ms);
    written.or(version.author.as_ref().map(|author| author.made_unix_ms)).map(render::time)
}

fn row(version: &KeyVersion) -> Vec<String> {
    let time = time(version).unwrap_or_else(|| "-".to_owned());
    let value = version.kv.as_ref().map(|kv| short_value(&kv.value)).unwrap_or_default();
    let [author, why] = author_cells(version.author.as_ref());
    vec![version.revision.to_string(), time, change(version).to_owned(), value, author, why]
}

fn print_diff(version: &KeyVersion, previous: Option<&KeyVersion>, output: Output) -> Result<(), Failure> {
    fn value(kv: Option<&KeyValue>) -> Option<&[u8]> {
        kv.map(|kv| &kv.value[..])
    }
    let time = time(version).map(|time| format!(" at {time}")).unwrap_or_default();
    let title = format!("revision {}: {}{time}{}", version.revision, change(version), byline(version.author.as_ref()));
    output.line(&output.paint.paint(Style::Bold, &title))?;
    let (before, after) = (value(previous.and_then(|previous| previous.kv.as_ref())), value(version.kv.as_ref()));
    if before == after { Ok(()) } else { output.line(&value_diff(before, after, output.paint)) }
}

fn version_json(version: &KeyVersion, inspected: Option<&InspectedKey>) -> Json {
    let mut document = version.kv.as_ref().map_or_else(|| json!({}), |kv| render::key_value(kv, true));
    document["revision"] = version.revision.get().into();
    document["change"] = change(version).into();
    document["author"] = author_json(version.author.as_ref());
    document["attributes"] = json!(inspected.map(details));
    document
}
