//! `docs/reference/settings.md` has every setting of a member. Its table is generated from the server's table of settings.

use std::path::Path;

use quorate_server::config::{SETTINGS, Setting};

/// The generated table stands between these two lines.
const BEGIN: &str = "<!-- generated: settings -->\n";
const END: &str = "<!-- end -->\n";
/// Set to 1, it makes the test write the table instead of comparing it.
const WRITE: &str = "QUORATE_WRITE_DOCS";

const BYTES: &[(u64, &str)] = &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"), (1, "B")];
const SECONDS: &[(u64, &str)] = &[(86_400, "d"), (3_600, "h"), (60, "m"), (1, "s")];

/// A number as a setting takes it, with the largest unit that needs at most one decimal place.
fn quantity(number: u64, setting: &Setting) -> String {
    let units = match setting.value {
        "BYTES" => BYTES,
        "SECONDS" => SECONDS,
        "MS" => &[(1_000, "s"), (1, "ms")],
        _ => &[(1, "")],
    };
    let fits = |unit: &&(u64, &str)| number >= unit.0 && (number * 10).is_multiple_of(unit.0);
    let (size, name) = units.iter().find(fits).unwrap_or(units.last().unwrap());
    let tenths = match number * 10 / size % 10 {
        0 => String::new(),
        tenths => format!(".{tenths}"),
    };
    format!("`{}{tenths}{name}`", number / size)
}

fn row(setting: &Setting) -> String {
    let default = match setting.default.parse() {
        Ok(number) => quantity(number, setting),
        Err(_) if setting.default.is_empty() => "none".to_owned(),
        Err(_) => format!("`{}`", setting.default.replace(',', "`, `")),
    };
    let bounds = setting.bounds.map_or_else(String::new, |(least, most)| {
        format!(" From {} to {}.", quantity(least, setting), quantity(most, setting))
    });
    let variable = setting.name.to_ascii_uppercase().replace('-', "_");
    format!(
        "| `--{name} {value}` | `QUORATE_{variable}` | `{name}` | {default} | {about}{bounds} |\n",
        name = setting.name,
        value = setting.value,
        about = setting.about.replace('|', "\\|"),
    )
}

#[test]
fn the_harness_knows_the_default_election_timeouts() {
    for pair in quorate_tests::cluster::DEFAULT_ELECTIONS.chunks(2) {
        let setting = SETTINGS.iter().find(|setting| pair[0] == format!("--{}", setting.name)).unwrap();
        assert_eq!(setting.default, pair[1]);
    }
}

#[test]
fn the_page_of_settings_has_the_table_of_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("docs/reference/settings.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(BEGIN).unwrap();
    let (found, after) = rest.split_once(END).unwrap();
    let head = "\n| flag | variable | file key | default | meaning |\n|---|---|---|---|---|\n";
    let expected = format!("{head}{}\n", SETTINGS.iter().map(row).collect::<String>());
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(&path, format!("{before}{BEGIN}{expected}{END}{after}")).unwrap();
        return;
    }
    assert!(
        found == expected,
        "docs/reference/settings.md differs from server/base/src/config/table.rs; write its table again with\n    \
         {WRITE}=1 cargo test --workspace --test system the_page_of_settings"
    );
}
