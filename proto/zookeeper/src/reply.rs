//! The frames that a server sends after the handshake: replies and events.
//!
//! A reply does not name its operation, so decoding needs the operation of the request. Bytes after a record are ignored.

use bytes::{Bytes, BytesMut};

use crate::codes::{ErrorCode, EventType, Op, xid};
use crate::fields::{Malformed, Reader, Writer};
use crate::node::{Acl, Stat};

/// The state of the session in each event: connected.
const CONNECTED: i32 = 3;
/// The operation in the header of a multi's result that is an error.
const ERROR_ITEM: i32 = -1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub xid: i32,
    pub zxid: i64,
    pub result: Result<Response, ErrorCode>,
}

/// The record of a reply without an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// Answers every operation that no other variant names.
    Empty,
    /// Answers `create` and `sync`.
    Path(String),
    /// Answers `create2`, `createContainer` and `createTTL`.
    Created {
        path: String,
        stat: Stat,
    },
    /// Answers `exists`, `setData` and `setACL`.
    Stat(Stat),
    /// Answers `getData` and `reconfig`.
    Data {
        data: Option<Bytes>,
        stat: Stat,
    },
    Acl {
        acl: Vec<Acl>,
        stat: Stat,
    },
    Children(Vec<String>),
    Children2 {
        names: Vec<String>,
        stat: Stat,
    },
    /// Answers `multi` and `multiRead`, also if an item has failed.
    Multi(Vec<ItemResult>),
    Sasl {
        token: Option<Bytes>,
    },
    Ephemerals(Vec<String>),
    /// Answers `getAllChildrenNumber`.
    Count(i32),
    /// Answers `addWatch`. Unlike `Empty`, it has a record, which Java's client requires.
    WatchAdded,
    /// Answers `whoAmI`.
    Identities(Vec<Identity>),
}

/// The result of one item of a multi or a `multiRead`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemResult {
    /// Answers `create`.
    Path(String),
    /// Answers `create2`, `createContainer` and `createTTL`.
    Created {
        path: String,
        stat: Stat,
    },
    Deleted,
    DataSet(Stat),
    Checked,
    Data {
        data: Option<Bytes>,
        stat: Stat,
    },
    Children(Vec<String>),
    /// The item came before the one that failed. On the wire, it is an error with the code 0.
    RolledBack,
    Failed(ErrorCode),
}

/// A login of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identity {
    pub scheme: String,
    pub user: String,
}

/// The notice of a change that a watch has matched.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Event {
    /// The zxid of the change, or -1 for an event that `setWatches` caused.
    pub zxid: i64,
    pub kind: EventType,
    pub path: String,
}

fn error_code(number: i32) -> Result<Option<ErrorCode>, Malformed> {
    match ErrorCode::from_number(number) {
        None if number != 0 => Err(Malformed::Unknown { what: "error code", number }),
        code => Ok(code),
    }
}

impl Reply {
    /// Returns the xid in the body of a server's frame. It is [`xid::EVENT`] for an event.
    pub fn peek_xid(frame: &[u8]) -> Result<i32, Malformed> {
        frame.first_chunk().copied().map(i32::from_be_bytes).ok_or(Malformed::Cut)
    }

    /// Reads the body of a frame. `op` is [`Request::op`](crate::Request::op) of the request that it answers.
    pub fn decode(frame: Bytes, op: Option<Op>) -> Result<Self, Malformed> {
        let mut input = Reader(frame);
        let (xid, zxid) = (input.i32()?, input.i64()?);
        let result = match (error_code(input.i32()?)?, op) {
            (Some(code), _) => Err(code),
            (None, Some(op)) => Ok(Response::read(op, &mut input)?),
            (None, None) => Ok(Response::Empty),
        };
        Ok(Self { xid, zxid, result })
    }

    /// Appends a whole frame.
    pub fn encode(&self, out: &mut BytesMut) {
        Writer::frame(out, |out| {
            out.i32(self.xid).i64(self.zxid);
            match &self.result {
                Ok(response) => response.write(out.i32(0)),
                Err(code) => out.i32(code.number()),
            };
        });
    }

    /// Appends the reply to a failed SASL exchange. It is the only error with a record, which Java's client reads.
    pub fn encode_sasl_failure(xid: i32, out: &mut BytesMut) {
        Writer::frame(out, |out| {
            out.i32(xid).i64(0).i32(ErrorCode::AuthFailed.number()).buffer(None);
        });
    }
}

impl Response {
    /// The `Stat`, if the record has exactly one.
    pub const fn stat(&self) -> Option<&Stat> {
        match self {
            Self::Created { stat, .. }
            | Self::Stat(stat)
            | Self::Data { stat, .. }
            | Self::Acl { stat, .. }
            | Self::Children2 { stat, .. } => Some(stat),
            _ => None,
        }
    }

    fn read(op: Op, input: &mut Reader) -> Result<Self, Malformed> {
        Ok(match op {
            Op::Create | Op::Sync => Self::Path(input.string()?),
            Op::Create2 | Op::CreateContainer | Op::CreateTtl => {
                Self::Created { path: input.string()?, stat: input.stat()? }
            }
            Op::Exists | Op::SetData | Op::SetAcl => Self::Stat(input.stat()?),
            Op::GetData | Op::Reconfig => Self::Data { data: input.buffer()?, stat: input.stat()? },
            Op::GetAcl => Self::Acl { acl: input.acl()?, stat: input.stat()? },
            Op::GetChildren => Self::Children(input.strings()?),
            Op::GetChildren2 => Self::Children2 { names: input.strings()?, stat: input.stat()? },
            Op::Multi | Op::MultiRead => Self::Multi(input.items(ItemResult::read)?),
            Op::Sasl => Self::Sasl { token: input.buffer()? },
            Op::GetEphemerals => Self::Ephemerals(input.strings()?),
            Op::GetAllChildrenNumber => Self::Count(input.i32()?),
            Op::AddWatch => input.i32().map(|_| Self::WatchAdded)?,
            Op::WhoAmI => Self::Identities(
                input.list(8, |input| Ok(Identity { scheme: input.string()?, user: input.string()? }))?,
            ),
            Op::Delete
            | Op::Check
            | Op::Ping
            | Op::CloseSession
            | Op::CheckWatches
            | Op::RemoveWatches
            | Op::Auth
            | Op::SetWatches
            | Op::SetWatches2 => Self::Empty,
        })
    }

    fn write<'w, 'b>(&self, out: &'w mut Writer<'b>) -> &'w mut Writer<'b> {
        match self {
            Self::Empty => out,
            Self::Path(path) => out.string(path),
            Self::Created { path, stat } => out.string(path).stat(stat),
            Self::Stat(stat) => out.stat(stat),
            Self::Data { data, stat } => out.buffer(data.as_deref()).stat(stat),
            Self::Acl { acl, stat } => out.acl(acl).stat(stat),
            Self::Children(names) | Self::Ephemerals(names) => out.strings(names),
            Self::Children2 { names, stat } => out.strings(names).stat(stat),
            Self::Multi(results) => results.iter().fold(out, |out, result| result.write(out)).end_of_items(),
            Self::Sasl { token } => out.buffer(token.as_deref()),
            Self::Count(count) => out.i32(*count),
            Self::WatchAdded => out.i32(0),
            Self::Identities(identities) => out.list(identities, |out, identity| {
                out.string(&identity.scheme).string(&identity.user);
            }),
        }
    }
}

impl ItemResult {
    /// The results of a multi with `items` items, of which the one at `index` has failed with `code`.
    pub fn failure(items: usize, index: usize, code: ErrorCode) -> Vec<Self> {
        (0..items)
            .map(|item| match item.cmp(&index) {
                std::cmp::Ordering::Less => Self::RolledBack,
                std::cmp::Ordering::Equal => Self::Failed(code),
                std::cmp::Ordering::Greater => Self::Failed(ErrorCode::RuntimeInconsistency),
            })
            .collect()
    }

    fn read(number: i32, input: &mut Reader) -> Result<Self, Malformed> {
        Ok(match Op::from_number(number) {
            Some(Op::Create) => Self::Path(input.string()?),
            Some(Op::Create2) => Self::Created { path: input.string()?, stat: input.stat()? },
            Some(Op::Delete) => Self::Deleted,
            Some(Op::SetData) => Self::DataSet(input.stat()?),
            Some(Op::Check) => Self::Checked,
            Some(Op::GetData) => Self::Data { data: input.buffer()?, stat: input.stat()? },
            Some(Op::GetChildren) => Self::Children(input.strings()?),
            None if number == ERROR_ITEM => error_code(input.i32()?)?.map_or(Self::RolledBack, Self::Failed),
            _ => return Err(Malformed::Unknown { what: "operation", number }),
        })
    }

    fn write<'w, 'b>(&self, out: &'w mut Writer<'b>) -> &'w mut Writer<'b> {
        match self {
            Self::Path(path) => out.item_header(Op::Create.number(), 0).string(path),
            Self::Created { path, stat } => out.item_header(Op::Create2.number(), 0).string(path).stat(stat),
            Self::Deleted => out.item_header(Op::Delete.number(), 0),
            Self::DataSet(stat) => out.item_header(Op::SetData.number(), 0).stat(stat),
            Self::Checked => out.item_header(Op::Check.number(), 0),
            Self::Data { data, stat } => out.item_header(Op::GetData.number(), 0).buffer(data.as_deref()).stat(stat),
            Self::Children(names) => out.item_header(Op::GetChildren.number(), 0).strings(names),
            Self::RolledBack => out.item_header(ERROR_ITEM, 0).i32(0),
            Self::Failed(code) => out.item_header(ERROR_ITEM, code.number()).i32(code.number()),
        }
    }
}

impl Event {
    /// Reads the body of a frame whose xid is [`xid::EVENT`].
    pub fn decode(frame: Bytes) -> Result<Self, Malformed> {
        let mut input = Reader(frame);
        let (_xid, zxid, _error) = (input.i32()?, input.i64()?, input.i32()?);
        let (number, _state, path) = (input.i32()?, input.i32()?, input.string()?);
        let kind = EventType::from_number(number).ok_or(Malformed::Unknown { what: "event type", number })?;
        Ok(Self { zxid, kind, path })
    }

    /// Appends a whole frame.
    pub fn encode(&self, out: &mut BytesMut) {
        Self::encode_parts(self.zxid, self.kind, &self.path, out);
    }

    /// Like [`Event::encode`], for a path that the caller does not own.
    pub fn encode_parts(zxid: i64, kind: EventType, path: &str, out: &mut BytesMut) {
        Writer::frame(out, |out| {
            out.i32(xid::EVENT).i64(zxid).i32(0).i32(kind.number()).i32(CONNECTED).string(path);
        });
    }
}
