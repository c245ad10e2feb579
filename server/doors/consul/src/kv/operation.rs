//! The operations on keys that `kv/…` and `txn` have in common, and what each of them needs.

use bytes::Bytes;
use quorate_base::config::Limits;
use quorate_member::holds::SessionId;
use quorate_proto::Key;
use quorate_state::accounts::{Access, Right};
use quorate_state::command::Span;
use quorate_state::holds::KEY_BYTES_MAX;

use super::names::KeyPrefix;
use crate::{Answered, ConsulError};

pub(crate) enum KeyOperation {
    OnKey(Key, KeyVerb),
    GetTree(KeyPrefix),
    DeleteTree(KeyPrefix),
    /// An operation that always fails with this text.
    Malformed(String),
}

pub(crate) enum KeyVerb {
    Write(KeyWrite),
    /// With an index, only a key with this `ModifyIndex` is deleted.
    Delete(Option<u64>),
    Get,
    GetOrEmpty,
    CheckIndex(u64),
    CheckSession(SessionText),
    CheckNotExists,
}

pub(crate) struct KeyWrite {
    pub value: Bytes,
    pub flags: u64,
    pub condition: KeyCondition,
}

pub(crate) enum KeyCondition {
    Always,
    /// The key has this `ModifyIndex`. 0: it does not exist.
    Index(u64),
    Acquire(SessionText),
    Release(SessionText),
}

/// A session as a client has named it.
pub(crate) struct SessionText {
    /// For error texts, so it may be cut.
    pub(super) text: String,
    /// `None`: no session can have this name.
    pub(super) id: Option<SessionId>,
}

impl SessionText {
    /// An id has 36 characters.
    const CHARACTERS_MAX: usize = 64;

    pub fn new(text: &str) -> Self {
        Self { text: text.chars().take(Self::CHARACTERS_MAX).collect(), id: SessionId::parse(text) }
    }
}

impl KeyOperation {
    /// Whether the operation needs space for more than the release of a lock.
    pub(super) fn adds_data(&self) -> bool {
        matches!(self, Self::OnKey(_, KeyVerb::Write(write)) if !matches!(write.condition, KeyCondition::Release(_)))
    }

    /// The key that the operation may change, or the start of its tree.
    pub(super) fn written_key(&self) -> Option<&Key> {
        match self {
            Self::OnKey(key, KeyVerb::Write(_) | KeyVerb::Delete(_)) => Some(key),
            Self::DeleteTree(prefix) => Some(&prefix.start),
            _ => None,
        }
    }

    /// The rights do not depend on the result, so a caller learns nothing from an operation that changes nothing.
    pub(super) fn rights(&self) -> Vec<Right> {
        let access = if self.written_key().is_some() { Access::ReadWrite } else { Access::Read };
        let spans = match self {
            Self::OnKey(key, _) => vec![Span::Key(key.clone())],
            Self::GetTree(prefix) | Self::DeleteTree(prefix) => vec![prefix.span()],
            Self::Malformed(_) => Vec::new(),
        };
        spans.into_iter().map(|span| Right::Keys { span, access }).collect()
    }

    /// Refuses a write that is too large, whether its condition holds or not.
    pub(super) fn check_size(&self, limits: &Limits) -> Answered<()> {
        let Self::OnKey(key, KeyVerb::Write(write)) = self else { return Ok(()) };
        let (bytes, bytes_max) = (write.value.len(), limits.value_bytes_max);
        if bytes > bytes_max {
            return Err(ConsulError::too_large(format!(
                "Request body({bytes} bytes) too large, max size: {bytes_max} bytes. Value for key {key} is too large; \
                 split it, or raise value-bytes-max"
            )));
        }
        let needs_record = write.flags != 0 || matches!(write.condition, KeyCondition::Acquire(_));
        let excess = key.as_bytes().len().saturating_sub(KEY_BYTES_MAX);
        if needs_record && excess > 0 {
            return Err(ConsulError::invalid(format!(
                "Invalid key name: it is too long for flags or a lock; make it {excess} bytes shorter"
            )));
        }
        Ok(())
    }
}
