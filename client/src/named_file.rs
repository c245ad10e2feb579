//! Reads certificates and secrets from a file that a user has named. It may be a device or a dump by mistake.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

const BYTES_MAX: u64 = 16 << 20;

pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?.take(BYTES_MAX + 1), Vec::new());
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 { Err(io::Error::other("it has more than 16 MiB; check its name")) } else { Ok(bytes) }
}

/// Reads text in UTF-8, or in UTF-16 as Windows PowerShell writes it. A byte order mark is removed.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    decode(&read(path)?).ok_or_else(|| io::Error::other("it is not text in UTF-8; save it as UTF-8"))
}

pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| match bytes.as_chunks() {
        (units, []) => char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok).collect(),
        _ => None,
    };
    let text: Option<String> = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        bytes => std::str::from_utf8(bytes).ok().map(|text| text.trim_start_matches('\u{feff}').to_owned()),
    };
    // A zero character is the rest of a mark of UTF-32.
    text.filter(|text| !text.starts_with('\0'))
}
