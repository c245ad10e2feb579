//! The keys and values of contenders. docs/internals/formats.md describes every byte.
//!
//! Invariants:
//! - A key is a contender only if it belongs to the lease that its name says. Every other key below the name is data.
//! - A value that this version does not understand means an exclusive contender, which keeps others out.
//! - A companion has the same `create_revision` as its contender, because one transaction puts both.
//!
//! Example: the lock `jobs/a`, lease 0x2f, acquire id 0x1c, has the contender `jobs/a/2f-1c`. With a lock delay on
//! lease 0x30 there is also the companion `jobs/a/30-1c`, whose value says that it stands for `2f-1c`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::{Key, KeyError, LeaseId, Revision};
use quorate_state::command::Span;
use quorate_state::outcome::{KeyValue, Meta};
use serde::{Deserialize, Serialize};

use crate::watch::Scope;

/// The version of [`LockDocument`].
const FORMAT: u32 = 1;
/// The hexadecimal digits of a lease id or an acquire id.
const DIGITS_MAX: usize = 16;
/// Longer values are not documents. The largest document of ours is smaller.
const DOCUMENT_BYTES_MAX: usize = 64 << 10;
/// The acquires that may join one hold.
pub const ACQUIRES_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum QueueKind {
    /// The values of its contenders are documents or empty.
    Lock,
    /// The values belong to the candidates. All contenders are exclusive.
    Election,
}

/// Which other contenders may hold at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockMode {
    Exclusive,
    Shared,
    /// Others with a permit. This many may hold in all.
    Permit(u32),
}

/// The name of a lock or election. The keys of its contenders are directly below it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Name {
    /// The name and a `/`.
    prefix: Bytes,
}

/// The key of a contender or a companion, as the queue needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContenderKey {
    pub key: Key,
    pub created: Revision,
    pub modified: Revision,
    pub mode: LockMode,
    /// For a companion: the key of the contender that it stands for.
    pub stands_for: Option<Key>,
}

/// The value of a lock's contender or companion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockDocument {
    lock: u32,
    mode: Mode,
    #[serde(default, skip_serializing_if = "is_zero")]
    permits: u32,
    /// The owner's name, for people and for re-entrance.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub owner: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// The acquires that share this contender, in hexadecimal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acquires: Vec<String>,
    /// The last segment of its companion's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub companion: Option<String>,
    /// In a companion: the last segment of its contender's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stands_for: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    Exclusive,
    Shared,
    Permit,
}

impl Name {
    pub fn new(name: &[u8]) -> Self {
        Self { prefix: [name, b"/"].concat().into() }
    }

    /// The name without the `/`.
    pub fn as_bytes(&self) -> &[u8] {
        self.prefix.strip_suffix(b"/").unwrap_or(&self.prefix)
    }

    /// All keys below the name.
    pub fn span(&self) -> Span {
        let (start, end) = self.bounds();
        Span::Range { start, end: Some(end) }
    }

    /// All keys below the name, for a watch.
    pub fn scope(&self) -> Scope {
        let (start, end) = self.bounds();
        Scope::Range { start, end: Some(end) }
    }

    /// All keys below the name: `[start, end)`.
    pub fn bounds(&self) -> (Bytes, Bytes) {
        // '0' is the character after '/'.
        (self.prefix.clone(), [self.as_bytes(), b"0"].concat().into())
    }

    /// The key of a contender. etcd's clients have no acquire id.
    pub fn key(&self, lease: LeaseId, acquire: Option<u64>) -> Result<Key, KeyError> {
        self.below(&segment(lease, acquire))
    }

    /// The key with this last segment.
    pub fn below(&self, segment: &str) -> Result<Key, KeyError> {
        Key::new([&self.prefix, segment.as_bytes()].concat())
    }

    /// The last segment of a key below the name.
    pub fn segment_of<'k>(&self, key: &'k Key) -> Option<&'k str> {
        std::str::from_utf8(key.as_bytes().strip_prefix(&self.prefix[..])?).ok()
    }

    /// The lease that a contender with this key has. `None`: no contender has such a key.
    pub fn lease_in(&self, key: &Key) -> Option<LeaseId> {
        self.segment_of(key).filter(|segment| is_contender(segment)).and_then(lease_of)
    }

    /// Tells a contender from data such as `orders/7`, which only looks like one.
    pub fn has_contender(&self, key: &Key, meta: &Meta) -> bool {
        meta.lease.is_some() && meta.lease == self.lease_in(key)
    }

    /// Parses a key below the name. `None`: it is not a contender.
    pub fn contender(&self, kind: QueueKind, key: &Key, meta: &Meta, value: &[u8]) -> Option<ContenderKey> {
        self.has_contender(key, meta).then(|| {
            let document = LockDocument::of(kind, value);
            let stands_for = document.as_ref().and_then(|document| document.stands_for.as_deref());
            ContenderKey {
                key: key.clone(),
                created: meta.create_revision,
                modified: meta.mod_revision,
                mode: document.as_ref().map_or(LockMode::Exclusive, LockDocument::mode),
                stands_for: stands_for.and_then(|segment| self.below(segment).ok()),
            }
        })
    }

    /// The companion's key, if this is a contender with a companion.
    pub fn companion_of(&self, kind: QueueKind, kv: &KeyValue) -> Option<Key> {
        self.below(&LockDocument::of(kind, &kv.value)?.companion?).ok()
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.as_bytes().escape_ascii())
    }
}

impl LockDocument {
    pub fn new(mode: LockMode, owner: String, metadata: BTreeMap<String, String>, acquire: u64) -> Self {
        let (mode, permits) = match mode {
            LockMode::Exclusive => (Mode::Exclusive, 0),
            LockMode::Shared => (Mode::Shared, 0),
            LockMode::Permit(permits) => (Mode::Permit, permits),
        };
        let acquires = vec![hex(acquire)];
        Self { lock: FORMAT, mode, permits, owner, metadata, acquires, companion: None, stands_for: None }
    }

    /// Parses a value. `None`: it means an exclusive contender.
    pub fn of(kind: QueueKind, value: &[u8]) -> Option<Self> {
        if kind == QueueKind::Election || value.first() != Some(&b'{') || value.len() > DOCUMENT_BYTES_MAX {
            return None;
        }
        let document: Self = serde_json::from_slice(value).ok()?;
        let is_known = document.lock == FORMAT && (document.mode == Mode::Permit) == (document.permits > 0);
        is_known.then_some(document)
    }

    pub fn encode(&self) -> Bytes {
        // Texts and numbers always encode.
        serde_json::to_vec(self).map(Bytes::from).unwrap_or_default()
    }

    pub fn mode(&self) -> LockMode {
        match self.mode {
            Mode::Exclusive => LockMode::Exclusive,
            Mode::Shared => LockMode::Shared,
            Mode::Permit => LockMode::Permit(self.permits),
        }
    }

    #[must_use]
    pub fn shared(self) -> Self {
        Self { mode: Mode::Shared, permits: 0, ..self }
    }

    pub fn has(&self, acquire: u64) -> bool {
        self.acquires.contains(&hex(acquire))
    }

    #[must_use]
    pub fn with(mut self, acquire: u64) -> Self {
        self.acquires.push(hex(acquire));
        self
    }

    #[must_use]
    pub fn without(mut self, acquire: u64) -> Self {
        self.acquires.retain(|other| *other != hex(acquire));
        self
    }
}

/// The last segment of a contender's key. etcd's clients write the lease id alone, with its sign.
pub fn segment(lease: LeaseId, acquire: Option<u64>) -> String {
    let id = lease.get();
    match acquire {
        Some(acquire) => format!("{:x}-{acquire:x}", id.cast_unsigned()),
        None if id < 0 => format!("-{:x}", id.unsigned_abs()),
        None => format!("{id:x}"),
    }
}

/// The lease in the last segment of a contender's key.
pub fn lease_of(segment: &str) -> Option<LeaseId> {
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    LeaseId::new(match segment.strip_prefix('-') {
        Some(negative) => 0i64.checked_sub_unsigned(number(negative)?)?,
        None => number(segment.split_once('-').map_or(segment, |(lease, _)| lease))?.cast_signed(),
    })
}

pub(super) fn is_contender(segment: &str) -> bool {
    let digits = |text: &str| {
        let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        (1..=DIGITS_MAX).contains(&text.len()) && text.bytes().all(is_digit)
    };
    match segment.split_once('-') {
        Some(("", negative)) => digits(negative),
        Some((lease, acquire)) => digits(lease) && digits(acquire),
        None => digits(segment),
    }
}

fn hex(acquire: u64) -> String {
    format!("{acquire:x}")
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;

    fn lease(id: i64) -> LeaseId {
        LeaseId::new(id).unwrap()
    }

    #[test]
    fn keys_have_the_shape_that_etcds_clients_use_and_an_acquire_id_natively() {
        let name = Name::new(b"jobs/a");
        assert_eq!(name.key(lease(0x2f), None).unwrap().as_bytes(), b"jobs/a/2f");
        let key = name.key(lease(-0x2f), None).unwrap();
        assert_eq!(key.as_bytes(), b"jobs/a/-2f");
        assert_eq!(lease_of(name.segment_of(&key).unwrap()), Some(lease(-0x2f)));
        assert_eq!(lease_of(&segment(lease(i64::MIN), None)), Some(lease(i64::MIN)));
        assert_eq!(lease_of("ffffffffffffffd1"), Some(lease(-0x2f)), "as earlier versions wrote it");
        let key = name.key(lease(-1), Some(0x1c)).unwrap();
        assert_eq!(key.as_bytes(), b"jobs/a/ffffffffffffffff-1c");
        assert_eq!(lease_of(name.segment_of(&key).unwrap()), Some(lease(-1)));
        assert_eq!(name.span(), Span::Range { start: "jobs/a/".into(), end: Some("jobs/a0".into()) });
        for (segment, fits) in [
            ("2f", true),
            ("2f-1", true),
            ("-2f", true),
            ("", false),
            ("-", false),
            ("2F", false),
            ("2f-", false),
            ("2f/1", false),
        ] {
            assert_eq!(is_contender(segment), fits, "{segment:?}");
        }
        assert!(!is_contender("12345678901234567"));
    }

    #[test]
    fn values_are_small_documents_whose_bytes_are_golden() {
        let document = LockDocument::new(LockMode::Permit(3), "w".into(), [("a".into(), "b".into())].into(), 0x1c);
        let document = LockDocument { companion: Some("30-1c".into()), ..document };
        let bytes = document.encode();
        let golden = r#"{"lock":1,"mode":"permit","permits":3,"owner":"w","metadata":{"a":"b"},"acquires":["1c"],"companion":"30-1c"}"#;
        assert_eq!(bytes, golden);
        assert_eq!(LockDocument::of(QueueKind::Lock, &bytes), Some(document));
    }

    #[test]
    fn a_value_that_is_not_understood_means_an_exclusive_contender() {
        let meta = Meta {
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
            lease: Some(lease(1)),
            created_ms: 0,
            modified_ms: 0,
        };
        let (name, key) = (Name::new(b"l"), Key::new("l/1").unwrap());
        let shared = LockDocument::new(LockMode::Shared, String::new(), BTreeMap::new(), 1).encode();
        let long = [&shared[..], &b" ".repeat(DOCUMENT_BYTES_MAX)[..]].concat();
        for (kind, value, mode) in [
            (QueueKind::Lock, &shared[..], LockMode::Shared),
            (QueueKind::Election, &shared[..], LockMode::Exclusive),
            (QueueKind::Lock, b"", LockMode::Exclusive),
            (QueueKind::Lock, br#"{"lock":2,"mode":"shared"}"#, LockMode::Exclusive),
            (QueueKind::Lock, br#"{"lock":1,"mode":"permit"}"#, LockMode::Exclusive),
            (QueueKind::Lock, br#"{"mode":"shared"}"#, LockMode::Exclusive),
            (QueueKind::Lock, &long[..], LockMode::Exclusive),
        ] {
            let contender = name.contender(kind, &key, &meta, value).unwrap();
            assert_eq!(contender.mode, mode, "{}", value[..value.len().min(60)].escape_ascii());
        }
    }

    #[test]
    fn the_largest_document_of_ours_is_understood() {
        // The longest texts that the API accepts. In JSON they are six times as long.
        let (owner, metadata) = ("\u{1}".repeat(256), "\u{1}".repeat(4_095));
        let document = LockDocument::new(LockMode::Permit(u32::MAX), owner, [("k".into(), metadata)].into(), u64::MAX);
        let document = (1..ACQUIRES_MAX as u64).fold(document, |document, nth| document.with(u64::MAX - nth));
        let companion = segment(lease(-1), Some(u64::MAX));
        let document = LockDocument { companion: Some(companion.clone()), stands_for: Some(companion), ..document };
        assert_eq!(LockDocument::of(QueueKind::Lock, &document.encode()), Some(document));
    }
}
