//! Puts an [`ErrorDetail`] into the details of a gRPC status. It is inside a `google.rpc.Status` in the trailer
//! `grpc-status-details-bin`, where clients in all languages look for it.
//!
//! Invariants:
//! - Code and message are the same as in the gRPC status. If the code differs, Go's library reports `Internal`.

use prost::Message as _;
use prost_types::Any;

use crate::v1::ErrorDetail;

const TYPE_URL: &str = "type.googleapis.com/quorate.v1.ErrorDetail";

/// `google.rpc.Status`, see google/rpc/status.proto.
#[derive(Clone, PartialEq, prost::Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

impl ErrorDetail {
    /// The details of a gRPC status with this code and message.
    pub fn to_status_details(&self, code: i32, message: &str) -> Vec<u8> {
        let detail = Any { type_url: TYPE_URL.to_owned(), value: self.encode_to_vec() };
        RpcStatus { code, message: message.to_owned(), details: vec![detail] }.encode_to_vec()
    }

    /// Reads the details of a gRPC status.
    pub fn from_status_details(details: &[u8]) -> Option<Self> {
        let detail = RpcStatus::decode(details).ok()?.details.into_iter().find(|detail| detail.type_url == TYPE_URL)?;
        Self::decode(&detail.value[..]).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::error_detail::{Happened, Kind};

    #[test]
    fn a_detail_is_read_as_it_was_written() {
        for happened in [Happened::No, Happened::Unknown] {
            let detail = ErrorDetail {
                kind: Kind::LockBusy.into(),
                happened: happened.into(),
                retry_after_ms: 7,
                ..ErrorDetail::default()
            };
            let details = detail.to_status_details(9, "l is held by others");
            assert_eq!(ErrorDetail::from_status_details(&details).as_ref(), Some(&detail));
        }
        assert_eq!(ErrorDetail::from_status_details(b""), None);
        assert_eq!(ErrorDetail::from_status_details(b"\xff"), None);
    }

    /// As protoc writes it: `code: 9 message: "no" details { … }`.
    #[test]
    fn the_bytes_are_those_of_google_rpc_status() {
        let detail = ErrorDetail { kind: Kind::Precondition.into(), ..ErrorDetail::default() };
        let any = [&b"\x0a\x2atype.googleapis.com/quorate.v1.ErrorDetail\x12\x02"[..], b"\x08\x07"].concat();
        let expected = [&b"\x08\x09\x12\x02no\x1a"[..], &[u8::try_from(any.len()).unwrap()], &any].concat();
        assert_eq!(detail.to_status_details(9, "no"), expected);
    }
}
