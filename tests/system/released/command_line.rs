//! Commands, flags, settings, exit codes and output of the command line.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_server::config::SETTINGS;
use quorate_tests::address;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, without_settings};
use serde_json::Value;

use super::keeps_all_lines;
use crate::support::run;

fn quorate(arguments: &[&str]) -> Command {
    let mut command = without_settings(Command::new(binary()));
    command.args(arguments);
    command
}

#[test]
fn commands_flags_and_settings_stay() {
    let mut lines: BTreeSet<String> = SETTINGS.iter().map(|setting| format!("setting {}", setting.name)).collect();
    list(&mut Vec::new(), &mut lines);
    assert!(lines.len() > 200, "{lines:#?}");
    keeps_all_lines("flags.txt", &lines, |_| false);
}

/// Reads the help of a command and of all its subcommands.
fn list(verb: &mut Vec<String>, lines: &mut BTreeSet<String>) {
    let mut arguments: Vec<&str> = verb.iter().map(String::as_str).collect();
    arguments.push("--help");
    let help = quorate(&arguments).output().unwrap();
    assert!(help.status.success(), "{arguments:?}");
    let help = String::from_utf8(help.stdout).unwrap();
    let name = ["quorate", &verb.join(" ")].join(" ").trim_end().to_owned();
    lines.insert(name.clone());

    let (mut section, mut flag) = ("", String::new());
    for line in help.lines() {
        let indent = line.len() - line.trim_start().len();
        let text = line.trim();
        if indent == 0 {
            section = text;
        } else if section.starts_with("Commands") && indent == 2 {
            let below = text.split(' ').next().unwrap();
            if below != "help" {
                verb.push(below.to_owned());
                list(verb, lines);
                verb.pop();
            }
        } else if text.starts_with('-') && indent < 10 {
            // `-o, --output <FORMAT>`. The name of the value may change.
            let takes = if text.contains('<') { " VALUE" } else { "" };
            for word in text.split([' ', ',']).take_while(|word| !word.starts_with(['<', '['])) {
                if word.starts_with('-') {
                    flag = format!("{name} {word}{takes}");
                    lines.insert(flag.clone());
                }
            }
        } else if text.starts_with("[alias") || (text.starts_with("[env: ") && name != "quorate serve") {
            // Every setting of `serve` has a variable.
            lines.insert(format!("{flag} {text}"));
        } else if let Some((value, _)) = text.strip_prefix("- ").and_then(|text| text.split_once(':')) {
            lines.insert(format!("{name} accepts {value}"));
        } else if let Some(values) = text.strip_prefix("[possible values: ") {
            let values = values.trim_end_matches(']').split(", ");
            lines.extend(values.map(|value| format!("{name} accepts {value}")));
        }
    }
}

/// Commands of a user, one after the other. `AWAY` is an address without a server. Add commands at the end, because the
/// lists number them. The lists have the position of each column of a table, so a new column must go last.
const SESSION: &[&str] = &[
    "put /a 1",
    "put /a 2 --previous",
    "put /a 3 --if-absent",
    "put /missing 3 --if-present",
    "put /a 3 --if-revision 1",
    "put /missing/child 3 --must-have-parent",
    "put /queue 1 --sequential",
    "put /short 1 --ttl 1h",
    "put /short 2 --keep-lease",
    "get /a",
    "get /missing",
    "get /a --revision 2",
    "get /a --revision 1000000",
    "get /a --serializable",
    "get / --prefix --limit 2",
    "get / --prefix --keys-only",
    "ls",
    "ls / --long",
    "ls /missing",
    "tree",
    "tree / --values --depth 1",
    "stat /a",
    "stat /",
    "stat /missing",
    "cp /a /b",
    "cp /missing /c",
    "mv /b /c",
    "delete /c",
    "delete /c",
    "delete /c --ignore-missing",
    "delete /queue --must-be-empty",
    "delete /queue --recursive",
    "delete /a --if-revision 1",
    "watch /a --from 2 --previous --count 1",
    "watch / --subtree --from 2 --count 3",
    "txn first.txn",
    "txn first.txn",
    "txn wrong.txn",
    "lease grant 1h --id abc",
    "lease grant 1h --id abc",
    "put /owned 1 --lease abc",
    "put /owned 1 --lease abcd",
    "lease ttl abc --keys",
    "lease ttl abcd",
    "lease list",
    "lease keep-alive abc --once",
    "lease revoke abc",
    "lease revoke abc",
    "lock job -- true",
    "lock job -- sh -c 'exit 9'",
    "lock job --who",
    "lock job -- quorate lock job --who",
    "lock job -- quorate lock job --try -- true",
    "lock job -- quorate lock job --wait 2s -- true",
    "lock job --force-release --yes",
    "elect leader me -- true",
    "elect leader --who",
    "elect leader me -- quorate elect leader --who",
    "elect leader me -- quorate elect leader you --wait 2s -- true",
    "service register web a --address 10.0.0.1 --port 80 --tag x --meta k=v --zone z --permanent",
    "service register web b --address 10.0.0.2 --port 80 -- true",
    "service list",
    "service list web",
    "service resolve web",
    "service resolve missing",
    "service maintenance on web a --note why",
    "service resolve web",
    "service resolve web --all",
    "service maintenance off web a",
    "service configure web --protect-for 1h",
    "service configure web",
    "service watch web --count 1",
    "service deregister web a",
    "service deregister web a",
    "member list",
    "status",
    "snapshot save saved.qsnap",
    "snapshot save saved.qsnap",
    "snapshot restore saved.qsnap --data-dir restored",
    "compact --keep 1",
    "get /a --revision 2",
    "get /a --endpoints AWAY --timeout 300ms",
    "doctor --slow-disk 1m",
    "snapshot verify saved.qsnap",
    "snapshot verify first.txn",
    "snapshot restore saved.qsnap --data-dir undone --revision 1",
    "reload",
    "cert ca",
    "cert member n1 --host 127.0.0.1",
    "cert client alice",
    "auth status",
    "auth enable",
    "user add root <<< 'correct horse 17'",
    "user add alice --no-password",
    "user add alice --no-password",
    "role add orders",
    "role grant orders read-write /orders/",
    "role grant orders snapshot",
    "role list",
    "user grant alice orders",
    "user grant alice missing",
    "user list",
    "auth can alice write /orders/7",
    "auth can alice write /other",
    "token create --role orders --note shop",
    "token list",
    "auth enable",
    "get /a",
    "auth status --user root --password-file password",
    "auth disable --user root --password-file password",
    "role revoke orders snapshot",
    "user revoke alice orders",
    "user delete alice",
    "user delete alice",
    "status -o table",
    "member list -o table",
    "ls / --long -o table",
    "history /a -o table",
    "lock job -- quorate lock job --who -o table",
    "lock job -- quorate lock --list -o table",
    "service register web a --address 10.0.0.1 --port 80 --permanent",
    "service list -o table",
    "service list web -o table",
    "role grant orders read /a",
    "role list -o table",
    "user list -o table",
    "token list -o table",
    "auth enable --dry-run -o table",
    "at -o table",
    "serve --check -o table",
    "service register web c --host web-7 --address 10.0.0.7 --port 80 --permanent",
    "host list -o table",
    "host show missing",
    "host maintenance on missing",
    "host remove missing",
    "rule set /ruled --keys 1",
    "put /ruled/a 1 --note why",
    "put /ruled/b 2",
    "rule list -o table",
    "log /ruled -o table",
    "log /missing",
    "rule delete /ruled",
    "rule delete /ruled",
    "once /job --per 1d -- true",
    "once --list -o table",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_codes_and_output_stay() {
    let cluster = Cluster::start(1).await;
    let directory = cluster.dir();
    std::fs::write(directory.join("first.txn"), "compare missing /first\nput /first yes\nget /a\nelse\nget /first\n")
        .unwrap();
    std::fs::write(directory.join("wrong.txn"), "compere /first\n").unwrap();
    std::fs::write(directory.join("password"), "correct horse 17\n").unwrap();
    std::fs::create_dir(directory.join("quorate")).unwrap();
    std::fs::write(directory.join("quorate/config.toml"), "[clusters.test]\nendpoints = [\"127.0.0.1:1\"]\n").unwrap();
    let away = address::free().to_string();

    let mut lines = BTreeSet::new();
    for (number, typed) in SESSION.iter().enumerate() {
        let output = bash(directory)
            .args(["-c", &format!("quorate {}", typed.replace("AWAY", &away))])
            .env("QUORATE_ENDPOINTS", &cluster.places[0].client)
            .env("QUORATE_OUTPUT", "json")
            .output()
            .unwrap();
        let name = format!("{:02} quorate {typed}", number + 1);
        lines.insert(format!("{name}: exit code {}", output.status.code().unwrap()));
        if typed.ends_with("-o table") {
            let text = String::from_utf8(output.stdout).unwrap();
            let head = text.lines().find(|line| !line.contains(char::is_lowercase));
            let head = head.unwrap_or_else(|| panic!("{name} prints no table: {text}"));
            let columns = head.split("  ").map(str::trim).filter(|column| !column.is_empty());
            lines.extend(columns.zip(1..).map(|(column, position)| format!("{name}: column {position} is {column}")));
            continue;
        }
        for document in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
            shape("", &document.unwrap_or_else(|error| panic!("{name}: {error}: {output:?}")), &mut |line| {
                lines.insert(format!("{name}: {line}"));
            });
        }
    }
    keeps_all_lines("session.txt", &lines, |_| false);
}

/// Version 0.3.0 took the key of `watch -- KEY` for a command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_dashes_end_the_flags_of_each_verb() {
    let cluster = Cluster::start(1).await;
    for (typed, said) in [
        ("put -- -key -1", ""),
        ("get -- -key", "-1"),
        ("watch --from 1 --count 1 -- -key", "-key = -1"),
        ("delete -- -key", ""),
        ("put -- /a/b 2", ""),
        ("watch --subtree --from 1 --count 1 -- /a", "/a/b = 2"),
        ("watch /a/b --from 1 --count 1 -- printenv QUORATE_WATCH_KEY", "/a/b"),
        ("cp -- /a /c", ""),
        ("mv -- /c /d", ""),
        ("ls -- /d", "b"),
        ("tree -- /d", "b"),
        ("stat -- /d/b", "/d/b"),
    ] {
        let (code, stdout, stderr) = run(&cluster, &typed.split(' ').collect::<Vec<_>>());
        assert!(code == 0 && stdout.contains(said), "{typed}: exit code {code}\n{stdout}{stderr}");
    }
}

/// A shell in `directory`, which is also its home. It finds the program as `quorate`.
pub fn bash(directory: &Path) -> Command {
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut bash = without_settings(Command::new("bash"));
    bash.current_dir(directory).env("PATH", path).env("HOME", directory).env("XDG_CONFIG_HOME", directory);
    bash.stdin(Stdio::null());
    bash
}

/// Each field with its type. The elements of a list are described together.
pub fn shape(path: &str, value: &Value, line: &mut impl FnMut(String)) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(elements) => {
            for element in elements {
                shape(&format!("{path}[]"), element, line);
            }
            "list"
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                shape(&format!("{path}.{name}"), field, line);
            }
            "object"
        }
    };
    line(format!("{path} {kind}"));
}
