//! The first frame in each direction, which opens or resumes a session.
//!
//! The last field, `read_only`, is optional. An answer must have it exactly if the request had it.

use bytes::{Bytes, BytesMut};

use crate::fields::{Malformed, Reader, Writer};

/// The length of a session's password.
pub const PASSWORD_BYTES: usize = 16;

const PROTOCOL_VERSION: i32 = 0;
const NO_PASSWORD: Bytes = Bytes::from_static(&[0; PASSWORD_BYTES]);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectRequest {
    pub last_zxid_seen: i64,
    pub timeout_ms: i32,
    /// 0 asks for a new session.
    pub session_id: i64,
    /// Null is read as empty.
    pub password: Bytes,
    /// `None` if the frame ends before this field.
    pub read_only: Option<bool>,
}

impl ConnectRequest {
    pub fn new_session(timeout_ms: i32) -> Self {
        Self { last_zxid_seen: 0, timeout_ms, session_id: 0, password: NO_PASSWORD, read_only: Some(false) }
    }

    /// Reads the body of a frame. The protocol version is ignored, as ZooKeeper ignores it.
    pub fn decode(frame: Bytes) -> Result<Self, Malformed> {
        let mut input = Reader(frame);
        input.i32()?;
        Ok(Self {
            last_zxid_seen: input.i64()?,
            timeout_ms: input.i32()?,
            session_id: input.i64()?,
            password: input.buffer()?.unwrap_or_default(),
            read_only: input.bool().ok(),
        })
    }

    /// Appends a whole frame.
    pub fn encode(&self, out: &mut BytesMut) {
        Writer::frame(out, |out| {
            out.i32(PROTOCOL_VERSION).i64(self.last_zxid_seen).i32(self.timeout_ms);
            out.i64(self.session_id).buffer(Some(&self.password));
            if let Some(read_only) = self.read_only {
                out.bool(read_only);
            }
        });
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectAnswer {
    pub timeout_ms: i32,
    pub session_id: i64,
    pub password: Bytes,
    /// `None` if the frame ends before this field.
    pub read_only: Option<bool>,
}

impl ConnectAnswer {
    /// The answer that gives the session to the sender of `request`.
    pub fn accepted(request: &ConnectRequest, timeout_ms: i32, session_id: i64, password: Bytes) -> Self {
        Self { timeout_ms, session_id, password, read_only: request.read_only.map(|_| false) }
    }

    /// The answer to an unknown session or a wrong password. The client then gives up its session.
    pub fn expired(request: &ConnectRequest) -> Self {
        Self::accepted(request, 0, 0, NO_PASSWORD)
    }

    pub fn is_expired(&self) -> bool {
        self.timeout_ms <= 0
    }

    /// Reads the body of a frame.
    pub fn decode(frame: Bytes) -> Result<Self, Malformed> {
        let mut input = Reader(frame);
        input.i32()?;
        Ok(Self {
            timeout_ms: input.i32()?,
            session_id: input.i64()?,
            password: input.buffer()?.unwrap_or_default(),
            read_only: input.bool().ok(),
        })
    }

    /// Appends a whole frame.
    pub fn encode(&self, out: &mut BytesMut) {
        Writer::frame(out, |out| {
            out.i32(PROTOCOL_VERSION).i32(self.timeout_ms).i64(self.session_id).buffer(Some(&self.password));
            if let Some(read_only) = self.read_only {
                out.bool(read_only);
            }
        });
    }
}
