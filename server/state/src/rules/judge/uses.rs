//! The use of a key, and the limits that therefore hold for its change.
//!
//! Invariants:
//! - A freeze stops the changes of keys that last. The exceptions are the records of jobs, Consul's keys of locks and
//!   semaphores, instances, and new empty nodes.
//! - No limit refuses the release of a lock, the record of a job, or a report of health.
//! - The use follows from the key, its value, its lease and its records. Changing that needs a new state version.

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use super::{Effect, Pass};
use crate::command::Command;
use crate::draft::Draft;
use crate::history::{self, NEWEST};
use crate::key::{KeyOwner, flags, owner};
use crate::nodes::{NodeKind, records};
use crate::outcome::{Fault, Meta};
use crate::scan;
use crate::store::Read;

/// No lock has a larger value. The budget of writes also holds for repetitions of a larger one.
const LOCK_BYTES_MAX: usize = 64 << 10;
/// The trace of a job's last run has an owner, a key and one line of an error.
const LAST_RUN_BYTES_MAX: usize = 8 << 10;
/// The search for a contender of a job's lock looks at this many keys. Normally the first is one.
const QUEUE_KEYS_MAX: usize = 100;
/// The name of a sequential node ends with this many digits.
const SEQUENCE_DIGITS: usize = 10;
/// The texts that a report of health changes in the document of an instance, and their largest size together.
const HEALTH_FIELDS: [&str; 7] = ["health", "health_note", "note", "status", "own_status", "overridden_status", "loss"];
const HEALTH_BYTES_MAX: usize = 32 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    /// Configuration, or other data that stays.
    Lasting,
    /// It ends with its lease, or it is an ephemeral node.
    Leased,
    /// A place in the queue of a lock, an election or a semaphore. Its name comes from a lease, a session or a counter.
    Queued,
    /// A session of Consul holds it.
    Held,
    /// A session of Consul has held it, and its release was its last change.
    Released,
    /// The key `.lock` of Consul's clients: empty, or the list of a semaphore's holders.
    LockFile,
    Instance,
    /// `NAME.slot` or `NAME.last-run`, while the lock `NAME` is held.
    JobRecord,
    /// A new empty node. The clients of nodes create each parent of a lock in a separate call.
    Directory,
    /// The same, but it goes with its last child.
    Container,
}

/// A change of one key, as the limits see it.
#[derive(Debug)]
pub(super) struct KeyChange {
    before: Option<KeyUse>,
    after: Option<KeyUse>,
    /// The key is deleted, or will be with its lease or session.
    ends: bool,
    old_value: Bytes,
    value: Bytes,
}

impl KeyChange {
    pub(super) fn meets_freeze(&self) -> bool {
        use KeyUse::{Held, Lasting, Queued, Released};
        match (self.before, self.after) {
            (Some(Held | Queued), Some(Released)) => false,
            (Some(Lasting), _) | (_, Some(Lasting | Released)) => true,
            _ => false,
        }
    }

    pub(super) fn is_deletion(&self) -> bool {
        self.before == Some(KeyUse::Lasting) && self.ends
    }

    /// For the sizes, the number of keys, and the budget of writes.
    pub(super) fn meets_quotas(&self) -> bool {
        use KeyUse::{Held, Instance, JobRecord, Lasting, LockFile, Queued, Released};
        match (self.before, self.after) {
            (_, None | Some(JobRecord)) => false,
            (None | Some(Lasting), _) | (_, Some(Lasting)) => true,
            (Some(Instance), Some(Instance)) => bytes_beside_health(&self.value) > bytes_beside_health(&self.old_value),
            (Some(Held), Some(Released)) => self.brings_value(),
            _ if self.value.len() > LOCK_BYTES_MAX => true,
            (Some(Queued | LockFile), Some(Queued | LockFile)) => self.value.len() > self.old_value.len(),
            _ => self.brings_value(),
        }
    }

    pub(super) fn meets_schema(&self) -> bool {
        match (self.before, self.after) {
            (before, None) => before == Some(KeyUse::Lasting),
            (Some(KeyUse::Held), Some(KeyUse::Released)) => self.brings_value(),
            // Some locks are released by giving their key a shorter lease.
            (Some(KeyUse::Leased), Some(KeyUse::Leased)) => self.value != self.old_value,
            (_, Some(after)) => after.has_schema(),
        }
    }

    /// False if the schema has judged this value already, or does not judge it.
    pub(super) fn needs_check(&self) -> bool {
        self.meets_schema() && !(self.value == self.old_value && self.before.is_some_and(KeyUse::has_schema))
    }

    fn brings_value(&self) -> bool {
        !self.value.is_empty() && self.value != self.old_value
    }
}

impl KeyUse {
    /// The other keys have names that no configuration has, or a form that Quorate prescribes.
    fn has_schema(self) -> bool {
        matches!(self, Self::Lasting | Self::Leased | Self::Held | Self::Released | Self::Directory)
    }
}

impl<S: Read> Draft<'_, S> {
    pub(super) fn key_change(&self, effect: &Effect, pass: Pass<'_>) -> Result<KeyChange, Fault> {
        let Effect { key, before, after, value } = effect;
        let mut change =
            KeyChange { before: None, after: None, ends: true, old_value: Bytes::new(), value: value.clone() };
        if let Some((meta, _)) = before {
            change.old_value = history::value_of(&self.store, key, meta)?.value;
            let owner = owner::of(&self.store, key, meta, self.head.revision)?;
            change.before = Some(self.key_use(key, meta, &change.old_value, owner, self.head.revision)?);
        }
        let Some((meta, _)) = after else { return Ok(change) };
        let owner = owner::of(&self.store, key, meta, NEWEST)?;
        change.ends = meta.lease.is_some() || matches!(owner, Some(KeyOwner::ConsulEphemeral(_)));
        // All clients write these keys in transactions. The key of another write only has such a name.
        let is_namesake = !matches!(pass.command, Command::Txn(_));
        let is_contender = owner == Some(KeyOwner::Contender);
        let is_new_node = before.is_none() && matches!(pass.command, Command::Nodes(_));
        change.after = Some(match self.key_use(key, meta, value, owner, NEWEST)? {
            KeyUse::Queued if is_namesake && is_contender => KeyUse::Leased,
            KeyUse::LockFile | KeyUse::JobRecord if is_namesake => {
                if change.ends {
                    KeyUse::Leased
                } else {
                    KeyUse::Lasting
                }
            }
            KeyUse::Lasting if is_new_node && value.is_empty() => {
                let record = records::node_record(&self.store, key.as_bytes())?;
                let is_container = record.is_some_and(|record| record.removal == NodeKind::Container);
                if is_container { KeyUse::Container } else { KeyUse::Directory }
            }
            key_use => key_use,
        });
        Ok(change)
    }

    fn key_use(
        &self,
        key: &Key,
        meta: &Meta,
        value: &[u8],
        owner: Option<KeyOwner>,
        at: Revision,
    ) -> Result<KeyUse, Fault> {
        let name = key.as_bytes().rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let is_numbered = name.iter().rev().take_while(|byte| byte.is_ascii_digit()).count() >= SEQUENCE_DIGITS;
        Ok(match owner {
            _ if name == b".lock" && (value.is_empty() || has_field(value, b"\"Holders\"")) => KeyUse::LockFile,
            Some(KeyOwner::Contender) => KeyUse::Queued,
            Some(KeyOwner::Session(_)) if is_numbered => KeyUse::Queued,
            Some(KeyOwner::ConsulEphemeral(session)) if session.as_bytes() == name => KeyUse::Queued,
            Some(KeyOwner::Lease(_) | KeyOwner::Session(_)) => KeyUse::Leased,
            Some(KeyOwner::ConsulLock(_) | KeyOwner::ConsulEphemeral(_)) => KeyUse::Held,
            Some(KeyOwner::Registration) => KeyUse::Instance,
            None if self.is_of_running_job(key.as_bytes(), value)? => KeyUse::JobRecord,
            None if flags::in_force(&self.store, key, meta, at)?.is_some_and(|it| it.is_only_of_lock(meta)) => {
                KeyUse::Released
            }
            None | Some(KeyOwner::Cluster) => KeyUse::Lasting,
        })
    }

    pub(super) fn is_of_running_job(&self, key: &[u8], value: &[u8]) -> Result<bool, Fault> {
        let is_slot = |_: &&[u8]| value.len() <= 20 && str::from_utf8(value).is_ok_and(|it| it.parse::<i64>().is_ok());
        let is_trace = |_: &&[u8]| value.len() <= LAST_RUN_BYTES_MAX && has_field(value, b"\"slot\"");
        let lock = key.strip_suffix(b".slot").filter(is_slot).or(key.strip_suffix(b".last-run").filter(is_trace));
        let Some(lock) = lock else { return Ok(false) };
        let (mut is_held, mut seen) = (false, 0);
        scan::scan_current(&self.store, &history::below(lock), false, |queued, meta| {
            let queued = history::key_of(Bytes::copy_from_slice(queued))?;
            (is_held, seen) = (meta.lease.is_some_and(|lease| owner::is_contender(&queued, lease)), seen + 1);
            Ok(!is_held && seen < QUEUE_KEYS_MAX)
        })?;
        Ok(is_held)
    }
}

/// Whether a value looks like a JSON object with this quoted name. Apply depends on no parser of JSON.
pub(super) fn has_field(value: &[u8], name: &[u8]) -> bool {
    value.trim_ascii_start().starts_with(b"{") && value.windows(name.len()).any(|it| it.eq_ignore_ascii_case(name))
}

/// The size of the texts in an instance's document that no report of health changes.
fn bytes_beside_health(document: &[u8]) -> usize {
    let mut is_escaped = false;
    let mut parts = document.split(move |byte| {
        let is_quote = *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_quote
    });
    // Texts alternate with the marks between them.
    let (mut marks_before, mut last_text, mut bytes) = (parts.next().unwrap_or_default(), &b""[..], 0);
    while let (Some(text), Some(marks)) = (parts.next(), parts.next()) {
        let is_name = marks.trim_ascii_start().starts_with(b":");
        let is_health = marks_before.trim_ascii() == b":" && HEALTH_FIELDS.iter().any(|it| it.as_bytes() == last_text);
        bytes += if is_name || is_health { 0 } else { text.len() };
        (marks_before, last_text) = (marks, text);
    }
    bytes.max(document.len().saturating_sub(HEALTH_BYTES_MAX))
}
