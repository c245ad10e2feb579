//! Runs every command of the README and of the manual, which are in blocks that begin with ```` ```sh ````.
//!
//! The blocks of a document run in one shell, in their order, as if a reader pasted them. Pages that start no member
//! of their own begin with the three members of `install.md`. These are the first three jobs of the shell. A line
//! `<!-- test: COMMANDS -->` runs too, and causes the failure that a text is about.
//!
//! In a block of the language `console`, a command follows `$ `. The other lines are output, which must appear in this order.
//!
//! Invariants:
//! - Commands run unchanged, except that another loopback address replaces 127.0.0.1.
//! - An error message names the document, the line and the command.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_tests::turn;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::support;

/// The section of `docs/operate/install.md` whose commands run before those of other documents.
const CLUSTER: &str = "## Three members";
/// The tests of `recipes.rs` run this document, section by section.
pub const RECIPES: &str = "docs/use/recipes.md";
/// This document needs other people's programs, so a slow test of `consul/clients.rs` runs it.
pub const CONSUL: &str = "docs/move/consul.md";
const WITH_OWN_MEMBERS: [&str; 3] = ["README.md", "docs/operate/install.md", "docs/use/discovery.md"];
/// Creates the programs that the documents assume.
const PROGRAMS: &str = "for each in backup.sh orders; do printf '#!/bin/sh\\n' > $each; chmod +x $each; done";
/// Ends the script at the first failing command, and prints the command.
const JUDGE: &str = r#"
set -E
fail() { echo "FAILED line $(($1 - FIRST_LINE + 1)): $2"; exit 1; }
trap 'fail $LINENO "$BASH_COMMAND"' ERR
"#;
const BACKGROUND: &str = r#"
for job in $(jobs -p); do
    if ! kill -0 $job 2> /dev/null; then wait $job || fail $FIRST_LINE "a command in the background"; fi
done
echo; echo PASSED
"#;

pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The commands of a text, each in its original line.
fn commands(text: &str) -> String {
    let mut script = String::new();
    let mut in_block = false;
    let mut in_console = false;
    for line in text.lines() {
        let hidden = line.strip_prefix("<!-- test: ").and_then(|rest| rest.strip_suffix(" -->"));
        match line {
            "```sh" => in_block = true,
            "```console" => in_console = true,
            "```" => (in_block, in_console) = (false, false),
            _ if in_console => script.push_str(line.strip_prefix("$ ").unwrap_or_default()),
            // These commands build and test the workspace.
            _ if line.starts_with("make ") => {}
            _ if in_block => script.push_str(line),
            _ => script.push_str(hidden.unwrap_or_default()),
        }
        script.push('\n');
    }
    script
}

/// A line without the parts that differ between runs: ids of leases, and the widths of columns.
fn stable(line: &str) -> Vec<&str> {
    let is_id = |word: &str| word.len() == 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    line.split_whitespace().map(|word| if is_id(word) { "ID" } else { word }).collect()
}

/// The first line of output that the document shows, but its commands did not print.
fn missing_output<'a>(text: &'a str, said: &str) -> Option<&'a str> {
    let blocks = text.split("```console\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let mut said = said.lines();
    blocks
        .flat_map(str::lines)
        .filter(|line| !line.starts_with("$ "))
        .find(|shown| !said.any(|line| stable(line) == stable(shown)))
}

/// Runs all commands of `page`, which is the text of a document or a part of it.
pub fn run(document: &Path, page: &str, prelude: &str) -> Result<(), String> {
    let text = commands(page);
    if text.trim().is_empty() {
        return Ok(());
    }
    let dir = tempfile::tempdir().unwrap();
    let address = quorate_tests::address::loopback().to_string();
    let before = format!("{PROGRAMS}\n{prelude}\n{JUDGE}");
    let first_line = before.lines().count() + 2;
    let script = format!("FIRST_LINE={first_line}\n{before}\n{text}{BACKGROUND}").replace("127.0.0.1", &address);
    std::fs::write(dir.path().join("script"), script).unwrap();
    let binaries = Path::new(env!("CARGO_BIN_EXE_quorate")).parent().unwrap();
    let output = std::fs::File::create(dir.path().join("output")).unwrap();
    let mut command = support::without_settings(Command::new("bash"));
    command
        .args(["script"])
        .current_dir(dir.path())
        .env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()))
        .env("QUORATE_ENDPOINTS", format!("{address}:2379"))
        .env("QUORATE_TIMEOUT", "1m")
        .envs([("QUORATE_LISTEN", format!("{address}:2379")), ("QUORATE_PEER_LISTEN", format!("{address}:2380"))])
        .stdin(Stdio::null())
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .process_group(0);
    let mut shell = command.spawn().unwrap();
    let status = shell.wait().unwrap();
    // Ends background processes.
    let _ = kill_process_group(Pid::from_child(&shell), Signal::KILL);
    let said = std::fs::read_to_string(dir.path().join("output")).unwrap();
    if status.success() && said.lines().any(|line| line == "PASSED") {
        let missing = missing_output(page, &said);
        return missing.map_or(Ok(()), |line| Err(format!("{}: `{line}` is not in:\n{said}", document.display())));
    }
    let failed = said.lines().find(|line| line.starts_with("FAILED")).unwrap_or("the shell ended early");
    let last: Vec<&str> = said.lines().rev().take(15).collect();
    let last: Vec<&str> = last.into_iter().rev().collect();
    Err(format!("{}: {failed}\n    {}", document.display(), last.join("\n    ")))
}

/// The commands that start the three members of `install.md`. `manual` is the folder above `docs/`.
pub fn three_members(manual: &Path) -> String {
    let text = std::fs::read_to_string(manual.join("docs/operate/install.md")).unwrap();
    commands(text.split_once(CLUSTER).unwrap().1.split_once("\n## ").unwrap().0)
}

/// The commands that run before those of a page.
pub fn prelude(manual: &Path, page: &str) -> String {
    if WITH_OWN_MEMBERS.contains(&page) { String::new() } else { three_members(manual) }
}

fn run_page(page: &str) {
    turn::half();
    let document = root().join(page);
    let text = std::fs::read_to_string(&document).unwrap();
    assert!(has_commands(&text), "{page} has no commands: remove its test");
    run(&document, &text, &prelude(&root(), page)).unwrap_or_else(|failure| panic!("{failure}"));
}

pub fn has_commands(page: &str) -> bool {
    !commands(page).trim().is_empty()
}

/// Defines a test for each page, and the list of these pages.
macro_rules! pages {
    ($($test:ident: $page:literal,)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(#[test] fn $test() { run_page($page); })*
    };
}

pages! {
    the_readme_works: "README.md",
    the_page_concepts_works: "docs/start/concepts.md",
    the_page_configuration_works: "docs/use/configuration.md",
    the_page_safe_changes_works: "docs/use/safe-changes.md",
    the_page_secrets_works: "docs/use/secrets.md",
    the_page_discovery_works: "docs/use/discovery.md",
    the_page_locks_works: "docs/use/locks.md",
    the_page_etcd_works: "docs/move/etcd.md",
    the_page_eureka_works: "docs/move/eureka.md",
    the_page_zookeeper_works: "docs/move/zookeeper.md",
    the_page_backups_works: "docs/operate/backups.md",
    the_page_install_works: "docs/operate/install.md",
    the_page_jwt_works: "docs/operate/jwt.md",
    the_page_members_works: "docs/operate/members.md",
    the_page_monitoring_works: "docs/operate/monitoring.md",
    the_page_runbook_works: "docs/operate/runbook.md",
    the_page_security_works: "docs/operate/security.md",
    the_page_sharing_works: "docs/operate/sharing.md",
    the_page_split_works: "docs/operate/split.md",
    the_page_standby_works: "docs/operate/standby.md",
    the_page_upgrade_works: "docs/operate/upgrade.md",
    the_reference_discovery_works: "docs/reference/discovery.md",
    the_reference_http_works: "docs/reference/http.md",
    the_reference_settings_works: "docs/reference/settings.md",
}

#[test]
fn every_page_with_commands_has_a_test() {
    let list = |folder: PathBuf| std::fs::read_dir(folder).unwrap().map(|each| each.unwrap().path());
    let pages =
        list(root().join("docs")).flat_map(|path| if path.is_dir() { list(path).collect() } else { vec![path] });
    for page in pages.filter(|page| page.extension().is_some_and(|extension| extension == "md")) {
        let has_test = PAGES.iter().chain(&[RECIPES, CONSUL]).any(|tested| page.ends_with(tested));
        let text = std::fs::read_to_string(&page).unwrap();
        assert!(has_test || !has_commands(&text), "add {} to `pages!` in documents.rs", page.display());
    }
}
