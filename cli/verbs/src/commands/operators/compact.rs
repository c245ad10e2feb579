//! `quorate compact`: deletes the history before a revision.
//!
//! Invariants:
//! - There is no default revision, so that no user compacts by accident.

use clap::Args;
use quorate::{Client, Revision};
use serde_json::json;

use crate::failure::Failure;
use crate::output::Output;

pub const EXAMPLES: &str = "\
After that, reads and watches of revisions before REVISION fail. Current values do not change.
History that is younger than the setting history-age-min-s cannot be compacted.

Examples:
  quorate compact 1042
  quorate compact --keep 10000      keep the newest 10000 revisions";

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("what").required(true))]
pub struct CompactArgs {
    /// Oldest revision that stays readable
    #[arg(value_parser = clap::value_parser!(i64).range(1..), group = "what")]
    pub revision: Option<i64>,
    /// Keep this many of the newest revisions
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(i64).range(0..), group = "what")]
    pub keep: Option<i64>,
}

pub async fn run(args: CompactArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let revision = match (args.revision, args.keep) {
        (Some(revision), _) => revision,
        (None, Some(keep)) => newest_minus(client, keep).await?,
        (None, None) => return Err(Failure::Usage("give a REVISION, or --keep COUNT".to_owned())),
    };
    client.compact(Revision(revision)).await?;
    output.either(
        || format!("compacted: revision {revision} is the oldest that stays readable"),
        || json!({"compact_revision": revision}),
    )
}

async fn newest_minus(client: &Client, keep: i64) -> Result<i64, Failure> {
    // A caller with only the right `compact` may read no key.
    let newest = client.members().await?.header.revision.get();
    match newest.saturating_sub(keep) {
        revision @ 1.. => Ok(revision),
        _ => Err(Failure::Precondition(format!("there are only {newest} revisions; nothing to compact"))),
    }
}
