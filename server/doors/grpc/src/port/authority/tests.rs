//! Authorities as clients send them, in every form of HPACK.

use proptest::prelude::*;
use tokio::io::AsyncReadExt as _;

use super::*;

/// Authorities as Go's encoder writes them, and what the library gets instead.
const CODED: [(&str, &[u8], &[u8]); 5] = [
    (
        "http://127.0.0.1:2379",
        b"\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f",
        b"\xff\xc8\xc6\x31\x8c\x63\x18\xc6\x31\x8c\x63\x18\xc6\x31\xff",
    ),
    ("etcd:2379/", b"\x2a\x49\x25\xc1\x32\xeb\xec\x7f", b"\xff\xc8\xc6\x31\x8c\x63\x18\xff"),
    ("etcd:2379%2F", b"\x2a\x49\x25\xc1\x32\xeb\xea\x8b\x0f", b"\xff\xc8\xc6\x31\x8c\x63\x18\xc6\x3f"),
    (
        "#initially=[http://10.0.0.1:2379]",
        b"\xff\xa3\x54\x64\x98\x74\x51\xea\x0f\xfd\xce\x94\xd7\x71\x86\x02\x05\xc0\xb8\x17\x0d\xc1\x32\xeb\xff\xfc",
        b"\xff\xcf\xfe\x7f\xf3\xff\x9f\xfc\x8c\x63\x18\xc6\x31\x8c\x63\x18\xc6\x31\x8c\x63\x18\xc6\x31\x8c\x63\x1f",
    ),
    (
        "etcd-é.example.com:2379",
        b"\x2a\x49\x22\xdf\xff\xc7\xff\xfd\xd5\xcb\xe4\x74\xd7\x41\x57\x21\xe9\xb8\x26\x5d\x7f",
        b"\xff\xcf\xfe\x7f\xf3\xff\x9f\xfc\xff\xe4\x63\x18\xc6\x31\x8c\x63\x18\xc6\x31\x8c\x63",
    ),
];

/// `:method POST`, a literal with its own name, the given authority, and `:path /`.
fn block(authority: &[u8]) -> Vec<u8> {
    [&[0x83, 0x40, 1, b'x', 1, b'y'], authority, &[0x84]].concat()
}

/// A literal with indexing. Its value is plain text or in Huffman code.
fn literal(value: &[u8], coded: bool) -> Vec<u8> {
    let length = u8::try_from(value.len()).unwrap() | if coded { 0x80 } else { 0 };
    [&[0x41, length], value].concat()
}

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

/// Preface, settings, and two requests with data between them.
fn connection(authority: &[u8], flags: u8) -> Vec<u8> {
    let mut head = block(authority);
    if flags & PRIORITY != 0 {
        head.splice(0..0, [0, 0, 0, 0, 15]);
    }
    if flags & PADDED != 0 {
        head.insert(0, 3);
        head.extend_from_slice(&[0; 3]);
    }
    let parts = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, &[0, 3, 0, 0, 0, 100]),
        frame(HEADERS, 4 | flags, &head),
        frame(0, 1, b"data with a literal: \x83\x41\x0aetcd:2379/"),
        frame(HEADERS, 4 | flags, &head),
        frame(8, 0, &[0, 0, 1, 0]),
    ];
    parts.concat()
}

/// What the reader gets from `bytes`. They arrive in pieces of these sizes; the last size repeats.
fn read(bytes: &[u8], pieces: &[usize]) -> Vec<u8> {
    let mut socket = LenientSocket::new(Pieces { bytes: bytes.to_vec(), sizes: pieces.to_vec(), next: 0 });
    let mut out = Vec::new();
    futures::executor::block_on(socket.read_to_end(&mut out)).unwrap();
    out
}

struct Pieces {
    bytes: Vec<u8>,
    sizes: Vec<usize>,
    next: usize,
}

impl AsyncRead for Pieces {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let piece = self.sizes[self.next.min(self.sizes.len() - 1)];
        self.next += 1;
        let taken = piece.min(self.bytes.len()).min(buffer.remaining());
        buffer.put_slice(&self.bytes[..taken]);
        self.bytes.drain(..taken);
        Poll::Ready(Ok(()))
    }
}

#[test]
fn the_value_of_an_authority_is_overwritten_and_nothing_else() {
    for flags in [0, PADDED, PRIORITY, PADDED | PRIORITY] {
        for (text, coded, mended) in CODED {
            assert_eq!(characters(coded), text.len(), "{text}");
            for pieces in [4096, 1] {
                let plain = connection(&literal(text.as_bytes(), false), flags);
                let filled = vec![b'a'; text.len()];
                assert_eq!(read(&plain, &[pieces]), connection(&literal(&filled, false), flags), "{text}");
                let coded = connection(&literal(coded, true), flags);
                assert_eq!(read(&coded, &[pieces]), connection(&literal(mended, true), flags), "{text}");
            }
        }
    }
}

#[test]
fn every_form_of_a_header_field_is_recognised() {
    let named = |name: &[u8], value: &[u8]| [&[0x40], name, value].concat();
    let plain_name = [&[10], AUTHORITY_NAME].concat();
    let coded_name = [&[0x88], AUTHORITY_NAME_CODED].concat();
    let cases: [(Vec<u8>, Vec<u8>); 8] = [
        // A literal without indexing, and one that must never be indexed.
        (b"\x01\x02a/".into(), b"\x01\x02aa".into()),
        (b"\x11\x02a/".into(), b"\x11\x02aa".into()),
        // The name as text.
        (named(&plain_name, b"\x02a/"), named(&plain_name, b"\x02aa")),
        (named(&coded_name, b"\x02a/"), named(&coded_name, b"\x02aa")),
        // An empty authority becomes an empty cookie: as an index, and as a literal.
        (vec![0x81], vec![0xb7]),
        (vec![0x41, 0], vec![0x77, 0]),
        (vec![0x01, 0], vec![0xb7, 0xb7]),
        // After a change of the table size.
        (b"\x3f\xe1\x1f\x41\x02a/".into(), b"\x3f\xe1\x1f\x41\x02aa".into()),
    ];
    for (sent, got) in cases {
        assert_eq!(read(&connection(&sent, 0), &[7]), connection(&got, 0), "{sent:02x?}");
    }
}

proptest! {
    #[test]
    fn all_bytes_pass_in_whatever_pieces_they_arrive(
        bytes in prop::collection::vec(any::<u8>(), 0..400),
        pieces in prop::collection::vec(1usize..60, 1..20),
        begins_well in any::<bool>(),
    ) {
        let head = if begins_well { connection(&literal(b"http://x", false), 0) } else { Vec::new() };
        let mended = if begins_well { connection(&literal(b"aaaaaaaa", false), 0) } else { Vec::new() };
        let sent = [head, bytes].concat();
        let out = read(&sent, &pieces);
        prop_assert_eq!(out.len(), sent.len());
        prop_assert!(out.starts_with(&mended));
    }
}
