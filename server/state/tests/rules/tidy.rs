//! Checks rules of docs/internals/architecture.md in the whole workspace: file headers, file sizes, forgotten notes, and
//! files without a module.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const LINES_MAX: usize = 500;

/// The folders with code.
pub(crate) const CODE: [&str; 10] =
    ["proto", "server", "client", "sdk", "checkers", "chaos", "cli", "tests", "bench", "examples"];

/// Phrases that replace a noun. Write the noun instead: the key, the member, the lock holder, the caller.
const PHRASES: [&str; 9] = [
    "of so many",
    "only so many",
    "below so much",
    "whoever",
    "who comes",
    "stands there",
    "stood there",
    "is told as",
    "taken back",
];

pub(crate) fn root() -> PathBuf {
    // Read at run time, because several checkouts may share a target directory.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("run by cargo");
    Path::new(&package).ancestors().nth(2).unwrap().to_path_buf()
}

pub(crate) fn walk(folder: &Path, found: &mut Vec<PathBuf>) {
    let Ok(entries) = std::fs::read_dir(folder) else { return };
    for entry in entries {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name.starts_with('.') || name.starts_with("target") || name == "node_modules" {
            continue;
        }
        if path.is_dir() { walk(&path, found) } else { found.push(path) }
    }
}

pub(crate) fn rust_files() -> Vec<PathBuf> {
    let mut found = Vec::new();
    for folder in CODE {
        walk(&root().join(folder), &mut found);
    }
    found.retain(|path| path.extension().is_some_and(|extension| extension == "rs"));
    found.sort();
    assert!(found.len() > 20, "the walk found only {} files", found.len());
    found
}

pub(crate) fn shown(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).display().to_string()
}

/// Whether a path is a test: a file in the folder `tests` of a crate, or the `tests.rs` of a module. The test harness
/// in `tests/src` is ordinary code.
pub(crate) fn is_test(path: &Path) -> bool {
    let shown = shown(path);
    shown.ends_with("tests.rs")
        || shown.contains("/tests/") && !shown.starts_with("tests/src/")
        || shown.starts_with("tests/") && !shown.starts_with("tests/src/")
}

pub(crate) fn report(rule: &str, wrong: &[String]) {
    assert!(wrong.is_empty(), "{rule}:\n  {}", wrong.join("\n  "));
}

#[test]
fn every_file_has_a_header() {
    let mut wrong = Vec::new();
    for path in rust_files() {
        let text = std::fs::read_to_string(&path).unwrap();
        if !text.starts_with("//! ") {
            wrong.push(shown(&path));
        }
    }
    report("files without a //! header", &wrong);
}

#[test]
fn no_file_is_too_long() {
    let mut wrong = Vec::new();
    for path in rust_files().into_iter().filter(|path| !is_test(path)) {
        let text = std::fs::read_to_string(&path).unwrap();
        let lines = text.lines().count();
        if lines > LINES_MAX && !text.contains("@generated") {
            wrong.push(format!("{} has {lines} lines, at most {LINES_MAX} are allowed", shown(&path)));
        }
    }
    report("files that are too long", &wrong);
}

#[test]
fn nothing_is_left_for_later() {
    // In two parts, so that the test does not find this file.
    let words = [["to", "do!("], ["unimple", "mented!("], ["d", "bg!("], ["FIX", "ME"], ["TO", "DO:"], ["XX", "X:"]]
        .map(|p| p.concat());
    let mut wrong = Vec::new();
    for path in rust_files() {
        let text = std::fs::read_to_string(&path).unwrap();
        for (number, line) in text.lines().enumerate() {
            if words.iter().any(|word| line.contains(word.as_str())) {
                wrong.push(format!("{}:{}: {}", shown(&path), number + 1, line.trim()));
            }
        }
    }
    report("left for later", &wrong);
}

/// The files of the modules that a file declares, such as `mod a;`, also with `#[path = "…"]` before it.
fn declared(path: &Path, text: &str) -> Vec<PathBuf> {
    let stem = path.file_stem().unwrap().to_string_lossy().into_owned();
    let parent = path.parent().unwrap();
    let is_root = ["lib", "main", "mod", "build"].contains(&stem.as_str()) || is_crate_root(path);
    let folder = if is_root { parent.to_path_buf() } else { parent.join(&stem) };
    let mut found = Vec::new();
    let mut named: Option<String> = None;
    for line in text.lines().map(str::trim) {
        if let Some(file) = line.strip_prefix("#[path = \"").and_then(|rest| rest.strip_suffix("\"]")) {
            named = Some(file.to_owned());
            continue;
        }
        let Some(name) = line.strip_suffix(';').and_then(|line| {
            let (before, name) = line.rsplit_once("mod ")?;
            let before = before.trim();
            (before.is_empty() || before.starts_with("pub")).then_some(name)
        }) else {
            continue;
        };
        match named.take() {
            Some(file) => found.push(parent.join(file)),
            None => found.extend([folder.join(format!("{name}.rs")), folder.join(name).join("mod.rs")]),
        }
    }
    found
}

/// Whether cargo compiles a file as the root of a crate: lib, main, build script, tests, benches, examples, binaries.
fn is_crate_root(path: &Path) -> bool {
    let shown = shown(path);
    // The crate of the state machine has tests of its own.
    let shown = shown.strip_prefix("server/").filter(|rest| rest.starts_with("state/tests/")).unwrap_or(&shown);
    let parts: Vec<_> = shown.split('/').collect();
    match parts.as_slice() {
        [krate @ .., "src", "lib.rs" | "main.rs"] | [krate @ .., "src", "bin", _] => {
            root().join(krate.join("/")).join("Cargo.toml").exists()
        }
        [_, "build.rs"]
        | [_, "tests" | "benches" | "examples", _]
        | ["examples", _]
        | ["tests", _, "main.rs"]
        | [_, "tests" | "benches" | "examples", _, "main.rs"] => true,
        // Targets whose path is in Cargo.toml.
        [krate, rest @ ..] => {
            let manifest = std::fs::read_to_string(root().join(krate).join("Cargo.toml")).unwrap_or_default();
            manifest.contains(&format!("path = \"{}\"", rest.join("/")))
        }
        [] => false,
    }
}

#[test]
fn every_file_is_in_the_module_tree() {
    let files = rust_files();
    let mut named = BTreeSet::new();
    for path in &files {
        named.extend(declared(path, &std::fs::read_to_string(path).unwrap()));
    }
    let outside = files.iter().filter(|path| !is_crate_root(path) && !named.contains(*path));
    report("files that no module names", &outside.map(|path| shown(path)).collect::<Vec<_>>());
}

pub(crate) fn documents() -> Vec<PathBuf> {
    let mut found = Vec::new();
    walk(&root(), &mut found);
    found.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    found
}

fn build_files() -> Vec<PathBuf> {
    let mut found = ["Makefile", "Cargo.toml", ".cargo/config.toml", ".ci/run"].map(|name| root().join(name)).to_vec();
    walk(&root().join("scripts"), &mut found);
    found
}

#[test]
fn comments_and_documents_name_the_things_they_are_about() {
    let mut wrong = Vec::new();
    // Each file with the text that begins its comments. A document counts as a whole.
    let code = rust_files().into_iter().map(|path| (path, "//"));
    let documents = documents().into_iter().map(|path| (path, ""));
    for (path, mark) in code.chain(documents).chain(build_files().into_iter().map(|path| (path, "# "))) {
        for (number, line) in std::fs::read_to_string(&path).unwrap().lines().enumerate() {
            let text = line.split_once(mark).map_or("", |(_, comment)| comment).to_lowercase();
            let found = PHRASES.iter().filter(|phrase| text.contains(**phrase));
            wrong.extend(found.map(|phrase| format!("{}:{}: {phrase}", shown(&path), number + 1)));
        }
    }
    report("write the noun instead of these phrases", &wrong);
}

/// Each API has its own alias `Result`, as modules of the standard library do.
#[test]
fn each_type_of_a_member_has_a_name_of_its_own() {
    let mut files = BTreeMap::<String, Vec<String>>::new();
    let is_of_member = |path: &PathBuf| {
        let shown = shown(path);
        shown.starts_with("server/")
            && !shown.starts_with("server/state/")
            && !is_test(path)
            && !shown.ends_with("fuzz.rs")
    };
    for path in rust_files().into_iter().filter(is_of_member) {
        for line in std::fs::read_to_string(&path).unwrap().lines() {
            let item = line.strip_prefix("pub").and_then(|rest| rest.split_once(' ')).map_or(line, |(_, item)| item);
            if let Some(("struct" | "enum" | "trait" | "type", rest)) = item.split_once(' ') {
                let name = rest.chars().take_while(char::is_ascii_alphanumeric).collect();
                files.entry(name).or_default().push(shown(&path));
            }
        }
    }
    assert!(files.len() > 200, "only {} types were found", files.len());
    let twice = files.iter().filter(|(name, files)| files.len() > 1 && *name != "Result");
    report("types with the same name", &twice.map(|(name, files)| format!("{name}: {files:?}")).collect::<Vec<_>>());
}

#[test]
fn each_package_has_the_version_of_the_workspace() {
    let places = [
        ("deploy/helm/Chart.yaml", "appVersion: V"),
        ("sdk/go/doc.go", "Version = \"V\""),
        ("sdk/java/quorate.pom", "\n  <version>V<"),
        ("sdk/java/src/main/java/quorate/Connection.java", "quorate-java/V"),
        ("sdk/python/pyproject.toml", "version = \"V\""),
        ("sdk/python/src/quorate/__init__.py", "__version__ = \"V\""),
        ("sdk/python/src/quorate/_connection.py", "quorate-python/V"),
        ("sdk/spring/pom.xml", "\n  <version>V<"),
        ("sdk/typescript/package.json", "\"version\": \"V\""),
        ("sdk/typescript/src/transport.ts", "quorate-typescript/V"),
    ];
    let lacks = |(file, form): &(&str, &str)| {
        let (before, after) = form.rsplit_once('V').unwrap();
        let wanted = [before, env!("CARGO_PKG_VERSION"), after].concat();
        (!std::fs::read_to_string(root().join(file)).unwrap().contains(&wanted)).then(|| format!("{file}: {wanted}"))
    };
    report("these files lack the version of Cargo.toml", &places.iter().filter_map(lacks).collect::<Vec<_>>());
}

#[test]
fn declared_modules_are_recognised() {
    let text = "mod a;\npub(crate) mod b;\n#[path = \"x/y.rs\"]\nmod c;\n// mod d;\nmod e {\n";
    let at = root().join("proto/src/lib.rs");
    let found: Vec<_> = declared(&at, text).iter().map(|path| shown(path)).collect();
    assert_eq!(
        found,
        ["proto/src/a.rs", "proto/src/a/mod.rs", "proto/src/b.rs", "proto/src/b/mod.rs", "proto/src/x/y.rs"]
    );
}
