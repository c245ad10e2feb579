//! The approximate bytes that the result of a read takes in memory, for the budget of answers.

use quorate_proto::v1;
use quorate_state::outcome::{KeyValue, RangeDone, TxnDone, TxnResult};

pub fn of_key(kv: &KeyValue) -> usize {
    size_of::<KeyValue>() + kv.key.as_bytes().len() + kv.value.len()
}

pub fn of_range(done: &RangeDone) -> usize {
    done.kvs.iter().map(of_key).sum()
}

pub fn of_txn(done: &TxnDone) -> usize {
    let of_result = |result: &TxnResult| match result {
        TxnResult::Range(done) => of_range(done),
        TxnResult::Txn(done) => of_txn(done),
        TxnResult::Put(_) | TxnResult::Delete(_) => 0,
    };
    done.results.iter().map(of_result).sum()
}

pub fn of_child(child: &v1::list_response::Child) -> usize {
    size_of_val(child) + child.name.len() + child.kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len())
}
