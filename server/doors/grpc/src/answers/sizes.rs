//! The approximate bytes that the result of a read takes in memory, for the budget of answers.

use quorate_base::error::RequestError;
use quorate_member::{Call, Freshness, Needs, StoreView, Weight};
use quorate_proto::v1;
use quorate_state::command::{Command, RangeQuery, Span, Txn, TxnOp};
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

/// Waits for room for the answer of a transaction that goes through the log. A write cannot run twice, so its ranges are
/// read in advance to learn their size.
pub async fn make_room(call: &Call, txn: &Txn) -> Result<(), RequestError> {
    let mut ranges = Vec::new();
    ranges_of_many_keys(txn, &mut ranges);
    if ranges.is_empty() {
        return Ok(());
    }
    let (sender, needs) = (call.sender(), Needs::Command(Box::new(Command::Txn(txn.clone()))));
    // The write decides on rights and revisions, and reports them.
    let measure = move |view: &StoreView<'_>| {
        let allowed = if sender.has(view, &needs)? { &ranges[..] } else { &[] };
        Ok(allowed.iter().filter_map(|query| view.range(query).ok()).map(|done| of_range(&done)).sum())
    };
    // Boxed, so that the futures of all other transactions do not grow.
    Box::pin(call.read_answer(Freshness::LOCAL, Needs::Nothing, Weight::Heavy, measure, |bytes| *bytes)).await.map(drop)
}

fn ranges_of_many_keys(txn: &Txn, found: &mut Vec<RangeQuery>) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Range(RangeQuery { span: Span::Key(_), .. } | RangeQuery { limit: Some(0 | 1), .. })
            | TxnOp::Put(_)
            | TxnOp::Delete(_) => {}
            TxnOp::Range(query) => found.extend((!query.count_only).then(|| query.clone())),
            TxnOp::Txn(nested) => ranges_of_many_keys(nested, found),
        }
    }
}
