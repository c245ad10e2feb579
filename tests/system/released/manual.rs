//! The commands of the previous release's manual work with today's program, apart from the intended breaks.
//!
//! `scripts/previous-manual` unpacks the pages, and takes the steps of `tests/released/breaks.txt`. It also runs the
//! examples of the libraries. The commands run as those of today's pages do.
//!
//! Invariants:
//! - Each page with commands runs in exactly one test, without a list of pages.
//! - A page must work with all of its steps, and fail without any one of them.

use std::path::Path;
use std::process::Command;

use quorate_state::versions::STATE_VERSION;
use quorate_tests::process::{previous_release, state_version};
use quorate_tests::{foreign, turn};
use tempfile::TempDir;

use crate::documents::{self, CONSUL, RECIPES, has_commands, root};
use crate::{consul, recipes};

/// Ends a page that hangs. It is no job of the shell, because pages name their members by the numbers of jobs.
const DEADLINE: &str = "{ sleep 300; kill $$; } & disown";

#[test]
#[ignore = "slow: runs many pages"]
fn the_guides_for_users_work() {
    turn::half();
    check(Part::Users);
}

#[test]
#[ignore = "slow: runs many pages"]
fn the_guides_for_operators_work() {
    turn::half();
    check(Part::Operators);
}

#[tokio::test]
#[ignore = "slow: needs Consul, nginx and HAProxy"]
async fn the_guides_with_other_programs_work() {
    foreign::install().await;
    turn::half();
    check(Part::OtherPrograms);
}

/// The gate finds a mistake in the table, and a release that was recorded without its manual.
#[test]
fn the_table_of_breaks_fits_the_pages() {
    println!("the previous release is {}", previous_release().display());
    let manual = PreviousManual::unpack();
    for part in [Part::Users, Part::Operators, Part::OtherPrograms] {
        assert!(!manual.pages(part).is_empty(), "no page of {part:?} has commands");
    }
    for (line, page) in &manual.breaks {
        assert!(manual.pages(Part::of(page)).contains(page), "breaks.txt:{line}: no command of {page} runs");
    }
}

/// The pages of one test.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Part {
    Users,
    Operators,
    OtherPrograms,
}

impl Part {
    fn of(page: &str) -> Self {
        match page {
            RECIPES | CONSUL => Self::OtherPrograms,
            _ if page.starts_with("docs/operate/") => Self::Operators,
            _ => Self::Users,
        }
    }
}

fn check(part: Part) {
    let manual = PreviousManual::unpack();
    let mut failures = Vec::new();
    for page in manual.pages(part) {
        println!("{page}");
        if let Err(failure) = run_page(&manual.folder.path().join("all"), &page) {
            failures.push(format!("{failure}\nMend the program, or add the break to tests/released/breaks.txt."));
            continue;
        }
        for (line, _) in manual.breaks.iter().filter(|(_, broken)| *broken == page) {
            if run_page(&manual.folder.path().join(line), &page).is_ok() {
                failures.push(format!("{page} works without tests/released/breaks.txt:{line}. Remove that line."));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn run_page(manual: &Path, page: &str) -> Result<(), String> {
    match page {
        CONSUL => consul::run_guide(manual),
        RECIPES => {
            let mut proxies = recipes::PROXIES.into_iter().map(Some).chain([None]);
            proxies.try_for_each(|proxy| recipes::run_sections(manual, proxy))
        }
        _ => {
            // A hidden line may wait until a new cluster has the newest state version.
            let [then, now] =
                [state_version(&previous_release()), STATE_VERSION].map(|it| format!(r#"'"state_version": {it}'"#));
            let text = std::fs::read_to_string(manual.join(page)).unwrap().replace(&then, &now);
            documents::run(Path::new(page), &text, &format!("{DEADLINE}\n{}", documents::prelude(manual, page)))
        }
    }
}

struct PreviousManual {
    /// `all/` has the pages with all steps. The folder with the number of a line lacks that step.
    folder: TempDir,
    /// The line in the table, and the page.
    breaks: Vec<(String, String)>,
}

impl PreviousManual {
    fn unpack() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut script = Command::new(root().join("scripts/previous-manual"));
        let output = script.args(["unpack", "sh"]).arg(folder.path()).output().unwrap();
        assert!(output.status.success(), "{}", foreign::text(&output));
        let listed = String::from_utf8(output.stdout).unwrap();
        let breaks = listed.lines().map(|row| row.split_once(' ').unwrap());
        Self { folder, breaks: breaks.map(|(line, page)| (line.to_owned(), page.to_owned())).collect() }
    }

    /// The pages with commands. Those in the READMEs of the libraries only install them.
    fn pages(&self, part: Part) -> Vec<String> {
        let all = self.folder.path().join("all");
        let list = |folder: &Path| folder.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
        let guides = list(&all.join("docs")).into_iter().flat_map(|folder| list(&folder));
        let mut pages: Vec<String> = guides
            .chain([all.join("README.md")])
            .filter(|path| has_commands(&std::fs::read_to_string(path).unwrap()))
            .map(|path| path.strip_prefix(&all).unwrap().to_str().unwrap().to_owned())
            .filter(|page| Part::of(page) == part)
            .collect();
        pages.sort();
        pages
    }
}
