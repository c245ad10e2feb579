//! The records that describe a node: its `Stat` and the entries of its ACL. Also the rule for its path.
//!
//! They hold the fields as sent. The server checks their meaning.

use crate::codes::permission;
use crate::fields::{Malformed, Reader, Writer};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stat {
    /// The zxid of the node's creation.
    pub czxid: i64,
    /// The zxid of the last change of the data.
    pub mzxid: i64,
    /// Milliseconds since 1970.
    pub ctime: i64,
    /// Milliseconds since 1970.
    pub mtime: i64,
    /// The number of changes of the data.
    pub version: i32,
    /// The number of creations and deletions of children.
    pub cversion: i32,
    /// The number of changes of the ACL.
    pub aversion: i32,
    /// The session of an ephemeral node, or 0.
    pub ephemeral_owner: i64,
    pub data_length: i32,
    pub num_children: i32,
    /// The zxid of the last creation or deletion of a child. It starts as `czxid`.
    pub pzxid: i64,
}

/// One entry of a node's ACL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// The bits of [`permission`].
    pub permissions: i32,
    pub scheme: String,
    /// Null is read as empty. Clients send it with the scheme `auth`.
    pub id: String,
}

impl Acl {
    pub fn new(permissions: i32, scheme: impl Into<String>, id: impl Into<String>) -> Self {
        Self { permissions, scheme: scheme.into(), id: id.into() }
    }

    /// The entry that gives `permissions` to every client.
    pub fn anyone(permissions: i32) -> Self {
        Self::new(permissions, "world", "anyone")
    }

    /// The ACL that allows everything to every client.
    pub fn open() -> Vec<Self> {
        vec![Self::anyone(permission::ALL)]
    }
}

impl Reader {
    pub(crate) fn stat(&mut self) -> Result<Stat, Malformed> {
        Ok(Stat {
            czxid: self.i64()?,
            mzxid: self.i64()?,
            ctime: self.i64()?,
            mtime: self.i64()?,
            version: self.i32()?,
            cversion: self.i32()?,
            aversion: self.i32()?,
            ephemeral_owner: self.i64()?,
            data_length: self.i32()?,
            num_children: self.i32()?,
            pzxid: self.i64()?,
        })
    }

    pub(crate) fn acl(&mut self) -> Result<Vec<Acl>, Malformed> {
        self.list(12, |input| Ok(Acl { permissions: input.i32()?, scheme: input.string()?, id: input.string()? }))
    }
}

impl Writer<'_> {
    pub(crate) fn stat(&mut self, stat: &Stat) -> &mut Self {
        self.i64(stat.czxid).i64(stat.mzxid).i64(stat.ctime).i64(stat.mtime);
        self.i32(stat.version).i32(stat.cversion).i32(stat.aversion);
        self.i64(stat.ephemeral_owner).i32(stat.data_length).i32(stat.num_children).i64(stat.pzxid)
    }

    pub(crate) fn acl(&mut self, acl: &[Acl]) -> &mut Self {
        self.list(acl, |out, entry| {
            out.i32(entry.permissions).string(&entry.scheme).string(&entry.id);
        })
    }
}

/// Whether ZooKeeper lets a write name this path. The last segment of a `sequential` one still gets its number.
pub fn is_valid_path(path: &str, sequential: bool) -> bool {
    // Java's strings have the characters above U+FFFF as surrogates, which are forbidden too.
    let is_forbidden =
        |character: char| character.is_control() || matches!(character, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    let Some(segments) = path.strip_prefix('/') else { return false };
    let is_plain = path.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    let mut checked = segments.as_bytes().rsplit(|byte| *byte == b'/').skip(usize::from(sequential));
    (is_plain || !path.contains(is_forbidden))
        && (segments.is_empty() || checked.all(|segment| !matches!(segment, b"" | b"." | b"..")))
}
