//! Encodes the attributes of keys, their history, and the edits that carry them.
//!
//! Invariants:
//! - Exported files have encoded attributes, and tools compare them. So a later format is only for keys that need it.

use super::command::{read_expect, read_owner};
use super::nodes::{read_access_list, read_kind};
use super::varint::{DecodeError, Reader, Writer};
use crate::key::past::PastNode;
use crate::key::{Attributes, KeyEdit};
use crate::nodes::records::NodeRecord;

const FORMAT: u8 = 1;

impl PastNode {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Writer::with_capacity(48);
        out.byte(FORMAT).revision(self.create_revision).u64(self.sequence).rest(&self.record.encode()).finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Reader::new(bytes).record("p", FORMAT, |reader| {
            let (create_revision, sequence) = (reader.revision()?, reader.u64()?);
            Ok(Self { create_revision, sequence, record: NodeRecord::decode(reader.rest())? })
        })
    }
}

impl Writer {
    /// All but the counter.
    pub(crate) fn attributes(&mut self, attributes: &Attributes) -> &mut Self {
        let Attributes { access, kind, is_null, flags, sequence: _ } = attributes;
        self.byte(FORMAT).access_list(access).node_kind(*kind).boolean(*is_null).u64(*flags)
    }

    pub(super) fn edit(&mut self, edit: &KeyEdit) -> &mut Self {
        self.bytes(edit.key.as_bytes())
            .option(edit.value.as_deref(), Self::bytes)
            .owner(edit.lease)
            .expect(edit.expect)
            .option(edit.attributes.as_ref(), |out, attributes| out.u64(attributes.sequence).attributes(attributes))
            .boolean(edit.force)
    }
}

pub(crate) fn read_attributes(reader: &mut Reader<'_>, sequence: u64) -> Result<Attributes, DecodeError> {
    reader.format("the text", FORMAT)?;
    let (access, kind) = (read_access_list(reader)?, read_kind(reader)?);
    Ok(Attributes { access, kind, is_null: reader.boolean()?, flags: reader.u64()?, sequence })
}

pub(super) fn read_edit(reader: &mut Reader<'_>) -> Result<KeyEdit, DecodeError> {
    Ok(KeyEdit {
        key: reader.key()?,
        value: reader.option(Reader::bytes)?,
        lease: read_owner(reader)?,
        expect: read_expect(reader)?,
        attributes: reader.option(|reader| {
            let sequence = reader.u64()?;
            read_attributes(reader, sequence)
        })?,
        force: reader.boolean()?,
    })
}
