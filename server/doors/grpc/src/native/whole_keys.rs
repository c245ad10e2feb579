//! `Kv.Inspect` and `Kv.Apply`: keys with their attributes and owners.
//!
//! Invariants:
//! - This file names no single attribute but the access list, so a new one passes through it.
//! - While access control is enabled, only the role `root` gets the hash of a password.

use prost::Message as _;
use quorate_member::{Call, Needs, StoreView, Weight, in_use};
use quorate_proto::{Key, LeaseId, v1};
use quorate_state::command::{Command, Owner, RangeQuery, Span};
use quorate_state::key::{Attributes, EDITS_MAX, KeyEdit};
use quorate_state::outcome::{Done, RangeDone};
use quorate_state::view::ReadError;

use crate::answers::convert;
use crate::answers::errors::{Refusal, Result, unexpected_outcome};
use crate::requests::limits::ANSWER_BYTES_MAX;
use crate::requests::validate;

pub async fn inspect(call: Call, request: v1::InspectRequest) -> Result<v1::InspectResponse> {
    // The end of the longest key is too long for a range.
    let span = if !request.start.is_empty() && request.end == Key::after(&request.start) {
        Span::Key(Key::new(request.start)?)
    } else {
        validate::bounds(request.start, request.end)?
    };
    let query = RangeQuery {
        revision: validate::at_revision(request.revision)?,
        limit: Some(validate::page(request.limit)?),
        bytes_max: Some(ANSWER_BYTES_MAX),
        keys_only: request.keys_only,
        ..RangeQuery::all(span.clone())
    };
    let (sender, needs) = (call.sender(), Needs::Keys(span));
    let read = move |view: &StoreView<'_>| -> Result<_, ReadError> {
        Ok((page(view, &query, sender.has(view, &Needs::Root)?)?, query.revision.unwrap_or_else(|| view.revision())))
    };
    let (page, revision) =
        call.read_answer(request.read.into(), needs, Weight::Heavy, read, |(page, _)| page.encoded_len()).await?;
    Ok(v1::InspectResponse { header: Some(call.header(revision)), ..page })
}

fn page(view: &StoreView<'_>, query: &RangeQuery, shows_secrets: bool) -> Result<v1::InspectResponse, ReadError> {
    let done = match view.range(query) {
        Err(ReadError::Compacted { .. }) => return Ok(kept_page(view.kept_range(query)?)),
        done => done?,
    };
    let (mut page, mut bytes) = (v1::InspectResponse { more: done.more, ..Default::default() }, 0);
    let past = query.revision.filter(|at| *at < view.revision());
    for kv in done.kvs {
        let attributes = view.attributes(&kv, query.revision)?;
        let attributes_hidden = !shows_secrets && attributes.as_ref().is_some_and(Attributes::has_secret);
        let details = attributes.iter().flat_map(Attributes::describe);
        let key = v1::InspectedKey {
            attributes: attributes.as_ref().filter(|_| !attributes_hidden).map(Attributes::to_text),
            attributes_hidden,
            details: details.map(|(name, text)| v1::KeyDetail { name: name.to_owned(), text }).collect(),
            owner: in_use::user_of(view, &kv, query.revision)?,
            restricted: attributes.as_ref().is_some_and(|attributes| !attributes.access.is_open()),
            protected_later: match (past, &attributes) {
                (Some(at), Some(then)) => view.was_protected_after(&kv.key, at, &then.access)?,
                _ => false,
            },
            kv: Some(convert::key_value(kv)),
        };
        bytes += key.encoded_len();
        if bytes > ANSWER_BYTES_MAX && !page.keys.is_empty() {
            page.more = true;
            break;
        }
        page.keys.push(key);
    }
    Ok(page)
}

/// Kept history has no attributes.
fn kept_page(done: RangeDone) -> v1::InspectResponse {
    let keys = done.kvs.into_iter().map(|kv| v1::InspectedKey {
        owner: in_use::user_of_kept(&kv),
        kv: Some(convert::key_value(kv)),
        ..Default::default()
    });
    v1::InspectResponse { keys: keys.collect(), more: done.more, ..Default::default() }
}

pub async fn apply(call: Call, mut request: v1::ApplyRequest) -> Result<v1::ApplyResponse> {
    let call = validate::authored(call, &mut request.note, request.override_rules)?;
    let (id, edits) = (validate::request_id(request.id.as_ref())?, edits(request.edits)?);
    if request.dry_run {
        let (tried, warnings) = call.try_edits(edits).await?;
        return Ok(v1::ApplyResponse {
            header: Some(call.header(tried.revision)),
            log_index: tried.log_index,
            warnings,
        });
    }
    let written = call.write(id, Command::Edit(edits)).await?;
    let Done::Edit = written.done else { return Err(unexpected_outcome(&written.done)) };
    Ok(v1::ApplyResponse { header: Some(written.header), log_index: written.log_index, warnings: Vec::new() })
}

pub(super) fn edits(edits: Vec<v1::KeyEdit>) -> Result<Vec<KeyEdit>> {
    if edits.len() > EDITS_MAX {
        return Err(Refusal::too_large(format!("the request has more than {EDITS_MAX} edits; split it")));
    }
    edits.into_iter().map(edit).collect()
}

fn edit(edit: v1::KeyEdit) -> Result<KeyEdit> {
    let key = Key::new(edit.key)?;
    if edit.remove && (!edit.value.is_empty() || edit.attributes.is_some() || edit.lease_id != 0) {
        return Err(Refusal::invalid(format!("the edit removes {key}; leave out value, attributes and lease_id")));
    }
    let attributes = edit.attributes.as_deref().map(Attributes::from_text).transpose().map_err(|error| {
        Refusal::invalid(format!(
            "the attributes of {key} cannot be read: {error}; give them as the cluster wrote them"
        ))
    })?;
    Ok(KeyEdit {
        key,
        value: (!edit.remove).then_some(edit.value),
        lease: LeaseId::new(edit.lease_id).map_or(Owner::Keep, Owner::Lease),
        expect: validate::expect(edit.expect)?,
        attributes,
        force: edit.force,
    })
}
