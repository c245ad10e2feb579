//! Cursors of paged listings. They are opaque to clients, and checked when they come back.
//!
//! Layout: version (1 byte), revision (8, big-endian), xxh3-64 of the name of the listing (8), name after which the
//! listing continues, and xxh3-64 of all bytes before (8). The name of a listing is a path, or a text that cannot be a
//! path: for leases, or for the keys of one lease.
//!
//! Invariants:
//! - A cursor that was cut, changed or invented, or that belongs to another listing, is refused with this reason.

use bytes::Bytes;
use quorate_proto::Revision;
use xxhash_rust::xxh3::xxh3_64;

use crate::answers::errors::{Refusal, Result};

const VERSION: u8 = 1;
const HEAD: usize = 17;
const SUM: usize = 8;

/// The position at which a listing continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// All pages are read at this revision. For listings without a common revision, it is the revision of the page
    /// before.
    pub revision: Revision,
    pub after: Bytes,
}

impl Cursor {
    /// The cursor for the next page of the listing `listed`.
    pub fn encode(&self, listed: &[u8]) -> Bytes {
        let mut bytes = Vec::with_capacity(HEAD + self.after.len() + SUM);
        bytes.push(VERSION);
        bytes.extend_from_slice(&self.revision.get().to_be_bytes());
        bytes.extend_from_slice(&xxh3_64(listed).to_be_bytes());
        bytes.extend_from_slice(&self.after);
        bytes.extend_from_slice(&xxh3_64(&bytes).to_be_bytes());
        bytes.into()
    }

    /// Reads a client's cursor for the listing `listed`. `None` asks for the first page.
    pub fn given(bytes: &Bytes, listed: &[u8]) -> Result<Option<Self>> {
        if bytes.is_empty() { Ok(None) } else { Self::decode(bytes, listed).map(Some) }
    }

    fn decode(bytes: &Bytes, listed: &[u8]) -> Result<Self> {
        let malformed =
            || Refusal::invalid("the page cursor is malformed; pass next_cursor of the page before unchanged");
        let at = bytes.len().checked_sub(SUM).filter(|at| *at >= HEAD).ok_or_else(malformed)?;
        if bytes[at..] != xxh3_64(&bytes[..at]).to_be_bytes() {
            return Err(malformed());
        }
        if bytes[0] != VERSION {
            return Err(Refusal::invalid("the page cursor is of another version; begin again with the first page"));
        }
        if bytes[9..HEAD] != xxh3_64(listed).to_be_bytes() {
            return Err(Refusal::invalid("the page cursor belongs to another listing"));
        }
        let revision = bytes[1..9].try_into().map(i64::from_be_bytes).map_err(|_| malformed())?;
        Ok(Self { revision: Revision(revision), after: bytes.slice(HEAD..at) })
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_decoded_as_it_was_encoded() {
        let cursor = Cursor { revision: Revision(77), after: "name".into() };
        assert_eq!(Cursor::given(&cursor.encode(b"/a"), b"/a"), Ok(Some(cursor)));
        assert_eq!(Cursor::given(&Bytes::new(), b"/a"), Ok(None));
    }

    #[test]
    fn malformed_cursors_are_refused() {
        let good = Cursor { revision: Revision(77), after: "name".into() }.encode(b"/a");
        for at in 0..good.len() {
            let mut bad = good.to_vec();
            bad[at] ^= 1;
            assert!(Cursor::decode(&bad.into(), b"/a").is_err(), "byte {at} changed");
            assert!(Cursor::decode(&good.slice(..at), b"/a").is_err(), "cut at {at}");
        }
        assert!(Cursor::decode(&good, b"/b").unwrap_err().message.contains("another listing"));
        assert!(Cursor::decode(&Bytes::from_static(b"x"), b"/a").unwrap_err().message.contains("malformed"));
    }
}
