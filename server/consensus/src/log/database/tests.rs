//! The log in its database: its content after reopening, after a kill, and after damage.

use rocksdb::WaitForCompactOptions;

use super::*;
use crate::log::disk::{LogDisk as _, MemberLog};
use crate::log::synced::SyncedNote;
use crate::types::{EncodedBatch, EntryPayload, Vote, log_id};

fn append(term: u64, index: u64) -> LogOp {
    let entry = Entry { log_id: log_id(term, index), payload: EntryPayload::Blank };
    LogOp::Append { index, entry: codec::encode_entry(&entry) }
}

#[test]
fn written_data_is_there_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let vote = Vote::new(3, 7);
    {
        let disk = MemberLog::open(dir.path()).unwrap();
        assert_eq!(disk.load().unwrap(), LogLoad::default());
        disk.write(&[append(1, 0), append(1, 1), append(2, 2), append(2, 3)], true).unwrap();
        disk.write(&[LogOp::TruncateFrom(2), append(3, 2), LogOp::Vote(vote)], true).unwrap();
        disk.write(&[LogOp::PurgeThrough(log_id(1, 0)), LogOp::Committed(log_id(1, 1))], true).unwrap();
    }
    let disk = MemberLog::open(dir.path()).unwrap();
    let expected = LogLoad {
        vote: Some(vote),
        committed: Some(log_id(1, 1)),
        purged: Some(log_id(1, 0)),
        last: Some(log_id(3, 2)),
    };
    assert_eq!(disk.load().unwrap(), expected);
    let ids: Vec<_> = disk.read(1, 9, u64::MAX).unwrap().iter().map(|entry| entry.log_id).collect();
    assert_eq!(ids, [log_id(1, 1), log_id(3, 2)]);
    assert_eq!(disk.read(1, 9, 1).unwrap().len(), 1, "at least one, however small the bound");
    assert!(disk.read(0, 9, 1).is_err(), "what was purged is not passed over in silence");
}

/// A purge removes the tables that have only purged entries, at once and durably. When power failed before the purge
/// itself was on disk, the beginning of the log was missing, and the member did not start.
#[test]
fn a_purge_is_on_disk_before_files_go() {
    let dir = tempfile::tempdir().unwrap();
    let disk = MemberLog::open(dir.path()).unwrap();
    disk.write(&[append(1, 0), append(1, 1)], true).unwrap();
    disk.write(&[append(1, 2)], false).unwrap();
    let noted = || SyncedNote::read(dir.path()).unwrap().unwrap();
    assert!(noted() < disk.database().unwrap().db.latest_sequence_number(), "the entry was not to be synced");
    disk.write(&[LogOp::PurgeThrough(log_id(1, 1))], false).unwrap();
    assert_eq!(noted(), disk.database().unwrap().db.latest_sequence_number());
}

#[test]
fn after_a_failed_write_nothing_more_is_taken_nor_reclaimed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = MemberLog::open(dir.path()).unwrap();
    disk.write(&[append(1, 0), append(1, 1), LogOp::PurgeThrough(log_id(1, 0))], true).unwrap();
    disk.unless_failed(|| Err(io::Error::other("no answer from the disk"))).unwrap_err();
    for refused in [disk.write(&[append(1, 2)], true), disk.reclaim()] {
        assert!(refused.unwrap_err().to_string().contains("failed before"));
    }
    assert_eq!(disk.load().unwrap().last, Some(log_id(1, 1)));
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for item in std::fs::read_dir(from).unwrap() {
        let item = item.unwrap().path();
        std::fs::copy(&item, to.join(item.file_name().unwrap())).unwrap();
    }
}

/// An entry with this many bytes, which repeat its index.
fn sized(index: u64, bytes: usize) -> LogOp {
    let batch = index.to_be_bytes().into_iter().cycle().take(bytes).collect::<Vec<_>>();
    let entry = Entry { log_id: log_id(1, index), payload: EntryPayload::Normal(EncodedBatch(batch.into())) };
    LogOp::Append { index, entry: codec::encode_entry(&entry) }
}

fn is_write_ahead(file: &Path) -> bool {
    file.extension().is_some_and(|is| is == "log")
}

/// The write-ahead file in use.
fn newest(dir: &Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(dir).unwrap().map(|item| item.unwrap().path());
    files.filter(|file| is_write_ahead(file)).max().unwrap()
}

fn is_as_long_as_a_full_one(file: &Path) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.len() >= TABLE_BYTES as u64)
}

/// Changes the last byte of the entry with this index.
fn spoil(file: &Path, index: u64) {
    let mut bytes = std::fs::read(file).unwrap();
    let said = [index.to_be_bytes(); 4].concat();
    let at = bytes.windows(said.len()).rposition(|window| window == said).unwrap();
    bytes[at] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

/// An overwritten write-ahead file still has old data behind its end. The log must never take that for entries.
#[test]
fn old_data_of_a_recycled_file_is_never_read() {
    let dir = tempfile::tempdir().unwrap();
    let (path, killed, torn) = (dir.path().join("log"), dir.path().join("killed"), dir.path().join("torn"));
    let disk = MemberLog::open(&path).unwrap();
    let (mut entries, mut before) = (0, newest(&path));
    // Until a new file is a recycled one, which still has its old length. Then a little more.
    loop {
        disk.write(&[sized(entries, 1 << 19)], true).unwrap();
        entries += 1;
        let now = newest(&path);
        if now != before && is_as_long_as_a_full_one(&now) {
            break;
        }
        assert!(entries < 1_000, "no file is written over");
        before = now;
    }
    let last = entries + 20;
    for index in entries..=last {
        disk.write(&[sized(index, 100)], true).unwrap();
    }
    // While the files are copied, none may come or go. A table that is not written yet would hold back the next write.
    disk.database().unwrap().db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    disk.database().unwrap().db.cancel_all_background_work(true);
    copy(&path, &killed);
    disk.write(&[sized(last + 1, 100)], true).unwrap();
    copy(&path, &torn);
    std::fs::copy(killed.join("SYNCED"), torn.join("SYNCED")).unwrap();
    drop(disk);

    spoil(&newest(&torn), last + 1);
    for dir in [&killed, &torn] {
        assert!(is_as_long_as_a_full_one(&newest(dir)), "its old end was copied as well");
        let found = MemberLog::open(dir).unwrap();
        assert_eq!(found.load().unwrap().last, Some(log_id(1, last)));
        let all = found.read(0, u64::MAX, u64::MAX).unwrap();
        assert!(all.iter().map(|entry| entry.log_id.index).eq(0..=last));
    }
    copy(&path, &dir.path().join("spoilt"));
    let spoilt = dir.path().join("spoilt");
    spoil(&newest(&spoilt), last);
    let error = MemberLog::open(&spoilt).map(drop).unwrap_err().to_string();
    assert!(error.contains("damaged"), "{error}");
}

/// A disk that lied, or a restored older copy, can lose synced writes. The database itself opens without an error.
#[test]
fn only_missing_synced_data_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let older = dir.path().join("older");
    let path = dir.path().join("log");
    MemberLog::open(&path).unwrap().write(&[append(1, 0)], true).unwrap();
    copy(&path, &older);
    MemberLog::open(&path).unwrap().write(&[append(1, 1)], false).unwrap();
    // An older note with a newer log, and an older log with a note that counts only synced writes.
    let note = std::fs::read(path.join("SYNCED")).unwrap();
    assert_eq!(note, std::fs::read(older.join("SYNCED")).unwrap());
    MemberLog::open(&path).unwrap();
    MemberLog::open(&older).unwrap();

    MemberLog::open(&path).unwrap().write(&[LogOp::Vote(Vote::new(3, 7))], true).unwrap();
    std::fs::copy(path.join("SYNCED"), older.join("SYNCED")).unwrap();
    for _ in 0..2 {
        let error = MemberLog::open(&older).map(drop).unwrap_err().to_string();
        assert!(error.contains("its end is gone") && error.contains("--join"), "{error}");
    }
    std::fs::remove_file(path.join("SYNCED")).unwrap();
    let error = MemberLog::open(&path).map(drop).unwrap_err().to_string();
    assert!(error.contains("what was synced is gone"), "{error}");
}

/// The tables of entries, by number, with their levels.
fn tables(disk: &MemberLog) -> std::collections::BTreeMap<String, i32> {
    let files = disk.database().unwrap().db.live_files().unwrap().into_iter();
    files.filter(|file| file.column_family_name != NOTES).map(|file| (file.name, file.level)).collect()
}

fn wait_for_merges(disk: &MemberLog) {
    disk.merge_within(u64::MAX).unwrap();
    disk.database().unwrap().db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
}

/// Merges took all of the disk every 64 MiB, on all members at about the same time, while every sync waited.
#[test]
fn no_entry_is_written_to_a_second_table() {
    let dir = tempfile::tempdir().unwrap();
    let disk = MemberLog::open(dir.path()).unwrap();
    let mut before = tables(&disk);
    for index in 0..80 {
        let committed = LogOp::Committed(log_id(1, index));
        disk.write(&[sized(index, 1 << 20), committed, LogOp::Vote(Vote::new(index, 7))], true).unwrap();
        if index % 40 == 30 {
            disk.write(&[LogOp::PurgeThrough(log_id(1, index - 25))], true).unwrap();
        }
        if index % 40 == 39 {
            disk.database().unwrap().db.flush().unwrap();
            before.extend(tables(&disk));
            wait_for_merges(&disk);
            let now = tables(&disk);
            assert!(now.len() >= 4 && now.values().any(|level| *level > 0), "{now:?}");
            assert!(now.keys().all(|table| before.contains_key(table)), "{before:?} became {now:?}");
        }
    }
    assert!(tables(&disk).len() < before.len(), "what is purged has gone");

    disk.write(&[LogOp::TruncateFrom(70), sized(70, 9 << 20)], true).unwrap();
    disk.reclaim().unwrap();
    let all = disk.read(46, u64::MAX, u64::MAX).unwrap();
    assert!(all.iter().map(|entry| entry.log_id.index).eq(46..=70));
}

#[test]
fn a_log_without_its_format_note_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    {
        let disk = MemberLog::open(dir.path()).unwrap();
        disk.database().unwrap().db.delete_cf(disk.database().unwrap().notes().unwrap(), FORMAT).unwrap();
    }
    let error = MemberLog::open(dir.path()).err().unwrap();
    assert!(error.to_string().contains("its format note"), "{error}");
}

#[test]
fn purged_entries_give_their_disk_back_when_asked_to() {
    let dir = tempfile::tempdir().unwrap();
    let disk = MemberLog::open(dir.path()).unwrap();
    let large = |index| LogOp::Append { index, entry: Bytes::from(vec![7; 1 << 20]) };
    for index in 0..40 {
        disk.write(&[large(index)], true).unwrap();
    }
    disk.write(&[LogOp::PurgeThrough(log_id(1, 37))], false).unwrap();
    disk.reclaim().unwrap();
    let files = std::fs::read_dir(dir.path()).unwrap().map(|item| item.unwrap());
    let (logs, others): (Vec<_>, Vec<_>) = files.partition(|file| is_write_ahead(&file.path()));
    let bytes: u64 = others.iter().map(|file| file.metadata().unwrap().len()).sum();
    assert!(bytes < 5 << 20, "{bytes} bytes for two entries of a mebibyte");
    assert!(logs.len() <= WRITE_AHEAD_FILES_KEPT + 1, "{logs:?}");
    assert!(disk.unflushed_bytes() < 1 << 20);
}

#[test]
fn a_hole_at_the_beginning_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let disk = MemberLog::open(dir.path()).unwrap();
    disk.write(&[append(1, 4)], true).unwrap();
    assert!(disk.load().unwrap_err().to_string().contains("damaged"));
}
