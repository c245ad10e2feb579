//! `ls`, `tree`, `stat`, `cp` and `mv`: the key space as a tree of paths.
//!
//! Invariants:
//! - All pages of a listing are read at the same revision.

use clap::Args;
use quorate::{Child, Client, KeyValue, Path, Revision, StatResponse};
use serde_json::{Value as Json, json};

use super::kv::ReadArgs;
use crate::candidates;
use crate::drawing::{DrawingOptions, KeyTree};
use crate::failure::Failure;
use crate::floor;
use crate::input::{self, prefix_below};
use crate::output::{Output, Style, note, printable};
use crate::render::{self, short_value};
use crate::shared::authors::NoteArgs;
use crate::shared::writer::owners::{note_keys, owner_text};
use crate::shared::writer::paged::{self, Changed, Survey, Transfer};
use crate::shared::writer::subtree::inspect_key;
use crate::shared::writer::wanted::details;

/// Children in one page of `ls`.
const PAGE: u32 = 1000;

pub const LS_EXAMPLES: &str = "\
A / after a name means that the path has children. Exit code 3 if the path does not exist.

Examples:
  quorate ls
  quorate ls /config
  quorate ls /config --long               with values, revisions and leases
  quorate ls /config --revision 42        the children at revision 42";

#[derive(Debug, Args)]
pub struct LsArgs {
    /// Directory to list
    #[arg(default_value = "/", value_parser = input::directory, add = candidates::keys())]
    pub path: String,
    /// Also show value, version, revision and lease of each child that is a key
    #[arg(long, short)]
    pub long: bool,
    #[command(flatten)]
    pub read: ReadArgs,
    /// List at most this many children
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
}

pub const TREE_EXAMPLES: &str = "\
A list after the tree has the key at the path itself, and the keys below it that are not paths, such as /a//b.

Examples:
  quorate tree
  quorate tree /config --values
  quorate tree / --depth 2
  quorate tree /config --revision 42      the tree at revision 42";

#[derive(Debug, Args)]
pub struct TreeArgs {
    /// Directory to draw
    #[arg(default_value = "/", value_parser = input::directory, add = candidates::keys())]
    pub path: String,
    /// Also show values
    #[arg(long, short)]
    pub values: bool,
    /// Show at most this many levels
    #[arg(long, short, value_name = "LEVELS", value_parser = clap::value_parser!(u64).range(1..))]
    pub depth: Option<u64>,
    /// Read at most this many keys
    #[arg(long, value_name = "COUNT", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: u64,
    #[command(flatten)]
    pub read: ReadArgs,
}

pub const STAT_EXAMPLES: &str = "\
Exit code 3 if the path does not exist.

Examples:
  quorate stat /config
  quorate stat /config/db/url --output json";

#[derive(Debug, Args)]
pub struct StatArgs {
    /// Path to look at
    #[arg(value_parser = input::directory, add = candidates::keys())]
    pub path: String,
    /// Also count all keys below the path, and their bytes
    #[arg(long)]
    pub size: bool,
}

pub const CP_EXAMPLES: &str = "\
The copies are new keys (version 1) with the same ACL and flags. Contenders of locks and ephemeral nodes are left out.
Exit code 3 if FROM does not exist, 4 if TO exists.
Up to 10000 keys are copied in one revision. More keys are copied in pages, with their values from the beginning of the
command; other clients may see a part of them. If the command is interrupted, repeat it with --resume.

Examples:
  quorate cp /config/db /config/db-old
  quorate cp /services/web /services/web2 --keep-leases";

pub const MV_EXAMPLES: &str = "\
The moved keys are new keys (version 1) with the same ACL and flags.
Exit code 3 if FROM does not exist, 4 if TO exists or a key is a held lock, an ephemeral node or an instance.
Up to 10000 keys are moved in one revision. More keys are moved in pages; other clients may see some keys at FROM and
others at TO, but only a parent with an ACL at both. If the command is interrupted, repeat it with --resume.

Examples:
  quorate mv /config/db /config/database
  quorate mv /workers/new /workers/active --keep-leases";

#[derive(Debug, Args)]
pub struct CopyArgs {
    /// Path to copy or move, with everything below it
    #[arg(value_parser = input::path, add = candidates::keys())]
    pub from: String,
    /// New path
    #[arg(value_parser = input::path, add = candidates::keys())]
    pub to: String,
    /// Give the new keys the leases of the old ones; without this they have none
    #[arg(long)]
    pub keep_leases: bool,
    /// Continue an interrupted run: TO may exist, but its keys are not overwritten
    #[arg(long)]
    pub resume: bool,
    #[command(flatten)]
    pub note: NoteArgs,
}

#[derive(Debug, Args)]
pub struct MoveArgs {
    #[command(flatten)]
    pub copy: CopyArgs,
    /// Also move a node away from a parent with an ACL, if more of ZooKeeper's clients can then list or delete it
    #[arg(long)]
    pub widen_access: bool,
}

pub async fn ls(args: LsArgs, client: &Client, output: Output) -> Result<(), Failure> {
    // Names alone are printed while they arrive. A table and a JSON document need all children first.
    let names_only = !args.long && !output.is_json();
    let mut list = client.list(&*args.path);
    if !names_only {
        list = list.with_values();
    }
    if let Some(revision) = args.read.revision {
        list = list.at(Revision(revision));
    }
    if args.read.serializable {
        list = list.serializable();
    }
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut children = Vec::new();
    let mut is_empty = true;
    let revision = loop {
        let page = list.clone().page_size(u32::try_from(left).unwrap_or(PAGE).min(PAGE)).page().await?;
        left = left.saturating_sub(page.children.len() as u64);
        is_empty &= page.children.is_empty();
        if names_only {
            page.children.iter().try_for_each(|child| output.line(&child_name(child, output)))?;
        } else {
            children.extend(page.children);
        }
        match page.next {
            Some(cursor) if left > 0 => list = list.after(cursor),
            _ => break page.header.revision,
        }
    };
    if is_empty {
        // An empty directory may not exist. The root always does.
        if args.path != "/" && args.read.revision.is_none() {
            look_up(&args.path, client).await?;
        }
        note_hidden_keys(&args.path, client, output).await?;
    }
    if output.is_json() {
        let children: Vec<Json> = children.iter().map(child_json).collect();
        return output.json(&json!({"path": args.path, "revision": revision.get(), "children": children}));
    }
    if args.long { print_table(&children, output) } else { Ok(()) }
}

async fn look_up(path: &str, client: &Client) -> Result<StatResponse, Failure> {
    let found = client.stat(path).await?;
    if found.kv.is_none() && found.directory.is_none() {
        return Err(Failure::NotFound(format!("{path} does not exist")));
    }
    Ok(found)
}

/// If the tree is empty, says whether the cluster has keys that are not paths.
async fn note_hidden_keys(path: &str, client: &Client, output: Output) -> Result<(), Failure> {
    if path == "/" && !output.is_json() && !client.prefix("").limit(1).keys_only().await?.kvs.is_empty() {
        note("there are keys, but none of them is a path; quorate get '' --prefix prints them");
    }
    Ok(())
}

fn print_table(children: &[Child], output: Output) -> Result<(), Failure> {
    let row = |child: &Child| {
        // The name has no colours, because the table counts characters.
        let slash = if child.is_directory { "/" } else { "" };
        let name = format!("{}{slash}", printable(child.name.as_bytes()));
        match &child.kv {
            Some(kv) => vec![
                name,
                kv.version.to_string(),
                kv.mod_revision.to_string(),
                render::id_text(kv.lease),
                render::time(kv.modified_unix_ms),
                short_value(&kv.value),
            ],
            None => vec![name],
        }
    };
    let rows: Vec<Vec<String>> = children.iter().map(row).collect();
    output.table(&["NAME", "VERSION", "REVISION", "LEASE", "MODIFIED", "VALUE"], &rows)
}

fn child_name(child: &Child, output: Output) -> String {
    let name = printable(child.name.as_bytes());
    if child.is_directory { output.paint.paint(Style::Bold, &format!("{name}/")) } else { name }
}

fn child_json(child: &Child) -> Json {
    let kv = child.kv.as_ref().map(|kv| render::key_value(kv, true));
    json!({"name": child.name, "is_key": child.is_key, "is_directory": child.is_directory, "kv": kv})
}

pub async fn tree(args: TreeArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let depth = args.depth.map_or(usize::MAX, |depth| usize::try_from(depth).unwrap_or(usize::MAX));
    // One key more than the limit shows whether some are missing.
    let range = args.read.range(&prefix_below(&args.path), !args.values, client);
    let mut kvs = range.limit(args.limit.saturating_add(1)).await?.kvs;
    let limit = usize::try_from(args.limit).unwrap_or(usize::MAX);
    let is_cut = kvs.len() > limit;
    kvs.truncate(limit);
    let mut others: Vec<KeyValue> = kvs.extract_if(.., |kv| Path::new(kv.key.clone()).is_err()).collect();
    let root = KeyTree::new(&args.path, kvs);
    if root.is_empty() && others.is_empty() && args.path != "/" {
        return Err(Failure::NotFound(format!("there are no keys below {}", args.path)));
    }
    if is_cut {
        note(&format!("only the first {} keys are shown; --limit changes that", args.limit));
    }
    if root.is_empty() {
        note_hidden_keys(&args.path, client, output).await?;
    }
    others.splice(..0, own_key(&args, client).await?);
    if output.is_json() {
        let mut drawn = root.json(&args.path, depth, args.values);
        drawn["other_keys"] = others.iter().map(|kv| render::key_value(kv, args.values)).collect();
        return output.json(&drawn);
    }
    output.line(&output.paint.paint(Style::Bold, &args.path))?;
    let options = DrawingOptions { depth, values: args.values, paint: output.paint };
    root.lines(options).iter().try_for_each(|line| output.line(line))?;
    let (directories, keys) = root.count();
    output.line(&output.paint.paint(Style::Dim, &format!("\ndirectories: {directories}, keys: {keys}")))?;
    print_others(&others, args.values, output)
}

/// The key at the path of the directory itself. A user may have the right to read only the keys below it.
async fn own_key(args: &TreeArgs, client: &Client) -> Result<Option<KeyValue>, Failure> {
    if args.path == "/" {
        return Ok(None);
    }
    let mut get = client.get(&*args.path);
    if let Some(revision) = args.read.revision {
        get = get.at(Revision(revision));
    }
    if args.read.serializable {
        get = get.serializable();
    }
    match get.await.map_err(Failure::from) {
        Ok(found) => Ok(found.kv),
        Err(Failure::Denied(_)) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Prints the keys that have no place in the drawing.
fn print_others(others: &[KeyValue], values: bool, output: Output) -> Result<(), Failure> {
    if !others.is_empty() {
        output.line("\nother keys, which delete --recursive deletes too:")?;
    }
    others.iter().try_for_each(|kv| {
        let value = if values { format!(" = {}", short_value(&kv.value)) } else { String::new() };
        output.line(&format!("{}{value}", printable(&kv.key)))
    })
}

pub async fn stat(args: StatArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let found = look_up(&args.path, client).await?;
    let below =
        if args.size { Some(client.sizes(input::prefix_below(&args.path), 1, usize::MAX).await?) } else { None };
    let inspected = if found.kv.is_some() { inspect_key(args.path.as_bytes(), None, client).await? } else { None };
    let owner = inspected.as_ref().and_then(owner_text);
    let attributes = inspected.as_ref().map(details);
    if output.is_json() {
        let key = found.kv.as_ref().map(|kv| render::key_value(kv, false));
        let directory = found.directory.as_ref().map(|directory| {
            json!({
                "children": directory.children, "children_revision": directory.children_revision.get(),
                "next_sequence": directory.next_sequence,
            })
        });
        let mut document = json!({
            "path": args.path, "revision": found.header.revision.get(), "key": key, "directory": directory,
            "value_bytes": found.value_bytes, "owner": owner, "attributes": attributes,
        });
        if let Some(below) = below {
            document["below"] = json!({"keys": below.keys, "stored_bytes": below.stored_bytes});
        }
        return output.json(&document);
    }
    output.line(&output.paint.paint(Style::Bold, &args.path))?;
    let field = |name: &str, text: String| output.line(&format!("  {name:<18}{text}"));
    if let Some(kv) = &found.kv {
        field("value", format!("{} bytes", found.value_bytes))?;
        field("version", kv.version.to_string())?;
        field("created", format!("revision {}, {}", kv.create_revision, render::time(kv.created_unix_ms)))?;
        field("modified", format!("revision {}, {}", kv.mod_revision, render::time(kv.modified_unix_ms)))?;
        field("lease", render::id_text(kv.lease))?;
    }
    if let Some(directory) = &found.directory {
        field("children", directory.children.to_string())?;
        field("children changed", format!("revision {}", directory.children_revision))?;
        field("next sequence", directory.next_sequence.to_string())?;
    }
    if let Some(below) = below {
        field("keys below", below.keys.to_string())?;
        field("bytes below", below.stored_bytes.to_string())?;
    }
    if let Some(owner) = owner {
        field("belongs to", owner)?;
    }
    attributes.iter().flatten().try_for_each(|text| field("attribute", printable(text.as_bytes())))
}

pub async fn copy(args: CopyArgs, client: &Client, output: Output) -> Result<(), Failure> {
    copy_or_move(&args, false, client, output).await
}

pub async fn rename(args: MoveArgs, client: &Client, output: Output) -> Result<(), Failure> {
    if !args.widen_access {
        crate::shared::writer::acl::refuse_wider_parent(&args.copy.from, &args.copy.to, client).await?;
    }
    copy_or_move(&args.copy, true, client, output).await
}

async fn copy_or_move(args: &CopyArgs, remove_source: bool, client: &Client, output: Output) -> Result<(), Failure> {
    // An older cluster would copy locks too, and lose Consul's flags.
    floor::require(client).await?;
    let (from, to, why) = (&args.from, &args.to, &args.note);
    let paged = Transfer { client, from, to, keep_leases: args.keep_leases, remove_source, why };
    let survey = paged.survey().await?;
    survey.left_out.note();
    let changed = if args.resume { paged.run(&survey).await? } else { transfer(paged, &survey).await? };
    let (count, revision) = (changed.keys, changed.revision.get());
    let verb = if remove_source { "moved" } else { "copied" };
    let mut document = json!({"from": args.from, "to": args.to, verb: count, "revision": revision});
    if !survey.job_records.is_empty() {
        document["job_records"] = note_keys(survey.job_records.iter(), |keys| {
            format!("the records of jobs are copied, and stay ({keys}); delete them when no job has the old name")
        });
    }
    if survey.left_out.count() > 0 {
        document["left_out"] = survey.left_out.json();
    }
    output.either(
        || format!("{count} {} {verb} to {} at revision {revision}", if count == 1 { "key" } else { "keys" }, args.to),
        || document,
    )
}

/// Copies or moves in one transaction if that is possible, otherwise in pages.
async fn transfer(paged: Transfer<'_>, survey: &Survey) -> Result<Changed, Failure> {
    let Transfer { client, from, to, keep_leases, remove_source, why } = paged;
    let cause = if survey.job_records.is_empty() {
        let call = if remove_source { client.rename(from, to) } else { client.copy(from, to) };
        let call = if keep_leases { call.keep_leases() } else { call };
        match call.note(why.text()).override_rules(why.overrides).await {
            Err(error) if paged::is_too_large(&error) => "there are too many keys for one transaction",
            Err(error) => return Err(error.into()),
            Ok(answer) => return Ok(Changed { keys: answer.keys, revision: answer.header.revision }),
        }
    } else {
        "one transaction would take the records of jobs along"
    };
    let existing = client.stat(to).await?;
    if existing.kv.is_some() || existing.directory.is_some_and(|directory| directory.children > 0) {
        return Err(Failure::Precondition(format!(
            "{to} exists; --resume continues an interrupted run, or adds to the keys there"
        )));
    }
    note(&format!("{cause}: working in pages; after an interruption, repeat with --resume"));
    paged.run(survey).await
}
