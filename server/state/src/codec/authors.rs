//! Encodes authors: one in an envelope, and one for each revision of a change record.
//!
//! Invariants:
//! - The authors of a record belong to its last revisions. The earlier ones are from before state version 8.

use std::net::IpAddr;

use super::command::read_principal;
use super::varint::{DecodeError, Reader, Writer};
use crate::change_log::Authorship;
use crate::command::Author;

impl Writer {
    /// Begins the authors of a record, whose first `skipped` revisions have none.
    pub(crate) fn of_authors(stamp_ms: i64, skipped: usize) -> Self {
        let mut out = Self::with_capacity(256);
        out.i64(stamp_ms).count(skipped);
        out
    }

    pub(crate) fn author(&mut self, author: &Author) -> &mut Self {
        self.principal(&author.who);
        match author.address {
            None => self.bytes(&[]),
            Some(IpAddr::V4(address)) => self.bytes(&address.octets()),
            Some(IpAddr::V6(address)) => self.bytes(&address.octets()),
        };
        self.bytes(author.note.as_bytes()).boolean(author.overrides)
    }
}

pub(super) fn read_author(reader: &mut Reader<'_>) -> Result<Author, DecodeError> {
    let (who, octets) = (read_principal(reader)?, reader.slice()?);
    let address = <[u8; 4]>::try_from(octets).map(IpAddr::from).or(<[u8; 16]>::try_from(octets).map(IpAddr::from)).ok();
    if address.is_none() && !octets.is_empty() {
        return Err(DecodeError::Invalid("an address"));
    }
    Ok(Author { who, address, note: reader.string()?, overrides: reader.boolean()? })
}

/// The author of the revision at `position` in a record with these authors.
pub(crate) fn authorship(authors: &[u8], position: u64) -> Result<Option<Authorship>, DecodeError> {
    if authors.is_empty() {
        return Ok(None);
    }
    let mut reader = Reader::new(authors);
    let (stamp_ms, skipped) = (reader.i64()?, reader.u64()?);
    let mut author = None;
    for _ in skipped..=position {
        author = Some(read_author(&mut reader)?);
    }
    Ok(author.map(|author| Authorship { author, stamp_ms }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::records::ChangeRecord;
    use crate::codec::{decode_envelope, encode_envelope};
    use crate::command::{Command, Envelope, Principal};

    #[test]
    fn golden_authors() {
        let author = Author { address: Some([10, 0, 0, 7].into()), note: "n".to_owned(), ..Author::default() };
        let bytes = [0, 0, 4, 10, 0, 0, 7, 1, b'n', 0];
        let envelope =
            Envelope { author: Some(author.clone()), ..Envelope::new(None, Principal::Cluster, Command::Scrub) };
        let encoded = encode_envelope(&envelope);
        assert_eq!(encoded, [&[2, 0, 1][..], &bytes, &[11]].concat());
        assert_eq!(decode_envelope(&encoded).unwrap(), envelope);

        let authors = Writer::of_authors(5, 1).author(&author).finish();
        let record = ChangeRecord { authors, revisions: vec![vec![], vec![]], requests: vec![] };
        assert_eq!(record.encode(), [&[2, 12, 10, 1][..], &bytes, &[2, 0, 0, 0]].concat());
        assert_eq!(ChangeRecord::decode(&record.encode()).unwrap(), record);
        let found = [0, 1].map(|position| authorship(&record.authors, position).unwrap());
        assert_eq!(found, [None, Some(Authorship { author, stamp_ms: 5 })]);
        assert!(read_author(&mut Reader::new(&[0, 0, 1, 10, 0])).is_err(), "an address of one byte");
    }
}
