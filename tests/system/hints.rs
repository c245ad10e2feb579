//! The command line leads a newcomer: the order of the help, and the hints after usual mistakes.
//!
//! Invariants:
//! - A hint goes to stderr, and changes neither the effect of a command nor its exit code.

use quorate_tests::cluster::Cluster;
use rustix::process::Signal;

use crate::support::{command, json, quorate, run, signal, start};

const REGISTER: &str = "service register web a --port 80 --permanent --address";

/// Commands in their order, each with its exit code and a part of its stderr. Empty: it gets no hint.
const MISTAKES: &[(&str, i32, &str)] = &[
    ("set /a 1", 2, "to write a key: quorate put "),
    ("--timeout 1s -o json set /a 1", 2, "quorate put "),
    ("register web", 2, "quorate service register "),
    ("template a.j2", 2, "quorate render "),
    ("cron", 2, "quorate once "),
    ("chaos --local", 2, "cli/chaos`: quorate-chaos --local"),
    ("version", 2, "quorate --version"),
    ("kv get a", 2, "quorate get "),
    ("service health web", 2, "quorate service list "),
    ("service ls", 2, "quorate service list"),
    ("member ls", 2, "quorate member list"),
    ("help set", 2, "to write a key: quorate put "),
    ("help service add", 2, "quorate service register "),
    ("stauts", 2, "similar subcommand"),
    ("once j --every 1h -- true", 2, "use --per"),
    ("once j --every=1h -- true", 2, "use --per"),
    ("get -recurse a", 2, "--prefix"),
    ("rm /a --recurse", 2, "--recursive"),
    ("get /a --write-out json", 2, "--output json"),
    ("lock backup echo hi", 2, "must follow `--`: quorate lock NAME -- COMMAND"),
    ("--at lock lock --wait 1s backup ls -l", 2, "quorate lock NAME -- COMMAND"),
    ("elect billing me echo hi", 2, "quorate elect NAME VALUE -- COMMAND"),
    ("once j --per 1h true", 2, "quorate once NAME --per DURATION -- COMMAND"),
    ("watch /a echo hi", 2, "quorate watch KEY -- COMMAND"),
    ("exec /a ./orders", 2, "quorate exec PATH -- COMMAND"),
    ("exec /a /bin/true", 2, "quorate exec PATH -- COMMAND"),
    ("render a.j2 --to a true", 2, "--to FILE -- COMMAND"),
    ("service register web a --address a --port 1 ./web", 2, "--port PORT -- COMMAND"),
    ("lock backup --frob 1h", 2, "to pass '--frob' as a value"),
    ("lock release backup", 2, "quorate lock backup --force-release"),
    ("elect list", 2, "quorate lock --list"),
    ("once list", 2, "quorate once --list"),
    ("readers list", 2, "to list all readers"),
    ("lock list -- true", 0, ""),
    ("lock list --who", 0, ""),
    ("get services", 3, "services does not exist; see quorate service list"),
    ("put /config/pool 20", 0, ""),
    ("get /config/", 3, "it is a directory; see quorate ls"),
    ("get /", 3, "it is a directory; see quorate ls"),
    ("get /config/pool/", 3, "/config/pool/ does not exist, but /config/pool does"),
    ("delete /config/", 3, "it is a directory; --recursive"),
    ("REGISTER 0.0.0.0", 0, "other hosts cannot connect to 0.0.0.0"),
    ("REGISTER ::", 0, "other hosts cannot connect to ::"),
    ("REGISTER 0:0:0:0:0:0:0:0", 0, "other hosts cannot connect to "),
    ("REGISTER ::ffff:0.0.0.0", 0, "other hosts cannot connect to "),
    ("REGISTER 10.0.0.7", 0, ""),
    ("REGISTER 10.0.0.7 --meta port.admin=:81", 0, "the metadata \"port.admin\" is no number of a port"),
    ("cert ca", 0, ""),
    ("cert member n1 --host 0.0.0.0", 0, "other hosts cannot connect to 0.0.0.0"),
    ("member add 0.0.0.0:0", 0, "other hosts cannot connect to 0.0.0.0"),
];

#[tokio::test]
async fn a_usual_mistake_gets_its_hint_and_keeps_its_exit_code() {
    let cluster = Cluster::start(1).await;
    let mut wrong = Vec::new();
    for (typed, code, hint) in MISTAKES {
        let typed = typed.replace("REGISTER", REGISTER);
        let output =
            quorate(&cluster, &typed.split(' ').collect::<Vec<_>>()).current_dir(cluster.dir()).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        let is_right = match *hint {
            "" => !said.contains(": quorate ") && !said.contains("cannot connect"),
            hint => said.contains(hint) && (hint.contains("similar") || !said.contains("similar")),
        };
        if output.status.code() != Some(*code) || !is_right {
            wrong.push(format!("{typed}: {}\n{said}", output.status));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn a_name_that_looks_like_a_verb_gets_a_hint_and_is_still_held() {
    let cluster = Cluster::start(1).await;
    for (typed, hint) in [(&["lock", "list"][..], "quorate lock --list"), (&["elect", "status", "me"], " --who")] {
        let (holder, token) = start(&cluster, typed);
        assert_eq!(json(&cluster, &["lock", typed[1], "--who"])["holders"][0]["token"].to_string(), token);
        signal(&holder, Signal::INT);
        let said = String::from_utf8(holder.wait_with_output().unwrap().stderr).unwrap();
        assert!(said.contains(hint), "{said}");
    }
}

#[tokio::test]
async fn a_watch_of_a_directory_with_a_slash_gets_the_hint() {
    let cluster = Cluster::start(1).await;
    // The key with the slash has an event, so that the watch ends.
    for typed in [&["put", "/config/pool", "20"][..], &["put", "/config/", ""], &["delete", "/config/"]] {
        assert_eq!(run(&cluster, typed).0, 0);
    }
    quorate_tests::wait::until("a note on the directory", || async {
        let said = run(&cluster, &["watch", "/config/", "--from", "1", "--count", "1"]).2;
        if said.contains("it is a directory; --subtree") { Ok(()) } else { Err(said) }
    })
    .await;
}

fn help(verb: &[&str], flag: &str) -> String {
    String::from_utf8(command().args(verb).arg(flag).output().unwrap().stdout).unwrap()
}

/// The verbs in the first list of commands.
fn first_group(help: &str) -> Vec<&str> {
    let lines = help.lines().skip_while(|line| !line.starts_with("Commands")).skip(1);
    lines.take_while(|line| !line.is_empty()).filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect()
}

#[test]
fn the_help_begins_with_the_three_jobs() {
    for flag in ["-h", "--help"] {
        let help = help(&[], flag);
        for job in ["register and discover services", "take distributed locks", "watch configuration"] {
            assert!(help.lines().next().unwrap().contains(job), "{job}: {help}");
        }
        assert_eq!(first_group(&help), ["service", "lock", "watch"]);
    }
}

#[test]
fn the_examples_and_flags_of_a_command_come_before_the_global_options() {
    for verb in ["lock", "serve", "agent", "at", "service", "service register", "wait key", "snapshot save"] {
        for flag in ["-h", "--help"] {
            let help = help(&verb.split(' ').collect::<Vec<_>>(), flag);
            let (own, global) = help.split_once("\nGlobal options:\n").unwrap();
            assert!(own.contains("Examples:\n  quorate ") && own.contains("--help"), "{verb} {flag}: {help}");
            assert!(global.lines().all(|line| line.is_empty() || line.starts_with(' ')), "{verb} {flag}: {help}");
        }
    }
}
