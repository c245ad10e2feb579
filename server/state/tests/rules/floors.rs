//! Imports point down: between the crates, and between the modules of `server/member`.

use std::collections::BTreeSet;

use crate::tidy::{is_test, report, root, rust_files, shown};

/// The modules of `server/member`, the lowest first. Each imports only earlier ones, so they form no circle.
const FLOORS: [&str; 13] = [
    "in_use", "leading", "schema", "readers", "load", "access", "watch", "call", "port", "holds", "locks", "leader",
    "member",
];

/// Each module may name these types. A member holds all parts, a call holds its member, and modules add methods to both.
/// This test does not see the uses of those fields and methods.
const HANDLES: [&str; 3] = ["Member", "MemberFields", "Call"];

/// The imports that point up.
const EXCEPTIONS: [&str; 1] = [
    // The check of rights reads the creator of a session, so that no door can forget it. Only `holds` knows that record.
    "call/rights.rs: holds::may_use_sessions",
];

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// Adds the crates of the workspace that `name` needs outside its tests, also indirectly.
fn reach(name: &str, found: &mut BTreeSet<String>) {
    let workspace = read("Cargo.toml");
    let (_, rest) = workspace.split_once(&format!("\n{name} = {{ path = \"")).expect(name);
    reach_from(rest.split('"').next().unwrap(), found);
}

fn reach_from(folder: &str, found: &mut BTreeSet<String>) {
    let manifest = read(&format!("{folder}/Cargo.toml"));
    let tables = manifest.split("\n[").filter(|table| !table.starts_with("dev-dependencies"));
    for line in tables.flat_map(str::lines).filter(|line| line.starts_with("quorate")) {
        let needed = line.split(['.', ' ']).next().unwrap();
        if found.insert(needed.to_owned()) {
            reach(needed, found);
        }
    }
}

#[test]
fn the_agent_the_model_and_the_verbs_need_no_member() {
    let upper = ["quorate-member", "quorate-consensus", "quorate-discovery", "quorate-door-"];
    let reached = |name: &str| {
        let mut found = BTreeSet::new();
        reach(name, &mut found);
        found.into_iter().filter(|name| upper.iter().any(|start| name.starts_with(start))).collect::<Vec<_>>()
    };
    report("the agent needs", &reached("quorate-agent"));
    report("the verbs need", &reached("quorate-verbs"));
    report("the model needs", &reached("quorate-services"));
    assert_eq!(reached("quorate-discovery"), ["quorate-consensus", "quorate-member"]);
}

/// Users would compile them, and etcd's client with its `protoc`.
#[test]
fn the_program_quorate_needs_no_checkers() {
    let mut found = BTreeSet::new();
    reach_from("cli", &mut found);
    assert!(found.contains("quorate-verbs"), "{found:?}");
    assert!(!found.contains("quorate-chaos") && !found.contains("quorate-checkers"), "{found:?}");
}

/// The paths after each `start`, with braces expanded. Comments and the module `tests` do not count.
pub(crate) fn paths_after(start: &str, text: &str) -> Vec<String> {
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    let code = lines
        .map(|line| line.split("// ").next().unwrap())
        .filter(|line| !line.starts_with("//"))
        .collect::<Vec<_>>()
        .join("\n");
    let mut found = Vec::new();
    for rest in code.split(start).skip(1) {
        let (mut open, mut path) = (Vec::new(), String::new());
        for letter in rest.chars() {
            if letter.is_alphanumeric() || "_:".contains(letter) {
                path.push(letter);
            } else if letter == '{' {
                open.push(std::mem::take(&mut path));
            } else {
                if !path.is_empty() {
                    found.push(open.concat() + &std::mem::take(&mut path));
                }
                if letter == '}' {
                    open.pop();
                }
                if open.is_empty() {
                    break;
                }
            }
        }
    }
    found
}

/// The imports of a file of `server/member/src` that point up.
fn upward(file: &str, text: &str) -> Vec<String> {
    let floor = |path: &str| FLOORS.iter().position(|name| path.split([':', '/', '.']).next() == Some(*name));
    let own = floor(file).unwrap_or_else(|| panic!("add the module of {file} to FLOORS"));
    let exported = paths_after("use ", &read("server/member/src/lib.rs"));
    let to_root = "super::".repeat(file.trim_end_matches("/mod.rs").split('/').count());
    let paths = paths_after("crate::", &text.replace(&to_root, "crate::")).into_iter().map(|path| {
        exported.iter().find(|full| full.rsplit("::").next() == path.split("::").next()).cloned().unwrap_or(path)
    });
    let wrong = paths.filter(|path| floor(path) > Some(own) && !path.split("::").any(|name| HANDLES.contains(&name)));
    wrong.map(|path| format!("{file}: {path}")).collect()
}

#[test]
fn the_modules_of_a_member_form_no_circle() {
    let mut found = Vec::new();
    for path in rust_files().iter().filter(|path| !is_test(path)).map(|path| shown(path)) {
        let Some(file) = path.strip_prefix("server/member/src/") else { continue };
        if !["lib.rs", "fuzz.rs", "test_state.rs"].iter().any(|name| file.ends_with(name)) {
            found.extend(upward(file, &read(&path)));
        }
    }
    assert_eq!(found, EXCEPTIONS, "imports that point up");
}

#[test]
fn an_import_that_points_up_is_found() {
    let text =
        "use crate::{Call, Port, access::{A, B}};\nuse super::locks::C; // crate::holds;\nmod tests {\ncrate::leader;";
    assert_eq!(upward("watch/mod.rs", text), ["watch/mod.rs: port::Port", "watch/mod.rs: locks::C"]);
}
