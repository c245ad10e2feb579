//! The codec of calls between members: protobuf with a checksum. The checksum of TCP misses some changed bytes, and a
//! proxy computes it anew.
//!
//! Invariants:
//! - The checksum is a protobuf field that no message declares. So older members skip it.
//! - It comes first, so a message that was cut short still has it.
//! - A message without it is accepted, because releases up to 0.3.0 send none. A member must understand their greeting,
//!   or it would not notice that they keep the cluster below the floor.

use std::marker::PhantomData;

use bytes::{Buf as _, BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use xxhash_rust::xxh3::xxh3_64;

/// The key of the fixed64 field 2047.
const KEY: [u8; 2] = [0xf9, 0x7f];
const FIELD_BYTES: usize = KEY.len() + size_of::<u64>();

/// Sends `T` and receives `U`.
pub(crate) struct CheckedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for CheckedCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for CheckedCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<T: Message, U> Encoder for CheckedCodec<T, U> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, output: &mut EncodeBuf<'_>) -> Result<(), Status> {
        seal(&message, output);
        Ok(())
    }
}

impl<T, U: Message + Default> Decoder for CheckedCodec<T, U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        open(input.copy_to_bytes(input.remaining())).map(Some)
    }
}

fn seal(message: &impl Message, output: &mut impl BufMut) {
    let bytes = message.encode_to_vec();
    output.put_slice(&KEY);
    output.put_u64_le(xxh3_64(&bytes));
    output.put_slice(&bytes);
}

fn open<U: Message + Default>(mut input: Bytes) -> Result<U, Status> {
    if let Some((field, rest)) = input.split_at_checked(FIELD_BYTES) {
        // A right checksum counts without its key, because the key may be the changed byte.
        if field[KEY.len()..] == xxh3_64(rest).to_le_bytes() {
            input.advance(FIELD_BYTES);
        } else if field.starts_with(&KEY) {
            return Err(Status::data_loss("a message between members was changed on its way; check the network"));
        }
    }
    U::decode(input).map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{ForwardRequest, forward_request};

    #[test]
    fn no_changed_byte_gives_another_message_and_older_members_are_understood() {
        let request = Some(forward_request::Request::Command(Bytes::from_static(b"put /a 1")));
        let sent = ForwardRequest { tag: 7, timeout_ms: 5_000, request, ..ForwardRequest::default() };
        let mut sealed = Vec::new();
        seal(&sent, &mut sealed);
        assert_eq!(open::<ForwardRequest>(sealed.clone().into()).unwrap(), sent);
        assert_eq!(ForwardRequest::decode(&sealed[..]).unwrap(), sent, "an older receiver");
        assert_eq!(open::<ForwardRequest>(sent.encode_to_vec().into()).unwrap(), sent, "an older sender");
        for at in 0..sealed.len() {
            for flipped in 1..=u8::MAX {
                let mut changed = sealed.clone();
                changed[at] ^= flipped;
                let got = open::<ForwardRequest>(changed.into()).ok();
                assert_eq!(got, (at < KEY.len()).then(|| sent.clone()), "byte {at}");
            }
            assert!(at == 0 || open::<ForwardRequest>(sealed[..at].to_vec().into()).is_err(), "cut at {at}");
        }
    }
}
