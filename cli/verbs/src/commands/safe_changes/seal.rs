//! `quorate seal`: makes identities, seals a value, and seals the values of a subtree again.
//!
//! Invariants:
//! - A plain value never comes from an argument, which other users and the shell's history would see.
//! - `rotate` changes nothing unless it can open each sealed text of the subtree.

use std::fs::{File, Permissions};
use std::io::{self, IsTerminal as _};
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;

use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate::Client;
use quorate_base::config::Recipients;
use quorate_base::sealed;
use serde_json::json;

use crate::failure::Failure;
use crate::global::Global;
use crate::input::{self, Value};
use crate::output::{Output, note};
use crate::sealing::{self, IdentityArgs, Opener};
use crate::shared::writer::apply::ApplyArgs;
use crate::shared::writer::changes::{Change, Changes};
use crate::shared::writer::owners::LeftOut;
use crate::shared::writer::subtree::{Subtree, counted};
use crate::shared::writer::wanted::Wanted;
use crate::{candidates, prompt};

pub const EXAMPLES: &str = "\
Reads a value from stdin, or asks for it, and prints one line that only the identities of the recipients can open.
A value of one line loses its line end. The cluster stores the sealed text like any value.
exec, render and get --open open it with --identity. Sealing does not prove who wrote a value: rights do that.

Examples:
  quorate seal keygen > orders.key 2> orders.pub
  quorate seal @orders.pub < password.txt             for a file in git
  quorate put /config/orders/db-password --seal @orders.pub
  quorate seal rotate /config/orders @new.pub --identity orders.key";

const KEYGEN_EXAMPLES: &str = "\
Prints the identity, which is secret, to stdout, and its public key to stderr. If stdout is a file, only its owner can
then read it. The keys of age-keygen work too.

Examples:
  quorate seal keygen > orders.key 2> orders.pub";

const ROTATE_EXAMPLES: &str = "\
Shows the keys and asks. The recipients replace the earlier ones. The old identity still opens the history and backups,
so also change a password that may have leaked. To repeat an interrupted command, add an identity of the new recipients.
Exit code 1 if a value cannot be opened, 3 if none is sealed, 4 if one is in use or has changed meanwhile.

Examples:
  quorate seal rotate /config/orders @new.pub @admins.pub --identity orders.key --yes";

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub struct SealArgs {
    /// Public keys (age1…), or @FILE with one on each line
    #[arg(required = true, value_name = "RECIPIENT")]
    recipients: Vec<String>,
    /// Seal every byte, also the line end of a single line
    #[arg(long)]
    exact: bool,
    #[command(subcommand)]
    command: Option<SealCommand>,
}

#[derive(Debug, Subcommand)]
enum SealCommand {
    /// Make an identity, and its public key
    #[command(after_help = KEYGEN_EXAMPLES)]
    Keygen {
        /// Make a key that resists quantum computers; each value then takes 2 KB for each recipient
        #[arg(long)]
        post_quantum: bool,
    },
    /// Seal all sealed values of a subtree again, for other recipients
    #[command(after_help = ROTATE_EXAMPLES)]
    Rotate(RotateArgs),
}

#[derive(Debug, Args)]
struct RotateArgs {
    /// Key or directory
    #[arg(value_parser = input::directory, add = candidates::keys())]
    path: String,
    /// Public keys (age1…), or @FILE with one on each line
    #[arg(required = true, value_name = "RECIPIENT")]
    recipients: Vec<String>,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    apply: ApplyArgs,
}

pub fn run(args: SealArgs, global: &Global, output: Output) -> Result<(), Failure> {
    match args.command {
        None => {
            let text = read_and_seal(Value::Stdin, &args.recipients, args.exact)?;
            output.either(|| text.clone(), || json!({"sealed": text}))
        }
        Some(SealCommand::Keygen { post_quantum }) => keygen(post_quantum, output),
        Some(SealCommand::Rotate(args)) => {
            let (recipients, opener) = (sealing::recipients(&args.recipients)?, args.identity.read()?);
            crate::shared::running::request(global, output, async |client| {
                rotate(&args, &recipients, &opener, client, output).await
            })
        }
    }
}

/// Reads a plain value, and returns its sealed text. A terminal does not show what is typed.
pub fn read_and_seal(source: Value, recipients: &[String], is_exact: bool) -> Result<String, Failure> {
    let recipients = sealing::recipients(recipients)?;
    let refuse = |cause: &str| Err(Failure::Usage(cause.to_owned()));
    let read = match source {
        Value::Given(_) => {
            return refuse(
                "other users can see an argument, so give the value on stdin or as @FILE; each recipient needs its own --seal",
            );
        }
        Value::Stdin if io::stdin().is_terminal() => Bytes::from(prompt::value_to_seal()?),
        source => source.read()?,
    };
    let plain = if is_exact { &read[..] } else { without_line_end(&read) };
    if plain.is_empty() && !is_exact {
        return refuse("the value is empty; type it, or pipe it to stdin");
    } else if str::from_utf8(plain).is_ok_and(sealed::is_sealed) {
        return refuse("the value is sealed already; put it as it is, or see quorate seal rotate");
    } else if str::from_utf8(plain).is_ok_and(sealing::is_recipient) {
        return refuse("the value is a public key, which needs no seal; each recipient needs its own --seal");
    }
    sealed::seal(plain, &recipients).map_err(Failure::Usage)
}

/// `echo` and editors add a line end to a password, and some a byte order mark. A longer text keeps every byte.
fn without_line_end(value: &[u8]) -> &[u8] {
    let Ok(text) = str::from_utf8(value) else { return value };
    let line = text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(text);
    if line.contains('\n') { value } else { line.trim_start_matches('\u{feff}').as_bytes() }
}

fn keygen(is_post_quantum: bool, output: Output) -> Result<(), Failure> {
    hide_stdout().map_err(|error| Failure::io("cannot hide the file of the identity from other users", &error))?;
    let identity = sealed::generate(is_post_quantum);
    output.raw(identity.file.as_bytes())?;
    if io::stderr().is_terminal() {
        note("keep the identity secret. Anybody may have its public key, and seal values with it:");
    }
    output.to_stderr().line(&identity.recipient)
}

/// The shell has created the file with its usual mode.
fn hide_stdout() -> io::Result<()> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let file = stdout.metadata()?;
    let mode = file.permissions().mode();
    if file.is_file() && mode & 0o077 != 0 {
        stdout.set_permissions(Permissions::from_mode(mode & 0o700))?;
    }
    Ok(())
}

async fn rotate(
    args: &RotateArgs,
    recipients: &Recipients,
    opener: &Opener,
    client: &Client,
    output: Output,
) -> Result<(), Failure> {
    let now = Subtree::read(&args.path, None, client).await?;
    let mut changes = Vec::new();
    for stored in now.keys.values() {
        let Some(value) = sealed::text_with_seals(&stored.kv.value) else { continue };
        let (key, mut opening) = (&stored.kv.key, opener.begin());
        let again =
            |span: Range<usize>| sealed::seal(&opening.text(key, &value[span])?, recipients).map_err(Failure::Usage);
        let after = Wanted::value(sealed::replace_each(value, again)?.into());
        changes.push(Change { key: key.clone(), before: Some(stored.clone()), after: Some(after) });
        // Ctrl-C must end the work on a large subtree.
        tokio::task::yield_now().await;
    }
    if changes.is_empty() {
        return Err(Failure::NotFound(format!("there is no sealed value at or below {}", args.path)));
    }
    note(&format!(
        "afterwards only {} can open these values; name each one again",
        counted(recipients.len(), "recipient")
    ));
    args.apply.run(Changes(changes), &now, LeftOut::default(), client, output).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_line_of_text_loses_its_end() {
        for (read, sealed) in [("a\n", "a"), ("\u{feff} a \r\n", " a "), ("a", "a"), ("a\nb\n", "a\nb\n"), ("\n", "")] {
            assert_eq!(without_line_end(read.as_bytes()), sealed.as_bytes());
        }
        assert_eq!(without_line_end(b"\xff\n"), b"\xff\n");
    }
}
