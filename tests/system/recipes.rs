//! Runs each recipe of `docs/use/recipes.md` as it stands, with a new member.
//!
//! Invariants:
//! - Each section with commands runs in one of the two tests.

use quorate_tests::turn;

use crate::documents::{RECIPES, root, run};

/// Starts a member, and ends a recipe that hangs.
const PRELUDE: &str = "quorate serve 2> member.log &\n{ sleep 120; kill $$; } &\nquorate wait leader --timeout 1m";

fn run_recipes(needs_nginx: bool) {
    turn::for_members(1);
    let document = root().join(RECIPES);
    let page = std::fs::read_to_string(&document).unwrap();
    let (mut line, mut count) = (0, 0);
    for section in page.split_inclusive("\n## ") {
        if section.contains("```sh") && section.contains("\nnginx ") == needs_nginx {
            // With the empty lines, a failure names the line of the document.
            let alone = format!("{}{section}", "\n".repeat(line));
            run(&document, &alone, PRELUDE).unwrap_or_else(|failure| panic!("{failure}"));
            count += 1;
        }
        line += section.matches('\n').count();
    }
    assert!(count > 0, "{RECIPES} has no such recipe");
}

#[test]
fn each_recipe_works_as_it_stands() {
    run_recipes(false);
}

#[test]
#[ignore = "slow: needs nginx"]
fn the_backends_of_nginx_follow_a_service() {
    run_recipes(true);
}
