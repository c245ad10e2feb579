//! The keys of the records that let a session hold a key. Apply checks the rights on them, and `key/` reads them.
//!
//! | record | belongs to |
//! |---|---|
//! | `quorate.flags/a/b`, `quorate.held/a/b` | the key `/a/b` |
//! | `quorate.sessions/<id>` | the cluster |
//!
//! Invariants:
//! - A record is no path. So no directory lists it, and a copy or a move takes only the flags in it along.
//! - Records are in the order of their keys, so the records of a range are a range.

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use crate::codec::{keys, records};
use crate::command::Span;
use crate::history::{self, Bounds};
use crate::outcome::Fault;
use crate::store::Read;
use crate::view::View;

pub const FLAGS_PREFIX: &str = "quorate.flags/";
pub const HELD_PREFIX: &str = "quorate.held/";
pub const SESSIONS_PREFIX: &str = "quorate.sessions/";

/// The longest key that can have records, which are keys too.
pub const KEY_BYTES_MAX: usize = Key::SHORT_BYTES_MAX + 1 - FLAGS_PREFIX.len();

/// The prefixes of the records that belong to a key.
pub(crate) const OF_KEYS: [&str; 2] = [FLAGS_PREFIX, HELD_PREFIX];

impl<R: Read> View<R> {
    /// The revision at which state version 6 came into force, or the current one before that. A record with a higher mod
    /// revision was written under the rules of that version. An older one may come from any user with a wide grant.
    pub fn holds_since(&self) -> Result<Revision, Fault> {
        let stored = self.read.get(keys::HOLDS_SINCE)?.map(|bytes| records::read_number(&bytes)).transpose()?;
        Ok(stored.map_or(self.revision(), |revision| Revision(revision.cast_signed())))
    }
}

/// `None`: the key does not begin with `/`, or is longer than [`KEY_BYTES_MAX`].
pub fn flags_key(key: &Key) -> Option<Key> {
    record_key(FLAGS_PREFIX, key)
}

/// `None`: the key does not begin with `/`, or is longer than [`KEY_BYTES_MAX`].
pub fn held_key(key: &Key) -> Option<Key> {
    record_key(HELD_PREFIX, key)
}

fn record_key(prefix: &str, key: &Key) -> Option<Key> {
    let rest = key.as_bytes().strip_prefix(b"/").filter(|rest| rest.len() < KEY_BYTES_MAX)?;
    Key::new([prefix.as_bytes(), rest].concat()).ok()
}

/// The key that a `flags` or `held` record belongs to.
pub fn key_of(record: &Key) -> Option<Key> {
    let rest = OF_KEYS.iter().find_map(|prefix| record.as_bytes().strip_prefix(prefix.as_bytes()))?;
    Key::new([b"/", rest].concat()).ok()
}

/// The `flags` records of the keys of a span, as ranges in order.
pub fn flags_span(span: &Span) -> Vec<Span> {
    record_spans(FLAGS_PREFIX, span)
}

/// The `held` records of the keys of a span, as ranges in order.
pub fn held_span(span: &Span) -> Vec<Span> {
    record_spans(HELD_PREFIX, span)
}

fn record_spans(prefix: &str, span: &Span) -> Vec<Span> {
    let keys = history::bounds_of(span);
    keys.iter().filter_map(|keys| records_of(prefix, keys)).map(|(start, end)| Span::Range { start, end }).collect()
}

/// The records with this prefix that belong to a range of keys.
pub(crate) fn records_of(prefix: &str, keys: &Bounds) -> Option<Bounds> {
    history::moved(keys, b"/", prefix.as_bytes())
}

pub(crate) fn is_session(key: &[u8]) -> bool {
    key.starts_with(SESSIONS_PREFIX.as_bytes())
}

/// The ranges of all three kinds of records, in order.
pub(crate) fn all_records() -> [(Bytes, Bytes); 3] {
    let [flags, held, sessions] = [FLAGS_PREFIX, HELD_PREFIX, SESSIONS_PREFIX].map(str::as_bytes);
    [(flags, "quorate.flags0"), (held, "quorate.held0"), (sessions, SESSIONS_END)]
        .map(|(start, end)| (Bytes::from_static(start), Bytes::from_static(end.as_bytes())))
}

/// The first key after all session records.
pub(crate) const SESSIONS_END: &str = "quorate.sessions0";

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text.to_owned()).unwrap()
    }

    #[test]
    fn a_key_has_both_records_or_none() {
        assert_eq!(flags_key(&key("/a/")), Some(key("quorate.flags/a/")));
        assert_eq!(held_key(&key("/a/b")), Some(key("quorate.held/a/b")));
        let longest = key(&"/".repeat(KEY_BYTES_MAX));
        for record in [flags_key, held_key] {
            assert_eq!(key_of(&record(&longest).unwrap()).as_ref(), Some(&longest));
            assert_eq!(record(&key(&"/".repeat(KEY_BYTES_MAX + 1))), None);
            assert_eq!(record(&key("a")), None);
        }
        assert_eq!(key_of(&key("quorate.sessions/1")), None);
    }

    #[test]
    fn the_records_of_a_range_stay_within_their_prefix() {
        let range = |start: &'static str, end: Option<&'static str>| Span::Range {
            start: start.into(),
            end: end.map(Bytes::from),
        };
        assert_eq!(held_span(&range("/a", Some("/b"))), [range("quorate.held/a", Some("quorate.held/b"))]);
        assert_eq!(flags_span(&range("", None)), [range("quorate.flags/", Some("quorate.flags0"))]);
        assert_eq!(flags_span(&range("a", None)), []);
        assert_eq!(flags_span(&range("", Some("/"))), []);
        for (start, end) in all_records() {
            assert_eq!(Key::prefix_end(&start), Some(end));
        }
    }
}
