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
