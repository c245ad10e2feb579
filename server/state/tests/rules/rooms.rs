//! The verbs have one folder for each group of `quorate --help`, and imports between these folders point down.

use crate::floors::paths_after;
use crate::tidy::{is_test, report, rust_files, shown};

/// The folders of `cli/verbs/src/commands`, the lowest first. The other modules of the crate lie below all of them.
const ROOMS: [&str; 9] =
    ["security", "jobs", "programs", "operators", "shell", "history", "safe_changes", "keys", "start"];
/// These files list all verbs.
const LISTS: [&str; 3] = ["lib.rs", "args.rs", "commands/mod.rs"];

/// The imports of a file of `cli/verbs/src` that point up.
fn upward(file: &str, text: &str) -> Vec<String> {
    let room = |path: &str| ROOMS.iter().position(|name| path.split([':', '/', '.']).next() == Some(*name));
    let own = file.strip_prefix("commands/").map(|path| room(path).unwrap_or_else(|| panic!("give {file} a room")));
    let wrong = paths_after("crate::commands::", text).into_iter().filter(|path| room(path) > own);
    wrong.map(|path| format!("{file}: {path}")).collect()
}

#[test]
fn the_rooms_of_the_verbs_form_no_circle() {
    let mut found = Vec::new();
    for path in rust_files().iter().filter(|path| !is_test(path)) {
        if let Some(file) = shown(path).strip_prefix("cli/verbs/src/").filter(|file| !LISTS.contains(file)) {
            found.extend(upward(file, &std::fs::read_to_string(path).unwrap()));
        }
    }
    report("imports that point up", &found);
}

#[test]
fn an_import_of_a_higher_room_is_found() {
    let text = "use crate::commands::{jobs::A, keys::B};";
    assert_eq!(upward("commands/programs/wait.rs", text), ["commands/programs/wait.rs: keys::B"]);
    assert_eq!(upward("shared/hold.rs", text).len(), 2);
}
