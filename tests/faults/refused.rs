//! Directories and settings that a member refuses, with a message that parts what to do. The directory stays unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::process::{Process, binary};
use quorate_tests::segments::segments;
use quorate_tests::turn;
use quorate_tests::wait::until;

/// The content of every file, except for locks and the text logs of the databases.
fn content(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for item in fs::read_dir(dir).unwrap() {
            let path = item.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() {
                dirs.push(path);
            } else if name != "LOCK" && !name.starts_with("LOG") {
                found.insert(path.clone(), fs::read(&path).unwrap());
            }
        }
    }
    found
}

/// Starts a member that must end with an error. Its output must have all of `parts`.
async fn refuses(arguments: &[String], parts: &[&str]) {
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut process = Process::start(&binary(), arguments, output.path());
    let status = until("the member to refuse", || {
        let ended = process.ended().ok_or_else(|| process.output());
        async move { ended }
    })
    .await;
    let output = process.output();
    println!("{}", output.lines().last().unwrap_or_default());
    assert!(!status.success(), "the member ended without an error:\n{output}");
    assert_eq!(status.code() == Some(4), output.contains("do not repair it by hand"), "{status}:\n{output}");
    for part in parts {
        assert!(output.contains(part), "{part:?} is missing in:\n{output}");
    }
}

/// The same with a directory that must stay unchanged.
async fn refuses_unchanged(arguments: &[String], dir: &Path, parts: &[&str]) {
    let before = content(dir);
    refuses(arguments, parts).await;
    let after = content(dir);
    for (path, bytes) in &before {
        assert!(after.get(path) == Some(bytes), "{} was changed or removed", path.display());
    }
}

/// A stopped single member with some keys.
async fn stopped_member() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    for i in 0..100 {
        client.put(format!("/a/{i}"), vec![b'x'; 1_000]).await.unwrap();
    }
    cluster.stop(0);
    cluster
}

/// Starts the member after the damage was repaired. All keys must exist.
async fn repaired(cluster: &mut Cluster) {
    cluster.run(0);
    cluster.wait_for_leader().await;
    assert_eq!(cluster.client().await.prefix("/a/").count().await.unwrap(), 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_is_in_use_or_belongs_to_another_member_or_program_is_refused() {
    let mut cluster = stopped_member().await;
    let (arguments, data) = (cluster.arguments(0), cluster.places[0].data.clone());
    let named = [arguments.clone(), vec!["--name".to_owned(), "other".to_owned()]].concat();
    let named: Vec<String> = named[2..].to_vec();
    refuses_unchanged(&named, &data, &["belongs to member \"n1\"", "check --data-dir and --name"]).await;

    repaired(&mut cluster).await;
    refuses(&arguments, &["is in use by another process", "give this member a directory of its own"]).await;
    assert!(cluster.client().await.get("/a/1").await.is_ok(), "the first process has a problem");
    cluster.stop(0);

    let foreign = cluster.dir().join("foreign");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("thesis.txt"), "years of work").unwrap();
    let arguments = ["--data-dir".to_owned(), foreign.display().to_string()];
    refuses_unchanged(&arguments, &foreign, &["thesis.txt", "choose an empty or new directory"]).await;
    assert_eq!(fs::read_dir(&foreign).unwrap().count(), 1, "the member wrote a file");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newer_format_and_a_damaged_identity_are_refused() {
    let mut cluster = stopped_member().await;
    let (arguments, data) = (cluster.arguments(0), cluster.places[0].data.clone());
    let cases: [(&str, &[u8], &[&str]); 5] = [
        ("state-version", b"state-version 6\n", &["which state version the directory has", "--join"]),
        ("FORMAT", b"quorate data directory, format 3\n", &["has format 3", "start it with a newer program"]),
        ("FORMAT", b"", &["which format the directory has", "--join", "restore a snapshot"]),
        ("identity", b"quorate identity 1\nmember 00\n", &["its checksum is wrong", "--join", "restore a snapshot"]),
        ("identity", b"", &["its checksum is wrong", "--join"]),
    ];
    for (file, bytes, parts) in cases {
        let path = data.join(file);
        let good = fs::read(&path).unwrap();
        fs::write(&path, bytes).unwrap();
        refuses_unchanged(&arguments, &data, parts).await;
        fs::write(&path, good).unwrap();
    }
    repaired(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_files_are_refused_and_never_created_again() {
    let mut cluster = stopped_member().await;
    let (arguments, data) = (cluster.arguments(0), cluster.places[0].data.clone());
    let (state, epoch) = (data.join("state"), data.join("state/epoch-000001"));
    let parts = [
        (data.join("identity"), &data, "identity: it is missing"),
        (data.join("FORMAT"), &data, "FORMAT: it is missing"),
        (data.join("log"), &data, "log: it is missing"),
        (segments(&data).pop().unwrap(), &data, "log: its files are missing, but this member belongs to a cluster"),
        (data.join("state"), &data, "state: it is missing"),
        // A valid log may reorganise its files when it is opened, so only the state must stay unchanged from here on.
        (data.join("log/SYNCED"), &state, "the log is damaged"),
        (data.join("state/CURRENT"), &state, "CURRENT is missing"),
        (epoch.clone(), &state, "epoch-000001 is damaged"),
        (epoch.join("CURRENT"), &state, "epoch-000001 is damaged"),
    ];
    for (path, unchanged, parts) in parts {
        let aside = cluster.dir().join("aside");
        fs::rename(&path, &aside).unwrap();
        refuses_unchanged(&arguments, unchanged, &[parts, "--join"]).await;
        assert!(!path.exists(), "{} was created again", path.display());
        fs::rename(&aside, &path).unwrap();
    }
    repaired(&mut cluster).await;
}

/// The largest table of the state.
fn table(epoch: &Path) -> PathBuf {
    let files = fs::read_dir(epoch).unwrap().map(|item| item.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    tables.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_files_of_the_state_are_refused() {
    let mut cluster = stopped_member().await;
    let (arguments, data) = (cluster.arguments(0), cluster.places[0].data.clone());
    let (state, epoch) = (data.join("state"), data.join("state/epoch-000001"));
    let table = table(&epoch);
    let good = fs::read(&table).unwrap();
    let flipped = |at: usize| {
        let mut bytes = good.clone();
        bytes[at] ^= 0x10;
        bytes
    };
    let cases: [(PathBuf, Vec<u8>); 4] = [
        // The last bytes identify the file as a table.
        (table.clone(), flipped(good.len() - 3)),
        (table.clone(), good[..good.len() - 100].to_vec()),
        (epoch.join("CURRENT"), b"MANIFEST-999999\n".to_vec()),
        (data.join("state/CURRENT"), b"one\n".to_vec()),
    ];
    for (path, bytes) in cases {
        let good = fs::read(&path).unwrap();
        fs::write(&path, bytes).unwrap();
        refuses_unchanged(&arguments, &state, &["is damaged", "remove this member from the cluster", "--join"]).await;
        fs::write(&path, good).unwrap();
    }
    repaired(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_of_a_damaged_value_fails() {
    let mut cluster = stopped_member().await;
    let table = table(&cluster.places[0].data.join("state/epoch-000001"));
    let good = fs::read(&table).unwrap();
    let mut bytes = good.clone();
    bytes[good.len() / 2] ^= 0x10;
    fs::write(&table, bytes).unwrap();
    cluster.run(0);
    cluster.wait_for_leader().await;
    let client = cluster.client().await;
    let mut errors = 0;
    for i in 0..100 {
        match client.get(format!("/a/{i}")).deadline(std::time::Duration::from_secs(2)).await {
            Ok(answer) => {
                assert_eq!(answer.into_value().unwrap(), vec![b'x'; 1_000], "the member returned a damaged value");
            }
            Err(error) => {
                errors += 1;
                println!("{error}");
            }
        }
    }
    assert!(errors > 0, "the damage was not noticed");
    cluster.kill(0);
    fs::write(&table, good).unwrap();
    repaired(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_member_of_a_running_cluster_must_join() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    client.put("/a", "1").await.unwrap();
    cluster.kill(2);
    fs::remove_dir_all(&cluster.places[2].data).unwrap();
    let parts = ["belongs to a running cluster that does not know it", "remove the old one", "--join"];
    refuses(&cluster.arguments(2), &parts).await;
    // The instructions in the message work.
    let members = client.members().await.unwrap();
    let old = members.members.iter().find(|member| member.name == "n3").unwrap();
    client.member_remove(old.id.unwrap()).await.unwrap();
    cluster.rejoin(2, 0).await;
    cluster.wait_for_leader().await;
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_directory_of_another_cluster_is_refused() {
    turn::alone();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    cluster.client().await.put("/of", "the first").await.unwrap();
    for i in 0..3 {
        cluster.kill(i);
    }
    // Moves the directories of the first cluster away, and starts a second cluster at the same addresses.
    let first = cluster.dir().join("first");
    fs::rename(&cluster.places[0].data, &first).unwrap();
    for i in 1..3 {
        fs::remove_dir_all(&cluster.places[i].data).unwrap();
    }
    cluster.run_all().await;
    let client = cluster.client().await;
    client.put("/of", "the second").await.unwrap();
    cluster.kill(0);
    let leader = cluster.wait_for_leader().await;
    let term = cluster.status(leader).await.unwrap().header.unwrap().raft_term;
    let second = cluster.dir().join("second");
    fs::rename(&cluster.places[0].data, &second).unwrap();
    fs::rename(&first, &cluster.places[0].data).unwrap();
    let data = cluster.places[0].data.clone();
    let identity = fs::read(data.join("identity")).unwrap();
    refuses(&cluster.arguments(0), &["belongs to cluster", "--data-dir", "choose an empty directory"]).await;
    assert_eq!(fs::read(data.join("identity")).unwrap(), identity);
    assert_eq!(
        cluster.status(leader).await.unwrap().header.unwrap().raft_term,
        term,
        "it caused an election in the second cluster"
    );
    fs::rename(&data, &first).unwrap();
    fs::rename(&second, &data).unwrap();
    cluster.run(0);
    cluster.wait_for_leader().await;
    assert_eq!(client.get("/of").await.unwrap().into_value().unwrap(), "the second");
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_and_contradictory_settings_are_refused() {
    let cluster = Cluster::prepare(1, &[]);
    let place = &cluster.places[0];
    let file = cluster.dir().join("quorate.toml");
    fs::write(&file, "disk-reserve-byte = 1048576\n").unwrap();
    let file = file.display().to_string();
    let cases: [(&[&str], &[&str]); 8] = [
        (&["--lisen", "127.0.0.1:1"], &["--lisen", "--listen"]),
        (&["--config", &file], &["disk-reserve-byte", "do you mean \"disk-reserve-bytes\""]),
        (&["--cluster", "n1=127.0.0.1:1", "--join", "127.0.0.1:2"], &["exclude each other", "give one of them"]),
        (&["--cluster", "n7=127.0.0.1:1"], &["does not list this member", "\"n1\""]),
        (&["--cluster", "n1"], &["NAME=HOST:PORT"]),
        (&["--heartbeat-ms", "200"], &["less than twice heartbeat-ms"]),
        (&["--election-max-ms", "260"], &["less than 1.2 times election-min-ms"]),
        (&["--value-bytes-max", "12"], &["--value-bytes-max", "12"]),
    ];
    for (flags, parts) in cases {
        let arguments = [place.arguments(), flags.iter().map(|flag| (*flag).to_owned()).collect()].concat();
        refuses(&arguments, parts).await;
        assert!(!place.data.exists(), "the member created its directory before it checked the settings");
    }
}
