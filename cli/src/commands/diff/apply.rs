//! Shows changes, asks, and writes them: the common end of `import file` and `revert`.
//!
//! Invariants:
//! - Each write requires the revision that the diff has shown. So a concurrent change of a key is never overwritten.
//! - The changes get one revision if the cluster accepts them in one transaction. Otherwise the user learns this first.
//! - A key with a lease changes only with `--include-leased`, and then keeps its lease.
//! - A repeated command compares again, so it is safe after an interruption or an unknown outcome.

use std::cell::Cell;

use bytes::Bytes;
use futures::{StreamExt as _, future, stream};
use quorate::{Client, Compare, Error, Key, Op, Revision, Txn};
use quorate_member::discovery;
use serde_json::json;

use super::changes::{Change, Changes};
use super::subtree::{counted, note_leased};
use crate::commands::paged::is_too_large;
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::progress::Progress;
use crate::prompt;

/// No cluster accepts a transaction with more changes or bytes.
const TXN_CHANGES_MAX: usize = 10_000;
const TXN_BYTES_MAX: usize = 16 << 20;
/// The changes in a page: the default of `txn-ops-max`. A page that the cluster refuses is split.
const PAGE_CHANGES: usize = 128;
/// A page ends at this size, so that it does not delay the writes of other clients.
const PAGE_BYTES: usize = 1 << 20;
const PAGES_IN_FLIGHT: usize = 4;
/// The changes that are printed before they are written.
const SHOWN_MAX: usize = 200;

/// Flags of the verbs that change a subtree.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct ApplyArgs {
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Show the changes, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Write nothing unless all changes fit into one revision
    #[arg(long)]
    atomic: bool,
    /// Also change or delete keys that have a lease, such as locks and instances
    #[arg(long)]
    pub include_leased: bool,
}

#[derive(Default)]
struct Written {
    changes: usize,
    transactions: usize,
    revision: Option<Revision>,
}

impl ApplyArgs {
    pub async fn run(&self, mut changes: Changes, client: &Client, output: Output) -> Result<(), Failure> {
        let left_out = self.leave_out_leased(&mut changes)?;
        check_keys(&changes)?;
        let mut written = Written::default();
        if self.dry_run {
            if self.atomic {
                self.fits_one_revision(&changes.0, client).await?;
            }
            if !output.is_json() {
                changes.print(usize::MAX, true, output)?;
            }
        } else if !changes.0.is_empty() {
            self.show(&changes, output)?;
            let fits = self.fits_one_revision(&changes.0, client).await?;
            if !self.yes {
                let no_terminal = "nothing was changed; without a terminal, --yes applies these changes";
                ask(format!("{}. Apply? [y/N] ", changes.summary()), no_terminal).await?;
            }
            written = write(&changes.0, fits, client).await?;
        }
        output.either(
            || match (written.revision, written.transactions) {
                _ if changes.0.is_empty() => "nothing to change".to_owned(),
                (None, _) => format!("dry run: {}", changes.summary()),
                (Some(revision), 1) => format!("{} at revision {revision}", changes.summary()),
                (Some(last), count) => format!("{} in {count} revisions, up to revision {last}", changes.summary()),
            },
            || {
                let mut document = changes.json(true);
                document["revision"] = json!(written.revision.map(Revision::get));
                document["revisions"] = written.transactions.into();
                document["dry_run"] = self.dry_run.into();
                document["leased_kept"] = left_out.into();
                document
            },
        )
    }

    /// Keeps leased keys that would be deleted, and returns their number. A new value for a leased key is refused.
    fn leave_out_leased(&self, changes: &mut Changes) -> Result<usize, Failure> {
        if self.include_leased {
            return Ok(0);
        }
        if let Some(change) = changes.0.iter().find(|change| change.has_lease() && change.after.is_some()) {
            return Err(Failure::Precondition(format!(
                "{} has a lease, so a running program may own it; nothing was changed. --include-leased changes it too",
                printable(&change.key)
            )));
        }
        let kept: Vec<Bytes> = changes.0.extract_if(.., |change| change.has_lease()).map(|change| change.key).collect();
        note_leased(&kept, "--include-leased deletes such keys too");
        Ok(kept.len())
    }

    fn show(&self, changes: &Changes, output: Output) -> Result<(), Failure> {
        if self.yes && output.is_json() {
            return Ok(());
        }
        match changes.print(SHOWN_MAX, true, if output.is_json() { output.to_stderr() } else { output }) {
            // A closed pipe ends a command with code 0, which must not happen before the write.
            Err(Failure::OutputClosed) => Ok(()),
            shown => shown,
        }
    }

    /// Also fails if the cluster would refuse the largest value, so that the command does not stop halfway.
    async fn fits_one_revision(&self, changes: &[Change], client: &Client) -> Result<bool, Failure> {
        let Some(largest) = changes.iter().max_by_key(|change| change.after.as_ref().map(Bytes::len)) else {
            return Ok(true);
        };
        if changes.len() <= TXN_CHANGES_MAX && changes.iter().map(size).sum::<usize>() <= TXN_BYTES_MAX {
            match probe(changes, client).await {
                Ok(()) => return Ok(true),
                Err(error) if is_too_large(&error) => {}
                Err(error) => return Err(before_writing(error)),
            }
        }
        match probe(std::slice::from_ref(largest), client).await {
            Err(error) if is_too_large(&error) => {
                return Err(Failure::Failed(format!("{} is too large: {error}", printable(&largest.key))));
            }
            result => result.map_err(before_writing)?,
        }
        let cause = format!(
            "{} do not fit into one revision (settings txn-ops-max and request-bytes-max)",
            counted(changes.len(), "change")
        );
        if self.atomic {
            return Err(Failure::Failed(format!("{cause}; nothing was changed")));
        }
        note(&format!("{cause}, so other clients may see a part of them; if the command is interrupted, repeat it"));
        Ok(false)
    }
}

/// Asks a question in the terminal, and fails unless the answer is a yes.
pub async fn ask(question: String, no_terminal: &'static str) -> Result<(), Failure> {
    let is_yes = |answer: &str| ["y", "yes"].contains(&answer.to_lowercase().as_str());
    on_thread(move || prompt::confirm(&question, no_terminal, is_yes)).await
}

/// Runs blocking work so that Ctrl-C still ends the command. The runtime would wait for `spawn_blocking`.
pub async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().spawn(move || _ = sender.send(work()));
    thread.map_err(|error| Failure::io("cannot start a thread", &error))?;
    receiver.await.map_err(|_| Failure::Failed("a thread ended without a result".to_owned()))?
}

/// Refuses keys that no cluster accepts, and warns of documents that discovery cannot read.
fn check_keys(changes: &Changes) -> Result<(), Failure> {
    for change in &changes.0 {
        let key = Key::new(change.key.clone()).map_err(|error| {
            Failure::Usage(format!("cannot write the key `{}`: {error}", crate::render::short_value(&change.key)))
        })?;
        if let Some(fault) = change.after.as_ref().and_then(|value| discovery::fault(&key, value)) {
            note(&printable(format!("{key}: {fault}").as_bytes()));
        }
    }
    Ok(())
}

/// Asks whether the cluster accepts a transaction. Its conditions contradict each other, so it changes nothing.
async fn probe(changes: &[Change], client: &Client) -> Result<(), Error> {
    let Some(first) = changes.first() else { return Ok(()) };
    let never = Txn::when(vec![Compare::exists(&first.key), Compare::absent(&first.key)]);
    client.txn(with_changes(never, changes, client)).await.map(drop)
}

/// The failure of a transaction that cannot have changed anything.
pub fn before_writing(error: Error) -> Failure {
    match error.into() {
        Failure::OutcomeUnknown(text) => Failure::Unavailable(format!("{text}; nothing was changed")),
        failure => failure,
    }
}

async fn write(changes: &[Change], fits: bool, client: &Client) -> Result<Written, Failure> {
    let has_failed = Cell::new(false);
    let pages = if fits { vec![changes] } else { pages(changes) };
    // After a failure, the pages in flight still finish, so that the count in the message is right.
    let mut results = stream::iter(pages)
        .take_while(|_| future::ready(!has_failed.get()))
        .map(|page| write_page(page, !fits, client))
        .buffer_unordered(PAGES_IN_FLIGHT);
    let (mut all, mut failure, mut progress) = (Written::default(), None, Progress::new());
    while let Some((written, error)) = results.next().await {
        all.changes += written.changes;
        all.transactions += written.transactions;
        all.revision = all.revision.max(written.revision);
        progress.show(|| format!("{} of {} changes written", all.changes, changes.len()));
        if let Some(error) = error.filter(|_| !matches!(failure, Some(Failure::OutcomeUnknown(_)))) {
            has_failed.set(true);
            failure = Some(Failure::from(error));
        }
    }
    match failure {
        Some(failure) => Err(explained(failure, all.changes, changes.len())),
        None => Ok(all),
    }
}

fn explained(failure: Failure, written: usize, total: usize) -> Failure {
    let state = if written == 0 {
        "nothing was changed".to_owned()
    } else {
        format!("{written} of {total} changes are written")
    };
    match failure {
        Failure::Precondition(text) => Failure::Precondition(format!(
            "another client has changed a key since the diff ({text}); {state}. Repeat the command for a new diff"
        )),
        failure if written == 0 => failure,
        Failure::OutcomeUnknown(text) => Failure::OutcomeUnknown(format!("at least {state}, and then: {text}")),
        Failure::Denied(text) => Failure::Denied(format!("{state}, and then: {text}")),
        // Not `Unavailable`, whose exit code promises that nothing was changed.
        failure => Failure::Failed(format!("{state}, and then: {failure}; repeat the command to write the rest")),
    }
}

fn pages(mut changes: &[Change]) -> Vec<&[Change]> {
    let mut pages = Vec::new();
    while !changes.is_empty() {
        let mut bytes = 0;
        let has_room = |change: &&Change| {
            bytes += size(change);
            bytes <= PAGE_BYTES
        };
        let (page, rest) = changes.split_at(changes.iter().take(PAGE_CHANGES).take_while(has_room).count().max(1));
        pages.push(page);
        changes = rest;
    }
    pages
}

async fn write_page(page: &[Change], may_split: bool, client: &Client) -> (Written, Option<Error>) {
    let mut written = Written::default();
    let mut count = page.len();
    while written.changes < page.len() {
        let part = &page[written.changes..page.len().min(written.changes + count)];
        match client.txn(with_changes(Txn::new(), part, client)).await {
            Ok(answer) => {
                written.changes += part.len();
                written.transactions += 1;
                written.revision = Some(answer.header.revision);
            }
            Err(error) if may_split && is_too_large(&error) && part.len() > 1 => count = part.len() / 2,
            Err(error) => return (written, Some(error)),
        }
    }
    (written, None)
}

fn with_changes(txn: Txn, changes: &[Change], client: &Client) -> Txn {
    let operation = |Change { key, before, after }: &Change| -> Op {
        match (before, after) {
            (Some(kv), Some(value)) => client.put(key, value).keep_lease().expect_revision(kv.mod_revision).into(),
            (Some(kv), None) => client.delete(key).expect_revision(kv.mod_revision).into(),
            (None, value) => client.put(key, value.clone().unwrap_or_default()).expect_absent().into(),
        }
    };
    changes.iter().map(operation).fold(txn, Txn::then)
}

fn size(change: &Change) -> usize {
    change.key.len() + change.after.as_ref().map_or(0, Bytes::len)
}
