//! Messages in chunks of any size, and senders that stall.

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use tokio::time::{sleep, timeout};

use super::*;

const TXN: &str = "/quorate.v1.Kv/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

struct AllowsAll;

impl Rules for AllowsAll {
    fn begin(&self, _: usize, _: bool) -> Result<Option<Admission>, Status> {
        Ok(None)
    }

    fn refusal(&self, defect: Defect) -> Status {
        Status::unknown(format!("{defect:?}"))
    }
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

fn chunks(bytes: &[u8], size: usize) -> BoxStream<'static, Bytes> {
    stream::iter(bytes.chunks(size).map(Bytes::copy_from_slice).collect::<Vec<_>>()).boxed()
}

/// The bytes that pass, or the defect.
async fn guarded(path: &str, chunks: BoxStream<'static, Bytes>) -> Result<Bytes, String> {
    let body = StreamBody::new(chunks.map(|chunk| Ok::<_, Status>(Frame::data(chunk))));
    let body = GuardedBody::around(http::Request::post(path).body(body).unwrap(), AllowsAll).into_body();
    let collected = body.collect().await.map_err(|error| Status::from_error(error).message().to_owned())?;
    Ok(collected.to_bytes())
}

/// A transaction with this many items, of which half are nested. Its value looks like a list of many more.
fn txn(items: usize) -> Vec<u8> {
    use v1::txn_op::Op;
    let put = v1::PutRequest { key: "/a".into(), value: [0x1a, 0].repeat(ITEMS_MAX).into(), ..Default::default() };
    let nested = v1::TxnRequest { compares: vec![v1::Compare::default(); items / 2], ..Default::default() };
    let id = Some(v1::WriteId { client_id: u64::MAX, sequence: u64::MAX, ..Default::default() });
    let then = [Op::Put(put), Op::Txn(nested)].map(|op| v1::TxnOp { op: Some(op) }).into();
    let otherwise = vec![v1::TxnOp::default(); items - items / 2 - 2];
    v1::TxnRequest { id, then, otherwise, ..Default::default() }.encode_to_vec()
}

#[tokio::test]
async fn items_are_counted_exactly_wherever_the_chunks_end() {
    let (most, more) = (framed(&txn(ITEMS_MAX)).repeat(2), framed(&txn(ITEMS_MAX + 1)));
    for size in [1, 3, 16_384, usize::MAX] {
        assert!(guarded(TXN, chunks(&most, size)).await.unwrap() == most, "each message has its own count");
        assert_eq!(guarded(TXN, chunks(&more, size)).await.unwrap_err(), "TooManyItems(32768)");
    }
}

#[tokio::test]
async fn packed_numbers_and_repeated_fields_count_too() {
    let create = pb::WatchCreateRequest { filters: vec![0; 3 * ITEMS_MAX], ..Default::default() };
    let packed = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    for message in [packed.encode_to_vec(), [0x0a, 0].repeat(20 * ITEMS_MAX)] {
        assert_eq!(guarded(WATCH, chunks(&framed(&message), 999)).await.unwrap_err(), "TooManyItems(32768)");
    }
}

#[tokio::test]
async fn items_cannot_hide_behind_bytes_that_are_no_message() {
    let (group, longer_than_its_parent, endless) = (&[0x7b, 0x7c][..], &[0x1a, 2, 0x2a, 0x7f][..], &[0xff; 11][..]);
    for begin in [group, longer_than_its_parent, endless] {
        let message = framed(&[begin, &txn(ITEMS_MAX + 1)].concat());
        assert_eq!(guarded(TXN, chunks(&message, 999)).await.unwrap_err(), "Malformed", "{begin:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_must_keep_arriving_but_a_stream_may_be_silent() {
    let message = framed(&txn(4));
    let slowly = |size| {
        let late = chunks(&message, size).then(|chunk| async {
            sleep(Duration::from_secs(15)).await;
            chunk
        });
        guarded(TXN, late.boxed())
    };
    assert!(slowly(16_384).await.is_ok());
    assert_eq!(slowly(100).await.unwrap_err(), "Stalled");
    let left_open = |path, bytes: &[u8]| {
        timeout(Duration::from_hours(1), guarded(path, chunks(bytes, 9).chain(stream::pending()).boxed()))
    };
    let small = framed(&[0x1a, 0]);
    for (path, bytes) in [(TXN, &[][..]), (TXN, &small[..]), (WATCH, &small[..2]), (WATCH, &small[..6])] {
        assert_eq!(left_open(path, bytes).await.unwrap().unwrap_err(), "Stalled", "{path} {bytes:?}");
    }
    assert!(left_open(WATCH, &[]).await.is_err() && left_open(WATCH, &small).await.is_err());
}
