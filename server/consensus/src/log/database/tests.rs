//! A log that an earlier release has begun in a database: its content after a kill, after damage, and after further writes.

use rocksdb::{Options, WaitForCompactOptions, WriteBatch};

use super::*;
use crate::log::disk::{LogDisk as _, LogOp, MemberLog};
use crate::log::synced::SyncedNote;
use crate::types::{EncodedBatch, EntryPayload, Vote, log_id};

/// Bytes of a table in memory. A write-ahead file has about as many.
const TABLE_BYTES: usize = 1 << 20;

/// Writes a log as the releases did.
pub(in crate::log) struct ReleasedLog(DB);

impl ReleasedLog {
    pub fn open(path: &Path) -> Self {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_write_buffer_size(TABLE_BYTES);
        options.set_atomic_flush(true);
        options.set_recycle_log_file_num(3);
        let families = [DEFAULT_COLUMN_FAMILY_NAME, NOTES].map(|name| (name, options.clone()));
        Self(DB::open_cf_with_opts(&options, path, families).unwrap())
    }

    pub fn write(&self, ops: &[LogOp]) {
        let (notes, mut batch) = (self.0.cf_handle(NOTES).unwrap(), WriteBatch::default());
        batch.put_cf(notes, FORMAT, [LAYOUT]);
        for op in ops {
            match op {
                LogOp::Append { index, entry } => batch.put(entry_key(*index), entry),
                LogOp::TruncateFrom(index) => batch.delete_range(entry_key(*index), entry_key(u64::MAX)),
                LogOp::PurgeThrough(id) => batch.put_cf(notes, PURGED, codec::encode_log_id(id)),
                LogOp::Vote(vote) => batch.put_cf(notes, VOTE, codec::encode_vote(vote)),
                LogOp::Committed(id) => batch.put_cf(notes, COMMITTED, codec::encode_log_id(id)),
            }
        }
        self.0.write(batch).unwrap();
        SyncedNote::open(self.0.path()).unwrap().set(self.0.latest_sequence_number()).unwrap();
    }
}

fn append(term: u64, index: u64) -> LogOp {
    let entry = Entry { log_id: log_id(term, index), payload: EntryPayload::Blank };
    LogOp::Append { index, entry: codec::encode_entry(&entry) }
}

#[test]
fn written_data_is_there_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let vote = Vote::new(3, 7);
    {
        let released = ReleasedLog::open(dir.path());
        released.write(&[append(1, 0), append(1, 1), append(2, 2), append(2, 3)]);
        released.write(&[LogOp::TruncateFrom(2), append(3, 2), LogOp::Vote(vote)]);
        released.write(&[LogOp::PurgeThrough(log_id(1, 0)), LogOp::Committed(log_id(1, 1))]);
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

/// After a purge, the files that have only purged entries are removed. When power failed before the purge
/// itself was on disk, the beginning of the log was missing, and the member did not start.
#[test]
fn a_purge_is_on_disk_before_files_go() {
    let dir = tempfile::tempdir().unwrap();
    let disk = MemberLog::open(dir.path()).unwrap();
    disk.write(&[append(1, 0), append(1, 1)], true).unwrap();
    disk.write(&[append(1, 2)], false).unwrap();
    let noted = || SyncedNote::read(dir.path()).unwrap().unwrap();
    assert!(Some(noted()) < disk.segments.position(), "the entry was not to be synced");
    disk.write(&[LogOp::PurgeThrough(log_id(1, 1))], false).unwrap();
    assert_eq!(Some(noted()), disk.segments.position());
}

#[test]
fn after_a_failed_write_nothing_more_is_taken() {
    let dir = tempfile::tempdir().unwrap();
    let disk = MemberLog::open(dir.path()).unwrap();
    disk.write(&[append(1, 0), append(1, 1), LogOp::PurgeThrough(log_id(1, 0))], true).unwrap();
    disk.unless_failed(|| Err(io::Error::other("no answer from the disk"))).unwrap_err();
    assert!(disk.write(&[append(1, 2)], true).unwrap_err().to_string().contains("failed before"));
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
    file.metadata().is_ok_and(|metadata| metadata.len() >= TABLE_BYTES as u64 / 2)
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
    let disk = ReleasedLog::open(&path);
    let (mut entries, mut before) = (0, newest(&path));
    // Until a new file is a recycled one, which still has its old length. Then a little more.
    loop {
        disk.write(&[sized(entries, 1 << 16)]);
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
        disk.write(&[sized(index, 100)]);
    }
    // While the files are copied, none may come or go. A table that is not written yet would hold back the next write.
    disk.0.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    disk.0.cancel_all_background_work(true);
    copy(&path, &killed);
    disk.write(&[sized(last + 1, 100)]);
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
    ReleasedLog::open(&path).write(&[append(1, 0)]);
    copy(&path, &older);
    ReleasedLog::open(&path).write(&[append(1, 1)]);
    // An older note with a newer log.
    let note = std::fs::read(path.join("SYNCED")).unwrap();
    std::fs::copy(older.join("SYNCED"), path.join("SYNCED")).unwrap();
    MemberLog::open(&path).unwrap();

    std::fs::write(older.join("SYNCED"), note).unwrap();
    for _ in 0..2 {
        let error = MemberLog::open(&older).map(drop).unwrap_err().to_string();
        assert!(error.contains("its end is gone") && error.contains("--join"), "{error}");
    }
    std::fs::remove_file(path.join("SYNCED")).unwrap();
    let error = MemberLog::open(&path).map(drop).unwrap_err().to_string();
    assert!(error.contains("what was synced is gone"), "{error}");
}

#[test]
fn a_log_without_its_format_note_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let released = ReleasedLog::open(dir.path());
    released.write(&[]);
    released.0.delete_cf(released.0.cf_handle(NOTES).unwrap(), FORMAT).unwrap();
    drop(released);
    let error = MemberLog::open(dir.path()).err().unwrap();
    assert!(error.to_string().contains("its format note"), "{error}");
}

/// The files of the database, with their bytes.
fn files(dir: &Path) -> std::collections::BTreeMap<std::path::PathBuf, Vec<u8>> {
    let all = fs::read_dir(dir).unwrap().map(|item| item.unwrap().path());
    let own = all.filter(|file| !file.ends_with("SYNCED") && file.extension().is_none_or(|is| is != "segment"));
    own.map(|file| (file.clone(), fs::read(file).unwrap())).collect()
}

#[test]
fn a_database_stays_unchanged_until_its_last_entry_is_purged() {
    let dir = tempfile::tempdir().unwrap();
    ReleasedLog::open(dir.path()).write(&[append(1, 0), append(1, 1)]);
    let before = files(dir.path());
    let disk = MemberLog::open(dir.path()).unwrap();
    assert_eq!(disk.segments.position(), None, "the release can still use the log");
    disk.write(&[append(1, 2), LogOp::PurgeThrough(log_id(1, 0))], true).unwrap();
    disk.remove_purged(0).unwrap();
    assert!(files(dir.path()) == before);
    disk.write(&[LogOp::PurgeThrough(log_id(1, 1))], true).unwrap();
    disk.remove_purged(0).unwrap();
    assert!(files(dir.path()).is_empty());
}

#[test]
fn a_hole_at_the_beginning_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    ReleasedLog::open(dir.path()).write(&[append(1, 4)]);
    assert!(MemberLog::open(dir.path()).unwrap().load().unwrap_err().to_string().contains("damaged"));
}
