//! Damaged beginnings of connections. The output does not depend on how the bytes are split, and no byte is lost.

use quorate_fuzzing::fuzz;

use super::*;

/// What the reader gets if this many bytes arrive at a time.
fn through(input: &[u8], step: usize) -> Vec<u8> {
    let (mut passing, mut held, mut out) = (PREFACE_BYTES, BytesMut::new(), Vec::new());
    for piece in input.chunks(step) {
        held.extend_from_slice(piece);
        let ready = mend(&mut passing, &mut held);
        out.extend_from_slice(&held.split_to(ready));
    }
    out.extend_from_slice(&held);
    out
}

#[test]
fn beginnings_of_connections() {
    let corpus = include_str!("../../../../../../tests/corpus/connections.txt");
    fuzz("beginnings of connections", corpus, |input| {
        let whole = through(input, input.len().max(1));
        assert_eq!(whole.len(), input.len());
        assert_eq!(through(input, 1), whole);
        assert_eq!(through(input, 7), whole);
        whole != input
    });
}
