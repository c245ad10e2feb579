//! Candidates for completion with TAB: keys, members, services, hosts, leases and accounts of the cluster.
//!
//! Invariants:
//! - If the cluster does not answer within [`PATIENCE`], there are no candidates and no error.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::Duration;

use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use quorate::{Client, Result};

use crate::clusters::Clusters;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::shared::running::block_on;
use crate::target::{OPTIONS, PASSWORD, TargetArgs, TargetOption, variable};

const PATIENCE: Duration = Duration::from_secs(1);
/// The largest page that a member returns.
const PAGE: u32 = 10_000;

/// Completes a key by the children of the typed directory.
pub fn keys() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| candidates(typed, async |client| keys_of(typed.as_bytes(), client).await))
}

pub fn members() -> ArgValueCompleter {
    completer(async |client| {
        let members = client.members_serializable().await?.members;
        Ok(members.into_iter().map(|member| member.name.into()).collect())
    })
}

pub fn services() -> ArgValueCompleter {
    completer(async |client| Ok(client.services().await?.into_iter().map(|each| each.name.into()).collect()))
}

pub fn hosts() -> ArgValueCompleter {
    completer(async |client| Ok(client.hosts().await?.into_iter().map(|each| each.name.into()).collect()))
}

pub fn leases() -> ArgValueCompleter {
    completer(async |client| Ok(client.leases().await?.iter().map(|id| id.to_string().into()).collect()))
}

pub fn users() -> ArgValueCompleter {
    completer(async |client| Ok(client.auth().users().await?.into_iter().map(|user| user.name.into()).collect()))
}

pub fn roles() -> ArgValueCompleter {
    completer(async |client| Ok(client.auth().roles().await?.into_iter().map(|role| role.name.into()).collect()))
}

pub fn api_tokens() -> ArgValueCompleter {
    completer(async |client| {
        Ok(client.auth().tokens().await?.iter().map(|token| token.id.to_string().into()).collect())
    })
}

pub fn issuers() -> ArgValueCompleter {
    completer(async |client| Ok(client.auth().issuers().await?.into_iter().map(|each| each.name.into()).collect()))
}

/// Completes the name of a cluster in the user's file.
pub fn clusters() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        let names = Clusters::read().map(|clusters| clusters.all.into_keys()).into_iter().flatten();
        let fitting = names.filter(|name| name.as_bytes().starts_with(typed.as_bytes()));
        fitting.map(CompletionCandidate::new).collect()
    })
}

async fn keys_of(typed: &[u8], client: Client) -> Result<Vec<OsString>> {
    if !typed.is_empty() && !typed.starts_with(b"/") {
        let page = client.prefix(typed).keys_only().page_size(PAGE).page().await?;
        return Ok(page.kvs.into_iter().map(|kv| OsString::from_vec(kv.key.to_vec())).collect());
    }
    let typed = String::from_utf8_lossy(typed);
    let directory = typed.rsplit_once('/').map_or("", |(directory, _)| directory);
    let listed = client.list(if directory.is_empty() { "/" } else { directory }).page_size(PAGE).page().await?;
    let names = listed.children.iter().flat_map(|child| {
        let path = format!("{directory}/{}", child.name);
        let below = child.is_directory.then(|| format!("{path}/"));
        child.is_key.then_some(path).into_iter().chain(below)
    });
    Ok(names.map(OsString::from).collect())
}

/// Completes by names that do not depend on the typed text.
fn completer(ask: impl AsyncFn(Client) -> Result<Vec<OsString>> + Send + Sync + 'static) -> ArgValueCompleter {
    ArgValueCompleter::new(move |typed: &OsStr| candidates(typed, &ask))
}

/// Asks the cluster, and keeps the answers that begin with the typed text.
fn candidates(typed: &OsStr, ask: impl AsyncFnOnce(Client) -> Result<Vec<OsString>>) -> Vec<CompletionCandidate> {
    let asked = async {
        let client = connection()?.client()?;
        let answer = tokio::time::timeout(PATIENCE, ask(client)).await;
        Ok(answer.ok().and_then(Result::ok).unwrap_or_default())
    };
    let answers: Vec<OsString> = block_on(asked).unwrap_or_default();
    let fitting = answers.into_iter().filter(|answer| answer.as_bytes().starts_with(typed.as_bytes()));
    fitting.map(CompletionCandidate::new).collect()
}

/// The cluster of the typed command line, or else of the environment.
fn connection() -> Result<Connection, Failure> {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let typed = |option: &TargetOption| {
        let flag = format!("--{}", option.name);
        let next_word = words.iter().position(|word| *word == flag).and_then(|at| words.get(at + 1).cloned());
        let same_word = || words.iter().find_map(|word| word.strip_prefix(&flag)?.strip_prefix('=').map(str::to_owned));
        Some((option.name, next_word.or_else(same_word)?))
    };
    let named = OPTIONS.iter().map(|option| (option.name, option.variable)).chain([PASSWORD]);
    let (flags, variables) = (OPTIONS.iter().filter_map(typed), named.filter_map(variable));
    Connection::unattended(&TargetArgs { flags: flags.collect(), variables: variables.collect() }, PATIENCE)
}
