//! Shows changes, asks, and writes them: the common end of `import file` and `revert`.
//!
//! Invariants:
//! - Each write requires the revision that the diff has shown. So a concurrent change of a key is never overwritten.
//! - The changes get one revision if the cluster accepts that. Otherwise the user learns this first.
//! - A key that is in use changes only with `--include-leased`, and then keeps its owner.
//! - An ACL becomes wider only with `--widen-access`.
//! - The children of a node never stay without its ACL, also not between two pages.
//! - The cluster checks all changes before the first write. A dry run makes the same checks.
//! - A repeated command compares again, so it is safe after an interruption or an unknown outcome.

use std::collections::HashSet;

use bytes::Bytes;
use quorate::{Apply, Client, Error, Key, Revision};
use serde_json::{Value as Json, json};

use super::acl;
use super::changes::{Change, Changes, Shown};
use super::owners::{
    LeftOut, in_use, is_job_record, is_never_copied, note_keys, refuse_below_ephemeral, unknown_attributes,
};
use super::paged::is_too_large;
use super::send::{Purpose, hidden_attributes, note_warnings, send_for_warnings};
use super::subtree::{Subtree, ancestors, counted, inspect_parent};
use super::values::ValuesArgs;
use super::wanted::WantedAttributes;
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::progress::Progress;
use crate::prompt;
use crate::sealing::guard::SealGuard;
use crate::shared::authors::NoteArgs;

/// No cluster accepts more bytes in one revision.
const REVISION_BYTES_MAX: usize = 16 << 20;
/// The changes in a page. Pages are halved while the cluster refuses them, which meets the default of `txn-ops-max`.
const PAGE_CHANGES: usize = 2_048;
/// A page ends at this size, so that it does not delay the writes of other clients.
const PAGE_BYTES: usize = 1 << 20;
/// The changes that are printed before they are written.
const SHOWN_MAX: usize = 200;

/// Flags of the verbs that change a subtree.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct ApplyArgs {
    /// Do not ask
    #[arg(long, short)]
    pub yes: bool,
    /// Show and check the changes, and write nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Write nothing unless all changes fit into one revision
    #[arg(long)]
    atomic: bool,
    /// Also change or delete keys that are in use, such as locks, the records of jobs, instances and keys with a lease
    #[arg(long)]
    pub include_leased: bool,
    /// Also undo or replace an ACL if more of ZooKeeper's clients get access by that
    #[arg(long)]
    pub widen_access: bool,
    #[command(flatten)]
    pub seals: SealGuard,
    #[command(flatten)]
    values: ValuesArgs,
    #[command(flatten)]
    note: NoteArgs,
}

/// What a command leaves as it is.
pub struct Spared {
    acl_kept: Vec<Bytes>,
    leased_kept: usize,
    left_out: LeftOut,
}

#[derive(Default)]
struct Written {
    changes: usize,
    transactions: usize,
    revision: Option<Revision>,
    /// Only a check has them.
    warnings: Vec<String>,
}

impl ApplyArgs {
    /// `now` has the keys that the changes were compared with.
    pub async fn run(
        &self,
        mut changes: Changes,
        now: &Subtree,
        left_out: LeftOut,
        client: &Client,
        output: Output,
    ) -> Result<(), Failure> {
        let spared = self.prepare(&mut changes, now, left_out, client).await?;
        let ordered = in_order_of_writing(&changes);
        let checked = self.check(&ordered, client).await;
        let mut document = self.show(&changes, spared, checked.as_ref().err(), output)?;
        let (summary, changes) = (changes.summary(), ordered);
        let (fits, warnings) = match checked {
            // A pipeline may show the changes of a pull request with a token that only reads.
            Err(Failure::Denied(cause)) if self.dry_run && !self.atomic => {
                note(&format!("the real run would be refused, so the cluster has checked nothing else: {cause}"));
                document["denied"] = cause.into();
                (false, Vec::new())
            }
            checked => checked?,
        };
        document["warnings"] = note_warnings(warnings);
        let mut written = Written::default();
        if !self.dry_run && !changes.is_empty() {
            if !self.yes {
                let no_terminal = "nothing was changed; without a terminal, --yes applies these changes";
                ask(format!("{summary}. Apply? [y/N] "), no_terminal).await?;
            }
            let result = written.send_all(&changes, fits, Purpose::Write, &self.note, client).await;
            result.map_err(|error| explained(error.into(), written.changes, changes.len()))?;
        }
        output.either(
            || match (written.revision, written.transactions) {
                _ if changes.is_empty() => "nothing to change".to_owned(),
                (None, _) => format!("dry run: {summary}"),
                (Some(revision), 1) => format!("{summary} at revision {revision}"),
                (Some(last), count) => format!("{summary} in {count} revisions, up to revision {last}"),
            },
            || {
                document["revision"] = json!(written.revision.map(Revision::get));
                document["revisions"] = written.transactions.into();
                document
            },
        )
    }

    /// The flags of a verb that writes the changes in another way.
    pub fn showing(yes: bool, dry_run: bool, widen_access: bool, seals: SealGuard, values: ValuesArgs) -> Self {
        Self {
            yes,
            dry_run,
            atomic: true,
            include_leased: false,
            widen_access,
            seals,
            values,
            note: NoteArgs::default(),
        }
    }

    /// Leaves out what must not change.
    pub async fn prepare(
        &self,
        changes: &mut Changes,
        now: &Subtree,
        mut left_out: LeftOut,
        client: &Client,
    ) -> Result<Spared, Failure> {
        let acl_kept = if self.widen_access { Vec::new() } else { acl::keep_narrower(changes, &mut left_out) };
        let leased_kept = self.spare_keys_in_use(changes, &mut left_out)?;
        if !self.include_leased {
            let parent = inspect_parent(&now.key(b""), client).await?;
            let added = changes.0.iter().filter(|change| change.before.is_none());
            refuse_below_ephemeral(added.map(|change| &change.key[..]), now.keys.values().chain(&parent))?;
        }
        spare_parents(changes, now, &mut left_out);
        check_keys(changes)?;
        for Change { key, before, after } in &changes.0 {
            if let (Some(before), Some(after)) = (before, after) {
                self.seals.check(key, &before.kv.value, &after.value)?;
            }
        }
        Ok(Spared { acl_kept, leased_kept, left_out })
    }

    /// Shows the changes after their check, and returns them as a document for `--json`. A refused value may be a password
    /// that was to be sealed, so no values are shown then.
    pub fn show(
        &self,
        changes: &Changes,
        Spared { acl_kept, leased_kept, left_out }: Spared,
        failure: Option<&Failure>,
        output: Output,
    ) -> Result<Json, Failure> {
        let is_refused = failure.is_some_and(|failure| !matches!(failure, Failure::Denied(_)));
        let shown = if is_refused { Shown::Keys } else { Shown::at(output, self.values) };
        self.print(changes, shown, output)?;
        left_out.note();
        let mut document = if output.is_json() { changes.json(shown) } else { json!({}) };
        document["acl_kept"] = note_keys(acl_kept.iter(), |keys| {
            format!("kept the present ACL of {keys}, because the other one may allow more; --widen-access replaces it")
        });
        (document["acl_replaced"], document["attributes_unknown"]) = note_attributes(changes);
        document["dry_run"] = self.dry_run.into();
        document["leased_kept"] = leased_kept.into();
        document["left_out"] = left_out.json();
        Ok(document)
    }

    /// Keeps the records of jobs, and the keys in use that would be deleted. Returns their number. Another change of a key in
    /// use is refused.
    fn spare_keys_in_use(&self, changes: &mut Changes, left_out: &mut LeftOut) -> Result<usize, Failure> {
        if self.include_leased {
            return Ok(0);
        }
        for change in &changes.0 {
            let Some(key) = change.in_use() else { continue };
            if is_job_record(key) {
                left_out.add_owned(key, "--include-leased changes such keys too, after which a job can run twice");
            } else if change.after.is_some() {
                return Err(in_use(key, "nothing was changed. --include-leased changes it too"));
            } else {
                left_out.add_owned(key, "--include-leased deletes such keys too");
            }
        }
        Ok(changes.0.extract_if(.., |change| change.in_use().is_some()).count())
    }

    fn print(&self, changes: &Changes, shown: Shown, output: Output) -> Result<(), Failure> {
        if (self.yes || self.dry_run) && output.is_json() {
            return Ok(());
        }
        let count_max = if self.dry_run { usize::MAX } else { SHOWN_MAX };
        let output = if output.is_json() { output.to_stderr() } else { output };
        match changes.print(count_max, shown, output) {
            // A closed pipe ends a command with code 0, which must not happen before the write.
            Err(Failure::OutputClosed) => Ok(()),
            shown => shown,
        }
    }

    /// Fails if the cluster would refuse a change, so that the command does not stop halfway. Returns whether all changes
    /// fit into one revision, and the violations of rules that only warn.
    async fn check(&self, changes: &[Change], client: &Client) -> Result<(bool, Vec<String>), Failure> {
        let mut checked = Written::default();
        if changes.len() <= Apply::EDITS_MAX && changes.iter().map(size).sum::<usize>() <= REVISION_BYTES_MAX {
            match checked.send_all(changes, true, Purpose::Check, &self.note, client).await {
                Ok(()) => return Ok((true, checked.warnings)),
                Err(error) if is_too_large(&error) => {}
                Err(error) => return Err(refusal(error, changes)),
            }
        }
        let result = checked.send_all(changes, false, Purpose::CheckPage, &self.note, client).await;
        result.map_err(|error| refusal(error, &changes[checked.changes..]))?;
        let cause = format!(
            "{} do not fit into one revision (at most {} changes, and request-bytes-max)",
            counted(changes.len(), "change"),
            Apply::EDITS_MAX
        );
        if self.atomic {
            return Err(Failure::Failed(format!("{cause}; nothing was changed")));
        }
        note(&format!("{cause}, so other clients may see a part of them; if the command is interrupted, repeat it"));
        Ok((false, checked.warnings))
    }
}

impl Written {
    /// Sends the changes at once, or page after page. After a failure, `self` counts the accepted ones.
    async fn send_all(
        &mut self,
        changes: &[Change],
        at_once: bool,
        purpose: Purpose,
        why: &NoteArgs,
        client: &Client,
    ) -> Result<(), Error> {
        let mut progress = Progress::new();
        let verb = if purpose == Purpose::Write { "written" } else { "checked" };
        let mut count_max = PAGE_CHANGES;
        while self.changes < changes.len() {
            let page = if at_once { changes } else { first_page(&changes[self.changes..], count_max) };
            match send_for_warnings(page, purpose, why, client).await {
                Ok((revision, mut warnings)) => {
                    warnings.retain(|warning| !self.warnings.contains(warning));
                    self.warnings.append(&mut warnings);
                    self.changes += page.len();
                    self.transactions += 1;
                    self.revision = Some(revision);
                }
                Err(error) if !at_once && is_too_large(&error) && page.len() > 1 => {
                    count_max = page.len().next_power_of_two() / 2;
                }
                Err(error) => return Err(error),
            }
            progress.show(|| format!("{} of {} changes {verb}", self.changes, changes.len()));
        }
        Ok(())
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

/// Keeps a key that would be deleted if its ACL protects keys that stay, or if a lock below it needs its counter.
fn spare_parents(changes: &mut Changes, now: &Subtree, left_out: &mut LeftOut) {
    let (deletes, puts): (Vec<&Change>, Vec<&Change>) = changes.0.iter().partition(|change| change.after.is_none());
    if deletes.is_empty() {
        return;
    }
    let gone: HashSet<&[u8]> = deletes.iter().map(|change| &change.key[..]).collect();
    let staying = now.keys.values().filter(|key| !gone.contains(&key.kv.key[..]));
    let above_locks: HashSet<&[u8]> =
        staying.clone().filter(|key| is_never_copied(key)).flat_map(|key| ancestors(&key.kv.key)).collect();
    let later_keys = staying.map(|key| &key.kv.key[..]).chain(puts.iter().map(|change| &change.key[..]));
    let above_keys: HashSet<&[u8]> = later_keys.flat_map(ancestors).collect();
    let mut spared = HashSet::new();
    for Change { key, before, .. } in deletes {
        let reason = if before.as_ref().is_some_and(|before| before.restricted) && above_keys.contains(&key[..]) {
            "has an ACL, and children that stay"
        } else if above_locks.contains(&key[..]) {
            "has a key in use below it"
        } else {
            continue;
        };
        left_out.add(key, reason.to_owned(), "`quorate delete` deletes such a parent");
        spared.insert(key.clone());
    }
    changes.0.retain(|change| !spared.contains(&change.key));
}

/// Warns of each way in which the changes may open a node. Returns the keys whose ACL may change, and the keys whose
/// source has unknown attributes.
fn note_attributes(changes: &Changes) -> (Json, Json) {
    let keys = |is_meant: fn(&Change) -> bool| {
        changes.0.iter().filter(move |change| is_meant(change)).map(|change| &change.key)
    };
    let replaced = keys(acl::is_replaced);
    let unknown =
        keys(|change| change.after.as_ref().is_some_and(|after| after.attributes == WantedAttributes::Unknown));
    (
        note_keys(replaced, |keys| format!("this replaces the attributes, and with them the ACL, of {keys}")),
        note_keys(unknown, unknown_attributes),
    )
}

/// A parent is put before its children, and deleted after them.
fn in_order_of_writing(Changes(changes): &Changes) -> Vec<Change> {
    let deletes = changes.iter().rev().filter(|change| change.after.is_none());
    changes.iter().filter(|change| change.after.is_some()).chain(deletes).cloned().collect()
}

/// Refuses keys that cannot be written, and warns of documents that discovery cannot read.
fn check_keys(changes: &Changes) -> Result<(), Failure> {
    for change in &changes.0 {
        let key = Key::new(change.key.clone()).map_err(|error| {
            Failure::Usage(format!("cannot write the key `{}`: {error}", crate::render::short_value(&change.key)))
        })?;
        let Some(after) = &change.after else { continue };
        if after.attributes == WantedAttributes::Hidden && change.changes_attributes() {
            return Err(hidden_attributes(&change.key));
        }
        if let Some(fault) = quorate_services::fault(&key, &after.value) {
            note(&printable(format!("{key}: {fault}").as_bytes()));
        }
    }
    Ok(())
}

/// Explains why the check of these changes has failed. A change that is too large is the first one.
fn refusal(error: Error, changes: &[Change]) -> Failure {
    match changes.first() {
        Some(first) if is_too_large(&error) => {
            Failure::Failed(format!("{} is too large: {error}", printable(&first.key)))
        }
        _ => before_writing(error),
    }
}

/// The failure of a transaction that cannot have changed anything.
pub fn before_writing(error: Error) -> Failure {
    match error.into() {
        Failure::OutcomeUnknown(text) => Failure::Unavailable(format!("{text}; nothing was changed")),
        failure => failure,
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
        Failure::Refused(text) => Failure::Refused(format!("{state}, and then: {text}")),
        // Not `Unavailable`, whose exit code promises that nothing was changed.
        failure => Failure::Failed(format!("{state}, and then: {failure}; repeat the command to write the rest")),
    }
}

fn first_page(changes: &[Change], count_max: usize) -> &[Change] {
    let mut bytes = 0;
    let has_room = |change: &&Change| {
        bytes += size(change);
        bytes <= PAGE_BYTES
    };
    &changes[..changes.iter().take(count_max).take_while(has_room).count().max(1)]
}

fn size(change: &Change) -> usize {
    change.key.len() + change.after.as_ref().map_or(0, |after| after.value.len())
}
