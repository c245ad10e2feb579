//! The routes `kv/…`, and the planner that they share with `txn`.
//!
//! | file | job |
//! |---|---|
//! | `names` | the keys of the store for a client's key or prefix |
//! | `instances` | the keys of discovery, which lists and recursive deletes skip |
//! | `entry`, `reads` | entries, listings and their indexes |
//! | `operation` | the operations of a request, and the rights that they need |
//! | `plan`, `effect` | run operations in memory, and turn the result into one transaction |
//! | `commit` | reads, plans and writes until no other writer was faster |

mod commit;
mod effect;
mod entry;
mod instances;
mod names;
mod operation;
mod plan;
mod reads;

use bytes::Bytes;
use quorate_member::watch::Scope;
use quorate_member::{Call, Freshness, Needs, StoreView, Weight};
use quorate_proto::Key;
use quorate_state::command::Span;

use crate::{Answered, ConsulError, ConsulReply, ConsulRequest, Indexed};
pub(crate) use commit::{WriterTurns, commit};
pub(crate) use entry::KeyEntry;
pub(crate) use names::KvRoot;
pub(crate) use operation::{KeyCondition, KeyOperation, KeyVerb, KeyWrite, SessionText};
use plan::OpRefusal;

/// A plain put sends its value twice, to compare and to write it. Above this size, a read before the write is cheaper.
const PLAIN_PUT_BYTES_MAX: usize = 16 << 10;

pub(crate) async fn get(request: &ConsulRequest) -> Answered {
    let root = KvRoot::of(request.door());
    let found = if request.has("keys") {
        // Consul still accepts its old misspelling.
        let separator = request.param("separator").or_else(|| request.param("seperator")).unwrap_or_default();
        list(request, root, Some(Bytes::copy_from_slice(separator.as_bytes()))).await?
    } else if request.has("recurse") {
        list(request, root, None).await?
    } else {
        return get_one(request, root).await;
    };
    Ok(found.value.map_or_else(ConsulReply::not_found, ConsulReply::json_parts).with_index(found.index))
}

async fn get_one(request: &ConsulRequest, root: KvRoot) -> Answered {
    let key = key_in_path(request, &root)?;
    let read = |call: Call, fresh| {
        let (key, root) = (key.clone(), root.clone());
        async move {
            let needs = Needs::Keys(Span::Key(key.clone()));
            Ok(call.read(fresh, needs, Weight::Light, move |view| reads::one(view, &root, &key)).await?)
        }
    };
    let found = request.blocking(Scope::Key(key.clone()), read).await?;
    request.call.count_read(found.value.as_ref().map_or(0, |entry| entry.value.len()));
    let reply = match found.value {
        None => ConsulReply::not_found(),
        Some(entry) if request.has("raw") => ConsulReply::raw(entry.value),
        Some(entry) => ConsulReply::json(&[entry]),
    };
    Ok(reply.with_index(found.index))
}

/// Lists names if there is a separator, which may be empty, and else entries. The result is JSON, or `None` for a 404.
async fn list(
    request: &ConsulRequest,
    root: KvRoot,
    separator: Option<Bytes>,
) -> Answered<Indexed<Option<Vec<Bytes>>>> {
    let prefix = root.prefix(request.rest())?;
    let read = |call: Call, fresh| {
        let (needs, prefix, separator) = (prefix.reading(), prefix.clone(), separator.clone());
        let listed = move |view: &StoreView<'_>| match &separator {
            Some(separator) => reads::names(view, &prefix, separator),
            None => reads::entries(view, &prefix),
        };
        async move {
            let read = call.read_answer(fresh, needs, Weight::Heavy, listed, |found| {
                found.value.iter().flatten().flatten().map(Bytes::len).sum()
            });
            let Indexed { value, index, revision } = read.await?;
            Ok(Indexed { value: value?, index, revision })
        }
    };
    if separator.is_some() {
        return request.blocking(prefix.scope(), read).await;
    }
    let parent = root.parent_of(request.rest())?;
    request.blocking_unless_empty(prefix.scope(), read, |listed| listed.is_none().then(|| parent.scope())).await
}

pub(crate) async fn put(request: &ConsulRequest) -> Answered {
    refuse_conflict(request, &["cas", "acquire", "release"])?;
    let key = key_in_path(request, &KvRoot::of(request.door()))?;
    let condition = match (request.number("cas")?, request.param("acquire"), request.param("release")) {
        (Some(index), _, _) => KeyCondition::Index(index),
        (_, Some(session), _) => KeyCondition::Acquire(SessionText::new(session)),
        (_, _, Some(session)) => KeyCondition::Release(SessionText::new(session)),
        _ => KeyCondition::Always,
    };
    let flags = request.number("flags")?.unwrap_or(0);
    let is_plain = matches!(condition, KeyCondition::Always) && flags == 0;
    if is_plain
        && request.body.len() <= PLAIN_PUT_BYTES_MAX
        && commit::put_plain(request, &key, request.body.clone()).await?
    {
        return Ok(ConsulReply::boolean(true));
    }
    let write = KeyWrite { value: request.body.clone(), flags, condition };
    decide(request, KeyOperation::OnKey(key, KeyVerb::Write(write))).await
}

pub(crate) async fn delete(request: &ConsulRequest) -> Answered {
    refuse_conflict(request, &["cas", "recurse"])?;
    refuse_empty_part(request.rest())?;
    let root = KvRoot::of(request.door());
    let span = if request.has("recurse") {
        let prefix = root.prefix(request.rest())?;
        if prefix.among_instances().is_some() {
            return decide(request, KeyOperation::DeleteTree(prefix)).await;
        }
        prefix.span()
    } else {
        let key = key_in_path(request, &root)?;
        if let Some(index) = request.number("cas")? {
            return decide(request, KeyOperation::OnKey(key, KeyVerb::Delete(Some(index)))).await;
        }
        Span::Key(key)
    };
    commit::delete_plain(request, span).await?;
    Ok(ConsulReply::boolean(true))
}

/// Runs one operation, and answers whether its condition held.
async fn decide(request: &ConsulRequest, operation: KeyOperation) -> Answered {
    match commit(request, Freshness::LINEARIZABLE, vec![operation]).await?.refusals.pop() {
        None => Ok(ConsulReply::boolean(true)),
        Some((_, OpRefusal::Unmet(_) | OpRefusal::Delayed(_))) => Ok(ConsulReply::boolean(false)),
        Some((_, OpRefusal::Invalid(text))) => Err(ConsulError::failed(text)),
    }
}

fn key_in_path(request: &ConsulRequest, root: &KvRoot) -> Answered<Key> {
    match request.rest() {
        "" => Err(ConsulError::invalid("Missing key name")),
        name => root.key(name),
    }
}

/// An empty variable turns `t/$name/` into `t//`. Reads and puts take that for `t/`, which a delete must not reach.
fn refuse_empty_part(name: &str) -> Answered<()> {
    if name.starts_with('/') || name.contains("//") {
        return Err(ConsulError::invalid(format!(
            "Invalid key name {name:?}: a part of it is empty, so nothing was deleted; remove the extra slash, or use \
             txn for a key that has it"
        )));
    }
    Ok(())
}

fn refuse_conflict(request: &ConsulRequest, exclusive: &[&str]) -> Answered<()> {
    let given: Vec<&str> = exclusive.iter().copied().filter(|name| request.has(name)).collect();
    if given.len() > 1 {
        return Err(ConsulError::invalid(format!("Conflicting flags: {}; use only one of them", given.join(", "))));
    }
    Ok(())
}
