//! Keys of the store. The first byte names the table.
//!
//! Invariants:
//! - Numbers have 8 bytes, big-endian, so that byte order is number order. In `h` the revision is inverted, so that the
//!   newest version of a key comes first.
//! - `esc` keeps byte order: `00` becomes `00 ff`, and `00 01` is the end. The keys `61`, `61 00`, `61 01` become
//!   `61 00 01` < `61 00 ff 00 01` < `61 01 00 01`. A seek to `esc(k) 00 02` finds the next key after `k`.

use bytes::Bytes;
use quorate_proto::{ApiTokenId, LeaseId, MemberId, Revision};

use super::DecodeError;

/// First bytes of keys.
pub(crate) mod table {
    /// Metadata of the newest version, by key.
    pub(crate) const CURRENT: u8 = b'c';
    /// Every readable version with its value, by key and revision.
    pub(crate) const HISTORY: u8 = b'h';
    /// One record for each applied batch.
    pub(crate) const RECORD: u8 = b'r';
    /// The record of each directory that has children.
    pub(crate) const DIRECTORY: u8 = b'd';
    /// What each child of a directory is, by directory and name.
    pub(crate) const CHILD: u8 = b'e';
    /// The record of each node that differs from the default, by path.
    pub(crate) const NODE: u8 = b'n';
    /// The paths of the nodes that have a removal rule.
    pub(crate) const REMOVABLE: u8 = b'x';
    /// The former attributes of nodes, by path and the revision that replaced them.
    pub(crate) const PAST: u8 = b'p';
    /// The entries of `p`, by revision and path.
    pub(crate) const PAST_CHANGE: u8 = b'q';
    /// Leases.
    pub(crate) const LEASE: u8 = b'l';
    /// The keys of each lease.
    pub(crate) const ATTACHED: u8 = b'a';
    /// Records of which there is one, or few.
    pub(crate) const SINGLETON: u8 = b's';
    /// Users, by name.
    pub(crate) const USER: u8 = b'u';
    /// Roles, by name.
    pub(crate) const ROLE: u8 = b'g';
    /// API tokens.
    pub(crate) const API_TOKEN: u8 = b't';
    /// The public keys of sessions, by the member that signs them.
    pub(crate) const SESSION_KEY: u8 = b'k';
    /// The issuers of JWTs, by name.
    pub(crate) const ISSUER: u8 = b'i';
    /// The bindings of issuers, by id.
    pub(crate) const BINDING: u8 = b'm';
    /// The limits of each rule, by path.
    pub(crate) const RULE: u8 = b'b';
    /// The usage of each rule, by path.
    pub(crate) const USAGE: u8 = b'f';
    /// The revisions that rules keep, by the path of the rule and the revision.
    pub(crate) const KEPT: u8 = b'y';
    /// Running rollouts, by path.
    pub(crate) const ROLLOUT: u8 = b'o';
    /// The last events of rules and rollouts, by their numbers.
    pub(crate) const EVENT: u8 = b'j';
    /// The last violations of each rule, by its path and their slots.
    pub(crate) const VIOLATION: u8 = b'v';
}

pub(crate) const FORMAT: &[u8] = b"sformat";
pub(crate) const HEAD: &[u8] = b"shead";
pub(crate) const MEMBERSHIP: &[u8] = b"smembership";
pub(crate) const HOLDS_SINCE: &[u8] = b"sholds";
pub(crate) const ATTRIBUTES_SINCE: &[u8] = b"sattributes";
pub(crate) const SECRET: &[u8] = b"ssecret";
pub(crate) const RULES_REVISION: &[u8] = b"srules";
/// It lies in the table of the events, so that the scrub covers it.
pub(crate) const EVENT_COUNTS: &[u8] = &[table::EVENT];
pub(crate) const RESTORED_FROM: &[u8] = b"srestored-from";
pub(crate) const RESTORED_TO: &[u8] = b"srestored-to";
pub(crate) const RESTORED_ORIGIN: &[u8] = b"srestored-origin";
pub(crate) const RESTORED_OVER: &[u8] = b"srestored-over";
pub(crate) const PURGED: &[u8] = b"spurged";
pub(crate) const DIGEST_PREFIX: &[u8] = b"sdigest/";
/// Has the number of the scrub's definition.
pub(crate) const SCRUB_PREFIX: &[u8] = b"sscrub1/";

fn with_prefix(table: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(table);
    key.extend_from_slice(rest);
    key
}

fn escape_into(out: &mut Vec<u8>, bytes: &[u8]) {
    // Zero bytes are rare, so the parts between them are copied at once.
    let mut parts = bytes.split(|byte| *byte == 0);
    if let Some(first) = parts.next() {
        out.extend_from_slice(first);
    }
    for part in parts {
        out.extend_from_slice(&[0, 0xff]);
        out.extend_from_slice(part);
    }
}

fn escaped(table: u8, bytes: &[u8], end: [u8; 2], room: usize) -> Vec<u8> {
    let mut key = Vec::with_capacity(3 + bytes.len() + room);
    key.push(table);
    escape_into(&mut key, bytes);
    key.extend_from_slice(&end);
    key
}

/// Splits `esc(bytes) 00 01 rest` (without the table byte). Replaces the content of `bytes`, and returns the rest.
fn unescape_into<'a>(bytes: &mut Vec<u8>, escaped: &'a [u8]) -> Result<&'a [u8], DecodeError> {
    bytes.clear();
    let mut rest = escaped;
    loop {
        let zero = rest.iter().position(|byte| *byte == 0).ok_or(DecodeError::Truncated)?;
        bytes.extend_from_slice(&rest[..zero]);
        match rest.get(zero + 1) {
            Some(1) => return Ok(&rest[zero + 2..]),
            Some(0xff) => bytes.push(0),
            Some(_) => return Err(DecodeError::Invalid("an escape")),
            None => return Err(DecodeError::Truncated),
        }
        rest = &rest[zero + 2..];
    }
}

pub(crate) fn current(key: &[u8]) -> Vec<u8> {
    with_prefix(table::CURRENT, key)
}

pub(crate) fn history(key: &[u8], revision: Revision) -> Vec<u8> {
    let mut out = escaped(table::HISTORY, key, [0, 1], 8);
    out.extend_from_slice(&(!revision.0.cast_unsigned()).to_be_bytes());
    out
}

/// The start of a scan of `h` from `key` on.
pub(crate) fn history_from(key: &[u8]) -> Vec<u8> {
    escaped(table::HISTORY, key, [0, 1], 0)
}

/// After all entries of `key` in `h`, and before those of the next key.
pub(crate) fn history_after(key: &[u8]) -> Vec<u8> {
    escaped(table::HISTORY, key, [0, 2], 0)
}

pub(crate) fn split_history(stored: &[u8]) -> Result<(Bytes, Revision), DecodeError> {
    let mut key = Vec::with_capacity(stored.len());
    let revision = split_history_into(&mut key, stored)?;
    Ok((key.into(), revision))
}

/// The same, but replaces the content of `key`, so that a scan does not allocate for each entry.
pub(crate) fn split_history_into(key: &mut Vec<u8>, stored: &[u8]) -> Result<Revision, DecodeError> {
    let rest = unescape_into(key, stored.get(1..).ok_or(DecodeError::Truncated)?)?;
    let inverted: [u8; 8] = rest.try_into().map_err(|_| DecodeError::Truncated)?;
    Ok(Revision((!u64::from_be_bytes(inverted)).cast_signed()))
}

/// The prefix that all versions of a key have in `h`, or in `p`.
pub(crate) fn history_prefix(stored: &[u8]) -> &[u8] {
    &stored[..stored.len().saturating_sub(8)]
}

pub(crate) fn record(first_revision: Revision, log_index: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(17);
    key.push(table::RECORD);
    key.extend_from_slice(&first_revision.0.cast_unsigned().to_be_bytes());
    key.extend_from_slice(&log_index.to_be_bytes());
    key
}

/// The first revision and the log index of a key of `r`.
pub(crate) fn split_record(stored: &[u8]) -> Result<(Revision, u64), DecodeError> {
    let number = |range: std::ops::Range<usize>| {
        let bytes = stored.get(range).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
        bytes.filter(|_| stored.len() == 17).ok_or(DecodeError::Invalid("a record key"))
    };
    Ok((Revision(number(1..9)?.cast_signed()), number(9..17)?))
}

pub(crate) fn directory(path: &[u8]) -> Vec<u8> {
    with_prefix(table::DIRECTORY, path)
}

pub(crate) fn node(path: &[u8]) -> Vec<u8> {
    with_prefix(table::NODE, path)
}

pub(crate) fn removable(path: &[u8]) -> Vec<u8> {
    with_prefix(table::REMOVABLE, path)
}

pub(crate) fn past(path: &[u8], revision: Revision) -> Vec<u8> {
    with_revision(table::PAST, path, revision)
}

pub(crate) fn kept(path: &[u8], revision: Revision) -> Vec<u8> {
    with_revision(table::KEPT, path, revision)
}

pub(crate) fn violation(path: &[u8], slot: u8) -> Vec<u8> {
    let mut out = escaped(table::VIOLATION, path, [0, 1], 1);
    out.push(slot);
    out
}

pub(crate) fn split_violation(stored: &[u8]) -> Result<(Vec<u8>, u8), DecodeError> {
    let mut path = Vec::new();
    let [slot] = *unescape_into(&mut path, stored.get(1..).ok_or(DecodeError::Truncated)?)? else {
        return Err(DecodeError::Invalid("the slot of a violation"));
    };
    Ok((path, slot))
}

fn with_revision(table: u8, path: &[u8], revision: Revision) -> Vec<u8> {
    let mut out = escaped(table, path, [0, 1], 8);
    out.extend_from_slice(&revision.0.to_be_bytes());
    out
}

/// The path and the revision of a key of `p` or `y`.
pub(crate) fn split_past(stored: &[u8]) -> Result<(Bytes, Revision), DecodeError> {
    split_history(stored).map(|(path, inverted)| (path, Revision(!inverted.0)))
}

pub(crate) fn past_change(revision: Revision, path: &[u8]) -> Vec<u8> {
    [&[table::PAST_CHANGE][..], &revision.0.to_be_bytes()[..], path].concat()
}

pub(crate) fn split_past_change(stored: &[u8]) -> Result<(Revision, &[u8]), DecodeError> {
    let (revision, path) = stored.get(1..).and_then(<[u8]>::split_first_chunk::<8>).ok_or(DecodeError::Truncated)?;
    Ok((Revision(i64::from_be_bytes(*revision)), path))
}

pub(crate) fn child(directory: &[u8], name: &[u8]) -> Vec<u8> {
    let mut key = escaped(table::CHILD, directory, [0, 1], name.len());
    key.extend_from_slice(name);
    key
}

/// The directory and the name of a key of `e`.
pub(crate) fn split_child(stored: &[u8]) -> Result<(Vec<u8>, &[u8]), DecodeError> {
    let mut directory = Vec::with_capacity(stored.len());
    let name = unescape_into(&mut directory, stored.get(1..).ok_or(DecodeError::Truncated)?)?;
    Ok((directory, name))
}

fn lease_number(lease: LeaseId) -> [u8; 8] {
    // Flipping the sign bit makes byte order number order for negative ids too.
    (lease.get().cast_unsigned() ^ 1 << 63).to_be_bytes()
}

pub(crate) fn lease(lease: LeaseId) -> Vec<u8> {
    with_prefix(table::LEASE, &lease_number(lease))
}

/// The lease of a key of `l` or `a`.
pub(crate) fn split_lease(stored: &[u8]) -> Result<LeaseId, DecodeError> {
    let number: [u8; 8] =
        stored.get(1..9).and_then(|bytes| bytes.try_into().ok()).ok_or(DecodeError::Invalid("a lease key"))?;
    LeaseId::new((u64::from_be_bytes(number) ^ 1 << 63).cast_signed()).ok_or(DecodeError::Invalid("a lease of id 0"))
}

/// The table and the id: all of a key in `l`, and the start of a key in the table of attached keys.
pub(crate) const LEASE_KEY_BYTES: usize = 9;

pub(crate) fn attached(lease: LeaseId, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(LEASE_KEY_BYTES + key.len());
    out.push(table::ATTACHED);
    out.extend_from_slice(&lease_number(lease));
    out.extend_from_slice(key);
    out
}

pub(crate) fn rule(path: &[u8]) -> Vec<u8> {
    with_prefix(table::RULE, path)
}

pub(crate) fn usage(path: &[u8]) -> Vec<u8> {
    with_prefix(table::USAGE, path)
}

pub(crate) fn rollout(path: &[u8]) -> Vec<u8> {
    with_prefix(table::ROLLOUT, path)
}

pub(crate) fn event(number: u64) -> Vec<u8> {
    with_prefix(table::EVENT, &number.to_be_bytes())
}

pub(crate) fn split_event(stored: &[u8]) -> Result<u64, DecodeError> {
    split_id(stored).ok_or(DecodeError::Invalid("the number of an event"))
}

pub(crate) fn user(name: &str) -> Vec<u8> {
    with_prefix(table::USER, name.as_bytes())
}

pub(crate) fn role(name: &str) -> Vec<u8> {
    with_prefix(table::ROLE, name.as_bytes())
}

/// The name in a key of `u`, `g` or `i`.
pub(crate) fn split_name(stored: &[u8]) -> Result<&str, DecodeError> {
    let name = stored.get(1..).and_then(|name| std::str::from_utf8(name).ok());
    name.filter(|name| !name.is_empty()).ok_or(DecodeError::Invalid("the name of a user or role"))
}

pub(crate) fn api_token(id: ApiTokenId) -> Vec<u8> {
    with_prefix(table::API_TOKEN, &id.get().to_be_bytes())
}

pub(crate) fn split_api_token(stored: &[u8]) -> Result<ApiTokenId, DecodeError> {
    split_id(stored).and_then(ApiTokenId::new).ok_or(DecodeError::Invalid("the id of an API token"))
}

pub(crate) fn issuer(name: &str) -> Vec<u8> {
    with_prefix(table::ISSUER, name.as_bytes())
}

pub(crate) fn binding(id: u64) -> Vec<u8> {
    with_prefix(table::BINDING, &id.to_be_bytes())
}

pub(crate) fn split_binding(stored: &[u8]) -> Result<u64, DecodeError> {
    split_id(stored).ok_or(DecodeError::Invalid("the id of a binding"))
}

pub(crate) fn session_key(member: MemberId) -> Vec<u8> {
    with_prefix(table::SESSION_KEY, &member.get().to_be_bytes())
}

pub(crate) fn split_session_key(stored: &[u8]) -> Result<MemberId, DecodeError> {
    split_id(stored).and_then(MemberId::new).ok_or(DecodeError::Invalid("the id of a member"))
}

fn split_id(stored: &[u8]) -> Option<u64> {
    stored.get(1..).and_then(|id| id.try_into().ok()).map(u64::from_be_bytes)
}

/// The key of a digest or a scrub, depending on the prefix.
pub(crate) fn mark(prefix: &[u8], log_index: u64) -> Vec<u8> {
    [prefix, &log_index.to_be_bytes()].concat()
}

/// The log index of such a key.
pub(crate) fn split_mark(prefix: &[u8], stored: &[u8]) -> Result<u64, DecodeError> {
    let number = stored.strip_prefix(prefix).and_then(|rest| rest.try_into().ok());
    number.map(u64::from_be_bytes).ok_or(DecodeError::Invalid("the key of a digest"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_keeps_order_for_any_bytes() {
        let keys: [&[u8]; 8] = [b"", b"\0", b"\0\0", b"\0\x01", b"a", b"a\0", b"a\x01", b"a\xff"];
        let stored: Vec<_> = keys.iter().map(|key| history(key, Revision(7))).collect();
        assert!(stored.is_sorted(), "{stored:?}");
        for (key, stored) in keys.iter().zip(&stored) {
            assert_eq!(split_history(stored), Ok((Bytes::copy_from_slice(key), Revision(7))));
        }
    }

    #[test]
    fn the_newest_version_comes_first_and_the_next_key_after_all() {
        assert!(history(b"a", Revision(9)) < history(b"a", Revision(8)));
        assert!(history(b"a", Revision(0)) < history_after(b"a"));
        assert!(history_after(b"a") < history(b"a\0", Revision(i64::MAX)));
        assert!(history_from(b"a") < history(b"a", Revision(i64::MAX)));
    }

    #[test]
    fn leases_order_as_numbers() {
        let ids = [i64::MIN, -1, 1, i64::MAX].map(|id| LeaseId::new(id).unwrap());
        let stored = ids.map(lease);
        assert!(stored.is_sorted());
        assert_eq!(stored.map(|key| split_lease(&key).unwrap()), ids);
    }

    #[test]
    fn golden_keys() {
        assert_eq!(history(b"a\0b", Revision(2)), *b"ha\0\xffb\0\x01\xff\xff\xff\xff\xff\xff\xff\xfd");
        assert_eq!(record(Revision(2), 3), *b"r\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03");
        assert_eq!(child(b"/a", b"b"), *b"e/a\0\x01b");
        assert_eq!(past(b"/a", Revision(2)), *b"p/a\0\x01\0\0\0\0\0\0\0\x02");
        assert_eq!(past_change(Revision(2), b"/a"), *b"q\0\0\0\0\0\0\0\x02/a");
        assert_eq!(kept(b"/a", Revision(2)), *b"y/a\0\x01\0\0\0\0\0\0\0\x02");
        assert_eq!([rule(b"/a"), usage(b"/a"), rollout(b"/a")], [b"b/a", b"f/a", b"o/a"]);
        assert_eq!(event(2), *b"j\0\0\0\0\0\0\0\x02");
        assert_eq!(directory(b"/"), *b"d/");
        assert_eq!((node(b"/a"), removable(b"/a")), (b"n/a".to_vec(), b"x/a".to_vec()));
        assert_eq!(attached(LeaseId::new(1).unwrap(), b"k"), *b"a\x80\0\0\0\0\0\0\x01k");
        assert_eq!((user("a"), role("a")), (b"ua".to_vec(), b"ga".to_vec()));
        assert_eq!(api_token(ApiTokenId::new(1).unwrap()), *b"t\0\0\0\0\0\0\0\x01");
        assert_eq!(session_key(MemberId::new(1).unwrap()), *b"k\0\0\0\0\0\0\0\x01");
        assert_eq!(mark(DIGEST_PREFIX, 1024), *b"sdigest/\0\0\0\0\0\0\x04\0");
        assert_eq!(mark(SCRUB_PREFIX, 1027), *b"sscrub1/\0\0\0\0\0\0\x04\x03");
    }
}
