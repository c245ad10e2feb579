//! Communication between members: Raft's messages, snapshots, and the service that receives them.

mod appends;
pub(crate) mod commit_notice;
pub mod contact;
pub(crate) mod distance;
pub mod greeting;
pub mod heartbeats;
pub mod leader_end;
pub mod links;
pub(crate) mod network;
pub mod progress;
pub(crate) mod proofs;
pub(crate) mod recognition;
pub(crate) mod rpc_codec;
pub(crate) mod service;
pub(crate) mod snapshot_send;
