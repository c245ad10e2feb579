//! Keeps `tests/groups.txt` complete, and checks that no other setting leaves a test out.

use std::path::Path;
use std::process::Command;

use crate::tidy::{documents, report, root, rust_files, shown, walk};

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// The values of this kind, of all groups.
fn values(kind: &str) -> Vec<String> {
    let (table, mut found) = (read("tests/groups.txt"), Vec::new());
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();
        assert!(words.len() > 2 && ["tests", "paths", "stages"].contains(&words[1]), "{line}");
        assert!(words[0] != "gate" || words[1] == "paths", "the gate runs no slow test: {line}");
        found.extend(words[2..].iter().filter(|_| words[1] == kind).map(|word| (*word).to_owned()));
    }
    found
}

/// Reports the files that no value covers, and the values that cover no file.
fn report_gaps(files: &[String], values: &[String], covers: impl Fn(&str, &str) -> bool) {
    let alone = files.iter().filter(|file| !values.iter().any(|value| covers(value, file)));
    report("add these to tests/groups.txt", &alone.cloned().collect::<Vec<_>>());
    let idle = values.iter().filter(|value| !files.iter().any(|file| covers(value, file)));
    report("remove these from tests/groups.txt", &idle.cloned().collect::<Vec<_>>());
}

fn has_line(path: &Path, is_wanted: impl Fn(&str) -> bool) -> bool {
    read(path).lines().any(|line| is_wanted(line.trim_start()))
}

#[test]
fn each_slow_test_is_in_a_group() {
    let is_slow = |line: &str| {
        line.starts_with("#[ignore")
            || line.starts_with("#[cfg_attr") && line.contains("ignore") && !line.contains("macos")
    };
    let slow: Vec<String> =
        rust_files().iter().filter(|path| has_line(path, is_slow)).map(|path| shown(path)).collect();
    report_gaps(&slow, &values("tests"), |module, file| {
        file.strip_prefix(module).is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
    });
}

#[test]
fn each_folder_is_in_a_group_or_left_to_the_gate() {
    let mut files = Vec::new();
    walk(&root(), &mut files);
    // The README lets a member write its data and its log here.
    let files: Vec<String> = files.iter().map(|path| shown(path)).filter(|path| !path.starts_with("quorate")).collect();
    let (hidden, paths): (Vec<_>, Vec<_>) = values("paths").into_iter().partition(|path| path.starts_with('.'));
    assert!(hidden.iter().all(|path| root().join(path).exists()), "{hidden:?}");
    report_gaps(&files, &paths, |start, file| file.starts_with(start));
}

#[test]
fn each_stage_runs() {
    let (script, ci) = (read("scripts/stages"), read("scripts/ci"));
    let code = ci.lines().filter(|line| !line.starts_with('#'));
    let words: Vec<&str> = code.flat_map(|line| line.split([' ', ';'])).collect();
    let defined = script.lines().filter_map(|line| Some(line.strip_prefix("stage_")?.split_once("()")?.0.to_owned()));
    let stages = defined.chain(values("stages"));
    report("stages that scripts/ci lacks", &stages.filter(|stage| !words.contains(&&**stage)).collect::<Vec<_>>());
}

#[test]
fn each_trial_and_stage_that_a_text_names_exists() {
    let mut wrong = Vec::new();
    for (kind, script) in [("trial", read("scripts/trial")), ("stage", read("scripts/stages"))] {
        for path in documents().into_iter().chain(rust_files()).chain([root().join("Makefile")]) {
            for rest in read(&path).split(&format!("make {kind} NAME=")).skip(1) {
                let name: String = rest.chars().take_while(|it| it.is_ascii_alphanumeric() || *it == '-').collect();
                if !name.is_empty() && !script.contains(&format!("\n{kind}_{name}() ")) {
                    wrong.push(format!("{}: {kind} {name}", shown(&path)));
                }
            }
        }
    }
    report("these do not exist", &wrong);
}

#[test]
fn the_script_turns_modules_into_a_pattern() {
    let script =
        |arguments: &[&str]| Command::new(root().join("scripts/test-groups")).args(arguments).output().unwrap();
    let pattern = String::from_utf8(script(&["tests", "zookeeper", "consensus"]).stdout).unwrap();
    for part in ["^simulation ", "^faults busy::", "^system zookeeper::", "^simulation scenarios::zookeeper::"] {
        assert!(pattern.trim_end_matches('\n').split('|').any(|it| it == part), "{part} in {pattern}");
    }
    for wrong in [["tests", "zookeper"], ["affected", "no-commit"]] {
        assert_eq!(script(&wrong).status.code(), Some(2), "{wrong:?}");
    }
}

#[test]
fn a_run_without_a_group_passes() {
    let output = Command::new(root().join("scripts/ci")).arg("groups").output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("Not run: the slow groups consensus "), "{output:?}");
}

/// Cargo builds no unit tests for a library with `test = false`.
#[test]
fn a_library_without_a_test_program_has_no_unit_tests() {
    let is_test = |line: &str| line.starts_with("#[test") || line.starts_with("#[tokio::test");
    // A program outside `src` says nothing about the tests in it.
    let leaves_out = |table: &str| {
        table.contains("\ntest = false") && (table.contains("\npath = \"src/") || !table.contains("\npath = "))
    };
    let is_left_out = |path: &Path| {
        let source = path.ancestors().find(|folder| folder.ends_with("src") && folder.starts_with(root()));
        source.is_some_and(|source| read(source.with_file_name("Cargo.toml")).split("\n[").any(leaves_out))
    };
    let wrong = rust_files().into_iter().filter(|path| has_line(path, is_test) && is_left_out(path));
    report("tests that never run", &wrong.map(|path| shown(&path)).collect::<Vec<_>>());
}
