//! Damaged frames are refused with bounded memory, or are read as values that survive encoding.

use bytes::{Bytes, BytesMut};
use quorate_fuzzing::fuzz;

use crate::tests::body;
use crate::*;

#[test]
fn requests() {
    fuzz("requests of ZooKeeper", include_str!("../../../tests/corpus/zookeeper-requests.txt"), |input| {
        let Ok((xid, request)) = Request::decode(Bytes::copy_from_slice(input)) else { return false };
        assert_eq!(Request::decode(body(|out| request.encode(xid, out))), Ok((xid, request.clone())));
        request.op().is_some()
    });
}

/// The first byte of an input is the operation of the request, or 0 for an event.
#[test]
fn replies_and_events() {
    fuzz("replies of ZooKeeper", include_str!("../../../tests/corpus/zookeeper-replies.txt"), |input| {
        let Some((op, frame)) = input.split_first() else { return false };
        let (op, frame) = (Op::from_number(op.cast_signed().into()), Bytes::copy_from_slice(frame));
        if op.is_none() {
            let Ok(event) = Event::decode(frame) else { return false };
            assert_eq!(Event::decode(body(|out| event.encode(out))), Ok(event));
        } else {
            let Ok(reply) = Reply::decode(frame, op) else { return false };
            assert_eq!(Reply::decode(body(|out| reply.encode(out)), op), Ok(reply));
        }
        true
    });
}

/// The frames of a stream, which arrives in pieces of this size, and the bad length that has ended it.
fn frames(stream: &[u8], piece_bytes: usize) -> (Vec<Opening>, Option<BadLength>) {
    let (mut input, mut frames) = (BytesMut::new(), Vec::new());
    for piece in stream.chunks(piece_bytes) {
        input.extend_from_slice(piece);
        loop {
            let next = if frames.is_empty() {
                split_opening(&mut input, REQUEST_BYTES_MAX)
            } else {
                split_frame(&mut input, REQUEST_BYTES_MAX).map(|frame| frame.map(Opening::Frame))
            };
            match next {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

#[test]
fn connections() {
    fuzz("connections of ZooKeeper", include_str!("../../../tests/corpus/zookeeper-connections.txt"), |input| {
        let whole = frames(input, input.len().max(1));
        assert_eq!(frames(input, 3), whole);
        let Some(Opening::Frame(first)) = whole.0.first() else { return false };
        if let Ok(answer) = ConnectAnswer::decode(first.clone()) {
            assert_eq!(ConnectAnswer::decode(body(|out| answer.encode(out))), Ok(answer));
        }
        let Ok(request) = ConnectRequest::decode(first.clone()) else { return false };
        assert_eq!(ConnectRequest::decode(body(|out| request.encode(out))), Ok(request));
        true
    });
}
