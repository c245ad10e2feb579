//! Small files: bounded reads, and changes that are durable when they return.
//!
//! Invariants:
//! - After a crash, a replaced file has its old content or its new one.

use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use quorate_formats::text;

/// The limit for settings, certificates and secrets.
pub const NAMED_BYTES_MAX: usize = 16 << 20;

/// Reads to the end. `None`: the input is longer, and may be endless.
pub fn read_at_most(input: impl Read, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    input.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    Ok((bytes.len() <= bytes_max).then_some(bytes))
}

/// Reads a file of settings or secrets that a user has named. It may be a device or a dump by mistake.
pub fn read_named(path: &Path) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::new(io::ErrorKind::FileTooLarge, "it has more than 16 MiB; check its name");
    read_at_most(File::open(path)?, NAMED_BYTES_MAX)?.ok_or_else(too_large)
}

/// Like [`read_named`], for text in UTF-8, or in UTF-16 as Windows PowerShell writes it. A byte order mark is removed.
pub fn read_named_text(path: &Path) -> io::Result<String> {
    let bytes = read_named(path)?;
    let text = text::decode(&bytes).map_err(|fault| io::Error::new(io::ErrorKind::InvalidData, fault))?;
    Ok(text.into_owned())
}

/// The first line of a file with a password or a token. `None`: it is empty.
pub fn read_first_line(path: &Path) -> io::Result<Option<String>> {
    let text = read_named_text(path)?;
    Ok(text.split(['\r', '\n']).next().filter(|line| !line.is_empty()).map(str::to_owned))
}

/// Reads a small file. `None`: it does not exist.
pub fn read_if_exists(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces a small file as a whole. It is durable when this returns.
pub fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_with_mode(path, bytes, 0o666)
}

/// Like [`write_atomically`], with these permissions less the umask.
pub fn write_with_mode(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let new = path.with_extension("new");
    // A file that a crash has left would keep its permissions.
    remove_if_exists(&new)?;
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_parent(path)
}

pub fn remove_if_exists(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Creates a directory and its missing parents. All of them are durable when this returns.
pub fn create_dir_durably(path: &Path) -> io::Result<()> {
    create_levels(&std::path::absolute(path)?, sync_parent)
}

/// Each level is synced before the next one is created. So after a crash, only the last existing level may not be
/// synced.
fn create_levels(path: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|level| !level.exists()).collect();
    let last = path.ancestors().nth(missing.len()).unwrap_or(path).canonicalize()?;
    match sync(&last) {
        // Another user owns this directory, and has created it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        done => done?,
    }
    for level in missing.into_iter().rev() {
        match fs::create_dir(level) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => sync(level)?,
        }
    }
    Ok(())
}

/// Makes a created or renamed entry of a directory durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bounded_read_takes_its_limit_and_refuses_one_byte_more() {
        assert_eq!(read_at_most(&b"abc"[..], 3).unwrap().unwrap(), b"abc");
        assert_eq!(read_at_most(&b"abcd"[..], 3).unwrap(), None);
        assert_eq!(read_at_most(io::repeat(0), 3).unwrap(), None);
    }

    /// Only the last level used to be synced. After a power failure, a member that had voted could find itself empty.
    #[test]
    fn each_new_level_of_a_path_is_synced_before_the_next_is_made() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap();
        let path = root.join("a/b/c");
        let mut synced = Vec::new();
        create_levels(&path, |level| {
            assert!(level.exists() && !level.join("b").exists() && !level.join("c").exists());
            synced.push(level.to_owned());
            Ok(())
        })
        .unwrap();
        assert_eq!(synced, [root.clone(), root.join("a"), root.join("a/b"), path.clone()]);
        // An interrupted start may have left the last level unsynced.
        synced.clear();
        create_levels(&path, |level| {
            synced.push(level.to_owned());
            Ok(())
        })
        .unwrap();
        assert_eq!(synced, [path]);
    }
}
