//! `quorate txn`: runs a transaction from a script.
//!
//! Invariants:
//! - Nothing is sent before the whole script has been read and checked.

mod language;
mod words;

use std::ffi::OsString;
use std::io::IsTerminal;

use bytes::Bytes;
use clap::Args;
use quorate::{Client, Compare, Op, OpResult, Txn, TxnCall, TxnResponse};
use quorate_formats::text;
use serde_json::{Value as Json, json};

use self::language::{Condition, PutLease, Script, Statement};
use super::kv::note_if_hidden;
use crate::failure::Failure;
use crate::input::Value;
use crate::output::{Output, Style, note, printable};
use crate::render::{self, short_value};
use crate::sealing::guard::SealGuard;
use crate::shared::authors::NoteArgs;
use crate::shared::fence::FenceArgs;
use crate::shared::writer::held::{FORCE_DELETES, KeySpan, Look, PlannedPut, check_puts, unless_held};

pub const EXAMPLES: &str = r#"The language has one statement on each line. # begins a comment. Write words with spaces
in double quotes, inside which the escapes \n \t \r \0 \xHH \" \\ are possible.

  compare version KEY = N        number of changes since the key was created, 0 if it is missing; also != > <
  compare create KEY = REV       revision in which the key was created, 0 if it is missing
  compare mod KEY = REV          revision of the last change of the key, 0 if it is missing
  compare value KEY = VALUE      value of the key; a missing key matches no value
  compare lease KEY = LEASE      lease of the key, or none
  compare exists KEY             the key exists
  compare missing KEY            the key does not exist
  then                           optional: begins the statements that run if all compares hold
  else                           begins the statements that run if a compare does not hold
  get KEY
  range START [END] [limit=N]    keys from START up to END, without END itself; without END, up to the last key
  put KEY VALUE [lease=LEASE | ttl=DURATION | no-lease]
                                 without an option, or with keep-lease, the key keeps its lease
  delete KEY
  delete-tree PATH               the path and everything below it

A VALUE means the same as in quorate put: the word itself, @FILE for the content of a file, - for stdin, or
@@text for the text "@text". A quoted VALUE is always the text itself.

All changes happen in one revision, or none does. Exit code 0 if all compares held, 4 if a compare
did not hold; then the else part has run, if there is one. Exit code 8 if the surrounding lock
or that of --fence is lost; then neither part has run.
As with quorate delete, nothing runs while a program holds a key that the script may delete (exit code 4).
As with quorate put, nothing runs if a plain value may replace a sealed one (exit code 11).

Examples:
  printf 'compare missing /lock\nput /lock me ttl=30s\nelse\nget /lock\n' | quorate txn
  quorate txn move-traffic.txn --output json"#;

#[derive(Debug, Args)]
pub struct TxnArgs {
    /// File with the transaction; - for stdin
    #[arg(default_value = "-")]
    pub file: OsString,
    /// Also change the keys that running programs hold; a second holder can then start beside each
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub guard: SealGuard,
    #[command(flatten)]
    pub fence: FenceArgs,
    #[command(flatten)]
    pub note: NoteArgs,
}

pub async fn run(args: TxnArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let fences = args.fence.fences()?;
    let text = read(&args.file)?;
    let mut script = language::parse(&text).map_err(|error| Failure::Usage(error.to_string()))?;
    let puts = read_puts(&mut script, args.file == "-")?;
    let transaction = transaction(&script, client, args.file == "-")?;
    args.guard.check_puts(puts, client).await?;
    let prepare = |call| {
        fences.iter().cloned().fold(call, TxnCall::fence).note(args.note.text()).override_rules(args.note.overrides)
    };
    let trees = if args.force { Vec::new() } else { check_statements(&script, client).await? };
    let answer = if trees.is_empty() {
        prepare(client.txn(transaction)).await?
    } else {
        unless_held(&transaction, &trees, &Look::at(&trees, client).await?, prepare, client).await??
    };
    let printed = if output.is_json() { output.json(&json_of(&answer)) } else { print(&answer, output) };
    printed?;
    if answer.succeeded {
        return Ok(());
    }
    let consequence = if script.otherwise.is_empty() { "nothing was changed" } else { "the else part has run" };
    Err(Failure::Precondition(format!("a compare did not hold; {consequence}")))
}

/// Returns the key and the value of each put. The script keeps these values, because a pipe gives its content only once.
fn read_puts(script: &mut Script, from_stdin: bool) -> Result<Vec<(Bytes, Bytes)>, Failure> {
    let mut puts = Vec::new();
    for statement in script.then.iter_mut().chain(&mut script.otherwise) {
        if let Statement::Put { key, value, .. } = statement {
            let bytes = read_value(value, from_stdin)?;
            *value = Value::Given(bytes.clone());
            puts.push((key.to_bytes(), bytes));
        }
    }
    Ok(puts)
}

/// Refuses the statements that would take a held key. Returns the subtrees to delete, in which a lock may still come.
async fn check_statements(script: &Script, client: &Client) -> Result<Vec<KeySpan>, Failure> {
    let (mut keys, mut trees, mut puts) = (Vec::new(), Vec::new(), Vec::new());
    for statement in script.then.iter().chain(&script.otherwise) {
        match statement {
            Statement::Delete(key) => keys.push(KeySpan::key(key.as_bytes())),
            Statement::DeleteTree(path) => trees.extend(KeySpan::subtree(path.as_bytes())),
            Statement::Put { key, lease, .. } => {
                let new_lease = match lease {
                    PutLease::None => continue,
                    PutLease::Keep => None,
                    PutLease::New(_) => Some(None),
                    PutLease::Existing(lease) => Some(Some(*lease)),
                };
                puts.push(PlannedPut { key: Bytes::copy_from_slice(key.as_bytes()), new_lease });
            }
            Statement::Range { .. } | Statement::Other(_) => {}
        }
    }
    check_puts(puts, client).await?;
    Look::at(&keys, client).await?.refuse_held(FORCE_DELETES)?;
    Ok(trees)
}

fn read(file: &OsString) -> Result<String, Failure> {
    if file == "-" && std::io::stdin().is_terminal() {
        note(
            "type the transaction, one statement on each line, then Ctrl-D; `quorate txn --help` explains the language",
        );
    }
    let bytes = if file == "-" { Value::Stdin } else { Value::File(file.clone()) }.read()?;
    let text = text::decode(&bytes).map_err(|fault| Failure::Failed(format!("the transaction, {fault}")))?;
    Ok(text::with_line_feeds(text).into_owned())
}

fn transaction(script: &Script, client: &Client, from_stdin: bool) -> Result<Txn, Failure> {
    let mut txn = Txn::new();
    for condition in &script.compares {
        txn = txn.and(match condition {
            Condition::Value(key, relation, value) => Compare::value(key, *relation, read_value(value, from_stdin)?),
            Condition::Other(compare) => compare.clone(),
        });
    }
    for statement in &script.then {
        txn = txn.then(operation(statement, client, from_stdin)?);
    }
    for statement in &script.otherwise {
        txn = txn.otherwise(operation(statement, client, from_stdin)?);
    }
    Ok(txn)
}

fn read_value(value: &Value, from_stdin: bool) -> Result<Bytes, Failure> {
    if from_stdin && *value == Value::Stdin {
        let text = "the value - means stdin, but the transaction itself came from stdin; for the text -, write \"-\"";
        return Err(Failure::Usage(text.to_owned()));
    }
    value.clone().read()
}

fn operation(statement: &Statement, client: &Client, from_stdin: bool) -> Result<Op, Failure> {
    Ok(match statement {
        Statement::Other(op) => op.clone(),
        Statement::Delete(key) => Op::delete(key),
        Statement::DeleteTree(path) => Op::delete_subtree(path),
        Statement::Range { start, end, limit } => {
            let call = client.range(start, end);
            if let Some(limit) = limit { call.limit(u64::from(*limit)).into() } else { call.into() }
        }
        Statement::Put { key, value, lease } => {
            let call = client.put(key, read_value(value, from_stdin)?);
            match lease {
                PutLease::None => call.into(),
                PutLease::Existing(lease) => call.lease(*lease).into(),
                PutLease::New(ttl) => call.ttl(*ttl).into(),
                PutLease::Keep => call.keep_lease().into(),
            }
        }
    })
}

fn print(answer: &TxnResponse, output: Output) -> Result<(), Failure> {
    let verdict = if answer.succeeded {
        output.paint.paint(Style::Green, "all compares held")
    } else {
        output.paint.paint(Style::Red, "a compare did not hold")
    };
    output.line(&format!("{verdict}; revision {}", answer.header.revision))?;
    if answer.replayed {
        return output.line("(an earlier attempt of this request was applied; its results are not known)");
    }
    answer.results.iter().try_for_each(|result| print_result(result, output))
}

fn print_result(result: &OpResult, output: Output) -> Result<(), Failure> {
    match result {
        OpResult::Get(Some(kv)) => output.line(&format!("get     {} = {}", printable(&kv.key), short_value(&kv.value))),
        OpResult::Get(None) => output.line("get     (does not exist)"),
        OpResult::Range(range) => {
            output.line(&format!("range   {} keys{}", range.kvs.len(), if range.more { ", and more" } else { "" }))?;
            let mut pairs = range.kvs.iter();
            pairs
                .try_for_each(|kv| output.line(&format!("        {} = {}", printable(&kv.key), short_value(&kv.value))))
        }
        OpResult::Put(put) => {
            note_if_hidden(&put.key, output);
            output.line(&format!("put     {}", printable(&put.key)))
        }
        OpResult::Delete(delete) => output.line(&format!("delete  {} keys", delete.deleted)),
        OpResult::Txn(inner) => inner.results.iter().try_for_each(|result| print_result(result, output)),
    }
}

fn json_of(answer: &TxnResponse) -> Json {
    let results: Vec<Json> = answer.results.iter().map(json_of_result).collect();
    json!({
        "succeeded": answer.succeeded, "revision": answer.header.revision.get(), "replayed": answer.replayed,
        "results": results,
    })
}

fn json_of_result(result: &OpResult) -> Json {
    match result {
        OpResult::Get(kv) => json!({"get": kv.as_ref().map(|kv| render::key_value(kv, true))}),
        OpResult::Range(range) => {
            let kvs: Vec<Json> = range.kvs.iter().map(|kv| render::key_value(kv, true)).collect();
            json!({"range": {"kvs": kvs, "more": range.more}})
        }
        OpResult::Put(put) => {
            json!({"put": render::with_bytes([("key", &put.key[..])], json!({"lease": render::lease(put.lease)}))})
        }
        OpResult::Delete(delete) => json!({"delete": {"deleted": delete.deleted}}),
        OpResult::Txn(inner) => json!({"txn": json_of(inner)}),
    }
}
