//! `quorate diff`: compares a subtree with an earlier revision, or with another subtree.
//!
//! Invariants:
//! - Two subtrees of the present are read at the same revision.

use quorate::Client;

use crate::failure::Failure;
use crate::global::Global;
use crate::output::Output;
use crate::shared::writer::changes::{Changes, Shown};
use crate::shared::writer::owners::is_configuration;
use crate::shared::writer::subtree::Subtree;
use crate::shared::writer::values::ValuesArgs;
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
The diff leads from PATH (at --revision) to OTHER (at --to-revision): + is an added key, ~ a changed one, - a deleted one.
The keys of locks and jobs are left out. Without a terminal, values need --show-values.
Exit code 3 if neither side has a key, 4 with --exit-code if the sides differ.

Examples:
  quorate diff /config --revision 42                     the changes since revision 42
  quorate diff /config --revision 42 --to-revision 50
  quorate diff /config/staging /config/prod
  quorate diff /config/staging /config/prod --keys-only --exit-code";

#[derive(Debug, clap::Args)]
pub struct DiffArgs {
    /// Key or directory on the old side
    #[arg(value_parser = input::directory, add = candidates::keys())]
    path: String,
    /// Key or directory on the new side [default: PATH]
    #[arg(value_parser = input::directory, add = candidates::keys())]
    other: Option<String>,
    /// Read the old side at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    #[arg(required_unless_present = "other")]
    revision: Option<i64>,
    /// Read the new side at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// Print the keys without their values
    #[arg(long, conflicts_with = "show_values")]
    keys_only: bool,
    #[command(flatten)]
    values: ValuesArgs,
    /// Exit with code 4 if the sides differ
    #[arg(long)]
    exit_code: bool,
}

pub fn run(args: DiffArgs, global: &Global, output: Output) -> Result<(), Failure> {
    crate::shared::running::request(global, output, async |client| diff(args, client, output).await)
}

async fn diff(args: DiffArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let mut old = Subtree::read(&args.path, args.revision, client).await?;
    let same_revision = args.revision.is_none().then_some(old.revision.get());
    let new_path = args.other.as_ref().unwrap_or(&args.path);
    let mut new = Subtree::read(new_path, args.to_revision.or(same_revision), client).await?;
    if old.keys.is_empty() && new.keys.is_empty() {
        return Err(Failure::NotFound(format!(
            "neither {} at revision {} nor {new_path} at revision {} exists",
            args.path, old.revision, new.revision
        )));
    }
    new.note_keys_outside(client).await?;
    // Only one side may know a job: kept history has no owners, and a slot can be older than the first run.
    let both = old.keys.iter().chain(&new.keys);
    let of_locks: Vec<_> = both.filter(|(_, key)| !is_configuration(key)).map(|(part, _)| part.clone()).collect();
    for part in of_locks {
        old.keys.remove(&part);
        new.keys.remove(&part);
    }
    let mut changes = Changes::between(&old, new.wanted());
    // An added key exists only on the new side, so it gets the path of that side.
    let base_bytes = old.key(b"").len();
    for change in changes.0.iter_mut().filter(|change| change.before.is_none()) {
        change.key = new.key(&change.key[base_bytes..]);
    }
    let shown = if args.keys_only { Shown::Keys } else { Shown::at(output, args.values) };
    let printed = if output.is_json() {
        let mut document = changes.json(shown);
        document["revision"] = old.revision.get().into();
        document["to_revision"] = new.revision.get().into();
        output.json(&document)
    } else {
        changes.print(usize::MAX, shown, output)
    };
    if args.exit_code && !changes.0.is_empty() {
        return Err(Failure::Precondition(format!("the sides differ: {}", changes.summary())));
    }
    printed
}
