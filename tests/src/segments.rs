//! The segment files of a member's Raft log.

use std::path::{Path, PathBuf};

/// The segments in a data directory, the oldest first.
pub fn segments(data: &Path) -> Vec<PathBuf> {
    let files = data.join("log").read_dir().expect("list the log").map(|item| item.expect("list the log").path());
    let mut found: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "segment")).collect();
    found.sort();
    found
}

/// The length of a file without the zeros at its end, with which a segment grows. A missing file counts as empty.
pub fn used_bytes(file: &Path) -> u64 {
    let bytes = std::fs::read(file).unwrap_or_default();
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1)
}
