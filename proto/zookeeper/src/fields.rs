//! The fields of which records consist: integers, strings, buffers and lists.
//!
//! A length or a count is checked against the remaining bytes before anything is allocated.
//! A buffer shares the memory of its frame.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The length or count that stands for null.
const NULL: i32 = -1;

/// Why a record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("the record ends too early")]
    Cut,
    #[error("the record has the unknown {what} {number}")]
    Unknown { what: &'static str, number: i32 },
}

/// Takes fields from the start of a frame.
pub(crate) struct Reader(pub(crate) Bytes);

impl Reader {
    pub(crate) fn i32(&mut self) -> Result<i32, Malformed> {
        self.0.try_get_i32().map_err(|_| Malformed::Cut)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, Malformed> {
        self.0.try_get_i64().map_err(|_| Malformed::Cut)
    }

    pub(crate) fn bool(&mut self) -> Result<bool, Malformed> {
        self.0.try_get_u8().map(|byte| byte != 0).map_err(|_| Malformed::Cut)
    }

    /// Reads the length of a string or a buffer, whose bytes must all be in the frame.
    fn length(&mut self) -> Result<Option<usize>, Malformed> {
        match self.i32()? {
            NULL => Ok(None),
            length => match usize::try_from(length) {
                Ok(length) if length <= self.0.len() => Ok(Some(length)),
                _ => Err(Malformed::Cut),
            },
        }
    }

    pub(crate) fn buffer(&mut self) -> Result<Option<Bytes>, Malformed> {
        Ok(self.length()?.map(|length| self.0.split_to(length)))
    }

    /// Reads null as the empty string. Invalid UTF-8 becomes U+FFFD, as in Java, and no valid path has that character.
    pub(crate) fn string(&mut self) -> Result<String, Malformed> {
        let length = self.length()?.unwrap_or(0);
        let text = String::from_utf8_lossy(&self.0[..length]).into_owned();
        self.0.advance(length);
        Ok(text)
    }

    /// Reads null, like every negative count, as the empty list. Each item takes at least `item_bytes_min` bytes.
    pub(crate) fn list<T>(
        &mut self,
        item_bytes_min: usize,
        item: impl Fn(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let count = usize::try_from(self.i32()?).unwrap_or(0);
        if count > self.0.len() / item_bytes_min {
            return Err(Malformed::Cut);
        }
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub(crate) fn strings(&mut self) -> Result<Vec<String>, Malformed> {
        self.list(4, Self::string)
    }

    /// Reads the items of a multi up to its end mark. `item` gets the number of each item's operation.
    pub(crate) fn items<T>(
        &mut self,
        item: impl Fn(i32, &mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let mut items = Vec::new();
        loop {
            let (op, done, _error) = (self.i32()?, self.bool()?, self.i32()?);
            if done {
                return Ok(items);
            }
            items.push(item(op, self)?);
        }
    }
}

/// Appends fields to a frame.
pub(crate) struct Writer<'a>(&'a mut BytesMut);

/// A length above 2 GiB cannot be written. The largest length takes its place, and every peer refuses that frame.
fn wire_length(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}

impl Writer<'_> {
    /// Appends a frame with the fields that `body` writes.
    pub(crate) fn frame(out: &mut BytesMut, body: impl FnOnce(&mut Writer<'_>)) {
        let start = out.len();
        out.put_i32(0);
        body(&mut Writer(out));
        let length = wire_length(out.len() - start - 4);
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn i32(&mut self, number: i32) -> &mut Self {
        self.raw(&number.to_be_bytes())
    }

    pub(crate) fn i64(&mut self, number: i64) -> &mut Self {
        self.raw(&number.to_be_bytes())
    }

    pub(crate) fn bool(&mut self, flag: bool) -> &mut Self {
        self.raw(&[u8::from(flag)])
    }

    pub(crate) fn buffer(&mut self, bytes: Option<&[u8]>) -> &mut Self {
        match bytes {
            Some(bytes) => self.i32(wire_length(bytes.len())).raw(bytes),
            None => self.i32(NULL),
        }
    }

    pub(crate) fn string(&mut self, text: &str) -> &mut Self {
        self.buffer(Some(text.as_bytes()))
    }

    pub(crate) fn list<T>(&mut self, items: &[T], item: impl Fn(&mut Self, &T)) -> &mut Self {
        self.i32(wire_length(items.len()));
        for each in items {
            item(self, each);
        }
        self
    }

    pub(crate) fn strings(&mut self, texts: &[String]) -> &mut Self {
        // A buffer that grows in steps would need twice the memory of a long list.
        self.0.reserve(size_of::<i32>() + texts.iter().map(|text| size_of::<i32>() + text.len()).sum::<usize>());
        self.list(texts, |out, text| {
            out.string(text);
        })
    }

    pub(crate) fn item_header(&mut self, op: i32, error: i32) -> &mut Self {
        self.i32(op).bool(false).i32(error)
    }

    pub(crate) fn end_of_items(&mut self) -> &mut Self {
        self.i32(-1).bool(true).i32(-1)
    }
}
