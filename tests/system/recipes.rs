//! Runs each recipe of `docs/use/recipes.md` as it stands, with a new member.
//!
//! Invariants:
//! - Each section with commands runs in one of the tests.

use std::path::Path;

use quorate_tests::turn;

use crate::documents::{RECIPES, root, run};

/// Starts a member, and ends a recipe that hangs.
const PRELUDE: &str = "quorate serve 2> member.log &\n{ sleep 120; kill $$; } &\nquorate wait leader --timeout 1m";

/// A recipe that starts one of these programs has a slow test.
pub const PROXIES: [&str; 2] = ["nginx", "haproxy"];

fn run_recipes(proxy: Option<&str>) {
    turn::for_members(1);
    run_sections(&root(), proxy).unwrap_or_else(|failure| panic!("{failure}"));
}

/// Runs the recipes that start this proxy, or none. `manual` is the folder above `docs/`.
pub fn run_sections(manual: &Path, proxy: Option<&str>) -> Result<(), String> {
    let document = manual.join(RECIPES);
    let page = std::fs::read_to_string(&document).unwrap();
    let (mut line, mut count) = (0, 0);
    for section in page.split_inclusive("\n## ") {
        let started = PROXIES.into_iter().find(|program| section.contains(&format!("\n{program} ")));
        if section.contains("```sh") && started == proxy {
            // With the empty lines, a failure names the line of the document.
            let alone = format!("{}{section}", "\n".repeat(line));
            run(&document, &alone, PRELUDE)?;
            count += 1;
        }
        line += section.matches('\n').count();
    }
    assert!(count > 0, "{RECIPES} has no such recipe");
    Ok(())
}

#[test]
fn each_recipe_works_as_it_stands() {
    run_recipes(None);
}

#[test]
#[ignore = "slow: needs nginx"]
fn the_backends_of_nginx_follow_a_service() {
    run_recipes(Some("nginx"));
}

#[test]
#[ignore = "slow: needs HAProxy"]
fn the_servers_of_haproxy_follow_a_service_and_outlast_an_outage() {
    run_recipes(Some("haproxy"));
}
