//! The log of a pipeline gets no value from a diff, and no line from a syntax error.

use std::process::{Command, Stdio};

use quorate_tests::cluster::Cluster;

use super::User;
use crate::support::without_settings;

const SECRET: &str = "Zq7secret7qZ";

#[tokio::test]
async fn a_diff_shows_values_only_in_a_terminal_or_with_the_flag() {
    let cluster = Cluster::start(1).await;
    let user = User { client: cluster.client().await, cluster, dir: tempfile::tempdir().unwrap() };
    let empty = user.put("/other/pool", "1").await;
    user.put("/c/password", SECRET).await;
    // The secret is an unchanged line beside a changed one.
    let full = user.put("/d/file", &format!("password={SECRET}\npool=1\n")).await;
    user.put("/d/file", &format!("password={SECRET}\npool=2\n")).await;
    let (changing, pruning) = (user.file("a.yaml", "password: new"), user.file("b.yaml", "pool: 1"));
    for (code, line) in [
        (0, "diff /c /other".to_owned()),
        (0, format!("diff /c --revision {empty}")),
        (4, format!("diff /d --revision {full} --exit-code")),
        (0, format!("revert /c -r --revision {empty} --dry-run")),
        (0, format!("revert /d/file --revision {full} --dry-run")),
        (0, format!("import file {changing} --to /c --dry-run")),
        (0, format!("import file {pruning} --to /c --prune --dry-run")),
        (2, format!("import file {changing} --to /c")),
        (0, format!("rollout {pruning} --to /c --prune --dry-run")),
    ] {
        for format in ["table", "json"] {
            let line = format!("{line} -o {format}");
            let said = user.expect(code, &line);
            assert!(
                !said.contains(SECRET) && (said.contains("/c/password") || said.contains("/d/file")),
                "{line}: {said}"
            );
            assert!(said.contains("--show-values") || said.contains(r#""values_hidden": true"#), "{line}: {said}");
            assert!(user.expect(code, &format!("{line} --show-values")).contains(SECRET), "the control: {line}");
        }
    }
    for (variable, line, is_shown) in [
        ("", "diff /c /other", true),
        ("false", "diff /c /other -o json", true),
        ("", "diff /c /other | cat", false),
        ("true", "diff /c /other", false),
    ] {
        let said = in_terminal(&user, variable, line);
        assert!(said.contains("/c/password") && said.contains(SECRET) == is_shown, "CI={variable} {line}: {said}");
    }
    for line in [format!("import file {changing} --to /c"), format!("revert /c -r --revision {full} -o json")] {
        let said = user.expect(0, &format!("{line} --yes"));
        assert!(said.contains("/c/password") && !said.contains(SECRET), "{line}: {said}");
    }
    a_syntax_error_names_only_its_place(&user);
}

fn a_syntax_error_names_only_its_place(user: &User) {
    for (command, name, text) in [
        ("import file --to /e", "e.yaml", "a: 1\npassword: @: x"),
        ("import file --to /e", "e.json", "{\n\"password\": @}"),
        ("rollout --to /e", "e.toml", "a = 1\npassword = @"),
        ("import consul --file", "kv.json", "[\n{\"key\": \"a\", \"flags\": \"@\"}]"),
    ] {
        let said = user.expect(2, &format!("{command} {}", user.file(name, &text.replace('@', SECRET))));
        assert!(said.contains("line 2") && said.contains("column") && !said.contains(SECRET), "{said}");
    }
}

/// Returns the output of a command that has a terminal, and this value in the variable `CI`.
fn in_terminal(user: &User, variable: &str, line: &str) -> String {
    let mut command = without_settings(Command::new("script"));
    command.args(["-qec", &format!(r#""$PROGRAM" {line}"#), "/dev/null"]).stdin(Stdio::null());
    command.envs([("SHELL", "/bin/sh"), ("PROGRAM", env!("CARGO_BIN_EXE_quorate")), ("CI", variable)]);
    let output = command.env("QUORATE_ENDPOINTS", &user.cluster.places[0].client).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}
