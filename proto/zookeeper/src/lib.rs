//! The frames of ZooKeeper's protocol in both directions, and a small pipelined client.
//!
//! [`split_frame`] takes a frame's body from a stream's bytes. Each `decode` reads such a body, and each `encode`
//! appends a whole frame with its length. No input makes a decoder panic, or allocate more than a fixed multiple of the
//! frame's size.

mod client;
mod codes;
mod fields;
mod frame;
mod handshake;
mod node;
mod reply;
mod request;

pub use client::{Client, ClientError, Incoming, REPLY_BYTES_MAX};
pub use codes::{ANY_VERSION, AddWatchMode, ErrorCode, EventType, Mode, Op, WatchKind, permission, xid};
pub use fields::Malformed;
pub use frame::{BadLength, Opening, REQUEST_BYTES_MAX, split_frame, split_opening};
pub use handshake::{ConnectAnswer, ConnectRequest, PASSWORD_BYTES};
pub use node::{Acl, Stat, is_valid_path};
pub use reply::{Event, Identity, ItemResult, Reply, Response};
pub use request::{BadRequest, Create, CreateOp, ReadItem, Request, Watches, WriteItem};

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
