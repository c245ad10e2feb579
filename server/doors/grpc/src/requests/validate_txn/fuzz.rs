//! Damaged transactions of the native and the etcd API. Each is refused, or can be encoded for the log and decoded. The
//! first byte of an input selects the API.

use prost::Message as _;
use quorate_fuzzing::fuzz;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_state::codec::{decode_envelope, encode_envelope};
use quorate_state::command::{Command, Envelope, Principal};

use super::*;
use crate::etcd::requests;

#[test]
fn transactions() {
    let corpus = include_str!("../../../../../../tests/corpus/transactions.txt");
    let limits = Limits::default();
    fuzz("transactions", corpus, |input| {
        let txn = match input.split_first() {
            Some((0, rest)) => v1::TxnRequest::decode(rest).ok().and_then(|request| txn(request, &limits).ok()),
            Some((1, rest)) => {
                pb::TxnRequest::decode(rest).ok().and_then(|request| requests::txn(request, &limits).ok())
            }
            _ => None,
        };
        let Some(txn) = txn else { return false };
        let envelope = Envelope::new(None, Principal::default(), Command::Txn(txn));
        assert_eq!(decode_envelope(&encode_envelope(&envelope)), Ok(envelope));
        true
    });
}
