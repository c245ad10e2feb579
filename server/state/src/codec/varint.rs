//! The parts of all formats: integers of variable length, and byte strings with their length.
//!
//! Invariants:
//! - An unsigned integer has 7 bits in each byte, lowest first. The high bit says that more bytes follow, at most 10.
//!   Signed integers are zigzag-encoded first. `300` is `ac 02`, and `-1` is `01`.
//! - Invalid input gives a [`DecodeError`], never a panic.

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Path, Revision};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the bytes end too early")]
    Truncated,
    #[error("{bytes} bytes are left over")]
    LeftOver { bytes: usize },
    #[error("{what} has the unknown kind {found}")]
    UnknownKind { what: &'static str, found: u8 },
    #[error("{what} has the format {found}, this program knows {known}")]
    UnknownFormat { what: &'static str, found: u8, known: u8 },
    #[error("{0} is not valid")]
    Invalid(&'static str),
}

/// Collects the bytes of a value. Each method writes what the method of the same name in [`Reader`] reads.
pub struct Writer(Vec<u8>);

impl Writer {
    pub fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    /// Takes the written bytes.
    pub fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }

    pub fn byte(&mut self, byte: u8) -> &mut Self {
        self.0.push(byte);
        self
    }

    pub fn u64(&mut self, mut number: u64) -> &mut Self {
        while number >= 0x80 {
            self.0.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.byte(number.to_le_bytes()[0])
    }

    pub(crate) fn i64(&mut self, number: i64) -> &mut Self {
        self.u64((number << 1 ^ number >> 63).cast_unsigned())
    }

    /// 8 bytes, big-endian.
    pub fn fixed(&mut self, number: u64) -> &mut Self {
        self.rest(&number.to_be_bytes())
    }

    pub fn count(&mut self, count: usize) -> &mut Self {
        self.u64(u64::try_from(count).unwrap_or(u64::MAX))
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.count(bytes.len()).rest(bytes)
    }

    pub fn boolean(&mut self, truth: bool) -> &mut Self {
        self.byte(u8::from(truth))
    }

    /// The revision must not be negative.
    pub(crate) fn revision(&mut self, revision: Revision) -> &mut Self {
        self.u64(revision.0.cast_unsigned())
    }

    /// Without a lease, writes 0.
    pub(crate) fn lease(&mut self, lease: Option<LeaseId>) -> &mut Self {
        self.u64(LeaseId::wire(lease).cast_unsigned())
    }

    pub(crate) fn some_lease(&mut self, lease: LeaseId) -> &mut Self {
        self.lease(Some(lease))
    }

    /// Writes 0, or 1 and the value.
    pub fn option<T>(&mut self, option: Option<T>, write: impl FnOnce(&mut Self, T) -> &mut Self) -> &mut Self {
        self.boolean(option.is_some());
        match option {
            Some(thing) => write(self, thing),
            None => self,
        }
    }

    pub fn list<T>(
        &mut self,
        things: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        write: impl Fn(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let things = things.into_iter();
        self.count(things.len());
        for thing in things {
            write(self, thing);
        }
        self
    }

    /// The last part of a value, without its length.
    pub fn rest(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }
}

pub struct Reader<'a> {
    rest: &'a [u8],
    /// The whole input, if byte strings are slices of it and not copies.
    whole: Option<&'a Bytes>,
}

impl<'a> Reader<'a> {
    /// Copies byte strings.
    pub(crate) fn new(input: &'a [u8]) -> Self {
        Self { rest: input, whole: None }
    }

    /// Returns byte strings as slices of `whole`.
    pub fn sharing(whole: &'a Bytes) -> Self {
        Self { rest: whole, whole: Some(whole) }
    }

    /// A reader of the next byte string.
    pub(crate) fn inside(&mut self) -> Result<Self, DecodeError> {
        Ok(Self { rest: self.slice()?, whole: self.whole })
    }

    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        let (first, rest) = self.rest.split_first().ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(*first)
    }

    /// Reads all bytes as one `what`: checks the format byte, calls `read`, and refuses bytes that are left over.
    pub(crate) fn record<T>(
        mut self,
        what: &'static str,
        format: u8,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        self.format(what, format)?;
        let record = read(&mut self)?;
        self.end().map(|()| record)
    }

    /// Checks the format byte of `what`.
    pub(crate) fn format(&mut self, what: &'static str, known: u8) -> Result<(), DecodeError> {
        match self.byte()? {
            found if found == known => Ok(()),
            found => Err(DecodeError::UnknownFormat { what, found, known }),
        }
    }

    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(DecodeError::Invalid("an integer over 64 bits"));
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(DecodeError::Invalid("an integer of more than 10 bytes"))
    }

    pub(crate) fn i64(&mut self) -> Result<i64, DecodeError> {
        let zigzag = self.u64()?;
        Ok((zigzag >> 1).cast_signed() ^ -((zigzag & 1).cast_signed()))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        u32::try_from(self.u64()?).map_err(|_| DecodeError::Invalid("an integer over 32 bits"))
    }

    /// 8 bytes, big-endian.
    pub fn fixed(&mut self) -> Result<u64, DecodeError> {
        let (number, rest) = self.rest.split_first_chunk::<8>().ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(u64::from_be_bytes(*number))
    }

    /// The length of a list whose elements have at least one byte each.
    pub(crate) fn count(&mut self) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.u64()?).map_err(|_| DecodeError::Truncated)?;
        if count > self.rest.len() { Err(DecodeError::Truncated) } else { Ok(count) }
    }

    pub(crate) fn slice(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.count()?;
        let (slice, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(slice)
    }

    pub fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let slice = self.slice()?;
        Ok(self.own(slice))
    }

    /// The last part of a value, as a byte string.
    pub fn rest_bytes(&mut self) -> Bytes {
        let rest = self.rest();
        self.own(rest)
    }

    fn own(&self, slice: &[u8]) -> Bytes {
        match self.whole {
            Some(whole) => whole.slice_ref(slice),
            None => Bytes::copy_from_slice(slice),
        }
    }

    /// Copies the byte strings of a part that lives longer than the whole input, which a slice would keep in memory.
    pub(crate) fn copying<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let whole = self.whole.take();
        let part = read(self);
        self.whole = whole;
        part
    }

    pub fn string(&mut self) -> Result<String, DecodeError> {
        self.str().map(str::to_owned)
    }

    pub(crate) fn str(&mut self) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(self.slice()?).map_err(|_| DecodeError::Invalid("a text"))
    }

    /// The bytes that `read` passes.
    pub(crate) fn passed(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<(), DecodeError>,
    ) -> Result<Bytes, DecodeError> {
        let before = self.rest;
        read(self)?;
        Ok(self.own(&before[..before.len() - self.rest.len()]))
    }

    pub fn boolean(&mut self) -> Result<bool, DecodeError> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Invalid("a boolean")),
        }
    }

    pub(crate) fn revision(&mut self) -> Result<Revision, DecodeError> {
        i64::try_from(self.u64()?).map(Revision).map_err(|_| DecodeError::Invalid("a revision"))
    }

    pub(crate) fn lease(&mut self) -> Result<Option<LeaseId>, DecodeError> {
        Ok(LeaseId::new(self.u64()?.cast_signed()))
    }

    pub(crate) fn some_lease(&mut self) -> Result<LeaseId, DecodeError> {
        self.lease()?.ok_or(DecodeError::Invalid("a lease of id 0"))
    }

    pub(crate) fn key(&mut self) -> Result<Key, DecodeError> {
        Key::new(self.bytes()?).map_err(|_| DecodeError::Invalid("a key"))
    }

    pub(crate) fn path(&mut self) -> Result<Path, DecodeError> {
        Path::new(self.bytes()?).map_err(|_| DecodeError::Invalid("a path"))
    }

    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.boolean()? { read(self).map(Some) } else { Ok(None) }
    }

    pub fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.count()?;
        // A wrong count must not reserve much memory.
        let mut things = Vec::with_capacity(count.min(1024));
        for _ in 0..count {
            things.push(read(self)?);
        }
        Ok(things)
    }

    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    pub fn end(self) -> Result<(), DecodeError> {
        match self.rest.len() {
            0 => Ok(()),
            bytes => Err(DecodeError::LeftOver { bytes }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_of_any_size_come_back() {
        for number in [0, 1, -1, 63, 64, 300, -300, i64::MAX, i64::MIN] {
            let out = Writer::with_capacity(20).i64(number).u64(number.cast_unsigned()).finish();
            let mut reader = Reader::new(&out);
            assert_eq!(reader.i64(), Ok(number));
            assert_eq!(reader.u64(), Ok(number.cast_unsigned()));
            reader.end().unwrap();
        }
    }

    #[test]
    fn golden_integers() {
        assert_eq!(Writer::with_capacity(3).u64(300).i64(-1).finish(), [0xac, 0x02, 0x01]);
    }

    #[test]
    fn an_integer_over_64_bits_is_refused() {
        assert!(Reader::new(&[0xff; 9]).u64().is_err());
        let mut eleven = vec![0x80; 10];
        eleven.push(0);
        assert!(Reader::new(&eleven).u64().is_err());
        let mut over = vec![0xff; 9];
        over.push(2);
        assert!(Reader::new(&over).u64().is_err());
    }
}
