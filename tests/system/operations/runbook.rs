//! Compares the runbook with the alarms, findings and alerts that name its sections.

use std::collections::BTreeMap;

use quorate_base::runbook::Symptom;

const PAGE: &str = "docs/operate/runbook.md";
const PARTS: [&str; 4] = ["**What you see.**", "**How to confirm it.**", "**What to do.**", "**What not to do.**"];

fn read(path: &str) -> String {
    std::fs::read_to_string(quorate_tests::foreign::root().join(path)).unwrap()
}

/// The index, and the sections behind it by their links. The text of a section is one line.
fn runbook() -> (String, BTreeMap<String, String>) {
    let page = read(PAGE);
    let mut sections = page.split_once("\n## Find the symptom\n").unwrap().1.split("\n## ");
    let index = sections.next().unwrap().to_owned();
    let by_link = sections.map(|section| {
        let (heading, text) = section.split_once('\n').unwrap();
        (format!("{PAGE}#{}", heading.to_lowercase().replace(' ', "-")), text.replace('\n', " "))
    });
    (index, by_link.collect())
}

fn assert_quotes(sections: &BTreeMap<String, String>, link: &str, sign: &str) {
    let text = sections.get(link).unwrap_or_else(|| panic!("`{sign}` names {link}, which does not exist"));
    assert!(text.contains(&format!("`{sign}`")), "{link} does not mention `{sign}`");
}

#[test]
fn each_section_is_in_the_index_and_has_its_four_parts() {
    let (index, sections) = runbook();
    for (link, text) in sections {
        assert!(index.contains(&format!("]({})", link.strip_prefix(PAGE).unwrap())), "the index lacks {link}");
        let places = PARTS.map(|part| text.find(part).unwrap_or_else(|| panic!("{link} lacks {part}")));
        assert!(places.is_sorted(), "{link} has its parts in another order");
    }
}

#[test]
fn each_alarm_and_finding_names_a_section_that_mentions_it() {
    let (_, sections) = runbook();
    for symptom in Symptom::ALL {
        assert_quotes(&sections, symptom.link(), symptom.sign());
    }
}

#[test]
fn each_alert_names_a_section_that_mentions_it() {
    let ((_, sections), rules) = (runbook(), read("deploy/monitoring/alerts.yml"));
    for rule in rules.split_once("- alert: ").unwrap().1.split("- alert: ") {
        let name = rule.lines().next().unwrap();
        let link = rule.lines().find_map(|line| line.trim().strip_prefix("runbook: "));
        assert_quotes(&sections, link.unwrap_or_else(|| panic!("{name} has no annotation `runbook`")), name);
    }
}
