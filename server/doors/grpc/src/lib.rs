//! The door of the client port: the native API and etcd's, as gRPC and as JSON, with probes and metrics. It decodes and
//! checks requests, and translates them for `quorate-member`. It may use that crate and those below consensus.
//!
//! Invariants:
//! - All checks that need only the request are made here, before anything is proposed. Other parts of the member rely
//!   on them.
//! - Every request has a deadline, and no new step begins after it.
//! - Every refusal says whether the write has happened.
#![deny(clippy::disallowed_macros)]

mod answers;
mod etcd;
mod http;
mod native;
mod port;
mod requests;
mod watches;

use quorate_base::error::RequestError;

pub(crate) use etcd::asks_for_login;
pub use native::routes;
pub use port::GrpcDoor;

/// A refusal by the client port itself, in the form that the API of this path has.
pub(crate) fn refusal(path: &str, error: RequestError) -> tonic::Status {
    let is_of_etcd = etcd::PACKAGES.iter().any(|package| path.starts_with(package));
    if is_of_etcd { etcd::EtcdError::from(error).into() } else { answers::errors::Refusal::from(error).into() }
}

/// The refusal of a message with too many items. Clients of etcd compare the text for a transaction.
pub(crate) fn too_many_items(path: &str, reason: String) -> tonic::Status {
    if path == "/etcdserverpb.KV/Txn" {
        etcd::TOO_MANY_OPS.into()
    } else {
        answers::errors::Refusal::too_large(reason).into()
    }
}

/// The result of a gRPC method.
type Reply<T> = Result<tonic::Response<T>, tonic::Status>;

/// A stream of answers.
type ReplyStream<T> = futures::stream::BoxStream<'static, Result<T, tonic::Status>>;

/// The call of a request, which the port has begun.
fn call_of<T>(request: &mut tonic::Request<T>) -> Result<quorate_member::Call, tonic::Status> {
    request.extensions_mut().remove().ok_or_else(|| tonic::Status::internal("the request has no call"))
}
