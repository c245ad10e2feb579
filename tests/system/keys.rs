//! Keys, values, completion with TAB, and snapshots, with the command line of a user.
//!
//! Invariants:
//! - Each test has its own member.

use std::io::Write as _;
use std::process::{Output, Stdio};

use futures::StreamExt as _;
use quorate_tests::cluster::Cluster;
use quorate_tests::turn;
use quorate_tests::wait::until;
use rustix::process::Signal;

use crate::support::{self, json, quorate, run, signal};

/// More keys than one transaction may change.
const MANY: u32 = 10_300;

/// Puts `count` keys below `directory`, and one at the path of the directory itself.
async fn fill(cluster: &Cluster, directory: &str, count: u32) {
    let client = cluster.client().await;
    client.put(directory, "top").await.unwrap();
    let puts = (0..count).map(|at| client.put(format!("{directory}/{at:05}"), at.to_string()).into_future());
    let done: Vec<_> = futures::stream::iter(puts).buffer_unordered(500).collect().await;
    assert!(done.into_iter().all(|put| put.is_ok()));
}

fn count(cluster: &Cluster, prefix: &str) -> u64 {
    run(cluster, &["get", prefix, "--prefix", "--keys-only"]).1.lines().map(|_| 1).sum()
}

#[tokio::test]
#[ignore = "slow: keeps a core busy"]
async fn more_keys_than_a_transaction_may_change_are_copied_moved_and_deleted() {
    turn::half();
    let cluster = Cluster::start(1).await;
    fill(&cluster, "/big", MANY).await;
    let all = u64::from(MANY) + 1;
    let (code, stdout, stderr) = run(&cluster, &["cp", "/big", "/copy"]);
    assert!(
        code == 0 && stdout.contains(&format!("{all} keys copied")) && stderr.contains("pages"),
        "{stdout}{stderr}"
    );
    assert_eq!(json(&cluster, &["mv", "/copy", "/moved"])["moved"], all);
    assert_eq!((count(&cluster, "/copy"), count(&cluster, "/moved")), (0, all));
    assert_eq!(run(&cluster, &["get", "/moved/10299"]).1, "10299");
    assert_eq!(run(&cluster, &["cp", "/big", "/moved"]).0, 4, "something stands there");
    assert_eq!(json(&cluster, &["delete", "-r", "/moved/"])["deleted"], all);
    assert_eq!(json(&cluster, &["delete", "/big/", "--prefix"])["deleted"], MANY);
    assert_eq!(count(&cluster, ""), 1);
    assert_eq!(run(&cluster, &["get", "/big"]).1, "top");
}

#[tokio::test]
async fn interrupted_copies_and_moves_go_on_where_they_were() {
    turn::half();
    let cluster = Cluster::start(1).await;
    fill(&cluster, "/a", 300).await;
    // This is the state after an interrupted copy.
    assert_eq!(json(&cluster, &["cp", "/a/00007", "/b/00007"])["copied"], 1);
    assert_eq!(run(&cluster, &["cp", "/a", "/b"]).0, 4);
    assert_eq!(json(&cluster, &["cp", "/a", "/b", "--resume"])["copied"], 300);
    assert_eq!(json(&cluster, &["cp", "/a", "/b", "--resume"])["copied"], 0);
    assert_eq!(count(&cluster, "/b"), 301);
    // This is the state after an interrupted move.
    assert_eq!(json(&cluster, &["mv", "/a/00008", "/c/00008"])["moved"], 1);
    assert_eq!(json(&cluster, &["mv", "/a", "/c", "--resume"])["moved"], 300);
    assert_eq!((count(&cluster, "/a"), count(&cluster, "/c")), (0, 301));
    // A key of another client at the destination stays.
    run(&cluster, &["put", "/c/00009", "other"]);
    let (code, _, said) = run(&cluster, &["mv", "/b", "/c", "--resume"]);
    assert!(code == 4 && said.contains("exists"), "{said}");
    assert_eq!(run(&cluster, &["get", "/c/00009"]).1, "other");
    assert_eq!(run(&cluster, &["cp", "/b", "/b/below", "--resume"]).0, 2);
}

#[tokio::test]
async fn keys_that_are_no_paths_are_pointed_out_and_can_be_listed() {
    let cluster = Cluster::start(1).await;
    for hidden in ["plain", "/slash/", "/two//slashes"] {
        let (code, _, said) = run(&cluster, &["put", hidden, "x"]);
        assert!(code == 0 && said.contains("ls and tree do not show this key"), "{hidden}: {said}");
    }
    for verb in ["ls", "tree"] {
        assert!(run(&cluster, &[verb]).2.contains("get '' --prefix"), "{verb}");
    }
    assert_eq!(run(&cluster, &["put", "/path", "x"]).2, "");
    let all = "/path\n/slash/\n/two//slashes\nplain\n";
    assert_eq!(run(&cluster, &["get", "", "--prefix", "--keys-only"]).1, all);
    assert_eq!(run(&cluster, &["watch", "--prefix", "", "--from", "1", "--count", "1"]).0, 0);
    assert_eq!(run(&cluster, &["get", ""]).0, 2);
    assert_eq!(run(&cluster, &["delete", "", "--prefix"]).0, 2, "nobody deletes all keys by an empty variable");
}

#[tokio::test]
async fn a_tree_shows_all_keys_that_a_recursive_delete_deletes() {
    let cluster = Cluster::start(1).await;
    for key in ["/t", "/t/a", "/t/b/", "/t//c", "/u/"] {
        run(&cluster, &["put", key, "x"]);
    }
    let others = "other keys, which delete --recursive deletes too:\n/t\n/t//c\n/t/b/\n";
    assert_eq!(run(&cluster, &["tree", "/t"]).1, format!("/t\n└── a\n\ndirectories: 0, keys: 1\n\n{others}"));
    assert_eq!(json(&cluster, &["tree", "/u"])["other_keys"][0]["key"], "/u/");
    assert_eq!(json(&cluster, &["delete", "-r", "/t"])["deleted"], 4);
}

#[tokio::test]
async fn a_script_from_windows_runs_and_a_watch_prints_its_whole_revision() {
    let cluster = Cluster::start(1).await;
    let file = cluster.dir().join("script");
    let script = "\u{feff}put /w/a 1\r\n\u{feff}put /w/b 2\r\n";
    std::fs::write(&file, script.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    assert_eq!(json(&cluster, &["txn", file.to_str().unwrap()])["succeeded"], true);
    run(&cluster, &["put", "/w/c", "3"]);
    let events = run(&cluster, &["watch", "--subtree", "/w", "--from", "1", "--count", "1"]).1;
    assert_eq!(events, "     2  put     /w/a = 1\n     2  put     /w/b = 2\n");

    run(&cluster, &["put", "/w", "for a moment"]);
    run(&cluster, &["delete", "/w"]);
    until("a note on the directory", || async {
        let said = run(&cluster, &["watch", "/w", "--from", "1", "--count", "1"]).2;
        if said.contains("it is a directory; --subtree") { Ok(()) } else { Err(said) }
    })
    .await;
}

#[tokio::test]
async fn a_tilde_that_no_shell_has_replaced_is_the_home_directory() {
    let cluster = Cluster::start(1).await;
    let (home, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let run = |arguments: &[&str]| {
        let output = quorate(&cluster, arguments).env("HOME", home.path()).current_dir(work.path()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    run(&["cert", "ca", "--dir=~/certs"]);
    assert!(home.path().join("certs/ca.crt").exists());
    run(&["put", "/ca", "@~/certs/ca.crt"]);
    assert!(run(&["get", "/ca"]).starts_with("-----BEGIN"));
    let refused = run(&["--ca=~/certs/ca.key", "get", "/ca"]);
    assert!(refused.contains("/certs/ca.key has no certificate"), "{refused}");
    std::fs::write(home.path().join("q.toml"), "data-dir = \"~/x\"\naudit-log = \"~/audit\"\n").unwrap();
    let settings = run(&["serve", "--config=~/q.toml", "--check"]);
    for file in ["x", "audit"] {
        assert!(settings.contains(home.path().join(file).to_str().unwrap()), "{settings}");
    }
    assert_eq!(std::fs::read_dir(work.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_directory_is_named_as_it_is_listed() {
    let cluster = Cluster::start(1).await;
    run(&cluster, &["put", "/big/00/a", "1"]);
    assert_eq!(run(&cluster, &["ls", "/big/"]).1, "00/\n");
    assert_eq!(run(&cluster, &["ls", "/big/00/"]).1, "a\n");
    assert!(run(&cluster, &["tree", "/big/"]).1.contains("00/"));
    assert_eq!(run(&cluster, &["stat", "/big/00/"]).0, 0);
    assert_eq!(json(&cluster, &["cp", "/big/00/", "/big/01/"])["copied"], 1);
    assert_eq!(json(&cluster, &["mv", "/big/01/", "/big/02/"])["moved"], 1);
    assert_eq!(run(&cluster, &["watch", "--subtree", "/big/", "--from", "1", "--count", "1"]).0, 0);
    assert_eq!(json(&cluster, &["delete", "-r", "/big/00/"])["deleted"], 1);
    assert_eq!(run(&cluster, &["ls", "/big/"]).1, "02/\n");
}

fn with_stdin(cluster: &Cluster, arguments: &[&str], stdin: &[u8]) -> Output {
    let mut command = quorate(cluster, arguments);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(stdin).unwrap();
    child.wait_with_output().unwrap()
}

#[tokio::test]
async fn a_value_means_the_same_in_a_transaction_as_in_a_put() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir().unwrap();
    let (value, script) = (dir.path().join("value"), dir.path().join("script"));
    std::fs::write(&value, "content").unwrap();
    let text = format!("put /file @{0}\nput /at @@x\nput /text \"@{0}\"\nput /minus \"-\"", value.display());
    assert!(with_stdin(&cluster, &["txn"], text.as_bytes()).status.success());
    let get = |key: &str| run(&cluster, &["get", key]).1;
    assert_eq!((get("/file").as_str(), get("/at").as_str(), get("/minus").as_str()), ("content", "@x", "-"));
    assert_eq!(get("/text"), format!("@{}", value.display()));
    let refused = with_stdin(&cluster, &["txn"], b"put /stdin -");
    assert_eq!(refused.status.code(), Some(2), "stdin is the transaction");
    std::fs::write(&script, "compare value /file = @value\nput /stdin -").unwrap();
    let script = script.display().to_string();
    assert_eq!(with_stdin(&cluster, &["txn", &script], b"").status.code(), Some(1), "there is no such file here");
    std::fs::write(&script, "put /stdin -").unwrap();
    assert!(with_stdin(&cluster, &["txn", &script], b"piped").status.success());
    assert_eq!(get("/stdin"), "piped");
}

#[tokio::test]
async fn tab_offers_keys_members_services_and_leases() {
    let cluster = Cluster::start(1).await;
    run(&cluster, &["put", "/config/db/url", "x"]);
    run(&cluster, &["put", "/config/db", "x"]);
    run(&cluster, &["put", "/services/web/w1", "{}"]);
    let lease = run(&cluster, &["lease", "grant", "1h30m"]).1.trim().to_owned();
    let offered = |words: &[&str]| {
        let mut command = quorate(&cluster, &[&["--", "quorate"], words].concat());
        command.env("QUORATE_COMPLETE", "bash").env("_CLAP_COMPLETE_INDEX", words.len().to_string());
        let output = command.env("_CLAP_IFS", "\n").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(offered(&["get", "/con"]), "/config/");
    assert_eq!(offered(&["ls", "/config/"]), "/config/db\n/config/db/");
    assert_eq!(offered(&["member", "remove", "n"]), "n1");
    assert_eq!(offered(&["service", "resolve", "w"]), "web");
    assert_eq!(offered(&["lease", "revoke", ""]).lines().next().unwrap(), lease);
    assert_eq!(offered(&["snap"]), "snapshot");
}

#[tokio::test]
async fn a_waiting_command_names_silent_members_and_the_lock_holder() {
    let cluster = Cluster::start(1).await;
    let nobody = "127.0.0.1:1";
    // On a slow machine a command may reach its time limit before it says what it waits for.
    let said = until("a note on the silent member", || async {
        let (code, _, said) = run(&cluster, &["get", "/a", "--endpoints", nobody, "--timeout", "5s"]);
        assert_eq!(code, 5);
        if said.contains("trying again") { Ok(said) } else { Err(said) }
    })
    .await;
    let told = said.lines().next().unwrap();
    assert!(told.contains(nobody) && told.contains("trying again") && said.lines().count() == 2, "{said}");
    assert!(told.contains("quorate serve") && !told.contains("refused"), "only the last line has the cause: {said}");

    let (mut holder, _) = support::start(&cluster, &["lock", "jobs", "--owner", "somebody"]);
    until("a note on the holder", || async {
        let (code, _, said) = run(&cluster, &["lock", "jobs", "--wait", "4s", "--", "true"]);
        assert_ne!(code, 0, "the lock is taken");
        if code == 7 && said.contains("waiting for the lock jobs: held by somebody") { Ok(()) } else { Err(said) }
    })
    .await;
    signal(&holder, Signal::INT);
    holder.wait().unwrap();
}

#[tokio::test]
async fn a_snapshot_goes_to_stdout_and_comes_from_stdin() {
    let cluster = Cluster::start(1).await;
    run(&cluster, &["put", "/a", "kept"]);
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("d").display().to_string();
    let restore = ["snapshot", "restore", "-", "--data-dir", &data_dir];
    for name in ["-", "/dev/stdout"] {
        let output = quorate(&cluster, &["snapshot", "save", name]).current_dir(dir.path()).output().unwrap();
        assert!(output.status.success() && output.stdout.starts_with(b"quorate archive\n"), "{name}");
        assert!(String::from_utf8(output.stderr).unwrap().contains("at revision"), "{name}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{name} is no file");
        let restored = with_stdin(&cluster, &restore, &output.stdout);
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "only the data directory");
        std::fs::remove_dir_all(&data_dir).unwrap();
    }
}

#[tokio::test]
async fn a_restore_for_all_interfaces_asks_for_an_address_to_announce() {
    let cluster = Cluster::start(1).await;
    let [backup, data] = ["backup", "restored"].map(|name| cluster.dir().join(name).display().to_string());
    assert_eq!(run(&cluster, &["snapshot", "save", &backup]).0, 0);
    let (_, said, _) = run(&cluster, &["snapshot", "restore", &backup, "--data-dir", &data, "--listen", "0.0.0.0:7"]);
    assert!(said.ends_with("--listen 0.0.0.0:7 --peer-listen 127.0.0.1:2380 --advertise HOST:7\n"), "{said}");
}

/// Regression: a link to a volume was refused, and so was the empty root of a file system.
#[tokio::test]
async fn a_snapshot_is_restored_into_a_directory_that_stays() {
    let mut cluster = Cluster::start(1).await;
    run(&cluster, &["put", "/a", "kept"]);
    let (volume, backup) = (cluster.dir().join("volume"), cluster.dir().join("backup").display().to_string());
    assert_eq!(run(&cluster, &["snapshot", "save", &backup]).0, 0);
    cluster.stop(0);
    let data = cluster.places[0].data.clone();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::create_dir_all(volume.join("lost+found")).unwrap();
    std::os::unix::fs::symlink(&volume, &data).unwrap();
    let data = data.display().to_string();
    let (code, _, said) = run(&cluster, &["snapshot", "restore", &backup, "--data-dir", &data, "--name", "n1"]);
    assert_eq!(code, 0, "{said}");
    assert!(std::fs::symlink_metadata(&data).unwrap().is_symlink() && volume.join("identity").exists());
    cluster.run_all().await;
    assert_eq!(run(&cluster, &["get", "/a"]).1, "kept");
}
