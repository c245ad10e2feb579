//! What a data directory keeps, and every reason for refusing one, with the advice in the message.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

fn cluster(id: u64) -> ClusterId {
    ClusterId::new(id).unwrap()
}

fn refused(path: &Path, name: &str) -> String {
    DataDir::open(path, name).map(|_| ()).unwrap_err().to_string()
}

/// A directory that a member has used.
fn used() -> (tempfile::TempDir, StoredIdentity) {
    let dir = tempfile::tempdir().unwrap();
    let identity = DataDir::open(dir.path(), "a").unwrap().identity();
    (dir, identity)
}

#[test]
fn an_identity_is_minted_once_and_stays() {
    let (dir, first) = used();
    assert_eq!((first.cluster, first.name.as_str(), first.removed), (None, "a", false));
    let again = DataDir::open(dir.path(), "a").unwrap();
    assert_eq!(again.identity(), first);
    assert!(again.log().is_dir() && again.state().is_dir() && again.snapshots().is_dir());
    assert_ne!(used().1.member, first.member);
}

#[test]
fn other_users_of_the_machine_cannot_read_the_data_of_a_new_member() {
    let (dir, _) = used();
    for part in DIRECTORIES {
        let mode = std::fs::metadata(dir.path().join(part)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, DIRECTORY_MODE, "{part}");
    }
}

#[test]
fn a_directory_that_cannot_be_made_names_the_user_of_the_process() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (error, user) = (refused(&file.path().join("data"), "a"), rustix::process::geteuid().as_raw());
    assert!(error.ends_with(&format!("runs as the user {user}")), "{error}");
}

#[test]
fn the_cluster_is_set_once() {
    let (dir, _) = used();
    let open = DataDir::open(dir.path(), "a").unwrap();
    open.set_cluster(cluster(7)).unwrap();
    open.set_cluster(cluster(7)).unwrap();
    let error = open.set_cluster(cluster(8)).unwrap_err().to_string();
    assert!(error.contains("0000000000000007") && error.contains("0000000000000008"), "{error}");
    assert!(error.contains("check --data-dir"), "{error}");
    std::fs::write(open.log().join("CURRENT"), "x").unwrap();
    drop(open);
    assert_eq!(DataDir::open(dir.path(), "a").unwrap().identity().cluster, Some(cluster(7)));
}

#[test]
fn a_second_user_is_refused_while_the_first_lives() {
    let (dir, _) = used();
    let first = DataDir::open(dir.path(), "a").unwrap();
    let error = refused(dir.path(), "a");
    assert!(error.contains("in use by another process; stop it"), "{error}");
    drop(first);
    DataDir::open(dir.path(), "a").unwrap();
}

#[test]
fn a_directory_with_other_files_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("thesis.tex"), "x").unwrap();
    let error = refused(dir.path(), "a");
    assert!(error.contains("thesis.tex") && error.contains("choose an empty or new directory"), "{error}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_new_member_inside_another_one_is_refused() {
    let (dir, _) = used();
    let inner = dir.path().join("quorate-data");
    let error = refused(&inner, "a");
    assert!(error.contains("inside the data directory") && !inner.exists(), "{error}");
}

#[test]
fn a_member_is_set_aside_whole_also_after_a_crash() {
    let parts = ["identity", "log", "state", "snapshots"];
    for moved in 0..=parts.len() {
        let (dir, old) = used();
        DataDir::open(dir.path(), "a").unwrap().set_aside().unwrap();
        for part in &parts[..moved] {
            std::fs::rename(dir.path().join(part), dir.path().join("set-aside.new").join(part)).unwrap();
        }
        assert_ne!(DataDir::open(dir.path(), "a").unwrap().identity().member, old.member);
        let aside = entries(dir.path()).unwrap().into_iter().find(|name| name.starts_with("set-aside-")).unwrap();
        assert_eq!(DataDir::open(&dir.path().join(aside), "a").unwrap().identity(), old);
    }
}

#[test]
fn the_root_of_a_file_system_and_a_first_start_cut_short_are_empty() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("lost+found")).unwrap();
    std::fs::write(dir.path().join("LOCK"), "").unwrap();
    std::fs::write(dir.path().join("FORMAT.new"), "quor").unwrap();
    DataDir::open(dir.path(), "a").unwrap();
    // The first start was interrupted after the format and the subdirectories, before the identity.
    std::fs::remove_file(dir.path().join("identity")).unwrap();
    DataDir::open(dir.path(), "a").unwrap();
}

/// Directories on NFS, and directories that Finder or git had visited, did not count as empty: the member refused to
/// start.
#[test]
fn entries_that_the_system_leaves_do_not_count() {
    let names = [
        ".snapshot",
        ".gitkeep",
        ".DS_Store",
        ".nfs000000000012",
        "._log",
        ".Trash-1000",
        ".fuse_hidden0000a1",
        "lost+found",
        "Thumbs.db",
        "thumbs.db",
        "Desktop.ini",
        "$RECYCLE.BIN",
        "System Volume Information",
        "@eaDir",
        "#recycle",
    ];
    for name in names {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(name), "x").unwrap();
        // The same inside a subdirectory, when the first start was interrupted before the identity.
        std::fs::create_dir(dir.path().join("log")).unwrap();
        std::fs::write(dir.path().join("log").join(name), "x").unwrap();
        std::fs::write(dir.path().join("FORMAT"), "quorate data directory, format 1\n").unwrap();
        assert!(DataDir::open(dir.path(), "a").is_ok(), "{name} counts");
        assert_eq!(std::fs::read_to_string(dir.path().join(name)).unwrap(), "x", "it stays");
    }
    for name in ["backup", "log.txt", "lost", "quorate.toml"] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(name), "x").unwrap();
        assert!(refused(dir.path(), "a").contains(name));
    }
}

#[test]
fn the_note_of_the_state_version_names_the_release_to_an_older_program() {
    let (dir, _) = used();
    let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
    let open = DataDir::open(dir.path(), "a").unwrap();
    for version in [6, 3] {
        open.note_version(&VersionNote::of(version)).unwrap();
    }
    assert_eq!(read("state-version"), with_check("state-version 6 release 0.3.0\n".to_owned()), "it never falls");
    assert_eq!(read("FORMAT"), "quorate data directory, format 1\n", "release 0.3.0 still opens it");
    drop(open);

    let open = DataDir::open(dir.path(), "a").unwrap();
    assert_eq!(open.state_version(), 6);
    open.note_version(&VersionNote { version: 99, release: "9.1.0".to_owned() }).unwrap();
    assert_eq!(read("FORMAT"), "quorate data directory, format 2\n", "release 0.3.0 asks for a newer program");
    drop(open);
    let error = refused(dir.path(), "a");
    assert!(error.contains("it has state version 99, which needs release 9.1.0 or later"), "{error}");
}

#[test]
fn a_rise_is_noted_before_the_log_has_it() {
    use quorate_state::codec::{encode_batch, encode_envelope};
    use quorate_state::command::{Command, Envelope, Principal};

    use crate::log::disk::{LogDisk as _, LogOp, MemberLog};
    use crate::types::{EncodedBatch, Entry, EntryPayload, log_id};

    let (dir, _) = used();
    let open = std::sync::Arc::new(DataDir::open(dir.path(), "a").unwrap());
    let log = MemberLog::of_member(open.clone()).unwrap();
    let append = |index, command| {
        let envelope = encode_envelope(&Envelope::new(None, Principal::Cluster, command));
        let batch = encode_batch(1, &[envelope]);
        let entry = Entry { log_id: log_id(1, index), payload: EntryPayload::Normal(EncodedBatch(batch)) };
        log.write(&[LogOp::Append { index, entry: crate::log::codec::encode_entry(&entry) }], true)
    };
    append(0, Command::Scrub).unwrap();
    assert_eq!(open.state_version(), 1);
    append(1, Command::SetStateVersion(3)).unwrap();
    assert_eq!(version_note::read(dir.path()).unwrap(), 3);

    std::fs::create_dir(dir.path().join("state-version.new")).unwrap();
    append(2, Command::SetStateVersion(4)).unwrap_err();
    assert_eq!(log.load().unwrap().last, Some(log_id(1, 1)), "without its note, the rise is not in the log");
}

#[test]
fn a_newer_format_is_refused() {
    let (dir, _) = used();
    std::fs::write(dir.path().join("FORMAT"), "quorate data directory, format 3\n").unwrap();
    let error = refused(dir.path(), "a");
    assert!(error.contains("format 3, this program knows 2; start it with a newer program"), "{error}");
}

#[test]
fn another_member_is_refused() {
    let (dir, identity) = used();
    let error = refused(dir.path(), "b");
    assert!(error.contains("\"a\"") && error.contains("\"b\""), "{error}");
    assert!(error.contains(&identity.member.to_string()) && error.contains("check --data-dir and --name"), "{error}");
}

#[test]
fn every_flipped_or_missing_byte_of_the_identity_is_noticed() {
    let (dir, identity) = used();
    let file = dir.path().join("identity");
    let whole = std::fs::read(&file).unwrap();
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        std::fs::write(&file, &flipped).unwrap();
        let error = refused(dir.path(), "a");
        assert!(error.contains("remove this member from the cluster"), "byte {at}: {error}");
        std::fs::write(&file, &whole[..at]).unwrap();
        assert!(refused(dir.path(), "a").contains("remove this member from the cluster"), "cut at {at}");
    }
    std::fs::write(&file, &whole).unwrap();
    assert_eq!(DataDir::open(dir.path(), "a").unwrap().identity(), identity);
}

#[test]
fn missing_parts_are_damage() {
    let (dir, _) = used();
    std::fs::write(dir.path().join("log/CURRENT"), "x").unwrap();
    std::fs::remove_file(dir.path().join("identity")).unwrap();
    assert!(refused(dir.path(), "a").contains("log/ has data"));

    let (dir, _) = used();
    std::fs::remove_dir(dir.path().join("state")).unwrap();
    assert!(refused(dir.path(), "a").contains("state: it is missing"));

    let (dir, _) = used();
    std::fs::remove_file(dir.path().join("FORMAT")).unwrap();
    assert!(refused(dir.path(), "a").contains("FORMAT: it is missing"));

    let (dir, _) = used();
    std::fs::write(dir.path().join("FORMAT"), "1").unwrap();
    assert!(refused(dir.path(), "a").contains("which format"));
}

#[test]
fn a_member_of_a_cluster_without_its_log_is_refused() {
    let (dir, _) = used();
    DataDir::open(dir.path(), "a").unwrap().set_cluster(cluster(7)).unwrap();
    let error = refused(dir.path(), "a");
    assert!(error.contains("its files are missing, but this member belongs to a cluster"), "{error}");
    assert!(error.contains("--join"), "{error}");
}

#[test]
fn a_removed_member_does_not_start_again() {
    let (dir, identity) = used();
    DataDir::open(dir.path(), "a").unwrap().set_removed().unwrap();
    let error = refused(dir.path(), "a");
    assert!(error.contains(&identity.member.to_string()), "{error}");
    assert!(error.contains("move its directory aside and start it with --join"), "{error}");
}

#[test]
fn names_that_break_the_file_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    assert!(refused(dir.path(), "").contains("1 to 64"));
    assert!(refused(dir.path(), "a\nremoved true").contains("line break"));
    let spaced = DataDir::open(dir.path(), "rack 7 check ö").unwrap().identity();
    assert_eq!(DataDir::open(dir.path(), "rack 7 check ö").unwrap().identity(), spaced);
}

#[test]
fn golden_identity() {
    let identity =
        StoredIdentity { member: MemberId::new(0xa1).unwrap(), cluster: None, name: "a".to_owned(), removed: false };
    let lines = "quorate identity 1\nmember 00000000000000a1\ncluster none\nname a\nremoved false\n";
    assert_eq!(encode_identity(&identity), format!("{lines}check {:016x}\n", xxh3_64(lines.as_bytes())));
    let later = StoredIdentity { cluster: Some(cluster(0xbeef)), removed: true, ..identity };
    assert!(encode_identity(&later).contains("\ncluster 000000000000beef\nname a\nremoved true\n"));
    assert_eq!(decode_identity(&encode_identity(&later)), Some(later));
}

#[test]
fn the_source_of_a_snapshot_is_read_only_with_its_checksum() {
    let members = vec![("n 1".to_owned(), "a:2380".to_owned()), ("n2".to_owned(), String::new())];
    let source = SnapshotSource { clusters: [10].into(), members };
    let text = source.encode();
    assert!(text.starts_with("cluster 000000000000000a\nmember a:2380 n 1\nmember  n2\ncheck "), "{text}");
    assert_eq!(SnapshotSource::decode(&text), source);
    for empty in [String::new(), text.replace("n2", "n3"), SnapshotSource::default().encode()] {
        assert_eq!(SnapshotSource::decode(&empty), SnapshotSource::default());
    }
}
