//! Encodes lists of instances in pieces, so that a change encodes and compresses only the piece with its instance.
//!
//! A piece ends after an instance whose name has a certain hash. So an instance that comes or goes moves no other
//! boundary. With gzip, each piece is a run of deflate blocks that refers to no earlier byte, and all form one stream.
//!
//! Invariants:
//! - The hash, the version and the instances of a list belong to one journal, and cover only readable services.
//! - In a delta, the removals of an application come first. Some clients know an instance only by its host and port.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use http_body::{Frame, SizeHint};
use quorate_discovery::{JournalEntry, JournalView};
use quorate_services::{EurekaStatus, ServiceName};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::instance;
use crate::tree::{TreeFormat, TreeWriter};

/// The mean. Such a piece has about 100 KB of text, which is several windows of deflate.
const PIECE_INSTANCES: u64 = 128;
/// Deflate, without a name or a time (RFC 1952).
const GZIP_HEADER: &[u8] = &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty block that ends a stream of deflate.
const LAST_BLOCK: &[u8] = &[3, 0];

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ListQuestion {
    pub selection: ListSelection,
    pub format: TreeFormat,
    pub is_gzip: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum ListSelection {
    All,
    Delta,
    /// The journal has only this service.
    Application(ServiceName),
    /// The instances that list this name in a field.
    Vip {
        field: &'static str,
        name: String,
    },
}

/// The body of an answer. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EncodedList {
    pieces: Arc<[Arc<ListPiece>]>,
    sent: usize,
    /// The bytes that are not sent yet.
    pub bytes: usize,
    /// It has no instance.
    pub is_empty: bool,
}

struct ListPiece {
    bytes: Bytes,
    /// Of the text before its compression.
    checksum: Crc,
}

/// The pieces that some list still has.
#[derive(Default)]
pub(crate) struct KnownPieces(HashMap<PieceKey, Weak<ListPiece>>);

/// All that the bytes of a piece depend on.
#[derive(PartialEq, Eq, Hash)]
struct PieceKey {
    format: TreeFormat,
    is_gzip: bool,
    is_delta: bool,
    start: RowStart,
    serials: Vec<u64>,
}

/// What begins with an instance.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum RowStart {
    List,
    Application,
    Nothing,
}

struct ListRow<'j> {
    entry: &'j JournalEntry,
    action: &'static str,
    start: RowStart,
}

impl ListSelection {
    fn has(&self, entry: &JournalEntry) -> bool {
        match self {
            Self::All | Self::Application(_) => true,
            Self::Delta => entry.is_recent(),
            Self::Vip { field, name } => {
                instance::text(&entry.instance, field).is_some_and(|names| names.split(',').any(|each| each == name))
            }
        }
    }

    fn rows<'j>(&self, view: &'j JournalView) -> Vec<ListRow<'j>> {
        let (is_delta, mut rows) = (*self == Self::Delta, Vec::new());
        // All clients add an unknown instance that is `MODIFIED`, but some ignore a known one that is `ADDED`.
        let action = |entry: &JournalEntry| {
            let instance = &entry.instance;
            let is_changed = || instance.meta.version > 1 || EurekaStatus::of(&instance.document) != EurekaStatus::Up;
            if is_delta && is_changed() { "MODIFIED" } else { "ADDED" }
        };
        for service in view.services() {
            let removed = service.removed.iter().filter(|_| is_delta).map(|entry| (entry, "DELETED"));
            let listed = service.listed.iter().filter(|entry| self.has(entry)).map(|entry| (entry, action(entry)));
            let mut start = if rows.is_empty() { RowStart::List } else { RowStart::Application };
            for (entry, action) in removed.chain(listed) {
                rows.push(ListRow { entry, action, start });
                start = RowStart::Nothing;
            }
        }
        rows
    }

    /// Such as `DOWN_1_UP_2_`. A delta counts all instances, so that a client can check its whole copy.
    fn status_hash(&self, view: &JournalView) -> String {
        let mut counts = BTreeMap::<EurekaStatus, usize>::new();
        let all = view.services().flat_map(|service| &service.listed);
        for entry in all.filter(|entry| *self == Self::Delta || self.has(entry)) {
            *counts.entry(EurekaStatus::of(&entry.instance.document)).or_default() += 1;
        }
        counts.iter().map(|(status, count)| format!("{}_{count}_", status.name())).collect::<Vec<_>>().concat()
    }
}

impl ListRow<'_> {
    fn ends_piece(&self) -> bool {
        let name = &self.entry.instance.name;
        xxh3_64_with_seed(name.id.as_bytes(), xxh3_64(name.service.as_str().as_bytes())).is_multiple_of(PIECE_INSTANCES)
    }

    fn write(&self, tree: &mut TreeWriter) {
        match self.start {
            RowStart::List => {}
            RowStart::Application => tree.either(&["]},"], &["</application>"]),
            RowStart::Nothing => tree.json(","),
        }
        if self.start != RowStart::Nothing {
            tree.either(&["{"], &["<application>"]);
            tree.text("name", &self.entry.instance.name.service.as_str().to_ascii_uppercase());
            tree.json(",\"instance\":[");
        }
        instance::write(tree, &self.entry.instance, self.action);
    }
}

impl ListPiece {
    fn new(tree: TreeWriter, is_gzip: bool) -> io::Result<Arc<Self>> {
        let (mut bytes, mut checksum) = (tree.finish().into_bytes(), Crc::new());
        checksum.update(&bytes);
        if is_gzip {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&bytes)?;
            bytes = encoder.flush_finish()?;
        }
        Ok(Arc::new(Self { bytes: bytes.into_boxed_slice().into(), checksum }))
    }

    fn framing(bytes: impl Into<Bytes>) -> Arc<Self> {
        Arc::new(Self { bytes: bytes.into(), checksum: Crc::new() })
    }
}

fn checksum_of(pieces: &[Arc<ListPiece>]) -> Crc {
    let mut checksum = Crc::new();
    for piece in pieces {
        checksum.combine(&piece.checksum);
    }
    checksum
}

impl KnownPieces {
    pub fn encode(&mut self, question: &ListQuestion, view: &JournalView) -> io::Result<EncodedList> {
        self.0.retain(|_, piece| piece.strong_count() > 0);
        let rows = question.selection.rows(view);
        let pieces = rows.split_inclusive(ListRow::ends_piece).map(|rows| self.piece(question, rows));
        let mut pieces = pieces.collect::<io::Result<Vec<_>>>()?;
        let (mut head, mut tail) = (TreeWriter::new(question.format), TreeWriter::new(question.format));
        if !rows.is_empty() {
            tail.either(&["]}"], &["</application>"]);
        }
        if matches!(question.selection, ListSelection::Application(_)) {
            head.json("{\"application\":");
            tail.json("}");
        } else {
            // Python skips a delta with the version of the last one, even if that came from another member.
            let version = if question.selection == ListSelection::Delta { checksum_of(&pieces).sum() >> 1 } else { 1 };
            head.json("{");
            head.open("applications");
            head.text("versions__delta", &version.to_string());
            head.text("apps__hashcode", &question.selection.status_hash(view));
            head.json(",\"application\":[");
            tail.either(&["]}}"], &["</applications>"]);
        }
        pieces.insert(0, ListPiece::new(head, question.is_gzip)?);
        pieces.push(ListPiece::new(tail, question.is_gzip)?);
        if question.is_gzip {
            let all = checksum_of(&pieces);
            pieces.insert(0, ListPiece::framing(GZIP_HEADER));
            pieces
                .push(ListPiece::framing([LAST_BLOCK, &all.sum().to_le_bytes(), &all.amount().to_le_bytes()].concat()));
        }
        pieces.retain(|piece| !piece.bytes.is_empty());
        let bytes = pieces.iter().map(|piece| piece.bytes.len()).sum();
        Ok(EncodedList { pieces: pieces.into(), sent: 0, bytes, is_empty: rows.is_empty() })
    }

    fn piece(&mut self, question: &ListQuestion, rows: &[ListRow<'_>]) -> io::Result<Arc<ListPiece>> {
        let key = PieceKey {
            format: question.format,
            is_gzip: question.is_gzip,
            is_delta: question.selection == ListSelection::Delta,
            start: rows.first().map_or(RowStart::Nothing, |row| row.start),
            serials: rows.iter().map(|row| row.entry.serial).collect(),
        };
        let known = self.0.entry(key).or_default();
        if let Some(piece) = known.upgrade() {
            return Ok(piece);
        }
        let mut tree = TreeWriter::new(question.format);
        for row in rows {
            row.write(&mut tree);
        }
        ListPiece::new(tree, question.is_gzip).inspect(|piece| *known = Arc::downgrade(piece))
    }
}

impl http_body::Body for EncodedList {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(bytes) = self.pieces.get(self.sent).map(|piece| piece.bytes.clone()) else { return Poll::Ready(None) };
        self.sent += 1;
        self.bytes -= bytes.len();
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes as u64)
    }
}
