//! Checks that folders of the server do not import each other in a circle, so that they can be read one after another.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::disallowed_methods, reason = "a test")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A module, such as `["consensus", "log", "disk"]`.
type Module = Vec<String>;

/// The production code of each module, and the folder that it is in.
struct Sources(BTreeMap<Module, (String, PathBuf)>);

impl Sources {
    fn read(root: &Path) -> Self {
        let (mut found, mut folders) = (BTreeMap::new(), vec![root.to_path_buf()]);
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(&folder).unwrap() {
                let path = entry.unwrap().path();
                let stem = path.file_stem().unwrap().to_string_lossy().into_owned();
                if path.is_dir() {
                    folders.push(path);
                } else if !["tests", "fuzz", "fuzzing"].contains(&stem.as_str()) {
                    let below = folder.strip_prefix(root).unwrap();
                    let mut module: Module = below.iter().map(|part| part.to_string_lossy().into_owned()).collect();
                    if !["mod", "lib"].contains(&stem.as_str()) {
                        module.push(stem);
                    }
                    let text = std::fs::read_to_string(&path).unwrap();
                    let production = text.split("#[cfg(test)]\nmod tests").next().unwrap().to_owned();
                    found.insert(module, (production, folder.clone()));
                }
            }
        }
        assert!(found.len() > 100, "only {} modules", found.len());
        Self(found)
    }

    /// The module that a path in `importer` refers to. Follows `pub use`.
    fn target(&self, importer: &Module, path: &str) -> Option<Module> {
        let mut at = Module::new();
        for (place, part) in path.split("::").enumerate() {
            match part {
                "crate" => at.clear(),
                "self" if place == 0 => at.clone_from(importer),
                "super" => {
                    if place == 0 {
                        at.clone_from(importer);
                    }
                    at.pop()?;
                }
                part => at.push(part.to_owned()),
            }
        }
        for length in (0..=at.len()).rev() {
            let Some((text, _)) = self.0.get(&at[..length]) else { continue };
            let name = at.get(length);
            let passed_on = imports(text).into_iter().find(|(public, path)| {
                *public && name.is_some_and(|name| path.rsplit("::").next() == Some(name.as_str()))
            });
            let module = at[..length].to_vec();
            return match passed_on {
                Some((_, path)) if path.starts_with("crate::") => self.target(&module, &path),
                Some((_, path)) => self.target(&module, &format!("self::{path}")),
                None => Some(module),
            };
        }
        None
    }
}

/// The paths of all names that a file imports, and whether the import is public.
fn imports(text: &str) -> Vec<(bool, String)> {
    let mut found = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.find("use ") {
        let before = rest[..at].rsplit('\n').next().unwrap().trim();
        rest = &rest[at + 4..];
        if before.is_empty() || before.starts_with("pub") && !before.contains(' ') {
            let tree: String = rest.split(';').next().unwrap().replace(" as ", "@").split_whitespace().collect();
            flatten("", &tree, &mut |path| found.push((before.starts_with("pub"), path)));
        }
    }
    found
}

/// `a::{b, c::D}` names `a::b` and `a::c::D`.
fn flatten(prefix: &str, tree: &str, name: &mut impl FnMut(String)) {
    let (mut depth, mut start) = (0_usize, 0);
    for (at, character) in tree.char_indices().chain([(tree.len(), ',')]) {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let part = &tree[start..at];
                match part.split_once('{') {
                    Some((path, inner)) => flatten(&format!("{prefix}{path}"), inner.strip_suffix('}').unwrap(), name),
                    None if part.is_empty() => {}
                    None => name(format!("{prefix}{}", part.split('@').next().unwrap())),
                }
                start = at + 1;
            }
            _ => {}
        }
    }
}

fn reached_from<'a>(uses: &'a BTreeMap<&Module, BTreeSet<Module>>, start: &'a Module) -> BTreeSet<&'a Module> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![start]);
    while let Some(module) = next.pop() {
        next.extend(uses[module].iter().filter(|target| seen.insert(*target)));
    }
    seen
}

#[test]
fn no_circle_of_imports_connects_folders() {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("run by cargo");
    let sources = Sources::read(&Path::new(&package).parent().unwrap().join("server/src"));
    let mut uses: BTreeMap<&Module, BTreeSet<Module>> = BTreeMap::new();
    for (module, (text, _)) in &sources.0 {
        let inside = imports(text).into_iter().filter(|(public, path)| {
            !public && ["crate::", "super::", "self::"].iter().any(|start| path.starts_with(start))
        });
        let targets = inside.filter_map(|(_, path)| sources.target(module, &path)).filter(|target| target != module);
        uses.insert(module, targets.collect());
    }
    let reached: BTreeMap<&Module, BTreeSet<&Module>> =
        uses.keys().map(|module| (*module, reached_from(&uses, module))).collect();
    let mut circles = Vec::new();
    for (module, targets) in &uses {
        for target in targets.iter().filter(|target| reached[target].contains(module)) {
            if sources.0[*module].1 != sources.0[target].1 {
                circles.push(format!("{} imports {}, which leads back", module.join("::"), target.join("::")));
            }
        }
    }
    let count: usize = uses.values().map(BTreeSet::len).sum();
    assert!(count > 500, "only {count} imports were understood");
    assert!(circles.is_empty(), "imports go in a circle:\n  {}", circles.join("\n  "));
}
