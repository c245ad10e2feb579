//! What worked with a released version works with this one: stored data, programs, protocols and the command line.
//!
//! `tests/released/README.md` describes the data and the lists of each release, and how to record the next one.

mod api;
mod command_line;
mod data;
mod functions;
mod manual;
mod protocols;
mod routes;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate_tests::process::releases;

/// The folder of the release whose lists are written, instead of compared.
fn recorded() -> Option<PathBuf> {
    std::env::var_os("QUORATE_RECORD").map(PathBuf::from)
}

/// The folders of the releases that have this file. The first releases lack some lists.
fn releases_with(file: &str) -> Vec<PathBuf> {
    if let Some(release) = recorded() {
        return vec![release];
    }
    let mut releases = releases();
    releases.retain(|release| release.join(file).exists());
    assert!(!releases.is_empty(), "no release has {file}");
    releases
}

/// Fails if a line of any release's list is missing now, unless it is `retired`.
fn keeps_all_lines(list: &str, now: &BTreeSet<String>, retired: impl Fn(&str) -> bool) {
    for release in releases_with(list) {
        keeps_lines_of(&release, list, now, &retired);
    }
}

fn keeps_lines_of(release: &Path, list: &str, now: &BTreeSet<String>, retired: impl Fn(&str) -> bool) {
    if recorded().is_some() {
        let lines: Vec<&str> = now.iter().map(String::as_str).collect();
        return std::fs::write(release.join(list), lines.join("\n") + "\n").unwrap();
    }
    let released = std::fs::read_to_string(release.join(list)).unwrap();
    let gone: Vec<&str> = released.lines().filter(|line| !now.contains(*line) && !retired(line)).collect();
    assert!(gone.is_empty(), "programs that use {} rely on:\n{}", release.display(), gone.join("\n"));
}
