//! Checks the store in a snapshot by the store's own checksums. Those of the archive cover only the way from the member's
//! disk, so they also accept a table that was damaged there.
//!
//! Invariants:
//! - The check reads every block of keys and values, also those that newer writes hide. A later merge reads them too.
//! - The check changes no file.

use std::fs::Permissions;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use quorate_base::net::open_files;
use rocksdb::{DB, ReadOptions};

use super::{ArchiveError, Contents, io_error, unpack};
use crate::store::merges;

/// The check asks its caller after this many bytes, which take about a second, whether it should go on.
const STEP_BYTES: usize = 32 << 20;

/// Checks an archive, and the store in it. This needs the size of the archive in the temporary directory.
pub fn verify_with_store(input: impl Read) -> Result<Contents, ArchiveError> {
    let place = || format!("unpacking into {} (TMPDIR names another place)", std::env::temp_dir().display());
    let private = Permissions::from_mode(0o700);
    let directory = tempfile::Builder::new().prefix("quorate-").permissions(private).tempdir();
    let directory = directory.map_err(io_error(place()))?;
    let contents = unpack(input, directory.path()).map_err(|error| match error {
        ArchiveError::Io { error, .. } if error.kind() == io::ErrorKind::StorageFull => io_error(place())(error),
        error => error,
    })?;
    check_store(directory.path(), || true)?;
    Ok(contents)
}

/// Reads the whole store in `directory`. It blocks its thread, and fails when `goes_on` returns false.
pub fn check_store(directory: &Path, mut goes_on: impl FnMut() -> bool) -> Result<(), ArchiveError> {
    let mut options = merges::default_options();
    options.set_max_open_files(open_files::share(128, 8));
    options.set_max_sequential_skip_in_iterations(u64::MAX);
    let store = DB::open_for_read_only(&options, directory, false).map_err(failure)?;
    let mut reading = ReadOptions::default();
    reading.fill_cache(false);
    reading.set_verify_checksums(true);
    #[expect(deprecated, reason = "without it, the cursor jumps over the blocks of a deleted range")]
    reading.set_ignore_range_deletions(true);
    let mut cursor = store.raw_iterator_opt(reading);
    cursor.seek_to_first();
    let mut bytes = 0;
    while let Some((key, value)) = cursor.item() {
        bytes += key.len() + value.len();
        if bytes >= STEP_BYTES {
            bytes = 0;
            if !goes_on() {
                return Err(io_error("the check of the store")(io::ErrorKind::Interrupted.into()));
            }
        }
        cursor.next();
    }
    cursor.status().map_err(failure)
}

fn failure(error: rocksdb::Error) -> ArchiveError {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => ArchiveError::DamagedStore { what: error.into_string() },
        _ => io_error("the check of the store")(io::Error::other(error)),
    }
}
