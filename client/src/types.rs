//! Types that many calls share: headers, key-value pairs, and the trait for keys and values.
//!
//! Invariants:
//! - Conversions from the protocol cannot fail.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, MemberId, Path, Revision, v1};

/// The member that answered, its cluster, and the revision of the store.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let written = client.put("/a", "1").await?;
/// println!("at revision {}", written.header.revision);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Header {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The member that answered.
    pub member: Option<MemberId>,
    /// The revision of the store that the answer reflects.
    pub revision: Revision,
    /// The Raft term that the member knew when it answered.
    pub raft_term: u64,
}

impl From<Option<v1::Header>> for Header {
    fn from(header: Option<v1::Header>) -> Self {
        let header = header.unwrap_or_default();
        Self {
            cluster_id: header.cluster_id,
            member: MemberId::new(header.member_id),
            revision: Revision(header.revision),
            raft_term: header.raft_term,
        }
    }
}

/// A key with its value and its metadata.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// for kv in client.prefix("/config/").await?.kvs {
///     println!("{} = {} (version {})", kv.key_text(), kv.value_text(), kv.version);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value; empty when only keys were requested.
    pub value: Bytes,
    /// The revision at which the key was created.
    pub create_revision: Revision,
    /// The revision of the last change.
    pub mod_revision: Revision,
    /// The number of changes, counted from 1 at creation.
    pub version: i64,
    /// The lease that owns the key.
    pub lease: Option<LeaseId>,
    /// The time of creation in ms since the Unix epoch, on the leader's clock.
    pub created_unix_ms: i64,
    /// The time of the last change in ms since the Unix epoch, on the leader's clock.
    pub modified_unix_ms: i64,
}

impl KeyValue {
    /// The key as text. Bytes that are not UTF-8 are replaced.
    pub fn key_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }

    /// The value as text. Bytes that are not UTF-8 are replaced.
    pub fn value_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.value)
    }

    pub(crate) fn wire(&self) -> v1::KeyValue {
        v1::KeyValue {
            key: self.key.clone(),
            value: self.value.clone(),
            create_revision: self.create_revision.get(),
            mod_revision: self.mod_revision.get(),
            version: self.version,
            lease_id: LeaseId::wire(self.lease),
            created_unix_ms: self.created_unix_ms,
            modified_unix_ms: self.modified_unix_ms,
        }
    }
}

impl From<v1::KeyValue> for KeyValue {
    fn from(kv: v1::KeyValue) -> Self {
        Self {
            key: kv.key,
            value: kv.value,
            create_revision: Revision(kv.create_revision),
            mod_revision: Revision(kv.mod_revision),
            version: kv.version,
            lease: LeaseId::new(kv.lease_id),
            created_unix_ms: kv.created_unix_ms,
            modified_unix_ms: kv.modified_unix_ms,
        }
    }
}

/// The duration in ms, as the protocol counts.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A key, a path or a value: text or bytes. Owned data is moved, borrowed data is copied.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let name = String::from("/users/7");
/// client.put(&name, "text").await?;
/// client.put(format!("{name}/photo"), vec![0xff, 0xd8]).await?;
/// client.put(b"any \x00 bytes", &[1, 2, 3][..]).await?;
/// # Ok(()) }
/// ```
pub trait IntoBytes {
    /// Converts it to bytes.
    fn into_bytes(self) -> Bytes;
}

macro_rules! owned {
    ($($kind:ty),*) => {$(
        impl IntoBytes for $kind {
            fn into_bytes(self) -> Bytes {
                Bytes::from(self)
            }
        }
    )*};
}

macro_rules! borrowed {
    ($($kind:ty),*) => {$(
        impl IntoBytes for &$kind {
            fn into_bytes(self) -> Bytes {
                Bytes::copy_from_slice(self.as_ref())
            }
        }
    )*};
}

owned!(Bytes, String, Vec<u8>, Box<[u8]>);
borrowed!(str, String, [u8], Vec<u8>);

impl IntoBytes for &Bytes {
    fn into_bytes(self) -> Bytes {
        self.clone()
    }
}

impl<const N: usize> IntoBytes for &[u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl IntoBytes for Cow<'_, str> {
    fn into_bytes(self) -> Bytes {
        Bytes::from(self.into_owned())
    }
}

impl IntoBytes for Key {
    fn into_bytes(self) -> Bytes {
        Key::into_bytes(self)
    }
}

impl IntoBytes for &Key {
    fn into_bytes(self) -> Bytes {
        self.to_bytes()
    }
}

impl IntoBytes for Path {
    fn into_bytes(self) -> Bytes {
        self.into_key().into_bytes()
    }
}

impl IntoBytes for &Path {
    fn into_bytes(self) -> Bytes {
        self.as_key().to_bytes()
    }
}
