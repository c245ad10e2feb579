//! Copies of a data directory in use, as a crash would leave it.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Copies a directory. False: a file changed meanwhile, because the database works in the background. Then the copy has
/// files of different moments, which no crash leaves, and is removed.
pub fn copy_if_unchanged(from: &Path, to: &Path) -> bool {
    let before = files(from);
    if before.is_ok() && copy_dir(from, to).is_ok() && before.ok() == files(from).ok() {
        return true;
    }
    // The copy may not exist yet.
    let _ = std::fs::remove_dir_all(to);
    false
}

/// All files with the metadata that a write changes.
fn files(dir: &Path) -> io::Result<BTreeMap<PathBuf, (u64, u64, SystemTime)>> {
    let mut found = BTreeMap::new();
    for item in std::fs::read_dir(dir)? {
        let path = item?.path();
        let meta = std::fs::symlink_metadata(&path)?;
        if meta.is_dir() {
            found.extend(files(&path)?);
        }
        found.insert(path, (meta.ino(), meta.len(), meta.modified()?));
    }
    Ok(found)
}

/// Copies all files except `RocksDB`'s lock.
pub fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    for item in std::fs::read_dir(from)? {
        let item = item?;
        let target = to.join(item.file_name());
        if item.file_type()?.is_dir() {
            copy_dir(&item.path(), &target)?;
        } else if item.file_name() != "LOCK" {
            std::fs::copy(item.path(), &target)?;
        }
    }
    Ok(())
}
