//! `export`, `import file`, `edit`, `history`, `diff` and `revert`, with the command line of a user.
//!
//! Invariants:
//! - All stories share one member, and each has its own directory of keys.

mod acls;
mod authors;
mod doors;
mod values;

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::{Bytes, Client, Revision};
use quorate_tests::cluster::Cluster;
use serde_json::json;
use tempfile::TempDir;

use crate::support::{json, quorate, run, without_settings};

#[tokio::test]
async fn keys_go_to_files_and_back_and_old_values_return() {
    let cluster = Cluster::start(1).await;
    let user = User { client: cluster.client().await, cluster, dir: tempfile::tempdir().unwrap() };
    every_format_is_read_back_without_loss(&user).await;
    an_import_shows_its_changes_and_writes_one_revision(&user).await;
    an_import_needs_several_revisions_only_above_10000_changes(&user).await;
    a_change_during_the_question_is_not_overwritten(&user).await;
    keys_with_a_lease_are_left_alone(&user).await;
    an_edit_is_written_or_kept(&user).await;
    old_values_are_shown_compared_and_restored(&user).await;
}

struct User {
    cluster: Cluster,
    client: Client,
    dir: TempDir,
}

impl User {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.dir.path().display())
    }

    fn file(&self, name: &str, content: &str) -> String {
        fs::write(self.path(name), content).unwrap();
        self.path(name)
    }

    /// Runs a command that must end with `code`, and returns stdout and stderr.
    #[track_caller]
    fn expect(&self, code: i32, line: &str) -> String {
        let (actual, stdout, stderr) = run(&self.cluster, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(actual, code, "{line}: {stdout}{stderr}");
        stdout + &stderr
    }

    #[track_caller]
    fn json(&self, line: &str) -> serde_json::Value {
        json(&self.cluster, &line.split(' ').collect::<Vec<_>>())
    }

    async fn put(&self, key: &str, value: &str) -> Revision {
        self.client.put(key, value).await.unwrap().header.revision
    }

    /// The keys that begin with `path`, without this part.
    async fn keys(&self, path: &str) -> Vec<(Bytes, Bytes)> {
        let kvs = self.client.prefix(path).await.unwrap().kvs;
        kvs.into_iter().map(|kv| (kv.key.slice(path.len()..), kv.value)).collect()
    }

    /// Runs `edit` with a shell script as the editor. Returns the exit code and stderr.
    fn edit(&self, key: &str, script: &str) -> (i32, String) {
        let mut command = quorate(&self.cluster, &["edit", key]);
        command.env("VISUAL", format!("sh {}", self.file("editor", script))).env("XDG_STATE_HOME", self.path("state"));
        let output = command.env("PROGRAM", env!("CARGO_BIN_EXE_quorate")).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    }
}

async fn every_format_is_read_back_without_loss(user: &User) {
    let pairs: [(&[u8], &[u8]); 7] = [
        (b"/trip", b"top"),
        (b"/trip/db", b"\xff\x00"),
        (b"/trip/db/no", b"010"),
        (b"/trip/../$value", b"a\r\nb\n"),
        (b"/trip//\xfe", b""),
        (b"/trip/db/", b"no"),
        (b"/trip/text", b"one\ntwo\n"),
    ];
    for (key, value) in pairs {
        user.client.put(key, value).await.unwrap();
    }
    for (index, name) in ["a.json", "a.yaml", "a.toml", "folder/"].into_iter().enumerate() {
        let file = user.path(name);
        assert_eq!(user.json(&format!("export /trip --to {file}"))["keys"], 7);
        user.expect(1, &format!("export /trip --to {file}"));
        user.expect(0, &format!("import file {file} --to /copy{index} --yes"));
        assert_eq!(user.keys(&format!("/copy{index}")).await, user.keys("/trip").await, "{name}");
    }
    assert_eq!(user.json("export /trip/text"), json!({"$value": "one\ntwo\n"}));
    user.expect(3, "export /tri");
    let longest = format!("/{}", "x".repeat(quorate::Key::BYTES_MAX - 1));
    user.put(&longest, "1").await;
    assert_eq!(user.json(&format!("mv {longest} /short"))["moved"], 1);
}

async fn an_import_shows_its_changes_and_writes_one_revision(user: &User) {
    user.put("/app/old", "x").await;
    let before = user.put("/app/port", "1").await;
    let import = format!("import file {} --to /app", user.file("app.yml", "port: 010\ndb:\n  tls: no\n"));
    let diff = "+ /app/db/tls = no\n- /app/old = x\n~ /app/port\n    - 1\n    + 010\n";
    let shown = user.expect(0, &format!("{import} --prune --dry-run --show-values"));
    assert!(shown.starts_with(&format!("{diff}dry run: 1 added, 1 changed, 1 deleted\nquorate: source: ")), "{shown}");
    assert!(user.expect(2, &import).contains("--yes"));
    let done = user.json(&format!("{import} --yes"));
    assert_eq!(
        (&done["revision"], &done["revisions"], &done["deleted"]),
        (&json!(before.get() + 1), &json!(1), &json!(0))
    );
    assert_eq!(user.expect(0, &import), "nothing to change\n");
    let pruned = user.json(&format!("{import} --prune --yes --show-values"));
    assert_eq!(pruned["changes"], json!([{"key": "/app/old", "change": "deleted", "before": "x"}]));
    user.expect(2, &format!("import file {} --to /app --prune --yes", user.file("empty.yaml", "")));
    let repeated = user.expect(2, &format!("import file {} --to /app --yes", user.file(".env", "A=1\nA=2")));
    assert!(repeated.contains(".env, line 2: `A` is repeated"), "{repeated}");
    assert_eq!(user.json("export /app"), json!({"db": {"tls": "no"}, "port": "010"}));
}

async fn an_import_needs_several_revisions_only_above_10000_changes(user: &User) {
    let lines = |count: usize| (0..count).map(|at| format!("k.{at}={at}")).collect::<Vec<_>>().join("\n");
    let import = |text: &str| format!("import file {} --to /many --separator . -y", user.file("a.properties", text));
    for flag in ["", " --dry-run"] {
        let large = import(&format!("{}\nz={}", lines(300), "x".repeat(2 << 20)));
        assert!(user.expect(1, &format!("{large}{flag}")).contains("/many/z is too large"));
        user.expect(1, &format!("{} --atomic{flag}", import(&lines(10_001))));
    }
    user.expect(0, &format!("{} --atomic --dry-run", import("a=1")));
    assert_eq!(user.keys("/many").await, []);
    assert_eq!(user.json(&import(&lines(500)))["revisions"], 1);
    let said = user.expect(0, &format!("{} --timeout 1m", import(&lines(10_501))));
    assert!(said.contains("do not fit into one revision") && said.contains("in 5 revisions"), "{said}");
    assert_eq!(user.keys("/many/k/").await.len(), 10_501);
}

async fn a_change_during_the_question_is_not_overwritten(user: &User) {
    let file = user.file("asked.json", r#"{"a": 1, "b": 1}"#);
    for (answer, other_value, code, keys) in [("n", None, 1, 0), ("y", Some("other"), 4, 1), ("y", None, 0, 2)] {
        // `script` gives the command a terminal.
        let mut command = without_settings(Command::new("script"));
        command.args(["-qec", r#""$PROGRAM" import file "$FILE" --to /asked"#, "/dev/null"]);
        command.envs([("SHELL", "/bin/sh"), ("PROGRAM", env!("CARGO_BIN_EXE_quorate")), ("FILE", &file)]);
        command.env("QUORATE_ENDPOINTS", &user.cluster.places[0].client);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // The question ends with this bracket.
        BufReader::new(child.stdout.as_mut().unwrap()).skip_until(b']').unwrap();
        if let Some(value) = other_value {
            user.put("/asked/b", value).await;
        }
        let mut keyboard = child.stdin.take().unwrap();
        writeln!(keyboard, "{answer}").unwrap();
        let output = child.wait_with_output().unwrap();
        assert_eq!((output.status.code(), user.keys("/asked").await.len()), (Some(code), keys), "{output:?}");
    }
}

async fn keys_with_a_lease_are_left_alone(user: &User) {
    let hour = Duration::from_hours(1);
    let start = user.put("/leased/plain", "1").await;
    let held = user.client.put("/leased/held", "1").ttl(hour).await.unwrap();
    assert_eq!(user.json("export /leased"), json!({"plain": "1"}));
    assert_eq!(user.json("export /leased --include-leased")["held"], "1");
    let import = |text: &str| format!("import file {} --to /leased --prune --yes", user.file("leased.env", text));
    assert_eq!(user.json(&import("plain=2"))["leased_kept"], 1);
    user.expect(4, &import("held=2"));
    assert_eq!(user.json(&format!("revert /leased -r --revision {start} --yes"))["leased_kept"], 1);
    assert_eq!(user.edit("/leased/held", "echo 2 > $1").0, 4);
    user.expect(0, &format!("{} --include-leased", import("held=2")));
    let kv = user.client.get("/leased/held").await.unwrap().kv.unwrap();
    assert_eq!((kv.value, kv.version, kv.lease), ("2".into(), 2, held.lease));
    user.expect(4, &format!("revert /leased/held --revision {start} --yes"));
    user.client.delete("/leased/held").await.unwrap();
    user.expect(4, &format!("revert /leased/held --revision {} --yes", held.header.revision));
    user.expect(0, &format!("revert /leased -r --revision {} --yes --include-leased", held.header.revision));
    assert_eq!(user.keys("/leased").await, [("/plain".into(), "1".into())], "no lock returns without its lease");
}

async fn an_edit_is_written_or_kept(user: &User) {
    let key = "/edit/it's $(x)";
    let value = async || user.client.get(key).await.unwrap().into_value().unwrap();
    assert_eq!(user.edit(key, "echo '[1]' > $1").0, 0);
    assert_eq!(user.edit(key, "true").0, 0);
    assert_eq!(user.client.get(key).await.unwrap().kv.map(|kv| (kv.value, kv.version)), Some(("[1]".into(), 1)));
    assert_eq!(fs::read_dir(user.path("state/quorate")).unwrap().count(), 0, "no draft is left");
    let kept = |said: &str| fs::read_to_string(said.split_once("is in ").unwrap().1.lines().next().unwrap()).unwrap();
    for (script, code, draft) in [("echo '[2,' > $1", 2, "[2,"), ("echo '[2]' > $1; false", 1, "[2]")] {
        let (actual, said) = user.edit(key, script);
        assert_eq!((actual, kept(&said).as_str(), value().await), (code, draft, "[1]".into()), "{said}");
    }
    let (code, said) = user.edit(key, r#"echo '[3]' > $1; "$PROGRAM" put "/edit/it's \$(x)" '[4]'"#);
    assert_eq!((code, value().await), (4, "[4]".into()));
    assert!(said.contains("- [1]\n    + [4]"), "{said}");
    let advice = said.split_once(": quorate put").unwrap().1;
    assert_eq!(user.edit("/edit/other", &format!("\"$PROGRAM\" put {advice}")).0, 0, "the advice works in a shell");
    assert_eq!(value().await, "[3]");
    assert_eq!(user.edit(key, "echo '[4] // why' > $1").0, 2, "the readers of this value may know no comments");
    user.put("/edit/c.json", "// why\n[1]").await;
    assert_eq!(
        ["// why\n[2,]", "// why\n[2]"].map(|it| user.edit("/edit/c.json", &format!("echo '{it}' > $1")).0),
        [2, 0]
    );
    let (_, said) = user.edit("/edit/a\tb", "echo 5 > $1; false");
    user.edit("/edit/other", &format!("\"$PROGRAM\" put {}", said.split_once(": quorate put").unwrap().1));
    assert_eq!(user.keys("/edit/a").await, [("\tb".into(), "5".into())], "the advice names the same key");
}

async fn old_values_are_shown_compared_and_restored(user: &User) {
    let first = user.put("/past/a", "1").await;
    let good = user.put("/past/b", "1").await;
    user.put("/past/a", "2").await;
    user.client.delete("/past/b").await.unwrap();
    user.put("/past/c", "1").await;
    let versions = &user.json("history /past/b")["versions"];
    assert_eq!((&versions[0]["change"], &versions[1]["value"]), (&json!("deleted"), &json!("1")));
    let shown = user.expect(0, "history /past/a --diff --limit 1");
    assert!(shown.contains("    - 1\n    + 2\n") && shown.contains("older versions exist"), "{shown}");
    user.expect(3, "history /past");
    assert_eq!(
        user.expect(0, &format!("diff /past --revision {good} --keys-only")),
        "~ /past/a\n- /past/b\n+ /past/c\n"
    );
    user.expect(0, "cp /past /twin");
    user.expect(0, "diff /past /twin --exit-code");
    assert!(user.expect(3, &format!("revert /past --revision {good} --yes")).contains("--recursive"));
    assert_eq!(user.json(&format!("revert /past --recursive --revision {good} --yes"))["revisions"], 1);
    assert_eq!(user.json("export /past"), json!({"a": "1", "b": "1"}));
    assert!(user.expect(4, "diff /past /twin --exit-code --show-values").contains("- /past/b = 1\n+ /twin/c = 1\n"));
    user.put("/past/a", "3").await;
    user.client.compact(good).await.unwrap();
    assert!(user.expect(1, &format!("diff /past --revision {first}")).contains("compacted"));
    user.expect(0, &format!("revert /past/a --revision {first} --yes"));
    assert_eq!(user.expect(0, "get /past/a"), "1");
}
