//! A key as clients see it, and the bound on the size of an answer.

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use quorate_member::StoreView;
use quorate_member::holds::{FlagsRecord, LEASED_FLAGS};
use quorate_proto::Revision;
use quorate_state::outcome::KeyValue;
use quorate_state::view::ReadError;
use serde::ser::{Serialize, SerializeStruct as _, Serializer};

use super::names::KvRoot;
use crate::ConsulError;

/// The API has no pages, so a whole answer is in memory. This is enough for about 400 000 short entries.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The JSON of an entry without its name and its value.
const ENTRY_OVERHEAD_BYTES: usize = 100;

#[derive(Clone)]
pub(crate) struct KeyEntry {
    pub(super) name: String,
    pub(super) value: Bytes,
    pub(super) record: FlagsRecord,
    /// Another API has given the key a lease.
    pub(super) is_leased: bool,
    /// In a plan, zero stands for the revision of its write, here and in `modified`.
    pub(super) created: Revision,
    pub(super) modified: Revision,
    pub(super) index_min: Revision,
}

/// Counts the size of an answer while it is read.
#[derive(Debug, Default)]
pub(super) struct AnswerSize(usize);

impl KeyEntry {
    /// An entry without a value that no revision has written yet.
    pub(super) fn blank(name: &str) -> Self {
        let (created, modified) = (Revision::ZERO, Revision::ZERO);
        Self {
            name: name.to_owned(),
            value: Bytes::new(),
            record: FlagsRecord::default(),
            is_leased: false,
            created,
            modified,
            index_min: Revision::ZERO,
        }
    }

    /// `record` is the flags record of the key, also a void one.
    pub(super) fn of(
        view: &StoreView<'_>,
        root: &KvRoot,
        name: &str,
        kv: &KeyValue,
        record: Option<&KeyValue>,
    ) -> Result<Self, ReadError> {
        let record = record.map_or(Ok(None), |record| FlagsRecord::in_force(view, &kv.meta, record))?;
        Ok(Self {
            name: name.to_owned(),
            value: kv.value.clone(),
            record: record.unwrap_or_default(),
            is_leased: kv.meta.lease.is_some(),
            created: kv.meta.create_revision,
            modified: kv.meta.mod_revision,
            index_min: root.index_min,
        })
    }

    /// The `ModifyIndex`. It equals the index of the answer, because clients use either for `cas` and for waits.
    pub(super) fn index(&self) -> Revision {
        if self.modified == Revision::ZERO { Revision::ZERO } else { self.modified.max(self.index_min) }
    }

    pub(super) fn json_bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES + self.name.len() + self.value.len().div_ceil(3) * 4
    }
}

impl Serialize for KeyEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut entry = serializer.serialize_struct("KeyEntry", 7)?;
        entry.serialize_field("LockIndex", &self.record.lock_index)?;
        entry.serialize_field("Key", &self.name)?;
        let flags = if self.is_leased && self.record.flags == 0 { LEASED_FLAGS } else { self.record.flags };
        entry.serialize_field("Flags", &flags)?;
        entry.serialize_field("Value", &(!self.value.is_empty()).then_some(InBase64(&self.value)))?;
        if let Some(holder) = self.record.holder {
            entry.serialize_field("Session", &holder.session.to_string())?;
        }
        entry.serialize_field("CreateIndex", &self.created.get())?;
        entry.serialize_field("ModifyIndex", &self.index().get())?;
        entry.end()
    }
}

struct InBase64<'v>(&'v [u8]);

impl Serialize for InBase64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self.0, &BASE64_STANDARD))
    }
}

impl AnswerSize {
    pub fn bytes(&self) -> usize {
        self.0
    }

    /// Returns whether the answer still fits.
    pub fn add(&mut self, bytes: usize) -> bool {
        self.0 = self.0.saturating_add(bytes);
        self.0 <= ANSWER_BYTES_MAX
    }

    pub fn check(&self) -> Result<(), ConsulError> {
        if self.0 <= ANSWER_BYTES_MAX {
            return Ok(());
        }
        Err(ConsulError::too_large(format!(
            "The answer would have more than {} MiB; ask for longer prefixes, which ?keys&separator=/ lists",
            ANSWER_BYTES_MAX >> 20
        )))
    }
}
