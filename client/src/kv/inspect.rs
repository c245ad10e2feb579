//! Reads of keys with their attributes and owners, for tools that copy or restore keys.
//!
//! Invariants:
//! - All pages are read at the revision of the first one.
//! - Only members know the single attributes.

use quorate_proto::{Key, v1};

use super::range::page_limit;
use super::{Get, Range};
use crate::error::Result;
use crate::types::{Header, KeyValue};

impl Get {
    /// Reads the key with its attributes and its owner.
    pub async fn inspect(self) -> Result<InspectResponse> {
        let v1::GetRequest { key, revision, read } = self.request;
        let end = Key::after(&key).into();
        let request = v1::InspectRequest { start: key, end, revision, read, ..Default::default() };
        Ok(self.client.run(request, self.options).await?.into())
    }
}

impl Range {
    /// Reads all keys as [`Get::inspect`] does, always in ascending order.
    pub async fn inspect(mut self) -> Result<InspectResponse> {
        let mut all = InspectResponse { header: Header::default(), keys: Vec::new(), more: false };
        while self.limit != Some(0) {
            let page = self.clone().inspect_page().await?;
            self.limit = self.limit.map(|left| left.saturating_sub(page.keys.len() as u64));
            let next = page.keys.last().filter(|_| page.more).map(|last| Key::after(&last.kv.key));
            (all.header, all.more) = (page.header, page.more);
            all.keys.extend(page.keys);
            let Some(next) = next else { break };
            (self.request.start, self.request.revision) = (next.into(), all.header.revision.get());
        }
        Ok(all)
    }

    /// Reads one page of [`inspect`](Self::inspect).
    pub async fn inspect_page(self) -> Result<InspectResponse> {
        let v1::RangeRequest { start, end, revision, limit, keys_only, read, .. } = self.request;
        let limit = page_limit(limit, self.limit);
        let request = v1::InspectRequest { start, end, revision, limit, keys_only, read };
        Ok(self.client.run(request, self.options).await?.into())
    }
}

/// The answer to [`Get::inspect`] and [`Range::inspect`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectResponse {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// The keys, in byte order.
    pub keys: Vec<InspectedKey>,
    /// More keys of the range follow.
    pub more: bool,
}

/// A key with its attributes and its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectedKey {
    /// The key with its value.
    pub kv: KeyValue,
    /// `None`: they are hidden, or the history is too old to have them.
    pub attributes: Option<Attributes>,
    /// The attributes have the hash of a password, which only the role `root` may read.
    pub attributes_hidden: bool,
    /// A name and a text for people, for each attribute. The words may change.
    pub details: Vec<(String, String)>,
    /// `None`: the key is not in use.
    pub owner: Option<KeyOwner>,
    /// The key has an ACL other than the open one.
    pub restricted: bool,
    /// The key got another such ACL after the revision of this read. To bring this version back may open it.
    pub protected_later: bool,
}

/// What a key has besides its value, such as an ACL or Consul's flags. The default is those of a plain key.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Attributes(String);

impl Attributes {
    /// An opaque text for files, which `From<String>` takes. It may have the hash of a password.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the key has no attributes other than counters.
    pub fn is_plain(&self) -> bool {
        self.same_as(&Self::default())
    }

    /// Whether both are equal apart from their counters, which only rise.
    pub fn same_as(&self, other: &Self) -> bool {
        self.0.split('+').next() == other.0.split('+').next()
    }
}

impl std::fmt::Debug for Attributes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Attributes({} bytes)", self.0.len())
    }
}

impl From<String> for Attributes {
    fn from(text: String) -> Self {
        Self(text)
    }
}

/// What uses a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each answers one question of a tool")]
pub struct KeyOwner {
    /// The kind of the owner.
    pub kind: OwnerKind,
    /// For people, such as `a registered instance`.
    pub description: String,
    /// A copy leaves the key out.
    pub never_copied: bool,
    /// A program needs the key at its place.
    pub never_moved: bool,
    /// The key belongs to a lock or a job, so a typed configuration does not see it.
    pub no_configuration: bool,
    /// A running program holds the key. A second holder can start beside it if the key is deleted, or gets another lease.
    pub held: bool,
}

/// The kind of a [`KeyOwner`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnerKind {
    /// A kind that only newer members know.
    Unspecified,
    /// A lease of none of the other kinds.
    Lease,
    /// The key is an ephemeral node.
    ZookeeperSession,
    /// A Consul session holds the key, or contends for its semaphore.
    ConsulLock,
    /// The key holds or awaits a lock or an election.
    LockContender,
    /// The key is a registered instance of a service.
    Registration,
    /// The key is a record of the cluster itself.
    Cluster,
    /// The key is `NAME.slot` or `NAME.last-run` of a job.
    JobRecord,
}

impl From<v1::InspectResponse> for InspectResponse {
    fn from(answer: v1::InspectResponse) -> Self {
        let keys = answer.keys.into_iter().map(|key| InspectedKey {
            kv: key.kv.unwrap_or_default().into(),
            attributes: key.attributes.map(Attributes),
            attributes_hidden: key.attributes_hidden,
            details: key.details.into_iter().map(|detail| (detail.name, detail.text)).collect(),
            owner: key.owner.map(Into::into),
            restricted: key.restricted,
            protected_later: key.protected_later,
        });
        Self { header: answer.header.into(), keys: keys.collect(), more: answer.more }
    }
}

impl From<v1::KeyOwner> for KeyOwner {
    fn from(owner: v1::KeyOwner) -> Self {
        use v1::key_owner::Kind;
        let kind = match owner.kind() {
            Kind::Unspecified => OwnerKind::Unspecified,
            Kind::Lease => OwnerKind::Lease,
            Kind::ZookeeperSession => OwnerKind::ZookeeperSession,
            Kind::ConsulLock => OwnerKind::ConsulLock,
            Kind::LockContender => OwnerKind::LockContender,
            Kind::Registration => OwnerKind::Registration,
            Kind::Cluster => OwnerKind::Cluster,
            Kind::JobRecord => OwnerKind::JobRecord,
        };
        let v1::KeyOwner { description, never_copied, never_moved, no_configuration, held, .. } = owner;
        Self { kind, description, never_copied, never_moved, no_configuration, held }
    }
}

/// All that an ordinary read tells: the attributes are unknown, and only a lease is an owner.
impl From<KeyValue> for InspectedKey {
    fn from(kv: KeyValue) -> Self {
        let owner = kv.lease.map(|lease| KeyOwner {
            kind: OwnerKind::Lease,
            description: format!("the lease {lease}"),
            never_copied: false,
            never_moved: false,
            no_configuration: false,
            held: false,
        });
        Self {
            kv,
            attributes: None,
            attributes_hidden: false,
            details: Vec::new(),
            owner,
            restricted: false,
            protected_later: false,
        }
    }
}
