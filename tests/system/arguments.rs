//! The built command, without a cluster: help, usage errors, exit codes, completions.
//!
//! Invariants:
//! - Tests connect only to an address without a listener.

use std::process::Output;

use crate::support::command;

const VERBS: [&str; 28] = [
    "serve",
    "demo",
    "get",
    "put",
    "delete",
    "ls",
    "tree",
    "stat",
    "cp",
    "mv",
    "watch",
    "txn",
    "lease",
    "lock",
    "elect",
    "once",
    "service",
    "member",
    "status",
    "at",
    "snapshot",
    "auth",
    "user",
    "role",
    "token",
    "compact",
    "completions",
    "help",
];

fn quorate(arguments: &[&str]) -> Output {
    command().args(arguments).output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// Asserts that the arguments are refused as wrong usage, with a message that contains `words`.
#[track_caller]
fn refused(arguments: &[&str], words: &str) {
    let output = quorate(arguments);
    let said = stderr(&output);
    assert_eq!(output.status.code(), Some(2), "{arguments:?} said {said}");
    assert!(said.contains(words), "{arguments:?}: {words:?} is not in {said}");
    assert!(output.stdout.is_empty(), "nothing goes to stdout on a usage error");
}

#[test]
fn the_help_names_every_verb_and_exit_code() {
    let output = quorate(&["--help"]);
    let help = stdout(&output);
    assert_eq!(output.status.code(), Some(0));
    for verb in VERBS {
        assert!(help.lines().any(|line| line.trim_start().starts_with(verb)), "{verb} is not in {help}");
    }
    for code in ["0 ", "1 ", "2 ", "3 ", "4 ", "5 ", "6 ", "130"] {
        assert!(help.lines().any(|line| line.trim_start().starts_with(code)), "{code} is not in {help}");
    }
    for word in
        ["QUORATE_ENDPOINTS", "127.0.0.1:2379", "QUORATE_TIMEOUT", "json", "\nCommands for keys:\n  get ", "/ui/"]
    {
        assert!(help.contains(word), "{word} is not in {help}");
    }
}

#[test]
fn the_help_of_every_verb_has_an_example_and_no_colours_in_a_pipe() {
    for verb in VERBS.iter().filter(|verb| **verb != "help") {
        let output = quorate(&[verb, "--help"]);
        let help = stdout(&output);
        assert_eq!(output.status.code(), Some(0), "{verb}");
        assert!(help.contains("xample"), "{verb} has no example: {help}");
        assert!(help.contains(&format!("quorate {verb}")), "{verb} has no example of its own: {help}");
        assert!(!help.contains('\x1b'), "{verb} has colours: {help:?}");
    }
}

#[test]
fn the_transaction_language_is_in_its_help() {
    let help = stdout(&quorate(&["txn", "--help"]));
    for word in ["compare", "then", "else", "put", "delete-tree", "range", "ttl="] {
        assert!(help.contains(word), "{word} is not in {help}");
    }
}

#[test]
fn no_verb_is_wrong_usage() {
    assert_eq!(quorate(&[]).status.code(), Some(2));
    refused(&["frobnicate"], "frobnicate");
}

#[test]
fn bad_arguments_are_refused_with_the_way_out() {
    refused(&["get"], "KEY");
    refused(&["get", ""], "the key is empty");
    refused(&["get", &"k".repeat(16_385)], "16385 bytes");
    refused(&["get", "/a", "--revision", "0"], "--revision");
    refused(&["get", "/a", "--limit", "3"], "--prefix");
    refused(&["put", "/a"], "VALUE");
    refused(&["put", "/a", "x", "--ttl", "5"], "5s or 5ms");
    refused(&["put", "/a", "x", "--lease", "0"], "not 0");
    refused(&["put", "/a", "x", "--lease", "7", "--ttl", "5s"], "cannot be used with");
    refused(&["put", "/a", "x", "--if-absent", "--if-present"], "cannot be used with");
    refused(&["delete", "/a", "--recursive", "--prefix"], "cannot be used with");
    refused(&["ls", "config"], "\"/config\"");
    refused(&["ls", "/a//b"], "empty segment");
    refused(&["ls", "/a//"], "ends with");
    refused(&["stat", "//"], "root directory");
    refused(&["cp", "/", "/b"], "root");
    refused(&["mv", "/a"], "TO");
    refused(&["watch", "/a", "--children", "--subtree"], "cannot be used with");
    refused(&["watch", "/a", "--no-puts", "--no-deletes"], "cannot be used with");
    refused(&["watch"], "KEY");
    refused(&["watch", "--", "echo", "changed"], "the key is missing");
    refused(&["watch", "--keep-going", "--", "./changed"], "KEY");
    refused(&["lease", "grant", "soon"], "unit");
    refused(&["lease", "ttl", "xyz"], "hexadecimal");
    refused(&["compact"], "REVISION");
    refused(&["compact", "5", "--keep", "5"], "cannot be used with");
    refused(&["completions", "cmd"], "cmd");
    refused(&["status", "--endpoints", "nonsense"], "host:port");
    refused(&["status", "--timeout", "5"], "5s or 5ms");
    refused(&["status", "--output", "xml"], "xml");
    refused(&["role", "grant", "r", "read"], "KEYS");
    refused(&["role", "grant", "r", "cluster", "/a"], "without keys");
    refused(&["user", "add", "alice:secret"], "asks for the password");
    refused(&["token", "create", "--role", "r", "--expires", "90"], "never");
    refused(&["get", "/a", "--user", "a:b", "--token", "t"], "leave out");
}

#[test]
fn a_transaction_that_does_not_parse_is_refused_before_anything_is_sent() {
    let script = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(script.path(), "put /a x\nfrob /b\n").unwrap();
    let name = script.path().display().to_string();
    refused(&["txn", &name, "--endpoints", "127.0.0.1:1"], "line 2: \"frob\" is not a statement");
}

#[test]
fn a_value_from_a_file_that_is_not_there_is_named() {
    let output = quorate(&["put", "/a", "@/no/such/file", "--endpoints", "127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("/no/such/file"), "{}", stderr(&output));
}

#[test]
fn an_endless_file_of_settings_or_secrets_is_refused() {
    for arguments in [
        "serve --check --config /dev/zero",
        "get /a --ca /dev/zero",
        "get /a --cert /dev/zero --key /dev/zero",
        "get /a --token-file /dev/zero",
        "get /a --user u --password-file /dev/zero",
        "user add u",
    ] {
        let mut command = command();
        command.args(arguments.split(' ')).env("QUORATE_ENDPOINTS", "127.0.0.1:1");
        let output = command.stdin(std::fs::File::open("/dev/zero").unwrap()).output().unwrap();
        assert!(!output.status.success() && stderr(&output).contains("more than 16 MiB"), "{arguments}: {output:?}");
    }
}

#[test]
fn a_silent_cluster_is_unavailable() {
    let nobody = ["--endpoints", "127.0.0.1:1", "--timeout", "300ms"];
    for verb in [&["get", "/a"][..], &["put", "/a", "x"], &["ls"], &["status"], &["member", "list"]] {
        let output = quorate(&[verb, &nobody].concat());
        assert_eq!(output.status.code(), Some(5), "{verb:?}: {}", stderr(&output));
        assert!(stderr(&output).starts_with("quorate: "), "{verb:?}: {}", stderr(&output));
    }
}

#[test]
fn with_json_an_error_is_json_too() {
    let output = quorate(&["get", "/a", "--endpoints", "127.0.0.1:1", "--timeout", "300ms", "--output", "json"]);
    let error: serde_json::Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(error["kind"], "unavailable");
    assert_eq!(error["exit_code"], 5);
}

/// A command without a terminal cannot ask. It must not wait for ever either.
#[test]
fn a_missing_password_is_wrong_usage() {
    let output = command().args(["get", "/a", "--user", "alice"]).stdin(std::process::Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("--password-file"), "{}", stderr(&output));
}

#[test]
fn settings_of_every_verb_come_from_the_environment_too() {
    let output = command().args(["get", "/a"]).env("QUORATE_ENDPOINTS", "nonsense").output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("host:port"), "{}", stderr(&output));
}

#[test]
fn completions_know_the_verbs() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = quorate(&["completions", shell]);
        assert!(output.status.success() && stdout(&output).contains("QUORATE_COMPLETE"), "{shell}");
        let mut asked = command();
        asked.args(["--", "quorate", "lease", "ke"]).env("QUORATE_COMPLETE", shell).env("_CLAP_COMPLETE_INDEX", "2");
        let output = asked.output().unwrap();
        assert!(output.status.success() && stdout(&output).contains("keep-alive"), "{shell}: {output:?}");
    }
}

#[test]
fn restoring_needs_a_file_and_a_directory() {
    refused(&["snapshot", "restore"], "FILE");
    refused(&["snapshot", "restore", "x"], "--data-dir");
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("d").display().to_string();
    let output = quorate(&["snapshot", "restore", "/no/such/file", "--data-dir", &data_dir]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("/no/such/file"), "{}", stderr(&output));
}

#[test]
fn named_clusters_are_listed_and_used() {
    let config = tempfile::tempdir().unwrap();
    let asked = |arguments: &[&str]| command().args(arguments).env("XDG_CONFIG_HOME", config.path()).output().unwrap();
    let empty = asked(&["at"]);
    assert!(empty.status.success() && stderr(&empty).contains("names no cluster yet"), "{empty:?}");

    std::fs::create_dir(config.path().join("quorate")).unwrap();
    let text = "[clusters.away]\nendpoints = '127.0.0.1:1'\n[clusters.prod]\nendpoints = 'https://a:1'\n";
    std::fs::write(config.path().join("quorate/config.toml"), text).unwrap();
    let listed: serde_json::Value =
        serde_json::from_slice(&asked(&["--at", "prod", "at", "-o", "json"]).stdout).unwrap();
    assert_eq!(listed["clusters"][0]["name"], "away");
    assert_eq!(listed["clusters"][1]["tls"], true);
    assert_eq!(listed["clusters"][1]["current"], true);

    let used = asked(&["get", "/a", "--at", "away", "--timeout", "300ms"]);
    assert_eq!(used.status.code(), Some(5));
    assert!(stderr(&used).contains("127.0.0.1:1"), "{}", stderr(&used));
    let unknown = asked(&["get", "/a", "--at", "test"]);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(stderr(&unknown).contains("away, prod"), "{}", stderr(&unknown));
}
