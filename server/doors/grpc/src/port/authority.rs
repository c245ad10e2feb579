//! Accepts every `:authority`, as etcd does.
//!
//! The HTTP/2 library resets a request whose authority is not `host:port`. Clients of etcd send others: a whole URL, a
//! slash at the end, `#initially=[…]`. No code here reads the authority, so its value is overwritten on the way to the
//! library, wherever a block of headers contains it as a literal.
//!
//! The new value has as many characters and as many bytes as the old one. So frames keep their length, and the tables
//! of header compression (RFC 7541) stay equal on both sides: later requests refer to the value by its place in the
//! table.
//!
//! Invariants:
//! - Nothing else changes, nothing is lost, and the order stays.
//! - At most one frame of headers is held back.
//!
//! ```text
//! "etcd:2379/"     plain: 10 bytes               overwritten with "aaaaaaaaaa"
//! "etcd:2379%2F"   Huffman code: 12 characters   overwritten with "$aaaaaaaaaaa", which is 9 bytes as well
//! ```

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The length of the text that every HTTP/2 client sends first.
const PREFACE_BYTES: usize = 24;
const FRAME_HEAD_BYTES: usize = 9;
/// Larger frames exceed the limit that the server announces. The library refuses them.
const FRAME_BYTES_MAX: usize = 16 << 10;
const READ_BYTES: usize = 8 << 10;

const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// Index of `:authority`, with an empty value, in the static table of RFC 7541.
const AUTHORITY: usize = 1;
const AUTHORITY_NAME: &[u8] = b":authority";
/// The same name in Huffman code.
const AUTHORITY_NAME_CODED: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// Index of `set-cookie`, whose name is as long as `:authority`. It stands for an empty authority.
const SET_COOKIE: u8 = 55;

/// The lengths of the Huffman codes of RFC 7541, appendix B. If the next 32 bits are a number below the first value,
/// the code has at most as many bits as the second value says. All other codes have 30.
const CODE_BITS: [(u32, usize); 20] = [
    (0x5000_0000, 5),
    (0xb800_0000, 6),
    (0xf800_0000, 7),
    (0xfe00_0000, 8),
    (0xff40_0000, 10),
    (0xffa0_0000, 11),
    (0xffc0_0000, 12),
    (0xfff0_0000, 13),
    (0xfff8_0000, 14),
    (0xfffe_0000, 15),
    (0xfffe_6000, 19),
    (0xfffe_e000, 20),
    (0xffff_4800, 21),
    (0xffff_b000, 22),
    (0xffff_ea00, 23),
    (0xffff_f600, 24),
    (0xffff_f800, 25),
    (0xffff_fbc0, 26),
    (0xffff_fe20, 27),
    (0xffff_fff0, 28),
];
/// Code and number of bits of `a` and of `$`: they differ by one byte.
const SHORT: (u32, usize) = (0x3, 5);
const LONG: (u32, usize) = (0x1ff9, 13);

/// A socket whose reader gets only authorities that the HTTP/2 library accepts.
pub struct LenientSocket<S> {
    socket: S,
    /// This many of the next bytes need no check.
    passing: usize,
    /// Begins with bytes that are ready for the reader, or with a frame of headers that is not complete yet.
    held: BytesMut,
    /// This many of the held bytes can go to the reader.
    ready: usize,
}

impl<S> LenientSocket<S> {
    /// Reads from `socket`, which must belong to an HTTP/2 client.
    pub fn new(socket: S) -> Self {
        Self { socket, passing: PREFACE_BYTES, held: BytesMut::new(), ready: 0 }
    }
}

/// Overwrites authorities. Returns how many bytes the reader may have. The rest begins with an incomplete frame.
fn mend(passing: &mut usize, bytes: &mut [u8]) -> usize {
    let mut at = 0;
    loop {
        let passed = (*passing).min(bytes.len() - at);
        at += passed;
        *passing -= passed;
        let [a, b, c, kind, flags, ..] = bytes[at..] else { return at };
        let length = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
        if kind == HEADERS && length <= FRAME_BYTES_MAX {
            let Some(frame) = bytes.get_mut(at + FRAME_HEAD_BYTES..at + FRAME_HEAD_BYTES + length) else {
                return at;
            };
            // Fields that cannot be read stay as they are: the library reports the error.
            let _ = fields(frame, flags).and_then(overwrite);
        }
        *passing = FRAME_HEAD_BYTES + length;
    }
}

/// The header fields of a frame, without padding and priority.
fn fields(frame: &mut [u8], flags: u8) -> Option<&mut [u8]> {
    let padding = if flags & PADDED == 0 { None } else { Some(usize::from(*frame.first()?)) };
    let begin = usize::from(padding.is_some()) + if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    let end = frame.len().checked_sub(padding.unwrap_or(0))?;
    frame.get_mut(begin..end)
}

/// Overwrites the authority if these fields contain it, except as a reference to the table of header compression.
fn overwrite(fields: &mut [u8]) -> Option<()> {
    let mut at = 0;
    while let Some(&first) = fields.get(at) {
        let begin = at;
        // RFC 7541, section 6: what the highest bits say, and how many of the rest begin a number.
        let (prefix, is_literal) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = integer(fields, &mut at, prefix)?;
        if !is_literal {
            if first >= 0x80 && index == AUTHORITY {
                fields[begin] = 0x80 | SET_COOKIE;
                return Some(());
            }
            continue;
        }
        let is_authority = if index == 0 {
            let (start, end, coded) = string(fields, &mut at)?;
            fields[start..end] == *(if coded { AUTHORITY_NAME_CODED } else { AUTHORITY_NAME })
        } else {
            index == AUTHORITY
        };
        let (start, end, coded) = string(fields, &mut at)?;
        if !is_authority {
            continue;
        }
        let value = &mut fields[start..end];
        if !value.is_empty() {
            if coded { fill_coded(value)? } else { value.fill(b'a') }
        } else if first == 0x41 {
            // The new entry in the table has the same size.
            fields[begin] = 0x40 | SET_COOKIE;
        } else if index == AUTHORITY {
            // This field does not enter the table. Each of its bytes becomes a field.
            fields[begin..end].fill(0x80 | SET_COOKIE);
        }
        return Some(());
    }
    None
}

/// Overwrites a string in Huffman code with one of as many characters. Not possible if they have more than 13 bits on
/// average: encoders send such a string plain.
fn fill_coded(value: &mut [u8]) -> Option<()> {
    let characters = characters(value);
    let long = value.len().checked_sub((characters * SHORT.1).div_ceil(8)).filter(|long| *long <= characters)?;
    let (mut bits, mut waiting) = (0, 0);
    let mut bytes = value.iter_mut();
    for (code, length) in std::iter::repeat_n(LONG, long).chain(std::iter::repeat_n(SHORT, characters - long)) {
        (bits, waiting) = (bits << length | code, waiting + length);
        while waiting >= 8 {
            waiting -= 8;
            *bytes.next()? = (bits >> waiting).to_le_bytes()[0];
        }
    }
    if let Some(last) = bytes.next() {
        // The rest of the last byte is filled with ones.
        *last = (bits << (8 - waiting)).to_le_bytes()[0] | 0xff >> waiting;
    }
    Some(())
}

/// The number of characters of a string in Huffman code.
fn characters(coded: &[u8]) -> usize {
    let (mut at, mut characters) = (0, 0);
    loop {
        let bytes = (0..5).map(|next| u64::from(coded.get(at / 8 + next).copied().unwrap_or(0xff)));
        let window = bytes.fold(0, |window, byte| window << 8 | byte) >> (8 - at % 8);
        let window = u32::try_from(window & u64::from(u32::MAX)).unwrap_or(u32::MAX);
        at += CODE_BITS.iter().find(|(end, _)| window < *end).map_or(30, |(_, bits)| *bits);
        // The rest is shorter than any character. It consists of ones.
        if at > coded.len() * 8 {
            return characters;
        }
        characters += 1;
    }
}

/// Begin and end of a string literal, and whether it is in Huffman code.
fn string(fields: &[u8], at: &mut usize) -> Option<(usize, usize, bool)> {
    let coded = fields.get(*at)? & 0x80 != 0;
    let length = integer(fields, at, 7)?;
    let begin = *at;
    *at = begin.checked_add(length).filter(|end| *end <= fields.len())?;
    Some((begin, *at, coded))
}

/// RFC 7541, section 5.1. `None` if the number does not end, or is larger than any frame.
fn integer(fields: &[u8], at: &mut usize, prefix: u32) -> Option<usize> {
    let most = (1usize << prefix) - 1;
    let mut value = usize::from(*fields.get(*at)?) & most;
    *at += 1;
    if value < most {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = usize::from(*fields.get(*at)?);
        *at += 1;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

impl<S: AsyncRead + Unpin> AsyncRead for LenientSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.ready == 0 {
            let mut bytes = [MaybeUninit::uninit(); READ_BYTES];
            let mut read = ReadBuf::uninit(&mut bytes);
            ready!(Pin::new(&mut this.socket).poll_read(cx, &mut read))?;
            this.held.extend_from_slice(read.filled());
            if read.filled().is_empty() {
                // At the end of the stream, the held bytes belong to a frame that will never be complete.
                this.ready = this.held.len();
                break;
            }
            this.ready = mend(&mut this.passing, &mut this.held);
        }
        let taken = this.ready.min(buffer.remaining());
        buffer.put_slice(&this.held[..taken]);
        this.held.advance(taken);
        this.ready -= taken;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LenientSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
