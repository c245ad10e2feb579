//! What worked with a released version works with this one: stored data, programs, protocols and the command line.
//!
//! `tests/released/README.md` describes the data and the lists of each release, and how to record the next one.

mod command_line;
mod data;
mod functions;
mod manual;
mod protocols;
mod routes;

use std::collections::BTreeSet;
use std::path::Path;

use quorate_tests::foreign::root;

/// Fails if a line of this list in `tests/released` is missing now, unless it is `retired`.
fn keeps_all_lines(list: &str, now: &BTreeSet<String>, retired: impl Fn(&str) -> bool) {
    keeps_lines_of(&root().join("tests/released").join(list), now, retired);
}

/// With `QUORATE_RECORD`, the list also gets the new lines.
fn keeps_lines_of(list: &Path, now: &BTreeSet<String>, retired: impl Fn(&str) -> bool) {
    let released = std::fs::read_to_string(list).unwrap();
    let gone: Vec<&str> = released.lines().filter(|line| !now.contains(*line) && !retired(line)).collect();
    assert!(
        gone.is_empty(),
        "programs that use a release rely on these lines of {}:\n{}",
        list.display(),
        gone.join("\n")
    );
    if is_recording() {
        let lines: BTreeSet<&str> = released.lines().chain(now.iter().map(String::as_str)).collect();
        std::fs::write(list, Vec::from_iter(lines).join("\n") + "\n").unwrap();
    } else {
        assert!(!released.is_empty(), "{} is not recorded", list.display());
    }
}

fn is_recording() -> bool {
    std::env::var_os("QUORATE_RECORD").is_some()
}
