//! The id of one of Consul's sessions, and the values of its records. docs/internals/formats.md describes every byte.
//!
//! Invariants:
//! - A value that cannot be read is no record, and neither is one from before state version 6. It may be a user's
//!   data, so it stays.
//! - Two ids are equal only in all 128 bits. The lease alone names no session, because its id can be granted again.

use std::fmt;

use bytes::Bytes;
use quorate_base::runtime::chance;
use quorate_proto::{Key, LeaseId};
use quorate_state::holds::SESSIONS_PREFIX;
use quorate_state::outcome::{KeyValue, Meta};
use quorate_state::store::Read;
use quorate_state::view::{ReadError, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The flags that Consul's API shows for a key with a lease: `lease` in ASCII. An export of Consul keeps only values and
/// flags. Without this mark, its import would turn a contender or an ephemeral node into a lock that never ends.
pub const LEASED_FLAGS: u64 = 0x6c_6561_7365;

/// The version of both JSON documents.
const FORMAT: u32 = 1;
/// Longer values are no records. A session with the longest texts, each byte escaped, is smaller.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// The part of this that the checks of a session may take.
const CHECKS_BYTES_MAX: usize = 4 << 10;
/// The digits in each group of a UUID.
const GROUPS: [usize; 5] = [8, 4, 4, 4, 12];
/// Consul's longest lock delay.
const DELAY_MS_MAX: u64 = 60_000;

/// Written like a UUID. The first 64 bits are the lease, and the others are random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SessionId {
    lease: LeaseId,
    tail: u64,
}

/// What happens to the keys of a session when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SessionBehavior {
    #[default]
    Release,
    Delete,
}

/// The session that holds a key. The session's record ends with its lease, so this has all that finishing needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHolder {
    pub session: SessionId,
    pub behavior: SessionBehavior,
    pub delay_ms: u64,
    /// The key has got its value during a freeze.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_freeze: bool,
}

/// What Consul's API stores about a key besides its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FlagsRecord {
    pub flags: u64,
    /// The number of holders that the key has had.
    pub lock_index: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<KeyHolder>,
}

/// A session as its client has described it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SessionRecord {
    pub name: String,
    /// The host of its checks.
    pub node: String,
    pub behavior: SessionBehavior,
    pub lock_delay_ns: u64,
    /// The client's own text, which it gets back. The lease has the time that counts.
    pub ttl: String,
    /// The session names the check `serfHealth`, which passes on a host without an agent.
    pub has_node_check: bool,
    /// `None`: the session is older than access control, or an older release has created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<SessionCreator>,
    #[serde(default, skip_serializing_if = "SessionChecks::is_empty")]
    pub checks: SessionChecks,
}

/// The caller that has created a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SessionCreator {
    User(String),
    /// The role of an API token, so that a program keeps its sessions when its token is replaced.
    Role(String),
}

/// The leader ends a session when one of these fails or is removed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionChecks {
    /// Without `serfHealth`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub service: Vec<String>,
    /// For `serfHealth`: the lease of the host's agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alive: Option<i64>,
    /// For each id of `node` and then of `service`: the service that has the check. The empty text is the host itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<String>,
}

impl SessionChecks {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn check(&self) -> Result<(), String> {
        if encode(self).len() > CHECKS_BYTES_MAX {
            return Err(format!("the ids of the session's checks have more than {CHECKS_BYTES_MAX} bytes; name fewer"));
        }
        Ok(())
    }
}

/// A record behind the field that marks it as one.
#[derive(Serialize, Deserialize)]
struct Marked<T> {
    hold: u32,
    #[serde(flatten)]
    record: T,
}

impl SessionId {
    pub fn random(lease: LeaseId) -> Self {
        Self { lease, tail: chance::draw() }
    }

    /// Takes digits in any case. `None`: no session can have this id.
    pub fn parse(text: &str) -> Option<Self> {
        if !text.split('-').map(str::len).eq(GROUPS) {
            return None;
        }
        let mut digits = text.chars().filter(|digit| *digit != '-').map(|digit| digit.to_digit(16));
        let mut half = || digits.by_ref().take(16).try_fold(0_u64, |sum, digit| Some(sum << 4 | u64::from(digit?)));
        Some(Self { lease: LeaseId::new(half()?.cast_signed())?, tail: half()? })
    }

    pub fn lease(self) -> LeaseId {
        self.lease
    }

    /// The value of the held records of this session.
    pub fn held_value(self) -> Bytes {
        self.to_string().into()
    }

    /// Whether a held record says that this session lives and holds the key.
    pub fn holds(self, held: &KeyValue) -> bool {
        held.meta.lease == Some(self.lease) && held.value == self.held_value()
    }

    /// The key of the session's record.
    pub fn key(self) -> Key {
        Key::new(format!("{SESSIONS_PREFIX}{self}")).unwrap_or_else(|_| unreachable!("the key has 53 bytes"))
    }

    /// The range of the records of all ids with this lease.
    pub fn keys_of(lease: LeaseId) -> (Bytes, Bytes) {
        let [first, last] = [0, u64::MAX].map(|tail| Self { lease, tail }.key());
        (first.to_bytes(), Key::after(last.as_bytes()).into())
    }

    /// The session whose record has this key.
    pub fn of_key(key: &Key) -> Option<Self> {
        let text = std::str::from_utf8(key.as_bytes()).ok()?.strip_prefix(SESSIONS_PREFIX)?;
        Self::parse(text).filter(|id| id.key() == *key)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (head, tail) = (self.lease.get().cast_unsigned(), self.tail);
        write!(f, "{:08x}-{:04x}-{:04x}-", head >> 32, head >> 16 & 0xffff, head & 0xffff)?;
        write!(f, "{:04x}-{:012x}", tail >> 48, tail & 0xffff_ffff_ffff)
    }
}

impl From<SessionId> for String {
    fn from(id: SessionId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for SessionId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("no id of a session")
    }
}

impl KeyHolder {
    /// Whether a release during a freeze empties the key. Otherwise a value that has passed the freeze would last.
    pub fn has_passing_value(self) -> bool {
        self.in_freeze || self.behavior == SessionBehavior::Delete
    }

    /// The lock delay that counts. A user who may write the key may have written any number.
    pub fn bounded_delay_ms(self) -> u64 {
        self.delay_ms.min(DELAY_MS_MAX)
    }
}

impl FlagsRecord {
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        decode(value)
    }

    /// Such a record is not stored.
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    /// `None` also for a value from before state version 6. A user without a right on the key may have written it.
    pub fn trusted(view: &View<impl Read>, record: &KeyValue) -> Result<Option<Self>, ReadError> {
        let since = view.holds_since()?;
        Ok(Self::decode(&record.value).filter(|_| record.meta.mod_revision > since))
    }

    /// The flags of a key. `None` if the record is older than the key: another API has deleted and created the key.
    pub fn in_force(view: &View<impl Read>, key: &Meta, record: &KeyValue) -> Result<Option<Self>, ReadError> {
        if record.meta.mod_revision < key.create_revision { Ok(None) } else { Self::trusted(view, record) }
    }
}

impl SessionRecord {
    /// The longest name or node. Every user may create a session, so it must not serve as storage.
    pub const TEXT_BYTES_MAX: usize = 512;

    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        decode(value)
    }

    pub fn holder(&self, session: SessionId) -> KeyHolder {
        let delay_ms = self.lock_delay_ns.div_ceil(1_000_000).min(DELAY_MS_MAX);
        KeyHolder { session, behavior: self.behavior, delay_ms, in_freeze: false }
    }
}

fn encode(record: &impl Serialize) -> Bytes {
    // These records have only texts, numbers and flags, which JSON can always express.
    serde_json::to_vec(&Marked { hold: FORMAT, record }).unwrap_or_default().into()
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    if value.len() > VALUE_BYTES_MAX {
        return None;
    }
    let marked: Marked<T> = serde_json::from_slice(value).ok()?;
    (marked.hold == FORMAT).then_some(marked.record)
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use quorate_state::apply::{Entry, LogPosition, Machine, Payload};
    use quorate_state::command::{Batch, Command, Envelope, Owner, Principal, Put};
    use quorate_state::store::{MemoryStore, Store as _};
    use quorate_state::versions::FLOOR;

    use super::*;

    const ID: &str = "00000000-0000-002f-f000-00000000001c";

    #[test]
    fn an_id_has_its_lease_and_exactly_the_form_of_a_uuid() {
        let id = SessionId::parse(&ID.to_uppercase()).unwrap();
        assert_eq!((id.lease().get(), id.to_string().as_str()), (0x2f, ID));
        assert_eq!(SessionId::of_key(&id.key()), Some(id));
        assert_ne!(SessionId::parse(&ID.replace("1c", "1d")).unwrap(), id);
        let wrong = ["", &ID[1..], &ID.replace('-', ""), &ID.replace("2f", "00"), &ID.replace("1c", "\u{e9}")];
        for text in wrong.into_iter().chain([&*ID.replace("f000", "+000"), &format!("{ID}-")]) {
            assert_eq!(SessionId::parse(text), None, "{text}");
        }
        assert_eq!(SessionId::of_key(&Key::new(format!("{SESSIONS_PREFIX}{}", ID.to_uppercase())).unwrap()), None);
    }

    #[test]
    fn the_bytes_of_records_do_not_change() {
        let session = SessionRecord {
            name: "job".to_owned(),
            node: "10.0.0.7".to_owned(),
            behavior: SessionBehavior::Delete,
            lock_delay_ns: 120_000_000_000,
            ttl: "15s".to_owned(),
            has_node_check: true,
            creator: None,
            checks: SessionChecks::default(),
        };
        let golden = r#"{"hold":1,"name":"job","node":"10.0.0.7","behavior":"delete","lock_delay_ns":120000000000,"ttl":"15s","has_node_check":true}"#;
        assert_eq!(session.encode(), golden);
        assert_eq!(SessionRecord::decode(golden.as_bytes()).as_ref(), Some(&session));
        let owned = SessionRecord { creator: Some(SessionCreator::Role("shop".to_owned())), ..session.clone() };
        assert_eq!(owned.encode(), golden.replace('}', r#","creator":{"role":"shop"}}"#));
        assert_eq!(SessionRecord::decode(&owned.encode()), Some(owned));

        let holder = Some(session.holder(SessionId::parse(ID).unwrap()));
        let held = format!(r#","holder":{{"session":"{ID}","behavior":"delete","delay_ms":60000}}"#);
        for (holder, text) in [(holder, held.as_str()), (None, "")] {
            let record = FlagsRecord { flags: u64::MAX, lock_index: 2, holder };
            let golden = format!(r#"{{"hold":1,"flags":18446744073709551615,"lock_index":2{text}}}"#);
            assert_eq!(record.encode(), golden);
            assert_eq!(FlagsRecord::decode(golden.as_bytes()), Some(record));
        }
    }

    #[test]
    fn a_record_that_is_older_than_the_rights_on_records_is_not_trusted() {
        let key = Key::new("quorate.flags/a").unwrap();
        let record = FlagsRecord { flags: 9, lock_index: 1, holder: None };
        let put = Command::Put(Put::new(key.clone(), record.encode(), Owner::None));
        let mut machine = Machine::open(MemoryStore::new()).unwrap();
        let steps = [(put.clone(), false), (Command::SetStateVersion(FLOOR), false), (put, true)];
        for ((command, is_trusted), index) in steps.into_iter().zip(1..) {
            let commands = vec![Envelope::new(None, Principal::Cluster, command)];
            let payload = Payload::Batch(Batch { stamp_ms: 1, commands });
            machine.apply(&[Entry { position: LogPosition { term: 1, index }, payload }]).unwrap();
            let view = View::new(machine.store().snapshot()).unwrap();
            let stored = view.get(&key, None).unwrap().unwrap();
            assert_eq!(FlagsRecord::trusted(&view, &stored).unwrap().is_some(), is_trusted, "step {index}");
        }
    }

    #[test]
    fn other_values_are_no_records_and_the_longest_session_is_one() {
        for value in ["", "{}", "[1,2,3]", r#"{"flags":1,"lock_index":0}"#, r#"{"hold":2,"flags":1,"lock_index":0}"#] {
            assert_eq!(FlagsRecord::decode(value.as_bytes()), None, "{value}");
        }
        let text = || "\0".repeat(SessionRecord::TEXT_BYTES_MAX);
        let longest = SessionRecord { name: text(), node: text(), ttl: text(), ..SessionRecord::default() };
        assert_eq!(SessionRecord::decode(&longest.encode()), Some(longest));
    }
}
