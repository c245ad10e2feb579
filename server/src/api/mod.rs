//! The APIs for clients: native gRPC, etcd's gRPC, both as JSON, and DNS. They decode and validate requests, and
//! translate them to commands and reads.
//!
//! Invariants:
//! - All checks that need only the request are made here, before anything is proposed. Other parts of the member rely
//!   on them.
//! - Every request has a deadline, and no new step begins after it.
//! - Every refusal says whether the write has happened.

mod account_names;
mod compatible_errors;
mod convert;
mod cursor;
mod deadline;
pub mod dns;
mod errors;
mod etcd;
mod health;
pub(crate) mod http;
mod limits;
pub mod native;
mod streams;
mod validate;
mod validate_txn;
mod watches;

use crate::error::RequestError;

pub(crate) use compatible_errors::CompatibleErrors;
pub(crate) use etcd::asks_for_login;
pub use health::watch_contact;

/// A refusal by the client port itself, in the form that the API of this path has.
pub(crate) fn refusal(path: &str, error: RequestError) -> tonic::Status {
    let is_of_etcd = etcd::PACKAGES.iter().any(|package| path.starts_with(package));
    if is_of_etcd { etcd::EtcdError::from(error).into() } else { errors::Refusal::from(error).into() }
}

/// The refusal of a message with too many items. Clients of etcd compare the text for a transaction.
pub(crate) fn too_many_items(path: &str, reason: String) -> tonic::Status {
    if path == "/etcdserverpb.KV/Txn" { etcd::TOO_MANY_OPS.into() } else { errors::Refusal::too_large(reason).into() }
}

/// The result of a gRPC method.
type Reply<T> = Result<tonic::Response<T>, tonic::Status>;

/// A stream of answers.
type ReplyStream<T> = futures::stream::BoxStream<'static, Result<T, tonic::Status>>;
