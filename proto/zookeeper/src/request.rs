//! The requests that a client sends after the handshake.
//!
//! Decoding checks only the shape of a record. Paths, modes and ACLs stay as sent, because each fault has its own error
//! code. Data keeps the difference between null (`None`) and empty. Every other null is read as empty.
//! Bytes after a record are ignored.

use bytes::{Bytes, BytesMut};

use crate::codes::{Mode, Op};
use crate::fields::{Malformed, Reader, Writer};
use crate::node::Acl;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Create(Create),
    Delete {
        path: String,
        version: i32,
    },
    Exists {
        path: String,
        watch: bool,
    },
    GetData {
        path: String,
        watch: bool,
    },
    SetData {
        path: String,
        data: Option<Bytes>,
        version: i32,
    },
    GetAcl {
        path: String,
    },
    SetAcl {
        path: String,
        acl: Vec<Acl>,
        aversion: i32,
    },
    GetChildren {
        path: String,
        watch: bool,
    },
    GetChildren2 {
        path: String,
        watch: bool,
    },
    Sync {
        path: String,
    },
    Ping,
    CloseSession,
    /// A server refuses a check outside a multi.
    Check {
        path: String,
        version: i32,
    },
    Multi(Vec<WriteItem>),
    MultiRead(Vec<ReadItem>),
    Reconfig {
        joining: String,
        leaving: String,
        members: String,
        config_id: i64,
    },
    /// `kind` is the number of a [`WatchKind`](crate::WatchKind).
    CheckWatches {
        path: String,
        kind: i32,
    },
    /// `kind` is the number of a [`WatchKind`](crate::WatchKind).
    RemoveWatches {
        path: String,
        kind: i32,
    },
    Auth {
        scheme: String,
        credentials: Bytes,
    },
    /// This operation has no lists of persistent and recursive watches.
    SetWatches(Watches),
    SetWatches2(Watches),
    Sasl {
        token: Bytes,
    },
    GetEphemerals {
        prefix: String,
    },
    GetAllChildrenNumber {
        path: String,
    },
    /// `mode` is the number of an [`AddWatchMode`](crate::AddWatchMode).
    AddWatch {
        path: String,
        mode: i32,
    },
    WhoAmI,
    Unknown {
        op: i32,
    },
}

/// The record of the four operations that create a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    pub op: CreateOp,
    pub path: String,
    pub data: Option<Bytes>,
    pub acl: Vec<Acl>,
    /// The number of a [`Mode`].
    pub mode: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreateOp {
    /// The only one whose reply has no `Stat`.
    Create,
    Create2,
    Container,
    Ttl {
        ttl_ms: i64,
    },
}

/// An item of a multi.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteItem {
    Create(Create),
    Delete { path: String, version: i32 },
    SetData { path: String, data: Option<Bytes>, version: i32 },
    Check { path: String, version: i32 },
}

/// An item of a `multiRead`. It sets no watch, so its watch flag is dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadItem {
    GetData { path: String },
    GetChildren { path: String },
}

/// The watches that a client sets again after it has resumed its session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watches {
    /// The last zxid that the client has seen.
    pub zxid: i64,
    pub data: Vec<String>,
    pub exist: Vec<String>,
    pub child: Vec<String>,
    pub persistent: Vec<String>,
    pub recursive: Vec<String>,
}

/// Why a frame is no request. With an xid, the server answers `Marshalling` and keeps the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRequest {
    #[error("the frame is shorter than the header of a request")]
    NoHeader,
    #[error("the record of a {op} request ends too early")]
    Cut { xid: i32, op: Op },
    /// A multi has a read, a `multiRead` has a write, or one of them has an item with any other operation.
    #[error("a {op} request has an item that it does not allow")]
    MixedMulti { xid: i32, op: Op },
}

impl BadRequest {
    pub const fn xid(self) -> Option<i32> {
        match self {
            Self::NoHeader => None,
            Self::Cut { xid, .. } | Self::MixedMulti { xid, .. } => Some(xid),
        }
    }
}

impl CreateOp {
    pub const fn op(self) -> Op {
        match self {
            Self::Create => Op::Create,
            Self::Create2 => Op::Create2,
            Self::Container => Op::CreateContainer,
            Self::Ttl { .. } => Op::CreateTtl,
        }
    }
}

impl Create {
    /// A create with the open ACL, whose reply has a `Stat`. For a mode with a TTL, set `op` as well.
    pub fn new(path: impl Into<String>, data: Option<Bytes>, mode: Mode) -> Self {
        let op = if mode == Mode::Container { CreateOp::Container } else { CreateOp::Create2 };
        Self { op, path: path.into(), data, acl: Acl::open(), mode: mode.number() }
    }

    fn read(op: Op, input: &mut Reader) -> Result<Self, Malformed> {
        let (path, data, acl, mode) = (input.string()?, input.buffer()?, input.acl()?, input.i32()?);
        let op = match op {
            Op::Create2 => CreateOp::Create2,
            Op::CreateContainer => CreateOp::Container,
            Op::CreateTtl => CreateOp::Ttl { ttl_ms: input.i64()? },
            _ => CreateOp::Create,
        };
        Ok(Self { op, path, data, acl, mode })
    }

    fn write<'w, 'b>(&self, out: &'w mut Writer<'b>) -> &'w mut Writer<'b> {
        out.string(&self.path).buffer(self.data.as_deref()).acl(&self.acl).i32(self.mode);
        match self.op {
            CreateOp::Ttl { ttl_ms } => out.i64(ttl_ms),
            _ => out,
        }
    }
}

impl WriteItem {
    pub const fn op(&self) -> Op {
        match self {
            Self::Create(create) => create.op.op(),
            Self::Delete { .. } => Op::Delete,
            Self::SetData { .. } => Op::SetData,
            Self::Check { .. } => Op::Check,
        }
    }

    pub fn path(&self) -> &str {
        match self {
            Self::Create(Create { path, .. })
            | Self::Delete { path, .. }
            | Self::SetData { path, .. }
            | Self::Check { path, .. } => path,
        }
    }

    fn read(number: i32, input: &mut Reader) -> Result<Self, Malformed> {
        Ok(match Op::from_number(number) {
            Some(op @ (Op::Create | Op::Create2 | Op::CreateContainer | Op::CreateTtl)) => {
                Self::Create(Create::read(op, input)?)
            }
            Some(Op::Delete) => Self::Delete { path: input.string()?, version: input.i32()? },
            Some(Op::SetData) => Self::SetData { path: input.string()?, data: input.buffer()?, version: input.i32()? },
            Some(Op::Check) => Self::Check { path: input.string()?, version: input.i32()? },
            _ => return Err(Malformed::Unknown { what: "operation", number }),
        })
    }

    fn write<'w, 'b>(&self, out: &'w mut Writer<'b>) -> &'w mut Writer<'b> {
        out.item_header(self.op().number(), -1);
        match self {
            Self::Create(create) => create.write(out),
            Self::Delete { path, version } | Self::Check { path, version } => out.string(path).i32(*version),
            Self::SetData { path, data, version } => out.string(path).buffer(data.as_deref()).i32(*version),
        }
    }
}

impl From<WriteItem> for Request {
    fn from(item: WriteItem) -> Self {
        match item {
            WriteItem::Create(create) => Self::Create(create),
            WriteItem::Delete { path, version } => Self::Delete { path, version },
            WriteItem::SetData { path, data, version } => Self::SetData { path, data, version },
            WriteItem::Check { path, version } => Self::Check { path, version },
        }
    }
}

impl ReadItem {
    pub const fn op(&self) -> Op {
        match self {
            Self::GetData { .. } => Op::GetData,
            Self::GetChildren { .. } => Op::GetChildren,
        }
    }

    pub fn path(&self) -> &str {
        match self {
            Self::GetData { path } | Self::GetChildren { path } => path,
        }
    }

    fn read(number: i32, input: &mut Reader) -> Result<Self, Malformed> {
        let item = match Op::from_number(number) {
            Some(Op::GetData) => Self::GetData { path: input.string()? },
            Some(Op::GetChildren) => Self::GetChildren { path: input.string()? },
            _ => return Err(Malformed::Unknown { what: "operation", number }),
        };
        input.bool()?;
        Ok(item)
    }

    fn write<'w, 'b>(&self, out: &'w mut Writer<'b>) -> &'w mut Writer<'b> {
        out.item_header(self.op().number(), -1).string(self.path()).bool(false)
    }
}

impl Watches {
    fn read(op: Op, input: &mut Reader) -> Result<Self, Malformed> {
        let (zxid, data, exist, child) = (input.i64()?, input.strings()?, input.strings()?, input.strings()?);
        let (persistent, recursive) =
            if op == Op::SetWatches2 { (input.strings()?, input.strings()?) } else { (Vec::new(), Vec::new()) };
        Ok(Self { zxid, data, exist, child, persistent, recursive })
    }

    fn write_one_shot<'w, 'b>(&self, out: &'w mut Writer<'b>) -> &'w mut Writer<'b> {
        out.i64(self.zxid).strings(&self.data).strings(&self.exist).strings(&self.child)
    }
}

impl Request {
    /// Returns `None` for [`Request::Unknown`].
    pub const fn op(&self) -> Option<Op> {
        Some(match self {
            Self::Create(create) => create.op.op(),
            Self::Delete { .. } => Op::Delete,
            Self::Exists { .. } => Op::Exists,
            Self::GetData { .. } => Op::GetData,
            Self::SetData { .. } => Op::SetData,
            Self::GetAcl { .. } => Op::GetAcl,
            Self::SetAcl { .. } => Op::SetAcl,
            Self::GetChildren { .. } => Op::GetChildren,
            Self::GetChildren2 { .. } => Op::GetChildren2,
            Self::Sync { .. } => Op::Sync,
            Self::Ping => Op::Ping,
            Self::CloseSession => Op::CloseSession,
            Self::Check { .. } => Op::Check,
            Self::Multi(_) => Op::Multi,
            Self::MultiRead(_) => Op::MultiRead,
            Self::Reconfig { .. } => Op::Reconfig,
            Self::CheckWatches { .. } => Op::CheckWatches,
            Self::RemoveWatches { .. } => Op::RemoveWatches,
            Self::Auth { .. } => Op::Auth,
            Self::SetWatches(_) => Op::SetWatches,
            Self::SetWatches2(_) => Op::SetWatches2,
            Self::Sasl { .. } => Op::Sasl,
            Self::GetEphemerals { .. } => Op::GetEphemerals,
            Self::GetAllChildrenNumber { .. } => Op::GetAllChildrenNumber,
            Self::AddWatch { .. } => Op::AddWatch,
            Self::WhoAmI => Op::WhoAmI,
            Self::Unknown { .. } => return None,
        })
    }

    /// The number in the request's header.
    pub fn op_number(&self) -> i32 {
        match self {
            Self::Unknown { op } => *op,
            known => known.op().map_or(0, Op::number),
        }
    }

    /// The path, if the request names exactly one.
    pub fn path(&self) -> Option<&str> {
        match self {
            Self::Create(Create { path, .. })
            | Self::Delete { path, .. }
            | Self::Exists { path, .. }
            | Self::GetData { path, .. }
            | Self::SetData { path, .. }
            | Self::GetAcl { path }
            | Self::SetAcl { path, .. }
            | Self::GetChildren { path, .. }
            | Self::GetChildren2 { path, .. }
            | Self::Sync { path }
            | Self::Check { path, .. }
            | Self::CheckWatches { path, .. }
            | Self::RemoveWatches { path, .. }
            | Self::GetAllChildrenNumber { path }
            | Self::AddWatch { path, .. } => Some(path),
            _ => None,
        }
    }

    /// Reads the body of a frame, and returns the xid and the request.
    pub fn decode(frame: Bytes) -> Result<(i32, Self), BadRequest> {
        let mut input = Reader(frame);
        let (Ok(xid), Ok(number)) = (input.i32(), input.i32()) else {
            return Err(BadRequest::NoHeader);
        };
        let Some(op) = Op::from_number(number) else {
            return Ok((xid, Self::Unknown { op: number }));
        };
        match Self::read(op, &mut input) {
            Ok(request) => Ok((xid, request)),
            Err(Malformed::Cut) => Err(BadRequest::Cut { xid, op }),
            Err(Malformed::Unknown { .. }) => Err(BadRequest::MixedMulti { xid, op }),
        }
    }

    /// Appends a whole frame.
    pub fn encode(&self, xid: i32, out: &mut BytesMut) {
        Writer::frame(out, |out| {
            self.write(out.i32(xid).i32(self.op_number()));
        });
    }

    fn read(op: Op, input: &mut Reader) -> Result<Self, Malformed> {
        Ok(match op {
            Op::Create | Op::Create2 | Op::CreateContainer | Op::CreateTtl | Op::Delete | Op::SetData | Op::Check => {
                WriteItem::read(op.number(), input)?.into()
            }
            Op::Exists => Self::Exists { path: input.string()?, watch: input.bool()? },
            Op::GetData => Self::GetData { path: input.string()?, watch: input.bool()? },
            Op::GetAcl => Self::GetAcl { path: input.string()? },
            Op::SetAcl => Self::SetAcl { path: input.string()?, acl: input.acl()?, aversion: input.i32()? },
            Op::GetChildren => Self::GetChildren { path: input.string()?, watch: input.bool()? },
            Op::GetChildren2 => Self::GetChildren2 { path: input.string()?, watch: input.bool()? },
            Op::Sync => Self::Sync { path: input.string()? },
            Op::Ping => Self::Ping,
            Op::CloseSession => Self::CloseSession,
            Op::Multi => Self::Multi(input.items(WriteItem::read)?),
            Op::MultiRead => Self::MultiRead(input.items(ReadItem::read)?),
            Op::Reconfig => Self::Reconfig {
                joining: input.string()?,
                leaving: input.string()?,
                members: input.string()?,
                config_id: input.i64()?,
            },
            Op::CheckWatches => Self::CheckWatches { path: input.string()?, kind: input.i32()? },
            Op::RemoveWatches => Self::RemoveWatches { path: input.string()?, kind: input.i32()? },
            Op::Auth => {
                let _unused_type = input.i32()?;
                Self::Auth { scheme: input.string()?, credentials: input.buffer()?.unwrap_or_default() }
            }
            Op::SetWatches => Self::SetWatches(Watches::read(op, input)?),
            Op::SetWatches2 => Self::SetWatches2(Watches::read(op, input)?),
            Op::Sasl => Self::Sasl { token: input.buffer()?.unwrap_or_default() },
            Op::GetEphemerals => Self::GetEphemerals { prefix: input.string()? },
            Op::GetAllChildrenNumber => Self::GetAllChildrenNumber { path: input.string()? },
            Op::AddWatch => Self::AddWatch { path: input.string()?, mode: input.i32()? },
            Op::WhoAmI => Self::WhoAmI,
        })
    }

    fn write<'w, 'b>(&self, out: &'w mut Writer<'b>) -> &'w mut Writer<'b> {
        match self {
            Self::Create(create) => create.write(out),
            Self::Delete { path, version: number }
            | Self::Check { path, version: number }
            | Self::CheckWatches { path, kind: number }
            | Self::RemoveWatches { path, kind: number }
            | Self::AddWatch { path, mode: number } => out.string(path).i32(*number),
            Self::Exists { path, watch }
            | Self::GetData { path, watch }
            | Self::GetChildren { path, watch }
            | Self::GetChildren2 { path, watch } => out.string(path).bool(*watch),
            Self::SetData { path, data, version } => out.string(path).buffer(data.as_deref()).i32(*version),
            Self::GetAcl { path }
            | Self::Sync { path }
            | Self::GetEphemerals { prefix: path }
            | Self::GetAllChildrenNumber { path } => out.string(path),
            Self::SetAcl { path, acl, aversion } => out.string(path).acl(acl).i32(*aversion),
            Self::Ping | Self::CloseSession | Self::WhoAmI | Self::Unknown { .. } => out,
            Self::Multi(items) => items.iter().fold(out, |out, item| item.write(out)).end_of_items(),
            Self::MultiRead(items) => items.iter().fold(out, |out, item| item.write(out)).end_of_items(),
            Self::Reconfig { joining, leaving, members, config_id } => {
                out.string(joining).string(leaving).string(members).i64(*config_id)
            }
            Self::Auth { scheme, credentials } => out.i32(0).string(scheme).buffer(Some(credentials)),
            Self::SetWatches(watches) => watches.write_one_shot(out),
            Self::SetWatches2(watches) => {
                watches.write_one_shot(out).strings(&watches.persistent).strings(&watches.recursive)
            }
            Self::Sasl { token } => out.buffer(Some(token)),
        }
    }
}
