//! `get`, `put` and `delete`: keys of any bytes.
//!
//! Invariants:
//! - `get` prints exactly the bytes of the value, for use in pipes.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures::TryStreamExt as _;
use quorate::{Client, Error, Key, KeyValue, LeaseId, Path, Put, Range, Revision};
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::commands::safe_changes::seal;
use crate::failure::Failure;
use crate::input::{self, Value, prefix_below};
use crate::output::{Output, note, printable};
use crate::render::{self, short_value};
use crate::sealing::guard::SealGuard;
use crate::sealing::{IdentityArgs, Opener};
use crate::shared::authors::NoteArgs;
use crate::shared::fence::FenceArgs;
use crate::shared::writer::held::{KeySpan, Look, PlannedPut, check_puts};
use crate::shared::writer::owners::{belongs_to, is_job_record, note_keys, reason_json};
use crate::shared::writer::paged::Deletion;
use crate::shared::writer::subtree::counted;

pub const GET_EXAMPLES: &str = "\
Prints exactly the bytes of the value; a terminal also gets a newline. Exit code 3 if the key does not exist.

Examples:
  quorate get /config/db/url
  quorate get /config/logo > logo.png
  quorate get /config/db/url --revision 42      the value at revision 42
  quorate get /config/db/url --output json      value, revisions, version, lease, times
  quorate get /config/db/password --open --identity orders.key
  quorate get /config/db --prefix               all keys that start with /config/db, one on each line
  quorate get '' --prefix --keys-only           all keys, including those that ls does not show";

#[derive(Debug, Args)]
#[command(mut_arg("identity", |identity| identity.requires("open")))]
pub struct GetArgs {
    /// Key, of any bytes; ls and tree show only paths such as /config/db
    #[arg(value_parser = input::prefix_parser(), add = candidates::keys())]
    pub key: Bytes,
    #[command(flatten)]
    pub read: ReadArgs,
    /// Print all keys that start with KEY, in byte order, as lines `key<TAB>value`
    #[arg(long)]
    pub prefix: bool,
    /// With --prefix: print at most this many keys
    #[arg(long, value_name = "COUNT", requires = "prefix", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// With --prefix: print keys without their values
    #[arg(long, requires = "prefix")]
    pub keys_only: bool,
    /// Print the plain value of a sealed one
    #[arg(long)]
    pub open: bool,
    #[command(flatten)]
    pub identity: IdentityArgs,
}

/// Flags of all verbs that read keys.
#[derive(Debug, Args)]
pub struct ReadArgs {
    /// Read the state at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    pub revision: Option<i64>,
    /// Read the member's own state, which may be old, but needs no quorum
    #[arg(long)]
    pub serializable: bool,
}

impl ReadArgs {
    /// Reads all keys that start with `prefix`.
    pub fn range(&self, prefix: &[u8], keys_only: bool, client: &Client) -> Range {
        let mut range = client.prefix(prefix);
        if let Some(revision) = self.revision {
            range = range.at(Revision(revision));
        }
        if self.serializable {
            range = range.serializable();
        }
        if keys_only { range.keys_only() } else { range }
    }
}

pub const PUT_EXAMPLES: &str = "\
VALUE is the value itself, @FILE for the content of a file, - for stdin, or @@text for the text \"@text\".
The key keeps its lease, so it still ends with its program. --no-lease makes it permanent.
Exit code 4 if an --if-… condition does not hold or a program holds the key against --lease or --ttl,
8 if the surrounding lock or that of --fence is lost, 11 if a plain value would replace a sealed one.

Examples:
  quorate put /config/db/url postgres://db:5432
  quorate put /config/db/pool 40 --note 'ticket 812'  quorate log shows the note
  quorate put /config/logo @logo.png
  quorate put /config/db/password --seal @orders.pub  asks for the value, or reads stdin
  date | quorate put /last-run -
  quorate put /workers/7 10.0.0.7:80 --ttl 30s        deleted after 30 s
  quorate put /workers/7 10.0.0.7:80 --lease 6f3a…    deleted when the lease ends
  quorate put /config/db/url x --if-revision 42       only if the key has not changed since revision 42
  quorate put /queue/job data --sequential            prints the new key
  quorate lock backup -- quorate put /last x          only while the lock is held";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct PutArgs {
    /// Key to write
    #[arg(value_parser = input::key_parser(), add = candidates::keys())]
    pub key: Key,
    /// Value: text, @FILE, or - for stdin
    #[arg(value_parser = Value::parser(), allow_hyphen_values = true, required_unless_present = "seal")]
    pub value: Option<Value>,
    /// Seal the value for this public key, or for those in @FILE; may be repeated. See quorate seal --help
    #[arg(long, value_name = "RECIPIENT")]
    pub seal: Vec<String>,
    /// Delete the key when this lease ends
    #[arg(long, value_name = "LEASE", value_parser = input::lease_id, group = "owner", add = candidates::leases())]
    pub lease: Option<LeaseId>,
    /// Delete the key after this time (500ms to 10 years); the next put with --ttl starts the time again
    #[arg(long, value_name = "DURATION", value_parser = input::duration, group = "owner")]
    pub ttl: Option<Duration>,
    /// Keep the current lease of the key, which is the default
    #[arg(long, group = "owner")]
    pub keep_lease: bool,
    /// Take the key from its lease or its session, so that it stays for ever
    #[arg(long, group = "owner")]
    pub no_lease: bool,
    /// Write only if the key does not exist
    #[arg(long, group = "expect")]
    pub if_absent: bool,
    /// Write only if the key exists
    #[arg(long, group = "expect")]
    pub if_present: bool,
    /// Write only if the last change of the key was in this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..), group = "expect")]
    pub if_revision: Option<i64>,
    /// Write only if the parent path exists, as a key or as a directory
    #[arg(long)]
    pub must_have_parent: bool,
    /// Write a new key KEY/<number>, with the next number of the directory KEY in 20 digits
    #[arg(long)]
    pub sequential: bool,
    /// Also print the previous value
    #[arg(long)]
    pub previous: bool,
    #[command(flatten)]
    pub guard: SealGuard,
    #[command(flatten)]
    pub fence: FenceArgs,
    #[command(flatten)]
    pub note: NoteArgs,
}

impl PutArgs {
    /// With --seal, this reads the value, and replaces it by its sealed text.
    pub fn with_sealed_value(mut self) -> Result<Self, Failure> {
        if !self.seal.is_empty() {
            let text = seal::read_and_seal(self.value.take().unwrap_or(Value::Stdin), &self.seal, false)?;
            self.value = Some(Value::Given(text.into()));
        }
        Ok(self)
    }
}

pub const DELETE_EXAMPLES: &str = "\
Exit code 3 if there is nothing to delete (see --ignore-missing), 4 if a condition does not hold or a key is held,
8 if the surrounding lock or that of --fence is lost.
Up to 10000 keys are deleted in one revision. More keys are deleted in pages, so that other clients may see a part of
them. If the command is interrupted, repeat it.
Nothing is deleted while a program holds one of the keys: a lock, an ephemeral node, or the record of a running job.
Instances and the records of other jobs are deleted too, and a note names them.

Examples:
  quorate delete /config/db/url
  quorate delete /config/db --recursive            the path and everything below it
  quorate delete /config/db --must-be-empty        refused if the path has children
  quorate delete /lock --if-revision 42            only if the key has not changed since revision 42
  quorate delete user: --prefix                    all keys that start with user:";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct DeleteArgs {
    /// Key to delete
    #[arg(value_parser = input::key_parser(), add = candidates::keys())]
    pub key: Key,
    /// Delete the path and everything below it
    #[arg(long, short, group = "scope")]
    pub recursive: bool,
    /// Delete all keys that start with KEY
    #[arg(long, group = "scope")]
    pub prefix: bool,
    /// Refuse if the path has children
    #[arg(long, group = "scope")]
    pub must_be_empty: bool,
    /// Delete only if the last change of the key was in this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    #[arg(conflicts_with_all = ["recursive", "prefix"])]
    pub if_revision: Option<i64>,
    /// Succeed even if there is nothing to delete
    #[arg(long)]
    pub ignore_missing: bool,
    /// Also delete the keys that running programs hold; a second holder can then start beside each
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub fence: FenceArgs,
    #[command(flatten)]
    pub note: NoteArgs,
}

/// The kinds of things that a user of kubectl asks `get` for, and the commands that list them.
const LISTS: [(&str, &str); 6] = [
    ("services", "service list"),
    ("nodes", "host list"),
    ("members", "member list"),
    ("locks", "lock --list"),
    ("leases", "lease list"),
    ("jobs", "once --list"),
];

pub async fn get(args: GetArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let opener = args.open.then(|| args.identity.read()).transpose()?;
    if args.prefix {
        return get_prefix(args, opener.as_ref(), client, output).await;
    }
    let key = input::key(&args.key)?;
    let mut call = client.get(&key);
    if let Some(revision) = args.read.revision {
        call = call.at(Revision(revision));
    }
    if args.read.serializable {
        call = call.serializable();
    }
    let Some(kv) = call.await?.kv else {
        return Err(missing(&key, client, "see quorate ls").await);
    };
    let kv = opened(kv, opener.as_ref())?;
    if output.is_json() { output.json(&render::key_value(&kv, true)) } else { output.raw(&kv.value) }
}

fn opened(kv: KeyValue, opener: Option<&Opener>) -> Result<KeyValue, Failure> {
    let Some(opener) = opener else { return Ok(kv) };
    Ok(KeyValue { value: opener.begin().value(&kv.key, &kv.value)?, ..kv })
}

/// Explains why a key was not found. `hint` is for a path that is only a directory.
async fn missing(key: &Key, client: &Client, hint: &str) -> Failure {
    let text = std::str::from_utf8(key.as_bytes()).unwrap_or_default();
    let path = input::without_slash(text);
    // Without an answer, the message is only less precise.
    let stat = if path.starts_with('/') { client.stat(path).await.ok() } else { None };
    Failure::NotFound(match stat {
        Some(stat) if stat.directory.as_ref().is_some_and(|directory| directory.children > 0) => {
            format!("{key} has no value, it is a directory; {hint}")
        }
        Some(stat) if stat.kv.is_some() && path != text => format!("{key} does not exist, but {path} does"),
        _ => match LISTS.iter().find(|(kind, _)| *kind == text) {
            Some((_, command)) => format!("{key} does not exist; see quorate {command}"),
            None => format!("{key} does not exist"),
        },
    })
}

async fn get_prefix(args: GetArgs, opener: Option<&Opener>, client: &Client, output: Output) -> Result<(), Failure> {
    let mut range = args.read.range(&args.key, args.keys_only, client);
    if let Some(limit) = args.limit {
        range = range.limit(limit);
    }
    let mut kvs = range.stream();
    while let Some(kv) = kvs.try_next().await? {
        let kv = opened(kv, opener)?;
        if output.is_json() {
            output.json_line(&render::key_value(&kv, !args.keys_only))?;
        } else if args.keys_only {
            output.line(&printable(&kv.key))?;
        } else {
            output.line(&format!("{}\t{}", printable(&kv.key), printable(&kv.value)))?;
        }
    }
    Ok(())
}

pub async fn put(mut args: PutArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let (fences, value) = (args.fence.fences()?, args.value.take().unwrap_or(Value::Stdin).read()?);
    check_seals(&args, &value, client).await?;
    let call = client.put(&args.key, value.clone()).note(args.note.text()).override_rules(args.note.overrides);
    let mut call = fences.into_iter().fold(call, Put::fence);
    call = with_lease(call, &args, client).await?;
    if args.if_absent {
        call = call.expect_absent();
    }
    if args.if_present {
        call = call.expect_present();
    }
    if let Some(revision) = args.if_revision {
        call = call.expect_revision(Revision(revision));
    }
    if args.must_have_parent {
        call = call.must_have_parent();
    }
    if args.sequential {
        call = call.sequential();
    }
    if args.previous {
        call = call.previous();
    }
    let written = call.await?;
    let revision = written.header.revision;
    note_if_hidden(&written.key, output);
    if let Some(lease) = written.lease.filter(|_| args.lease.is_none() && args.ttl.is_none() && !args.keep_lease) {
        note(&format!("the key keeps the lease {lease}, and ends with it; --no-lease makes it permanent"));
    }
    if let Some(fault) = Key::new(written.key.clone()).ok().and_then(|key| quorate_services::fault(&key, &value)) {
        note(&printable(fault.as_bytes()));
    }
    output.either(
        || {
            let lease = written.lease.map(|lease| format!(", lease {lease}")).unwrap_or_default();
            let previous = match &written.previous {
                Some(kv) => format!(", before: {}", short_value(&kv.value)),
                None if args.previous && written.replayed => {
                    ", before: unknown, because the write was sent twice".to_owned()
                }
                None => String::new(),
            };
            format!("{} at revision {revision}{lease}{previous}", printable(&written.key))
        },
        || {
            let previous = written.previous.as_ref().map(|kv| render::key_value(kv, true));
            let lease = render::lease(written.lease);
            let mut rest = json!({"revision": revision.get(), "lease": lease, "previous": previous});
            if written.replayed {
                rest["replayed"] = true.into();
            }
            render::with_bytes([("key", &written.key[..])], rest)
        },
    )
}

async fn check_seals(args: &PutArgs, value: &Bytes, client: &Client) -> Result<(), Failure> {
    // These flags replace no value, or replace it by a sealed one.
    if args.sequential || args.if_absent || !args.seal.is_empty() {
        return args.guard.check(args.key.as_bytes(), b"", value);
    }
    args.guard.check_puts(vec![(args.key.to_bytes(), value.clone())], client).await
}

/// Gives the put the lease that the flags ask for, unless that harms a key in use.
async fn with_lease(call: Put, args: &PutArgs, client: &Client) -> Result<Put, Failure> {
    let (call, new_lease) = match (args.lease, args.ttl) {
        _ if args.no_lease => return Ok(call),
        (Some(lease), _) => (call.lease(lease), Some(Some(lease))),
        (None, Some(ttl)) => (call.ttl(ttl), Some(None)),
        (None, None) if args.sequential => (call, None),
        (None, None) => (call.keep_lease(), None),
    };
    // A sequential put makes a new key below KEY.
    let key = [args.key.as_bytes(), if args.sequential { b"/0" } else { b"" }].concat();
    let new_lease = new_lease.filter(|_| !args.sequential && !args.if_absent);
    check_puts(vec![PlannedPut { key: key.into(), new_lease }], client).await?;
    Ok(call)
}

/// Warns that `ls` and `tree` do not show a key that is not a path.
pub fn note_if_hidden(key: &Bytes, output: Output) {
    if let (false, Err(why)) = (output.is_json(), Path::new(key.clone())) {
        note(&format!("ls and tree do not show this key, but get --prefix does: {why}"));
    }
}

pub async fn delete(args: DeleteArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let key = args.key.as_bytes();
    let (mut call, spans) = if args.recursive {
        let path = key.strip_suffix(b"/").filter(|path| !path.is_empty()).unwrap_or(key);
        (client.delete_subtree(path), KeySpan::subtree(path))
    } else if args.prefix {
        (client.delete_range(key, Key::prefix_end(key).unwrap_or_default()), vec![KeySpan::prefix(key)])
    } else {
        (client.delete(key), vec![KeySpan::key(key)])
    };
    if args.must_be_empty {
        call = call.must_be_empty();
    }
    if let Some(revision) = args.if_revision {
        call = call.expect_revision(Revision(revision));
    }
    let deletion = Deletion { client, fences: &args.fence.fences()?, why: &args.note, force: args.force };
    let (deleted, before) = deletion.run(call, &spans).await?;
    let revision = deleted.revision;
    if deleted.keys == 0 && !args.ignore_missing {
        return Err(missing(&args.key, client, "--recursive deletes everything below it").await);
    }
    let mut document = json!({"deleted": deleted.keys, "revision": revision.get()});
    if deleted.keys > 0 {
        // The delete has succeeded, also if this user may not read the keys.
        let _ = note_effects(&args, &before, &mut document, client).await;
    }
    output.either(
        || match deleted.keys {
            0 => "nothing to delete".to_owned(),
            1 => format!("1 key deleted at revision {revision}"),
            count => format!("{count} keys deleted at revision {revision}"),
        },
        || document,
    )
}

/// Names the deleted keys that were in use, and a deleted ACL whose node stays as a directory.
async fn note_effects(args: &DeleteArgs, before: &Look, document: &mut Json, client: &Client) -> Result<(), Error> {
    let used = &before.in_use;
    if let Some(first) = used.first() {
        let (count, name) = (counted(used.len(), "key"), printable(&first.kv.key));
        let effect =
            if is_job_record(first) { "the job may repeat its last slot" } else { "its program may still run" };
        note(&format!("deleted {count} in use, such as {name}, which {}; {effect}", belongs_to(first)));
        document["in_use"] = used.iter().map(|key| reason_json(&key.kv.key, &belongs_to(key))).collect();
    }
    let children = client.prefix(prefix_below(args.key.as_bytes())).keys_only().limit(1);
    if before.has_acl && !args.recursive && !args.prefix && !children.await?.kvs.is_empty() {
        document["acl_replaced"] = note_keys(std::iter::once(&args.key.to_bytes()), |key| {
            format!("the ACL of {key} is gone, so all ZooKeeper clients can list, create and delete its children")
        });
    }
    Ok(())
}
