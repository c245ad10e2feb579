//! Splits a byte stream into frames. A frame is a length of four bytes and a body.
//!
//! A length alone reserves no memory, so a peer must send each byte that it makes us hold.

use bytes::{Buf, Bytes, BytesMut};

/// The largest body of a request. It is the default of ZooKeeper's `jute.maxbuffer`.
pub const REQUEST_BYTES_MAX: usize = 1_048_575;

/// A frame's length is negative or above the maximum. The stream cannot be read any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frame has the length {length}, but the maximum is {bytes_max} bytes")]
pub struct BadLength {
    pub length: i32,
    pub bytes_max: usize,
}

/// The first thing that a client sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening {
    /// The body of a [`ConnectRequest`](crate::ConnectRequest).
    Frame(Bytes),
    /// Four lower-case letters, such as `ruok`.
    Word(String),
}

/// Takes the next frame from `input`, and returns its body. Returns `None`, and takes nothing, until the frame is whole.
///
/// The body shares the memory of `input`, and so do the buffers that are decoded from it. Copy a buffer to keep it long.
pub fn split_frame(input: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, BadLength> {
    let Some(length) = input.first_chunk().copied().map(i32::from_be_bytes) else {
        return Ok(None);
    };
    match usize::try_from(length) {
        Ok(body_bytes) if body_bytes <= bytes_max => Ok((input.len() - 4 >= body_bytes).then(|| {
            input.advance(4);
            input.split_to(body_bytes).freeze()
        })),
        _ => Err(BadLength { length, bytes_max }),
    }
}

/// Like [`split_frame`], for the start of a connection, where a four-letter word may take the place of the length.
pub fn split_opening(input: &mut BytesMut, bytes_max: usize) -> Result<Option<Opening>, BadLength> {
    if input.first_chunk::<4>().is_some_and(|word| word.iter().all(u8::is_ascii_lowercase)) {
        let word = input.split_to(4).iter().copied().map(char::from).collect();
        return Ok(Some(Opening::Word(word)));
    }
    Ok(split_frame(input, bytes_max)?.map(Opening::Frame))
}
