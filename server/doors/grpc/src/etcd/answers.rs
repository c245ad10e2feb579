//! Converts results of the state machine, and events of watches, to etcd's messages.
//!
//! Invariants:
//! - Headers inside a transaction's response carry only a revision: the one that the operation saw. After the first
//!   change of a key, this is the revision of the transaction. The header of a nested transaction is empty.

use quorate_proto::etcd::mvccpb::event::EventType;
use quorate_proto::etcd::{etcdserverpb as pb, mvccpb};
use quorate_proto::{LeaseId, Revision};
use quorate_state::outcome::{Change, ChangeKind, DeleteDone, KeyValue, PutDone, RangeDone, TxnDone, TxnResult};

use crate::answers::convert::count;

pub fn key_value(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key.into_bytes(),
        create_revision: kv.meta.create_revision.get(),
        mod_revision: kv.meta.mod_revision.get(),
        version: kv.meta.version,
        value: kv.value,
        lease: LeaseId::wire(kv.meta.lease),
    }
}

/// The event of a watch. `previous` is the key's value before the change, if the client asked for it. The event of a
/// deletion has only the key and the revision of the deletion.
pub fn event(change: &Change, revision: Revision, previous: Option<KeyValue>) -> mvccpb::Event {
    let (kind, kv) = match &change.kind {
        ChangeKind::Put { meta, value } => {
            (EventType::Put, key_value(KeyValue { key: change.key.clone(), value: value.clone(), meta: *meta }))
        }
        ChangeKind::Delete { .. } => {
            let (key, mod_revision) = (change.key.to_bytes(), revision.get());
            (EventType::Delete, mvccpb::KeyValue { key, mod_revision, ..mvccpb::KeyValue::default() })
        }
    };
    mvccpb::Event { r#type: kind.into(), kv: Some(kv), prev_kv: previous.map(key_value) }
}

pub fn range(done: RangeDone, header: pb::ResponseHeader) -> pb::RangeResponse {
    pb::RangeResponse {
        header: Some(header),
        kvs: done.kvs.into_iter().map(key_value).collect(),
        more: done.more,
        count: count(done.count),
    }
}

pub fn put(done: PutDone, header: pb::ResponseHeader) -> pb::PutResponse {
    pb::PutResponse { header: Some(header), prev_kv: done.previous.map(key_value) }
}

pub fn delete(done: DeleteDone, header: pb::ResponseHeader) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header: Some(header),
        deleted: count(done.deleted),
        prev_kvs: done.previous.into_iter().map(key_value).collect(),
    }
}

pub fn txn(done: TxnDone, header: pb::ResponseHeader) -> pb::TxnResponse {
    let before = header.revision - i64::from(changes(&done));
    let mut seen = Seen { before, changed: false };
    pb::TxnResponse { header: Some(header), ..seen.txn(done) }
}

fn changes(done: &TxnDone) -> bool {
    done.results.iter().any(|result| match result {
        TxnResult::Range(_) => false,
        TxnResult::Put(_) => true,
        TxnResult::Delete(done) => done.deleted > 0,
        TxnResult::Txn(done) => changes(done),
    })
}

/// The revision that each operation of a transaction sees, in their order.
struct Seen {
    before: i64,
    changed: bool,
}

impl Seen {
    fn txn(&mut self, done: TxnDone) -> pb::TxnResponse {
        let responses = done.results.into_iter().map(|result| self.op(result)).collect();
        pb::TxnResponse { header: Some(pb::ResponseHeader::default()), succeeded: done.succeeded, responses }
    }

    fn op(&mut self, result: TxnResult) -> pb::ResponseOp {
        use pb::response_op::Response;
        let response = match result {
            TxnResult::Range(done) => Response::ResponseRange(range(done, self.header())),
            TxnResult::Put(done) => {
                self.changed = true;
                Response::ResponsePut(put(done, self.header()))
            }
            TxnResult::Delete(done) => {
                self.changed |= done.deleted > 0;
                Response::ResponseDeleteRange(delete(done, self.header()))
            }
            TxnResult::Txn(done) => Response::ResponseTxn(self.txn(done)),
        };
        pb::ResponseOp { response: Some(response) }
    }

    fn header(&self) -> pb::ResponseHeader {
        let revision = self.before + i64::from(self.changed);
        pb::ResponseHeader { revision, ..pb::ResponseHeader::default() }
    }
}
