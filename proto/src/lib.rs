//! The messages of all APIs, generated from the `.proto` files in this folder, and types for keys, paths and ids.
//!
//! Without a feature there are only these types. So the crate of the state machine can use them and still
//! builds in seconds. `client` adds the native API for clients, and `wire` adds everything.

#[cfg(feature = "wire")]
mod checked;
#[cfg(feature = "client")]
mod codec;
#[cfg(feature = "client")]
mod detail;
mod ids;
mod key;
mod path;
#[cfg(feature = "client")]
mod secrets;
#[doc(hidden)]
pub mod units;

#[cfg(feature = "client")]
pub use codec::{CallCodec, CallEncoder};
pub use ids::{ApiTokenId, ClientId, ClusterId, LeaseId, MemberId, Revision, Token};
pub use key::{Key, KeyError};
pub use path::{Path, PathError};

/// Messages and services of the native API, package `quorate.v1`.
#[cfg(feature = "client")]
#[allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("quorate.v1");
}

/// Messages and services between members, package `quorate.peer.v1`.
#[cfg(feature = "wire")]
#[allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
pub mod peer {
    tonic::include_proto!("quorate.peer.v1");
}

/// Messages and services of the etcd v3 API. Generated code expects the packages side by side.
#[cfg(feature = "wire")]
#[allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
pub mod etcd {
    /// Package `authpb`.
    pub mod authpb {
        tonic::include_proto!("authpb");
    }
    /// Package `mvccpb`.
    pub mod mvccpb {
        tonic::include_proto!("mvccpb");
    }
    /// Package `etcdserverpb`.
    pub mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }
    /// Package `v3lockpb`.
    pub mod v3lockpb {
        tonic::include_proto!("v3lockpb");
    }
    /// Package `v3electionpb`.
    pub mod v3electionpb {
        tonic::include_proto!("v3electionpb");
    }
}

/// The encoded descriptors of all files, for gRPC reflection.
#[cfg(feature = "wire")]
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
