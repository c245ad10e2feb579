//! Imports point down: between the crates, and between the modules of `server/member` and of `server/consensus`.

use std::collections::BTreeSet;

use crate::tidy::{is_test, report, root, rust_files, shown};

/// The order of the modules in one crate.
struct Floors {
    source: &'static str,
    /// The lowest first. Each imports only earlier ones, so they form no circle.
    modules: &'static str,
    /// Each module may name these types, and add methods to them. This test does not see the uses of their fields and methods.
    handles: &'static [&'static str],
}

const MEMBER: Floors = Floors {
    source: "server/member/src/",
    modules: "in_use leading schema readers load access watch call port holds locks leader member",
    handles: &["Member", "MemberFields", "Call"],
};

/// The imports of `server/member` that point up.
const MEMBER_EXCEPTIONS: [&str; 1] = [
    // The check of rights reads the creator of a session, so that no door can forget it. Only `holds` knows that record.
    "call/rights.rs: holds::may_use_sessions",
];

const CONSENSUS: Floors = Floors {
    source: "server/consensus/src/",
    modules: "types errors shares bounded_queue log store apply data_dir archive peers leader_call cluster propose flaws handle start",
    handles: &["Consensus"],
};

/// The modules of `server/consensus` that still import higher ones, with those. Add none.
const CONSENSUS_EXCEPTIONS: [(&str, &str); 8] = [
    ("apply", "peers"),
    ("data_dir", "archive cluster"),
    ("leader_call", "cluster"),
    ("log", "data_dir store"),
    ("peers", "cluster handle leader_call propose"),
    ("propose", "flaws"),
    ("store", "apply archive cluster leader_call peers"),
    ("types", "start"),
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

/// The module at the start of a path or of a file name.
fn module_of(path: &str) -> &str {
    path.split([':', '/', '.']).next().unwrap()
}

impl Floors {
    /// The imports of a file that point up.
    fn upward(&self, file: &str, text: &str) -> Vec<String> {
        let floor = |path: &str| self.modules.split(' ').position(|name| name == module_of(path));
        let own = floor(file).unwrap_or_else(|| panic!("add the module of {file} to the floors of {}", self.source));
        let exported = paths_after("use ", &read(&format!("{}lib.rs", self.source)));
        let to_root = "super::".repeat(file.trim_end_matches("/mod.rs").split('/').count());
        let paths = paths_after("crate::", &text.replace(&to_root, "crate::")).into_iter().map(|path| {
            exported.iter().find(|full| full.rsplit("::").next() == path.split("::").next()).cloned().unwrap_or(path)
        });
        let is_handle = |path: &str| path.split("::").any(|name| self.handles.contains(&name));
        paths.filter(|path| floor(path) > Some(own) && !is_handle(path)).map(|path| format!("{file}: {path}")).collect()
    }

    fn all_upward(&self) -> Vec<String> {
        let mut found = Vec::new();
        for path in rust_files().iter().filter(|path| !is_test(path)).map(|path| shown(path)) {
            let Some(file) = path.strip_prefix(self.source) else { continue };
            if !["lib.rs", "fuzz.rs", "test_state.rs"].iter().any(|name| file.ends_with(name)) {
                found.extend(self.upward(file, &read(&path)));
            }
        }
        found
    }
}

#[test]
fn the_modules_of_a_member_form_no_circle() {
    assert_eq!(MEMBER.all_upward(), MEMBER_EXCEPTIONS, "imports that point up");
}

#[test]
fn the_modules_of_consensus_form_no_further_circle() {
    let imports = CONSENSUS.all_upward();
    let files_and_paths = imports.iter().map(|import| import.split_once(": ").unwrap());
    let found: BTreeSet<_> = files_and_paths.map(|(file, path)| (module_of(file), module_of(path))).collect();
    let known = CONSENSUS_EXCEPTIONS.iter().flat_map(|(lower, upper)| upper.split(' ').map(|name| (*lower, name)));
    assert_eq!(found, known.collect(), "imports that point up: {imports:#?}");
}

#[test]
fn an_import_that_points_up_is_found() {
    let text =
        "use crate::{Call, Port, access::{A, B}};\nuse super::locks::C; // crate::holds;\nmod tests {\ncrate::leader;";
    assert_eq!(MEMBER.upward("watch/mod.rs", text), ["watch/mod.rs: port::Port", "watch/mod.rs: locks::C"]);
}
