//! What worked with a released version works with this one: stored data, programs, protocols and the command line.
//!
//! `tests/released/<commit>` has the data directories, a snapshot and lists of each release. Each line of a list is a
//! promise, such as a field of a message or a flag. New lines are welcome. Remove a line only if it records a wrong
//! result.
//!
//! To record another release, build it and run this with the folder of its commit:
//! `QUORATE_RECORD=$PWD/tests/released/<commit> cargo test --locked --workspace --test system released::`.

mod api;
mod command_line;
mod data;
mod protocols;

use std::collections::BTreeSet;
use std::path::PathBuf;

/// The folder of each release.
fn releases() -> Vec<PathBuf> {
    let folder = quorate_tests::foreign::root().join("tests/released");
    let mut releases: Vec<PathBuf> = folder.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    releases.sort();
    assert!(!releases.is_empty());
    releases
}

/// Fails if a line of a release's list is missing now, unless it is `retired`.
fn keeps_all_lines(list: &str, now: &BTreeSet<String>, retired: impl Fn(&str) -> bool) {
    if let Some(folder) = std::env::var_os("QUORATE_RECORD") {
        let lines: Vec<&str> = now.iter().map(String::as_str).collect();
        std::fs::write(PathBuf::from(folder).join(list), lines.join("\n") + "\n").unwrap();
        return;
    }
    for release in releases() {
        let released = std::fs::read_to_string(release.join(list)).unwrap();
        let gone: Vec<&str> = released.lines().filter(|line| !now.contains(*line) && !retired(line)).collect();
        assert!(gone.is_empty(), "programs that use {} rely on:\n{}", release.display(), gone.join("\n"));
    }
}
