//! Translates requests to commands and reads, and makes all checks that need only the request.
//!
//! Invariants:
//! - A request that passes is within all limits, except for the size of values: `Call::write` checks that.
//! - Every refusal says what is wrong, and what to do instead.

use bytes::Bytes;
use prost::Message as _;
use quorate_member::new_lease_id;
use quorate_proto::{ClientId, Key, LeaseId, Path, Revision, v1};
use quorate_state::command::{
    Author, Command, CopyTree, Delete, Expect, Fence, Owner, Put, RangeQuery, Refine, RequestId, Span,
};
use tonic::metadata::MetadataMap;

use super::limits::{ANSWER_BYTES_MAX, CHANGES_MAX, PAGE_DEFAULT, PAGE_MAX, TTL_MS_MAX, TTL_MS_MIN};
use crate::answers::errors::{Refusal, Result};

const FENCE_METADATA: &str = "quorate-fence-bin";

/// `/` and twenty digits, which a sequential put adds to its directory.
const SEQUENCE_BYTES: usize = 21;

/// Takes the note out of a write.
pub fn note(note: &mut String) -> Result<String> {
    let (bytes, bytes_max) = (note.len(), Author::NOTE_BYTES_MAX);
    if bytes > bytes_max {
        return Err(Refusal::invalid(format!(
            "the note has {bytes} bytes, at most {bytes_max} are allowed; shorten it"
        )));
    }
    Ok(std::mem::take(note))
}

/// The call of a write, with its note and its wish to pass the rules.
pub fn authored(call: quorate_member::Call, text: &mut String, overrides: bool) -> Result<quorate_member::Call> {
    if overrides && text.trim().is_empty() {
        return Err(Refusal::invalid("override_rules needs a note; say why the rules must not hold"));
    }
    let call = call.with_note(note(text)?);
    Ok(if overrides { call.overriding_rules() } else { call })
}

/// The keys whose changes `Log` lists.
pub fn logged_span(key: Bytes, is_prefix: bool) -> Result<Span> {
    if is_prefix || key.ends_with(b"/") {
        let end = Key::prefix_end(&key).unwrap_or_default();
        return bounds(key, end);
    }
    let key = Key::new(key)?;
    Ok(Path::of(&key).map_or(Span::Key(key), Span::Subtree))
}

/// The id of a write, if the client has set one.
pub fn request_id(id: Option<&v1::WriteId>) -> Result<Option<RequestId>> {
    let Some(id) = id else { return Ok(None) };
    let client = ClientId::new(id.client_id)
        .ok_or_else(|| Refusal::invalid("id.client_id is 0; choose a random one for each client process"))?;
    if id.sequence == 0 {
        return Err(Refusal::invalid("id.sequence is 0; sequences begin with 1"));
    }
    if id.lowest_unacknowledged > id.sequence {
        return Err(Refusal::invalid(format!(
            "id.lowest_unacknowledged {} is above id.sequence {}, whose answer is still to come",
            id.lowest_unacknowledged, id.sequence
        )));
    }
    Ok(Some(RequestId {
        client,
        sequence: id.sequence,
        lowest_unacknowledged: id.lowest_unacknowledged.max(1),
        seen_index: id.seen_log_index,
    }))
}

/// The revision of a read. `None` means the newest.
pub fn at_revision(revision: i64) -> Result<Option<Revision>> {
    match revision {
        0 => Ok(None),
        1.. => Ok(Some(Revision(revision))),
        _ => Err(Refusal::invalid(format!("revision {revision} is negative; 0 means the newest"))),
    }
}

/// A lease id that must be set.
pub fn lease(id: i64) -> Result<LeaseId> {
    LeaseId::new(id).ok_or_else(|| Refusal::invalid("lease_id is 0, which names no lease"))
}

pub fn ttl(ttl_ms: u64) -> Result<u64> {
    if (TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms) {
        return Ok(ttl_ms);
    }
    Err(Refusal::invalid(format!("ttl_ms {ttl_ms} is not between {TTL_MS_MIN} (500 ms) and {TTL_MS_MAX} (10 years)")))
}

/// A directory: a path, or `/`.
pub fn directory(path: impl Into<Bytes>) -> Result<Bytes> {
    let path = path.into();
    if &path[..] == b"/" { Ok(path) } else { Ok(Path::new(path)?.into_key().into_bytes()) }
}

/// The number of keys or children in an answer.
pub fn page(limit: u32) -> Result<usize> {
    match usize::try_from(limit).unwrap_or(usize::MAX) {
        0 => Ok(PAGE_DEFAULT),
        limit if limit <= PAGE_MAX => Ok(limit),
        limit => Err(Refusal::invalid(format!("{limit} at a time is over the bound of {PAGE_MAX}; page through"))),
    }
}

/// `[start, end)`. An empty `start` or `end` means no limit on that side.
pub fn bounds(start: Bytes, end: Bytes) -> Result<Span> {
    for (name, bound) in [("start", &start), ("end", &end)] {
        if bound.len() > Key::BYTES_MAX {
            return Err(Refusal::invalid(format!(
                "the {name} of the range has {} bytes; a key has at most {}",
                bound.len(),
                Key::BYTES_MAX
            )));
        }
    }
    if !end.is_empty() && end <= start {
        return Err(Refusal::invalid("the range ends before it starts; end is exclusive, empty for no end"));
    }
    Ok(Span::Range { start, end: (!end.is_empty()).then_some(end) })
}

pub fn fence(fence: Option<v1::Fence>) -> Result<Option<Fence>> {
    let Some(v1::Fence { key, token }) = fence else { return Ok(None) };
    // A token of 0 would match a key that does not exist.
    if key.is_empty() || token < 1 {
        return Err(Refusal::invalid(
            "a fence needs the key and the token that the lock or election has answered with",
        ));
    }
    Ok(Some(Fence { key: Key::new(key)?, token: Revision(token) }))
}

/// The fences in the metadata of a call. Each value is a `Fence` in the encoding of Protobuf.
pub fn fences(metadata: &MetadataMap) -> Result<Vec<Fence>> {
    let mut fences = Vec::new();
    for value in metadata.get_all_bin(FENCE_METADATA) {
        let decoded = value.to_bytes().ok().and_then(|bytes| v1::Fence::decode(bytes).ok());
        let wrong = || Refusal::invalid(format!("each value of {FENCE_METADATA} must be one encoded Fence"));
        fences.extend(fence(Some(decoded.ok_or_else(wrong)?))?);
    }
    Ok(fences)
}

pub fn put(request: v1::PutRequest) -> Result<Put> {
    let key = Key::new(request.key)?;
    let expect = expect(request.expect)?;
    if request.sequential {
        Path::new(key.to_bytes())?;
        if key.as_bytes().len() + SEQUENCE_BYTES > Key::BYTES_MAX {
            return Err(Refusal::invalid("the directory is too long for a sequential name below it"));
        }
        if matches!(expect, Expect::Present | Expect::ModRevision(_)) {
            return Err(Refusal::invalid("a sequential put makes a new key: it cannot expect one that is there"));
        }
    }
    if request.must_have_parent {
        Path::new(key.to_bytes())?;
    }
    let owner = match request.owner {
        None | Some(v1::put_request::Owner::KeepLease(false)) => Owner::None,
        Some(v1::put_request::Owner::LeaseId(id)) => Owner::Lease(lease(id)?),
        Some(v1::put_request::Owner::TtlMs(ttl_ms)) => Owner::Ttl { lease: new_lease_id(), ttl_ms: ttl(ttl_ms)? },
        Some(v1::put_request::Owner::KeepLease(true)) => Owner::Keep,
    };
    Ok(Put {
        key,
        value: Some(request.value),
        owner,
        expect,
        return_previous: request.return_previous,
        must_have_parent: request.must_have_parent,
        sequential: request.sequential,
    })
}

pub fn expect(expect: Option<v1::Expect>) -> Result<Expect> {
    use v1::expect::What;
    match expect.and_then(|expect| expect.what) {
        None => Ok(Expect::Anything),
        Some(What::Absent(true)) => Ok(Expect::Absent),
        Some(What::Present(true)) => Ok(Expect::Present),
        Some(What::Absent(false) | What::Present(false)) => {
            Err(Refusal::invalid("expect.absent and expect.present are true or left out; use the other one"))
        }
        Some(What::ModRevision(revision @ 1..)) => Ok(Expect::ModRevision(Revision(revision))),
        Some(What::ModRevision(_)) => {
            Err(Refusal::invalid("expect.mod_revision is at least 1; use expect.absent for a key that must not exist"))
        }
    }
}

pub fn delete(request: v1::DeleteRequest) -> Result<Delete> {
    use v1::delete_request::Scope;
    let scope = Scope::try_from(request.scope).map_err(|_| unknown("scope", request.scope))?;
    let expect = expect(request.expect)?;
    if scope != Scope::Range && !request.end.is_empty() {
        return Err(Refusal::invalid("end is for the scope RANGE only"));
    }
    if scope != Scope::Key && (expect != Expect::Anything || request.must_be_empty) {
        return Err(Refusal::invalid("expect and must_be_empty are for the scope KEY only"));
    }
    let span = match scope {
        Scope::Key if request.must_be_empty => Span::Key(Path::new(request.key)?.into_key()),
        Scope::Key => Span::Key(Key::new(request.key)?),
        Scope::Subtree => Span::Subtree(Path::new(request.key)?),
        Scope::Range => bounds(request.key, request.end)?,
    };
    Ok(Delete {
        span,
        expect,
        must_be_empty: request.must_be_empty,
        return_previous: request.return_previous,
        limit: Some(CHANGES_MAX),
    })
}

pub fn range(request: v1::RangeRequest) -> Result<RangeQuery> {
    use v1::range_request::Order;
    let order = Order::try_from(request.order).map_err(|_| unknown("order", request.order))?;
    Ok(RangeQuery {
        span: bounds(request.start, request.end)?,
        revision: at_revision(request.revision)?,
        limit: if request.count_only { None } else { Some(page(request.limit)?) },
        bytes_max: Some(ANSWER_BYTES_MAX),
        descending: order == Order::Descending,
        keys_only: request.keys_only,
        count_only: request.count_only,
        count_all: false,
        refine: Refine::default(),
    })
}

/// A copy, or a move if `remove_source` is set.
pub fn copy(from: String, to: String, keep_leases: bool, remove_source: bool) -> Result<Command> {
    let (from, to) = (Path::new(from)?, Path::new(to)?);
    let inside = |inner: &Path, outer: &Path| {
        inner.as_bytes().strip_prefix(outer.as_bytes()).is_some_and(|rest| rest.is_empty() || rest[0] == b'/')
    };
    if inside(&from, &to) || inside(&to, &from) {
        return Err(Refusal::invalid(format!("{from} and {to} overlap; choose a destination outside the source")));
    }
    Ok(Command::CopyTree(CopyTree { from, to, keep_leases, remove_source, limit: CHANGES_MAX }))
}

/// The error for an enum value that this version does not know.
pub fn unknown(field: &str, value: i32) -> Refusal {
    Refusal::invalid(format!("{field} {value} is not known to this version"))
}

#[cfg(test)]
mod tests;
