//! `quorate edit`: changes the value of a key in the user's editor.
//!
//! Invariants:
//! - The write requires the version that the user has seen, so a concurrent change is never overwritten unseen.
//! - An edit that is not written stays in its file, and the error says how to write it.
//! - The editor runs outside the runtime, so a Ctrl-C that is meant for the editor does not end this command.

mod draft;

use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use quorate::{Client, InspectedKey, Key, Reason, Revision};
use quorate_formats::{Format, JsonDialect, Options};
use serde_json::json;

use self::draft::Draft;
use super::kv::note_if_hidden;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Output, note, printable, shell_word};
use crate::sealing::guard::SealGuard;
use crate::shared::authors::NoteArgs;
use crate::shared::writer::apply::ask;
use crate::shared::writer::changes::{Change, value_diff};
use crate::shared::writer::owners::in_use;
use crate::shared::writer::send::{Purpose, send};
use crate::shared::writer::subtree::inspect_key;
use crate::shared::writer::wanted::Wanted;
use crate::{candidates, input, render};

pub const EXAMPLES: &str = "\
Opens the value in $VISUAL, $EDITOR or vi. A key that does not exist is created.
The syntax is checked if the key ends with .json, .yaml, .yml or .toml, or if its value is a JSON object or list.
An edit that cannot be written stays in ~/.local/state/quorate, and the error names the file.
Exit code 2 if the syntax is wrong, 4 if the key is in use or another client has changed it meanwhile,
11 if a sealed text has become plain or is damaged.

Examples:
  quorate edit /config/app.yaml
  quorate edit /config/limits --format json
  EDITOR='code --wait' quorate edit /config/motd";

const STRICT: Options = Options { json: JsonDialect::Strict, ..Options::VALUE };

#[derive(Debug, clap::Args)]
pub struct EditArgs {
    /// Key to edit
    #[arg(value_parser = input::key_parser(), add = candidates::keys())]
    key: Key,
    /// Syntax to check; text checks nothing [default: by the key and its value]
    #[arg(long)]
    format: Option<Syntax>,
    /// Edit the key even if it is in use, as locks and instances are; it keeps its owner
    #[arg(long)]
    include_leased: bool,
    #[command(flatten)]
    guard: SealGuard,
    #[command(flatten)]
    note: NoteArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Syntax {
    Json,
    #[value(alias = "yml")]
    Yaml,
    Toml,
    Text,
}

pub fn run(args: EditArgs, global: &Global, output: Output) -> Result<(), Failure> {
    let mut edit = Edit { args, connection: global.connection()?, output, seen: None };
    edit.seen = edit.read()?;
    edit.refuse_in_use()?;
    let key = edit.args.key.clone();
    let value = edit.seen.as_ref().map(|seen| seen.kv.value.clone()).unwrap_or_default();
    let Some(original) = str::from_utf8(&value).ok().filter(|text| !text.contains('\0')) else {
        return Err(Failure::Usage(format!("the value of {key} is not text; use quorate get and quorate put")));
    };
    let (format, extension) = match edit.args.format.unwrap_or_else(|| syntax_of(&key, original)) {
        Syntax::Json => (Some(Format::Json), Some("json")),
        Syntax::Yaml => (Some(Format::Yaml), Some("yaml")),
        Syntax::Toml => (Some(Format::Toml), Some("toml")),
        Syntax::Text => (None, None),
    };
    let draft = Draft::create(key.as_bytes(), extension, original)?;
    // Only a value that has comments shows that its readers accept them.
    let is_valid = |options| Format::Json.parse(original, options).is_ok();
    let options = if is_valid(Options::VALUE) && !is_valid(STRICT) { Options::VALUE } else { STRICT };
    let revision = match edit.until_written(&draft, format, options) {
        Err(failure) if draft.is_edited() => return Err(edit.keeping(&draft, failure)),
        result => {
            draft.remove();
            result?
        }
    };
    let document = json!({"changed": revision.is_some(), "revision": revision.map(Revision::get)});
    output.either(
        || revision.map_or_else(|| format!("{key} is unchanged"), |revision| format!("{key} at revision {revision}")),
        || render::with_bytes([("key", key.as_bytes())], document),
    )
}

fn syntax_of(key: &Key, value: &str) -> Syntax {
    match Format::of_name(Path::new(std::ffi::OsStr::from_bytes(key.as_bytes()))) {
        Some(Format::Json) => Syntax::Json,
        Some(Format::Yaml) => Syntax::Yaml,
        Some(Format::Toml) => Syntax::Toml,
        _ if value.trim_start().starts_with(['{', '[']) && Format::Json.parse(value, STRICT).is_ok() => Syntax::Json,
        _ => Syntax::Text,
    }
}

struct Edit {
    args: EditArgs,
    connection: Connection,
    output: Output,
    /// The newest version that the user has seen, in the editor or as a diff.
    seen: Option<InspectedKey>,
}

impl Edit {
    /// Opens the editor until the value is written, or the user gives up. Returns `None` if nothing was edited.
    fn until_written(
        &mut self,
        draft: &Draft,
        format: Option<Format>,
        options: Options,
    ) -> Result<Option<Revision>, Failure> {
        loop {
            draft.open_editor()?;
            if !draft.is_edited() {
                return Ok(None);
            }
            let checked =
                draft.read()?.and_then(|value| format.map(|it| it.parse(&value, options)).transpose().map(|_| value));
            let (failure, question) = match checked {
                Err(fault) => (Failure::Usage(fault.to_string()), "Edit again?"),
                Ok(value) if value.is_empty() => (Failure::Usage("the file is empty".to_owned()), "Edit again?"),
                Ok(value) => match self.check_seals(&value) {
                    Err(failure) => (failure, "Edit again?"),
                    Ok(()) => match self.write(&value)? {
                        Some(revision) => return Ok(Some(revision)),
                        None => (self.show_conflict()?, "Edit again to merge? Your file then replaces that change."),
                    },
                },
            };
            let asked = ask(format!("{failure}\n{question} [y/N] "), "");
            crate::shared::running::block_on(crate::shared::running::until_interrupted(asked)).map_err(|_| failure)?;
        }
    }

    fn check_seals(&self, value: &str) -> Result<(), Failure> {
        let old = self.seen.as_ref().map(|seen| &seen.kv.value[..]).unwrap_or_default();
        self.args.guard.check(self.args.key.as_bytes(), old, value.as_bytes())
    }

    fn read(&self) -> Result<Option<InspectedKey>, Failure> {
        self.request(async |client| Ok(inspect_key(self.args.key.as_bytes(), None, client).await?))
    }

    /// Returns `None` if the key is no longer as the user has seen it.
    fn write(&self, value: &str) -> Result<Option<Revision>, Failure> {
        let key = &self.args.key;
        let revision = self.request(async |client| {
            let after = Some(Wanted::value(value.to_owned().into()));
            let change = Change { key: key.to_bytes(), before: self.seen.clone(), after };
            match send(&[change], Purpose::Write, &self.args.note, client).await {
                Err(error) if matches!(error.reason(), Some(Reason::Precondition | Reason::KeyNotFound)) => Ok(None),
                written => Ok(Some(written?)),
            }
        })?;
        if revision.is_some() {
            note_if_hidden(&key.as_bytes().to_vec().into(), self.output);
            if let Some(fault) = quorate_services::fault(key, value.as_bytes()) {
                note(&printable(fault.as_bytes()));
            }
        }
        Ok(revision)
    }

    /// Prints the change of the other client. A later write may then replace it.
    fn show_conflict(&mut self) -> Result<Failure, Failure> {
        let current = self.read()?;
        let output = self.output.to_stderr();
        let (before, after) =
            (self.seen.as_ref().map(|key| &key.kv.value[..]), current.as_ref().map(|key| &key.kv.value[..]));
        // In a terminal a question follows, and its yes replaces this change.
        if before != after && (!output.is_json() || std::io::stdin().is_terminal()) {
            output.line(&format!("The change of another client:\n{}", value_diff(before, after, output.paint)))?;
        }
        let what = if current.is_some() { "changed" } else { "deleted" };
        self.seen = current;
        self.refuse_in_use()?;
        Ok(Failure::Precondition(format!("another client has {what} {} during the edit", self.args.key)))
    }

    fn refuse_in_use(&self) -> Result<(), Failure> {
        match self.seen.as_ref().filter(|seen| seen.owner.is_some() && !self.args.include_leased) {
            Some(seen) => Err(in_use(seen, "--include-leased edits it anyway")),
            None => Ok(()),
        }
    }

    /// Adds the place of the edit to a failure, and the command that writes it.
    fn keeping(&self, draft: &Draft, failure: Failure) -> Failure {
        draft.normalise();
        let file = draft.file.display().to_string();
        let mut flags = match self.seen.as_ref().map(|seen| &seen.kv) {
            Some(kv) => format!("--if-revision {}", kv.mod_revision),
            None => "--if-absent".to_owned(),
        };
        if self.args.note.overrides {
            flags = format!("{flags} --override");
        }
        if self.args.guard.allow_plain {
            flags = format!("{flags} --allow-plain");
        }
        if !self.args.note.text().is_empty() {
            flags = format!("{flags} --note={}", shell_word(self.args.note.text().as_bytes()));
        }
        let (key, value) = (shell_word(self.args.key.as_bytes()), shell_word(format!("@{file}").as_bytes()));
        let advice = format!(
            "Your edit is in {file}\nWrite it with the same --at or --endpoints: quorate put {key} {value} {flags}"
        );
        match failure {
            Failure::Usage(text) => Failure::Usage(format!("{text}\n{advice}")),
            Failure::Precondition(text) => Failure::Precondition(format!("{text}\n{advice}")),
            Failure::Failed(text) => Failure::Failed(format!("{text}\n{advice}")),
            Failure::Unavailable(text) => Failure::Unavailable(format!("{text}\n{advice}")),
            Failure::Denied(text) => Failure::Denied(format!("{text}\n{advice}")),
            Failure::Refused(text) => Failure::Refused(format!("{text}\n{advice}")),
            failure => {
                note(&advice);
                failure
            }
        }
    }

    fn request<T>(&self, call: impl AsyncFnOnce(&Client) -> Result<T, Failure>) -> Result<T, Failure> {
        let mut answer = None;
        crate::shared::running::request_on(&self.connection, self.output, async |client| {
            call(client).await.map(|all| answer = Some(all))
        })?;
        answer.ok_or(Failure::Interrupted)
    }
}
