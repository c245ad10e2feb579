//! The public functions, fields, variants and traits of the crate `quorate`, as its source declares them.
//!
//! The source has the layout of rustfmt: an item begins in the first column, and its members are indented.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_tests::foreign::root;

use super::keeps_all_lines;

#[test]
fn the_functions_of_the_library_stay() {
    let read = |module: &str| std::fs::read_to_string(root().join(format!("client/src/{module}.rs"))).unwrap();
    let lib = read("lib");
    let mut exported: BTreeSet<&str> = reexported(&lib).collect();
    let mut lines: BTreeSet<String> = exported.iter().map(|name| format!("pub use {name}")).collect();
    let modules: Vec<_> = names_after(&lib, "\npub mod ").map(|name| (name, read(name))).collect();
    for (module, text) in &modules {
        let declared = || names_after(text, "\npub struct ").chain(names_after(text, "\npub enum "));
        lines.extend(reexported(text).chain(declared()).map(|name| format!("pub use {module}::{name}")));
        exported.extend(declared());
    }
    let source = source(&root().join("client/src")) + &source(&root().join("proto/src"));
    let declarations = declarations(&source);
    let private_traits: BTreeSet<&str> = names_after(&source, ") trait ").collect();
    let mut attributes = Vec::new();
    for item in declarations.chunk_by(|_, next| next.starts_with(' ')) {
        if item[0].starts_with('#') {
            attributes.extend(words(&item[0]));
            continue;
        }
        let is_private_trait = |word: &str| private_traits.contains(word);
        let subject = item[0].split_once(" for ").map_or(&*item[0], |(_, subject)| subject);
        let is_exported = (words(subject).any(|word| exported.contains(word)) || item[0].contains("IntoBytes for "))
            && !attributes.contains(&"hidden")
            && !words(&item[0]).any(|word| word == "v1" || item[0].starts_with("impl") && is_private_trait(word));
        list(item, is_exported, &attributes, &mut lines);
        attributes.clear();
    }
    keeps_all_lines("rust.txt", &lines, |_| false);
}

/// The types in the `pub use` lines of a file.
fn reexported(text: &str) -> impl Iterator<Item = &str> {
    let names = text.split("\npub use ").skip(1).flat_map(|rest| rest.split_once(';').unwrap().0.split(','));
    names.filter_map(|name| words(name).last()).filter(|word| word.starts_with(char::is_uppercase))
}

fn names_after<'a>(text: &'a str, mark: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(mark).skip(1).filter_map(|rest| words(rest).next())
}

/// Lists the head of an item, and its public members.
fn list(item: &[String], is_exported: bool, attributes: &[&str], lines: &mut BTreeSet<String>) {
    let head = item[0].trim_end_matches([' ', '{', '}', ';']);
    let starts_with = |starts: &[&str]| starts.iter().any(|start| head.starts_with(start));
    let is_type = starts_with(&["pub struct", "pub enum", "pub trait", "pub type"]);
    let is_macro_call = head.split_once("!(").is_some_and(|(name, _)| !name.contains(' '));
    if is_exported && (is_type || is_macro_call || starts_with(&["impl"]) && head.contains(" for ")) {
        lines.insert(head.to_owned());
    } else if !(is_exported && starts_with(&["impl"]) || starts_with(&["macro_rules!"])) {
        return;
    }
    let is_member =
        |pair: &&[String]| !pair[1].trim_start().starts_with(['#', '}']) && pair[0].trim() != "#[doc(hidden)]";
    let (all_are_public, mut count, mut is_exhaustive) = (starts_with(&["pub enum", "pub trait"]), 0, is_type);
    for member in item.windows(2).filter(is_member).map(|pair| &pair[1]) {
        let text = member.trim().trim_end_matches([' ', '{', ',', ';']);
        if text.starts_with("pub ") || all_are_public && !member.starts_with("     ") {
            lines.insert(format!("{head}: {}", without_names(text)));
            count += 1;
        } else if !all_are_public {
            is_exhaustive = false;
        }
    }
    if is_exhaustive && count > 0 && !attributes.contains(&"non_exhaustive") {
        lines.insert(format!("{head}: exactly {count} members"));
    }
    if is_type {
        let derived = attributes.iter().filter(|word| word.starts_with(char::is_uppercase));
        lines.extend(derived.map(|name| format!("{head}: derives {name}")));
    }
}

/// The source of all files below a folder, without the tests.
fn source(path: &Path) -> String {
    if path.file_stem().is_some_and(|name| name == "tests" || name == "fake") {
        String::new()
    } else if path.is_dir() {
        path.read_dir().unwrap().map(|entry| source(&entry.unwrap().path())).collect()
    } else {
        std::fs::read_to_string(path).unwrap()
    }
}

/// The lines of a source without comments. The lines of a long signature become one.
fn declarations(source: &str) -> Vec<String> {
    let mut declarations: Vec<String> = Vec::new();
    let is_open = |text: &str| {
        let is_signature = text.starts_with("impl") || text.trim_start().starts_with("pub ") && text.contains(" fn ");
        is_signature && !text.ends_with(['{', '}', ';'])
    };
    for line in source.lines().filter(|line| !line.is_empty() && !line.trim_start().starts_with("//")) {
        match declarations.last_mut() {
            Some(last) if is_open(last) => {
                *last = format!("{last} {}", line.trim()).replace("( ", "(").replace(", )", ")");
            }
            _ => declarations.push(line.to_owned()),
        }
    }
    declarations
}

/// A signature without the names of its parameters, on which no caller depends.
fn without_names(member: &str) -> String {
    if !member.contains("fn ") {
        return member.to_owned();
    }
    let member = member.replace("(mut ", "(").replace(", mut ", ", ");
    let parts = member.split_inclusive(": ").map(|part| {
        let before = part.trim_end_matches(": ").trim_end_matches(|it: char| it.is_lowercase() || it == '_');
        if part.ends_with(": ") && before.ends_with(['(', ' ']) { before } else { part }
    });
    parts.collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}
