//! Encodes messages into small buffers.
//!
//! Most calls have small messages, but tonic allocates 8 KiB for each. This would be most of the memory that a call uses.
//! A received value would also keep its whole buffer in memory.
//!
//! The encoded bytes are the same as with the codec of `tonic_prost`.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// Enough for most messages with a key and a value. Larger messages get a larger buffer.
const BUFFER_BYTES: usize = 512;
/// A stream sends its messages once they have this size. This is also tonic's default.
const YIELD_BYTES: usize = 32 << 10;

/// Encodes messages of type `T`, and decodes those of type `U`.
#[derive(Debug)]
pub struct CallCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for CallCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

fn buffers() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
}

impl<T, U> Codec for CallCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = CallEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> CallEncoder<T> {
        CallEncoder(PhantomData)
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstDecoder::new(buffers())
    }
}

/// Reserves memory for the whole message before it encodes it.
#[derive(Debug)]
pub struct CallEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for CallEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}
