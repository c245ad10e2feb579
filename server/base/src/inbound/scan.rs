//! Counts the items of the lists in a protobuf message, while its bytes arrive in pieces.
//!
//! Invariants:
//! - Bytes that cannot be followed are refused, because a decoder might find items in them.
//! - Keys, values and texts are skipped, not read.

use prost_reflect::{Cardinality, Kind, MessageDescriptor};

use super::Defect;

/// A message may have this many fields for each item that it may have. A field that is no list can be repeated too,
/// which costs only time.
const FIELDS_PER_ITEM: usize = 16;

pub struct Scan {
    /// The messages around the present byte, outermost first, and the offsets of their ends.
    open: Vec<(MessageDescriptor, usize)>,
    offset: usize,
    next: Next,
    /// The number that is being read, and how many of its bits have arrived.
    varint: (u64, u32),
    items: usize,
    fields: usize,
    items_max: usize,
}

/// The meaning of the next bytes.
enum Next {
    Tag,
    Number,
    Length(Content),
    Skip(usize),
}

/// What follows a length.
enum Content {
    Message(MessageDescriptor),
    /// A packed list. Each byte may be an item.
    Numbers,
    Bytes,
}

impl Scan {
    pub fn new(message: MessageDescriptor, bytes: usize, items_max: usize) -> Self {
        let open = vec![(message, bytes)];
        Self { open, offset: 0, next: Next::Tag, varint: (0, 0), items: 0, fields: 0, items_max }
    }

    /// Reads the next piece of the message.
    pub fn read(&mut self, mut bytes: &[u8]) -> Result<(), Defect> {
        while let Some((&byte, rest)) = bytes.split_first() {
            if let Next::Skip(missing) = self.next {
                let taken = missing.min(bytes.len());
                (bytes, self.offset) = (&bytes[taken..], self.offset + taken);
                self.next = skip(missing - taken);
                continue;
            }
            (bytes, self.offset) = (rest, self.offset + 1);
            let (low, bits) = self.varint;
            let number = low | u64::from(byte & 0x7f).checked_shl(bits).ok_or(Defect::Malformed)?;
            if byte >= 0x80 {
                self.varint = (number, bits + 7);
                continue;
            }
            self.next = match std::mem::replace(&mut self.next, Next::Tag) {
                Next::Tag => self.field(number, bits / 7 + 1)?,
                Next::Length(content) => self.content(content, number)?,
                Next::Number | Next::Skip(_) => Next::Tag,
            };
            self.varint = (0, 0);
            if self.items > self.items_max || self.fields > self.items_max * FIELDS_PER_ITEM {
                return Err(Defect::TooManyItems(self.items_max));
            }
        }
        Ok(())
    }

    /// A field begins with this tag.
    fn field(&mut self, tag: u64, tag_bytes: u32) -> Result<Next, Defect> {
        let begin = self.offset - tag_bytes as usize;
        while self.open.last().is_some_and(|(_, end)| *end == begin) {
            self.open.pop();
        }
        let (message, _) = self.open.last().filter(|(_, end)| *end > begin).ok_or(Defect::Malformed)?;
        let field = message.get_field(u32::try_from(tag >> 3).map_err(|_| Defect::Malformed)?);
        let is_item = field.as_ref().is_some_and(|field| field.cardinality() == Cardinality::Repeated);
        self.items += usize::from(is_item);
        self.fields += 1;
        Ok(match tag & 7 {
            0 => Next::Number,
            1 => Next::Skip(8),
            5 => Next::Skip(4),
            2 => Next::Length(match field.map(|field| field.kind()) {
                Some(Kind::Message(nested)) => Content::Message(nested),
                Some(Kind::Bytes | Kind::String) | None => Content::Bytes,
                Some(_) => Content::Numbers,
            }),
            // Groups, which proto3 does not have.
            _ => return Err(Defect::Malformed),
        })
    }

    /// The content of a field begins.
    fn content(&mut self, content: Content, length: u64) -> Result<Next, Defect> {
        let room = self.open.last().and_then(|(_, end)| end.checked_sub(self.offset));
        let length = usize::try_from(length).ok().filter(|length| Some(*length) <= room).ok_or(Defect::Malformed)?;
        match content {
            Content::Message(nested) => {
                self.open.push((nested, self.offset + length));
                return Ok(Next::Tag);
            }
            Content::Numbers => self.items += length,
            Content::Bytes => {}
        }
        Ok(skip(length))
    }
}

fn skip(bytes: usize) -> Next {
    if bytes == 0 { Next::Tag } else { Next::Skip(bytes) }
}
