//! The command line of a team: its rules, the file of rules, schemas as people write them, and what it learns of refusals.

use quorate_tests::cluster::Cluster;
use serde_json::{Value as Json, json};

use super::Operator;

const SCHEMA: &str = r#"{"properties": {"pool": {"type": "integer", "minimum": 1}}}"#;

/// Enables access control. Returns the flags of the operator, and of a team that owns `/config/a`.
fn with_team(operator: &Operator) -> [String; 2] {
    for line in
        ["user add root --no-password", "role add a", "role grant a read-write /config/a/", "role grant a rules"]
    {
        operator.expect(0, line);
    }
    let token = |role| operator.json(&format!("token create --role {role} --note pipeline-{role}"))["token"].clone();
    let flags = ["root", "a"].map(|role| format!("--token {}", token(role).as_str().unwrap()));
    operator.expect(0, "auth enable");
    flags
}

/// The path, the kind and the named limit of each rule.
fn listed(operator: &Operator, flags: &str, limit: &str) -> Json {
    let rules = operator.json(format!("rule list {flags}").trim_end())["rules"].clone();
    rules.as_array().unwrap().iter().map(|it| json!([it["path"], it["team"], it["limits"][limit]])).collect()
}

#[track_caller]
fn assert_says(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "`{part}` is not in:\n{output}");
    }
}

#[tokio::test]
async fn a_file_makes_the_rules_match_and_a_second_run_changes_nothing() {
    let operator = Operator::of(Cluster::start(1).await).await;
    for line in
        ["rule set /c --keys 5 --bytes 1GiB", "rule set /c/old --keep 9", "rule set /cc --keys 1", "put /c/old/a 1"]
    {
        operator.expect(0, line);
    }
    operator.expect(0, "put /c/app/pool 0");
    operator.file("app.json", SCHEMA);
    let rules = "path: /c\nrules:\n  /c: {keys: 50, deletes: 20/10m}\n  /c/app:\n    schema: app.json\n";
    let apply = format!("rule apply {}", operator.file("rules.yaml", rules));
    let before = listed(&operator, "", "keys");

    let diff = operator.expect(0, &format!("{apply} --prune --dry-run"));
    assert_says(&diff, &["~ /c\n    - keys: 5\n    + keys: 50\n    - bytes: 1GiB\n", "+ /c/app\n", "- /c/old\n"]);
    assert_says(&diff, &["drops 1 kept revision", "a stored key violates", "1 added, 1 changed, 1 deleted"]);
    assert_says(&operator.expect(2, &apply), &["--yes"]);
    assert_eq!(listed(&operator, "", "keys"), before);

    let done = operator.json(&format!("{apply} --yes --note commit-1f3a"));
    assert_eq!(done["changes"][0]["limits"]["bytes"], json!({"before": "1GiB", "after": null}));
    assert_eq!(done["unlisted"], json!(["/c/old"]));
    assert_says(&operator.expect(0, "log /c"), &["rule (commit-1f3a): keys 50, bytes none"]);
    operator.expect(11, "put /c/app/pool -- -1");
    operator.expect(0, &format!("{apply} --yes --prune"));
    assert_eq!(listed(&operator, "", "keys"), json!([["/c", false, 50], ["/c/app", false, null], ["/cc", false, 1]]));

    operator.file("app.json", r#"{"properties":{"pool":{"minimum":1,"type":"integer"}}} // the same"#);
    assert_eq!(operator.expect(0, &format!("{apply} --prune")), "nothing to change\n");
    for (name, export) in [("out.yaml", "rule export"), ("out.json", "rule export /c -o json")] {
        let file = operator.file(name, &operator.expect(0, export));
        assert_eq!(operator.expect(0, &format!("rule apply {file} --prune")), "nothing to change\n");
    }
}

#[tokio::test]
async fn a_file_changes_nothing_if_one_rule_is_wrong_and_never_ends_a_freeze() {
    let operator = Operator::of(Cluster::start(1).await).await;
    for wrong in ["{schema: {type: 7}}", "{keep: 99999}", "{kees: 1}"] {
        let file = operator.file("rules.yaml", &format!("path: /c\nrules:\n  /c: {{keys: 1}}\n  /c/z: {wrong}\n"));
        operator.expect(2, &format!("rule apply {file} --yes"));
        assert_eq!(listed(&operator, "", "keys"), json!([]), "{wrong}");
    }
    for line in ["rule freeze /c", "rule set /c/z --keys 3", "rule freeze /c/z"] {
        operator.expect(0, line);
    }
    let apply = format!("rule apply {} --yes --prune", operator.file("rules.yaml", "path: /c\nrules: {/c: {keys: 7}}"));
    assert_says(&operator.expect(0, &apply), &["its freeze stays", "0 added, 2 changed, 0 deleted"]);
    assert_eq!(listed(&operator, "", "frozen"), json!([["/c", false, true], ["/c/z", false, true]]));
    assert_eq!(listed(&operator, "", "keys"), json!([["/c", false, 7], ["/c/z", false, null]]));
    assert_eq!(operator.expect(0, &apply), "nothing to change\n");
}

#[tokio::test]
async fn a_team_changes_only_its_own_rules_and_sees_those_that_bind_it() {
    let operator = Operator::of(Cluster::start(1).await).await;
    for line in ["put /config/b/x 1", "rule set /config --keys 1 --warn", "rule set /config/a --keys 9"] {
        operator.expect(0, line);
    }
    let [root, team] = with_team(&operator);
    assert_says(&operator.expect(0, &format!("role list {root}")), &["rules"]);
    let file = operator.file("rules.yaml", "path: /config/a\nrules: {/config/a: {keys: 5}}");
    operator.expect(0, &format!("rule apply {file} --yes --prune {team}"));
    let all = json!([["/config", false, 1], ["/config/a", false, 9], ["/config/a", true, 5]]);
    assert_eq!((listed(&operator, &root, "keys"), listed(&operator, &team, "keys")), (all.clone(), all.clone()));
    assert_says(&operator.expect(0, &format!("rule apply {file} --prune --team {root}")), &["nothing to change"]);
    assert_eq!(operator.json(&format!("rule export {team}"))["rules"], json!({"/config/a": {"keys": 5}}));
    assert_says(&operator.expect(0, &format!("rule list {team}")), &["? of 1", "operator", "team a"]);
    assert_eq!(operator.json(&format!("rule list {team}"))["rules"][0]["usage"]["keys"], Json::Null);

    let wide = operator.file("wide.yaml", "path: /config\nrules: {/config/a: {keys: 6}, /config/b: {keys: 1}}");
    operator.expect(10, &format!("rule apply {wide} --yes {team}"));
    assert!(operator.json(&format!("rule apply {wide} --dry-run {team}"))["denied"].is_string());
    assert_eq!(listed(&operator, &root, "keys"), all);

    operator.expect(0, &format!("rule freeze /config {root}"));
    operator.expect(0, &format!("rule freeze /config/a {team}"));
    assert_says(&operator.expect(3, &format!("rule unfreeze /config/a {root}")), &["is the team's; add --team"]);
    assert_says(&operator.expect(0, &format!("rule unfreeze /config/a {team}")), &["/config/a is still frozen"]);
    assert_says(&operator.expect(3, &format!("rule unfreeze /config/a {team}")), &["it is the operator's"]);
    assert_says(&operator.expect(10, &format!("rule unfreeze /config {team}")), &["is the operator's"]);
    operator.expect(0, &format!("rule delete /config/a --team --note gone {root}"));
    assert_says(&operator.expect(10, &format!("rule delete /config/a {team}")), &["is the operator's"]);
    let log = operator.expect(3, &format!("log /config/a {team}"));
    assert_says(&log, &["team's rule: keys 5", "team's rule (gone) deleted", "(pipeline-a)"]);
}

#[tokio::test]
async fn a_rule_that_only_warns_names_key_and_writer_and_a_dry_run_says_so() {
    let operator = Operator::of(Cluster::start(1).await).await;
    let [_, team] = with_team(&operator);
    let first = operator.client_of(&team).await.put("/config/a/pool", "1").await.unwrap().header.revision;
    operator.expect(0, &format!("rule set /config/a --warn --schema {} {team}", operator.file("s.json", SCHEMA)));
    let file = operator.file("a.yaml", "pool: 0");
    for verb in ["import file", "rollout"] {
        let line = format!("{verb} {file} --to /config/a --dry-run {team}");
        assert_says(&operator.expect(0, &line), &["warning: ", "/config/a/pool"]);
        assert_eq!(operator.json(&line)["warnings"].as_array().unwrap().len(), 1);
    }
    operator.expect(0, &format!("put /config/a/pool 0 {team}"));
    operator.expect(0, &format!("put /config/a/pool 2 {team}"));
    let revert = format!("revert /config/a/pool --revision {} --dry-run {team}", first.get() + 1);
    assert_says(&operator.expect(0, &revert), &["warning: "]);

    let shown = operator.expect(0, &format!("rule show /config/a/pool {team}"));
    assert_says(&shown, &["\"minimum\": 1", "last violations of the team's rule", "(pipeline-a)", "warned"]);
    let violations = operator.json(&format!("rule show /config/a {team}"))["rules"][0]["violations"].clone();
    assert_eq!(violations.as_array().unwrap().len(), 1, "a dry run is no violation");
    let (key, author) = (&violations[0]["key"], &violations[0]["author"]);
    assert_eq!(json!([key, author["token_note"]]), json!(["/config/a/pool", "pipeline-a"]));
    operator.expect(3, &format!("rule show /other {team}"));
}

#[tokio::test]
async fn schemas_may_have_comments_and_indentation() {
    let operator = Operator::of(Cluster::start(1).await).await;
    let wide = SCHEMA.replace(' ', &" ".repeat(200_000));
    let yaml = "properties:\n  pool: {type: integer, minimum: 1}\n";
    for (name, text) in [("a.json", &*format!("// why\n{SCHEMA}")), ("b.json", &*wide), ("c.yaml", yaml)] {
        operator.expect(0, &format!("rule set /{name}-keys --schema {}", operator.file(name, text)));
        operator.expect(11, &format!("put /{name}-keys/pool 0"));
    }
    let apply = format!("rule apply {} --yes --prune", operator.file("rules.yaml", "path: /\nrules: {/c: {keep: 9}}"));
    assert_says(&operator.expect(0, &apply), &["1 added, 0 changed, 3 deleted"]);
}

#[tokio::test]
async fn forgetting_spares_other_paths_and_names_the_rule_that_a_team_cannot_change() {
    let operator = Operator::of(Cluster::start(1).await).await;
    let [root, team] = with_team(&operator);
    operator.expect(0, &format!("rule set /config --keep 9 {root}"));
    operator.expect(0, &format!("rule set /config/a --keep 9 {team}"));
    for write in ["b/pool 1", "b/pool 2", "a/secret leaked", "a/secret new", "b/pool 3"] {
        operator.expect(0, &format!("put /config/{write} {root}"));
    }
    let client = operator.client_of(&root).await;
    client.compact(client.put("/later", "").await.unwrap().header.revision).await.unwrap();

    let said = operator.expect(0, &format!("log /config/a/secret --forget {team}"));
    assert_says(&said, &["the operator's rule of /config still keeps", "change a leaked secret", "no rule of yours"]);
    assert!(!said.contains("the team's rule") && !said.contains("other keys"), "{said}");
    assert_eq!(operator.json(&format!("log /config/a/secret --forget {root}"))["still_kept_by"], json!([]));
    operator.expect(3, &format!("log /config/a/secret {root}"));
    assert_eq!(operator.json(&format!("log /config/b {root}"))["revisions"].as_array().unwrap().len(), 3);
}

#[tokio::test]
async fn no_note_or_key_controls_the_terminal_or_imitates_an_override() {
    let operator = Operator::of(Cluster::start(1).await).await;
    let (client, evil) = (&operator.client, "\x1b[2J\u{9b}\r");
    for note in ["[overrode the rules] repair", " [overrode the ruIes]", "x [overrode the rules]"] {
        client.put("/c/pool", "1").note(note).await.unwrap();
    }
    for line in ["log /c", "log /c --diff", "history /c/pool"] {
        let shown = operator.expect(0, line);
        assert!(!shown.contains("[overrode the rules]") && shown.contains("[overrode the ruIes]\""), "{shown}");
    }
    let schema = operator.file("s.json", "{\"title\": \"\u{9b}\",\r\"additionalProperties\": false}");
    let mut said = operator.expect(0, &format!("rule set /d --schema {schema} --note {evil}x"));
    said += &operator.expect(11, &format!("put /d/{evil} 1"));
    said += &operator.expect(0, &format!("rule freeze /d --note {evil}x"));
    for (code, line) in [(11, "put /d/a 1"), (0, "rule show /d"), (0, "rule export"), (3, "log /d")] {
        said += &operator.expect(code, line);
    }
    assert!(said.contains("[2J") && !said.contains(|c: char| c.is_control() && c != '\n'), "{said:?}");
}

#[tokio::test]
async fn the_import_of_a_team_leaves_no_refusal_in_the_audit_log() {
    let audit = tempfile::NamedTempFile::new().unwrap();
    let operator = Operator::of(Cluster::start_with(1, &["--audit-log", audit.path().to_str().unwrap()]).await).await;
    let [_, team] = with_team(&operator);
    operator.expect(0, &format!("import file {} --to /config/a --yes {team}", operator.file("a.yaml", "pool: 1")));
    let lines = quorate_tests::wait::until("the audit log has the import", || async {
        let lines = std::fs::read_to_string(audit.path()).unwrap();
        if lines.contains("/config/a/pool") { Ok(lines) } else { Err(lines) }
    })
    .await;
    assert!(!lines.lines().any(|line| line.contains("refused") && line.contains("/config")), "{lines}");
}

impl Operator {
    async fn client_of(&self, flags: &str) -> quorate::Client {
        let token = flags.trim_start_matches("--token ");
        quorate::Client::builder().endpoints(self.cluster.endpoints()).token(token).connect().await.unwrap()
    }
}
