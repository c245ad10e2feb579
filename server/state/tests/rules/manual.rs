//! Checks that the links, paths and tests which the manual names exist, and so do the pages which the code names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::tidy::{CODE, documents, report, root, rust_files, shown, walk};

#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    /// Without those to other sites.
    links: Vec<String>,
}

impl Page {
    fn parse(text: &str) -> Self {
        let (mut page, mut heading) = (Self::default(), String::new());
        for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) if !dest_url.contains("://") => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::Text(text) | Event::Code(text) => heading.push_str(&text),
                Event::End(TagEnd::Heading(_)) => {
                    let anchor = heading.to_lowercase().replace(' ', "-");
                    page.anchors.insert(anchor.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), ""));
                }
                _ => {}
            }
        }
        page
    }
}

fn pages() -> BTreeMap<PathBuf, Page> {
    let read = |path: PathBuf| (path.canonicalize().unwrap(), Page::parse(&std::fs::read_to_string(path).unwrap()));
    documents().into_iter().map(read).collect()
}

/// The file that a link of a page leads to. `None`: the file or the heading is missing.
fn follow(pages: &BTreeMap<PathBuf, Page>, from: &Path, link: &str) -> Option<PathBuf> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let path = if file.is_empty() { from.to_owned() } else { from.parent()?.join(file).canonicalize().ok()? };
    (anchor.is_empty() || pages.get(&path)?.anchors.contains(anchor)).then_some(path)
}

/// The site has the pages of the table of contents, and the other files that these link. It cannot show a folder.
#[test]
fn each_link_works_in_the_repository_and_on_the_site() {
    let (pages, docs) = (pages(), root().join("docs").canonicalize().unwrap());
    let contents = docs.join("SUMMARY.md");
    let listed: Vec<_> = pages[&contents].links.iter().filter_map(|link| follow(&pages, &contents, link)).collect();
    let is_on_site = |path: &PathBuf| if pages.contains_key(path) { listed.contains(path) } else { path.is_file() };
    let mut wrong = Vec::new();
    for (path, page) in &pages {
        if path.starts_with(&docs) && !is_on_site(path) {
            wrong.push(format!("docs/SUMMARY.md lacks {}", shown(path)));
        }
        for link in &page.links {
            match follow(&pages, path, link) {
                Some(target) if is_on_site(&target) || !is_on_site(path) => {}
                Some(_) => wrong.push(format!("{}: {link} is not on the site", shown(path))),
                None => wrong.push(format!("{}: {link}", shown(path))),
            }
        }
    }
    report("broken links", &wrong);
}

/// Messages, alerts and comments name a page by its path from the root.
#[test]
fn each_page_that_the_code_names_exists() {
    let (pages, mut files, mut wrong, mut count) = (pages(), Vec::new(), Vec::new(), 0);
    walk(&root(), &mut files);
    for file in files.iter().filter(|file| !shown(file).starts_with("tests/released/")) {
        // Pictures and archives are no text.
        let text = std::fs::read_to_string(file).unwrap_or_default();
        for (at, _) in text.match_indices("docs/") {
            let link = text[at..].split(|c: char| !c.is_alphanumeric() && !"/-_.#".contains(c)).next().unwrap();
            if link.contains(".md") {
                count += 1;
                if follow(&pages, &root().join("README.md"), link.trim_end_matches('.')).is_none() {
                    wrong.push(format!("{}: {link}", shown(file)));
                }
            }
        }
    }
    assert!(count > 100, "only {count} names of pages were found");
    report("pages or headings that do not exist", &wrong);
}

#[test]
fn links_and_headings_are_recognised() {
    let page = Page::parse("## 2. etcd's `a_b`\n[x](a.md#b) `[y](c)` ![z](d.png)\n```\n# e\n```");
    assert_eq!(Vec::from_iter(page.anchors), ["2-etcds-a_b"]);
    assert_eq!(page.links, ["a.md#b", "d.png"]);
}

/// The words in backticks that look like a path of the repository.
fn paths_named(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut in_block = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_block = !in_block;
        }
        if in_block {
            continue;
        }
        for word in line.split('`').skip(1).step_by(2) {
            let top = word.split('/').next().unwrap_or_default();
            let known = CODE.contains(&top) || ["docs", "deploy"].contains(&top);
            let plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "/_-.".contains(c));
            if known && word.contains('/') && plain {
                found.push(word.trim_end_matches('/').to_owned());
            }
        }
    }
    found
}

#[test]
fn every_path_that_the_documents_name_exists() {
    let mut documents = Vec::new();
    walk(&root().join("docs"), &mut documents);
    documents.extend(["README.md", "CHANGELOG.md", "tests/README.md"].map(|name| root().join(name)));
    let mut wrong = Vec::new();
    for document in documents.iter().filter(|path| path.extension().is_some_and(|e| e == "md") && path.exists()) {
        for path in paths_named(&std::fs::read_to_string(document).unwrap()) {
            let inside = !Path::new(&path).components().any(|part| part == Component::ParentDir);
            if inside && !root().join(&path).exists() {
                wrong.push(format!("{} names {path}", shown(document)));
            }
        }
    }
    report("paths that do not exist", &wrong);
}

#[test]
fn paths_in_documents_are_recognised() {
    let text = "see `server/state/src/apply.rs`, `docs/`, `docs/x.png`, `a/b`, `GET /v1`\n```\n`server/none`\n```\n`tests/*.rs`";
    assert_eq!(paths_named(text), ["server/state/src/apply.rs", "docs", "docs/x.png"]);
}

/// The tests of each library run the first example of its own README.
#[test]
fn the_manual_shows_the_tested_examples_of_the_libraries() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).unwrap();
    for (document, library, fence) in
        [("README.md", "python", "```python\n"), ("docs/use/libraries.md", "typescript", "```ts\n")]
    {
        let example = |text: String| text.split(fence).nth(1).unwrap().split_once("```").unwrap().0.to_owned();
        assert_eq!(example(read(document)), example(read(&format!("sdk/{library}/README.md"))), "{document}");
    }
}

/// The last column of docs/internals/bugs.md names tests.
#[test]
fn the_tests_that_guard_against_old_bugs_exist() {
    let code: String = rust_files().iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
    let text = std::fs::read_to_string(root().join("docs/internals/bugs.md")).unwrap();
    let rows = text.lines().filter(|line| line.starts_with("| ") && !line.ends_with("| test |"));
    let (mut count, mut wrong) = (0, Vec::new());
    for test in rows.filter_map(|row| row.rsplit('|').nth(1)).flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
        count += 1;
        let name = test.rsplit("::").next().unwrap();
        if !code.contains(&format!("fn {name}(")) && !code.contains(&format!("mod {name};")) {
            wrong.push(test.to_owned());
        }
    }
    assert!(count > 10, "only {count} tests were found");
    report("tests that do not exist", &wrong);
}
