//! The reads of `Kv`.
//!
//! Invariants:
//! - Each answer comes from one view of the store.
//! - All pages of a listing have the revision of the first page. If that revision is compacted meanwhile, the next page
//!   is refused as compacted.

use bytes::Bytes;
use prost::Message as _;
use quorate_member::{Call, Needs, SenderRights, StoreView, Weight, in_use};
use quorate_proto::{Key, Path, Revision, v1};
use quorate_state::change_log::LogQuery;
use quorate_state::command::{RangeQuery, Span};
use quorate_state::rules::{RuleEventKind, span_of};
use quorate_state::view::{Child, ListQuery, ReadError};

use crate::answers::errors::{Refusal, Result};
use crate::answers::{convert, sizes};
use crate::requests::cursor::Cursor;
use crate::requests::limits::ANSWER_BYTES_MAX;
use crate::requests::validate;

/// A read of at most this many keys runs on the client runtime.
const LIGHT_MAX: usize = 100;
/// If values are wanted, this many children are read at a time.
const CHILDREN_STEP: usize = 256;
/// With a full page of the log, its events stay below the 4 MiB that gRPC accepts by default.
const EVENTS_BYTES_MAX: usize = 512 << 10;
/// The room in a page for the author of a version.
const AUTHOR_BYTES: usize = 300;

pub async fn get(call: Call, request: v1::GetRequest) -> Result<v1::GetResponse> {
    let key = Key::new(request.key)?;
    let at = validate::at_revision(request.revision)?;
    let read = call.read(request.read.into(), Needs::Keys(Span::Key(key.clone())), Weight::Light, move |view| {
        let kept = || RangeQuery { revision: at, ..RangeQuery::all(Span::Key(key.clone())) };
        let kv = match view.get(&key, at) {
            Err(ReadError::Compacted { .. }) => view.kept_range(&kept())?.kvs.pop(),
            kv => kv?,
        };
        Ok((kv, view.revision()))
    });
    let (kv, revision) = read.await?;
    call.count_read(kv.as_ref().map_or(0, sizes::of_key));
    Ok(v1::GetResponse { header: Some(call.header(revision)), kv: kv.map(convert::key_value) })
}

pub async fn range(call: Call, request: v1::RangeRequest) -> Result<v1::RangeResponse> {
    let (fresh, configuration_only) = (request.read.into(), request.configuration_only);
    if configuration_only && request.count_only {
        return Err(Refusal::invalid("configuration_only is not for count_only; count the keys of the pages"));
    }
    let query = validate::range(request)?;
    let is_light = query.limit.is_some_and(|limit| limit <= LIGHT_MAX) && !configuration_only;
    let weight = if is_light { Weight::Light } else { Weight::Heavy };
    let needs = Needs::Keys(query.span.clone());
    let read = move |view: &StoreView<'_>| {
        let done =
            if configuration_only { in_use::configuration_page(view, query.clone()) } else { view.range(&query) };
        Ok((done?, query.revision.unwrap_or_else(|| view.revision())))
    };
    let (done, revision) = call.read_answer(fresh, needs, weight, read, |(done, _)| sizes::of_range(done)).await?;
    Ok(convert::range(done, Some(call.header(revision))))
}

/// Lists the direct children of a directory.
pub async fn list(call: Call, request: v1::ListRequest) -> Result<v1::ListResponse> {
    let directory = validate::directory(request.path)?;
    let at = validate::at_revision(request.revision)?;
    let limit = validate::page(request.page_size)?;
    let cursor = Cursor::given(&request.cursor, &directory)?;
    if let (Some(cursor), Some(at)) = (&cursor, at)
        && cursor.revision != at
    {
        return Err(Refusal::invalid("revision differs from the one that the page cursor is for; leave it out"));
    }
    if cursor.is_some() && !request.after.is_empty() {
        return Err(Refusal::invalid("the request has both cursor and after; give one"));
    }
    let query = ListQuery {
        dir: directory.clone(),
        revision: cursor.as_ref().map(|cursor| cursor.revision).or(at),
        after: cursor.map(|cursor| cursor.after).or((!request.after.is_empty()).then(|| request.after.into())),
        limit,
        with_values: false,
    };
    let weight = if limit <= LIGHT_MAX && !request.with_values && query.revision.is_none() {
        Weight::Light
    } else {
        Weight::Heavy
    };
    let with_values = request.with_values;
    let span = Span::below(&directory);
    let read = move |view: &StoreView<'_>| page(view, query.clone(), with_values);
    let bytes_of = |page: &Page| page.children.iter().map(sizes::of_child).sum();
    let page = call.read_answer(request.read.into(), Needs::Keys(span), weight, read, bytes_of).await?;
    let next_cursor = match page.children.last() {
        Some(last) if page.more => {
            Cursor { revision: page.revision, after: last.name.clone().into_bytes().into() }.encode(&directory)
        }
        _ => Bytes::new(),
    };
    Ok(v1::ListResponse { header: Some(call.header(page.revision)), children: page.children, next_cursor })
}

struct Page {
    children: Vec<v1::list_response::Child>,
    more: bool,
    revision: Revision,
}

fn page(view: &StoreView<'_>, mut query: ListQuery, with_values: bool) -> Result<Page, ReadError> {
    let mut page = Page { children: Vec::new(), more: false, revision: query.revision.unwrap_or(view.revision()) };
    let (limit, mut bytes) = (query.limit, 0);
    loop {
        let left = limit - page.children.len();
        query.limit = if with_values { left.min(CHILDREN_STEP) } else { left };
        let done = view.list(&query)?;
        page.more = done.more;
        page.revision = done.revision;
        query.after = done.children.last().map(|last| last.name.clone()).or(query.after);
        for child in done.children {
            if bytes >= ANSWER_BYTES_MAX {
                page.more = true;
                return Ok(page);
            }
            let kv = if with_values { value_of(view, &query, &child)? } else { None };
            let child = v1::list_response::Child {
                name: String::from_utf8_lossy(&child.name).into_owned(),
                is_key: child.is_key,
                is_directory: child.is_directory,
                kv,
            };
            bytes += child.name.len() + child.kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
            page.children.push(child);
        }
        if !page.more || page.children.len() >= limit {
            return Ok(page);
        }
    }
}

/// The key of a child at the listing's revision. `None` if the child is only a directory.
fn value_of(view: &StoreView<'_>, query: &ListQuery, child: &Child) -> Result<Option<v1::KeyValue>, ReadError> {
    if !child.is_key {
        return Ok(None);
    }
    let parent = query.dir.strip_suffix(b"/").unwrap_or(&query.dir);
    // An error is impossible: names in the tree of directories are parts of valid keys.
    let Ok(key) = Key::new([parent, &child.name[..]].join(&b'/')) else { return Ok(None) };
    Ok(view.get(&key, query.revision)?.map(convert::key_value))
}

/// The key and the directory at a path. The number of children tells something about all keys below, so the caller must
/// be able to read them.
pub async fn stat(call: Call, request: v1::StatRequest) -> Result<v1::StatResponse> {
    let path = validate::directory(request.path)?;
    let (span, key) = match Path::new(path.clone()) {
        Ok(path) => (Span::Subtree(path.clone()), Some(path.into_key())),
        Err(_) => (Span::below(&path), None),
    };
    let read = call.read(request.read.into(), Needs::Keys(span), Weight::Light, move |view| {
        Ok((view.stat(&path)?, view.revision()))
    });
    let (stat, revision) = read.await?;
    let (kv, value_bytes) = match (stat.meta, key) {
        (Some((meta, value_bytes)), Some(key)) => (Some(convert::meta(key, &meta)), value_bytes),
        _ => (None, 0),
    };
    Ok(v1::StatResponse {
        header: Some(call.header(revision)),
        kv,
        directory: stat.directory.map(|directory| v1::Directory {
            children: convert::count(directory.children),
            children_revision: directory.children_revision.get(),
            next_sequence: convert::count(directory.next_sequence),
        }),
        value_bytes: convert::count(value_bytes),
    })
}

/// The versions of a key, the newest first.
pub async fn history(call: Call, request: v1::HistoryRequest) -> Result<v1::HistoryResponse> {
    let key = Key::new(request.key)?;
    let (before, limit) = (validate::at_revision(request.before_revision)?, validate::page(request.limit)?);
    let needs = Needs::Keys(Span::Key(key.clone()));
    let read = move |view: &StoreView<'_>| {
        let mut page = v1::HistoryResponse { compact_revision: view.compact_revision().get(), ..Default::default() };
        let mut bytes = 0;
        view.versions(&key, before, |revision, kv| {
            let value_bytes = kv.as_ref().map_or(0, |kv| kv.value.len());
            bytes += AUTHOR_BYTES + key.as_bytes().len() + if request.keys_only { 0 } else { value_bytes };
            page.more = page.versions.len() >= limit || bytes > ANSWER_BYTES_MAX && !page.versions.is_empty();
            if page.more {
                return false;
            }
            let deleted = kv.is_none();
            let kv = match kv {
                Some(kv) if request.keys_only => convert::meta(kv.key, &kv.meta),
                Some(kv) => convert::key_value(kv),
                None => v1::KeyValue { key: key.to_bytes(), mod_revision: revision.get(), ..Default::default() },
            };
            page.versions.push(v1::history_response::Version {
                kv: Some(kv),
                deleted,
                value_bytes: value_bytes as u64,
                author: None,
            });
            true
        })?;
        for version in &mut page.versions {
            let revision = Revision(version.kv.as_ref().map_or(0, |kv| kv.mod_revision));
            version.author = view.authorship(revision)?.map(convert::author);
        }
        convert::name_tokens(view, page.versions.iter_mut().map(|version| &mut version.author))?;
        Ok((page, view.revision()))
    };
    let (page, revision) =
        call.read_answer(request.read.into(), needs, Weight::Heavy, read, |(page, _)| page.encoded_len()).await?;
    Ok(v1::HistoryResponse { header: Some(call.header(revision)), ..page })
}

/// The revisions that have changed a subtree, the newest first.
pub async fn log(call: Call, request: v1::LogRequest) -> Result<v1::LogResponse> {
    // The log has no values, and tells who has moved a subtree.
    let call = call.with_old_copies();
    let query = LogQuery {
        span: validate::logged_span(request.key, request.prefix)?,
        before: validate::at_revision(request.before_revision)?,
        limit: validate::page(request.limit)?,
        bytes_max: ANSWER_BYTES_MAX,
    };
    let (needs, sender) = (Needs::Keys(query.span.clone()), call.sender());
    let read = move |view: &StoreView<'_>| {
        let page = view.log(&query)?;
        let mut page = v1::LogResponse {
            header: None,
            entries: page.revisions.into_iter().map(convert::log_entry).collect(),
            next_before_revision: page.next.unwrap_or_default().get(),
            compact_revision: view.compact_revision().get(),
            ..Default::default()
        };
        convert::name_tokens(view, page.entries.iter_mut().map(|entry| &mut entry.author))?;
        if request.events {
            add_events(&mut page, &query, &sender, view)?;
        }
        Ok((page, view.revision()))
    };
    let (page, revision) =
        call.read_answer(request.read.into(), needs, Weight::Heavy, read, |(page, _)| page.encoded_len()).await?;
    Ok(v1::LogResponse { header: Some(call.header(revision)), ..page })
}

/// Adds the events between the bounds of a page, so that each event belongs to one page.
fn add_events(
    page: &mut v1::LogResponse,
    query: &LogQuery,
    sender: &SenderRights,
    view: &StoreView<'_>,
) -> Result<(), ReadError> {
    let revisions = Revision(page.next_before_revision)..query.before.unwrap_or(view.revision().next());
    let mut bytes = 0;
    Ok(view.rule_events(&query.span, revisions, |event| {
        let (path, is_of_rule) = (&event.subject.path, !matches!(event.kind, RuleEventKind::RolloutEnded { .. }));
        if sender.has(view, &Needs::Keys(span_of(path)))? || is_of_rule && sender.writes_below(view, path)? {
            let mut event = convert::log_event(event);
            convert::name_tokens(view, [&mut event.author, &mut event.starter])?;
            bytes += event.encoded_len();
            page.events_omitted = page.events.len() >= query.limit || bytes > EVENTS_BYTES_MAX;
            page.events.extend((!page.events_omitted).then_some(event));
        }
        Ok(!page.events_omitted)
    })?)
}
