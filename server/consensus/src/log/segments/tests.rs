//! The log in segments against a model: after any writes, after a power cut in one, and after damage.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;

use quorate_base::runtime::tasks::Tasks;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::log::LogStore;
use crate::log::codec::encode_entry;
use crate::log::database::tests::ReleasedLog;
use crate::log::disk::{LogDisk as _, MemberLog};
use crate::types::{EncodedBatch, EntryPayload, Vote, log_id};

/// The notes, and the encoded entries by index.
#[derive(Debug, Clone, Default, PartialEq)]
struct Content(LogLoad, BTreeMap<u64, bytes::Bytes>);

impl Content {
    fn of(log: &MemberLog) -> io::Result<Self> {
        let mut content = Self(log.load()?, BTreeMap::new());
        let entries = log.read(content.indexes().start, u64::MAX, u64::MAX)?;
        content.1 = entries.iter().map(|entry| (entry.log_id.index, encode_entry(entry))).collect();
        Ok(content)
    }

    fn indexes(&self) -> Range<u64> {
        let start = self.0.purged.map_or(0, |id| id.index + 1);
        start..start + self.1.len() as u64
    }

    fn apply(&mut self, op: &LogOp) {
        match op {
            LogOp::Append { index, entry } => drop(self.1.insert(*index, entry.clone())),
            LogOp::TruncateFrom(index) => drop(self.1.split_off(index)),
            LogOp::PurgeThrough(id) => (self.0.purged, self.1) = (Some(*id), self.1.split_off(&(id.index + 1))),
            LogOp::Vote(vote) => self.0.vote = Some(*vote),
            LogOp::Committed(id) => self.0.committed = Some(*id),
        }
        self.0.last = self.1.values().next_back().map(|last| decode_entry(last.clone()).unwrap().log_id);
    }
}

fn append(term: u64, index: u64, bytes: usize) -> LogOp {
    let payload = EntryPayload::Normal(EncodedBatch(vec![0xab; bytes].into()));
    LogOp::Append { index, entry: encode_entry(&Entry { log_id: log_id(term, index), payload }) }
}

fn open(path: &Path, segment_bytes: usize) -> MemberLog {
    let mut log = MemberLog::open(path).unwrap();
    log.segments.segment_bytes = segment_bytes;
    log
}

/// A log with one synced write for each of these entries.
fn filled(segment_bytes: usize, count: u64, bytes: usize) -> (tempfile::TempDir, MemberLog) {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), segment_bytes);
    (0..count).for_each(|index| log.write(&[append(1, index, bytes)], true).unwrap());
    log.remove_purged(u64::MAX).unwrap();
    (dir, log)
}

/// The file of the newest segment, and the end of its records.
fn newest(log: &MemberLog) -> (PathBuf, usize) {
    log.segments.chain.lock().segments.back().map(|it| (log.segments.file(it.head.number), it.end)).unwrap()
}

fn found(path: &Path) -> io::Result<Content> {
    Content::of(&MemberLog::open_read_only(path)?)
}

fn is_damaged(path: &Path) -> bool {
    // Only the scrub needs a record before the first entry of a closed segment.
    let verified = found(path).and_then(|content| MemberLog::open_read_only(path)?.verify(content.indexes().start));
    verified.is_err_and(|error| error.to_string().contains("the log is damaged"))
}

fn overwrite(file: &Path, at: usize, bytes: &[u8]) {
    fs::File::options().write(true).open(file).unwrap().write_all_at(bytes, at as u64).unwrap();
}

/// A power cut may leave any older note.
fn forget_syncs(path: &Path) {
    crate::log::synced::SyncedNote::open(path).unwrap().set(0).unwrap();
}

fn random_op(random: &mut StdRng, Range { start, end }: Range<u64>) -> LogOp {
    let term = random.random_range(1..1000);
    match random.random_range(0..24) {
        0 | 1 => LogOp::TruncateFrom(random.random_range(start..=end)),
        2 => LogOp::PurgeThrough(log_id(term, random.random_range(start..end + 2))),
        3 => LogOp::Vote(Vote::new(term, 7)),
        4 => LogOp::Committed(log_id(term, end)),
        _ => append(term, end, random.random_range(1..3000)),
    }
}

#[test]
fn any_writes_before_and_after_the_first_segment_are_read_back() {
    for seed in 0..8 {
        let (dir, mut random) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let mut model = Content::default();
        // The first log has no database.
        for _ in 0..seed * 6 {
            let op = random_op(&mut random, model.indexes());
            model.apply(&op);
            ReleasedLog::open(dir.path()).write(&[op]);
        }
        let mut log = open(dir.path(), 9000);
        assert!(Content::of(&log).unwrap() == model, "seed {seed}");
        for step in 0..150 {
            let mut ops = Vec::new();
            for _ in 0..random.random_range(1..4) {
                ops.push(random_op(&mut random, model.indexes()));
                model.apply(ops.last().unwrap());
            }
            log.write(&ops, random.random()).unwrap();
            match random.random_range(0..12) {
                0 => log.remove_purged(0).unwrap(),
                1 | 2 => {
                    drop(log);
                    log = open(dir.path(), 9000);
                }
                _ => {}
            }
            let start = random.random_range(model.indexes().start..=model.indexes().end);
            let part = log.read(start, start + 5, random.random_range(1..9000)).unwrap();
            let wanted = model.1.range(start..start + 5).take(part.len().max(1)).map(|(_, entry)| entry.clone());
            assert!(part.iter().map(encode_entry).eq(wanted), "seed {seed}, step {step}");
            assert!(Content::of(&log).unwrap() == model, "seed {seed}, step {step}");
        }
        assert_eq!(log.read(0, 1, 1).unwrap_err().kind(), io::ErrorKind::NotFound);
        log.remove_purged(0).unwrap();
        let files = entries(dir.path()).unwrap();
        assert_eq!(files.len(), log.segments.chain.lock().segments.len() + 1, "only SYNCED is no segment: {files:?}");
    }
}

#[test]
fn a_power_cut_at_any_byte_of_a_write_leaves_all_of_it_or_nothing() {
    // The second log writes into a reused file, which has old records behind the end.
    for is_reused in [false, true] {
        let (dir, log) = filled(5000, 4, 1900);
        if is_reused {
            let inode = log.segments.file(1).metadata().unwrap().ino();
            log.write(&[LogOp::PurgeThrough(log_id(1, 2)), append(1, 4, 4000)], true).unwrap();
            log.write(&[append(1, 5, 1900)], true).unwrap();
            assert_eq!(newest(&log).0.metadata().unwrap().ino(), inode);
        }
        let next = Content::of(&log).unwrap().indexes().end;
        log.write(&[append(1, next, 1950)], true).unwrap();
        let ((file, start), before) = (newest(&log), Content::of(&log).unwrap());
        let old = fs::read(&file).unwrap();
        log.write(&[LogOp::TruncateFrom(next), append(2, next, 200), LogOp::Vote(Vote::new(2, 7))], true).unwrap();
        let (new, end, after) = (fs::read(&file).unwrap(), newest(&log).1, Content::of(&log).unwrap());
        assert!(start < BLOCK_BYTES && BLOCK_BYTES < end && old[..start] == new[..start]);
        forget_syncs(dir.path());
        for cut in start..=end {
            // Either part may reach the disk first. A file that grows may also end at the cut.
            for parts in [[&new[..cut], &old[cut..8192]], [&old[..cut], &new[cut..8192]], [&new[..cut], &[]]] {
                let left = parts.concat();
                fs::write(&file, &left).unwrap();
                let wanted = if left.starts_with(&new[..end]) { &after } else { &before };
                assert!(found(dir.path()).unwrap() == *wanted, "cut at {cut}");
            }
        }
    }
}

#[test]
fn a_power_cut_before_a_segment_has_its_name_leaves_the_log_as_it_was() {
    for unfinished in [UNFINISHED.to_owned(), name(1)] {
        let (dir, log) = filled(1, 3, 10);
        let before = Content::of(&log).unwrap();
        log.write(&[LogOp::TruncateFrom(1), append(2, 1, 10)], true).unwrap();
        fs::rename(newest(&log).0, dir.path().join(unfinished)).unwrap();
        assert!(is_damaged(dir.path()), "this write was acknowledged");
        forget_syncs(dir.path());
        assert_eq!(found(dir.path()).unwrap(), before);
        open(dir.path(), 1).write(&[append(1, 3, 10)], true).unwrap();
        assert_eq!(found(dir.path()).unwrap().indexes(), 0..4);
    }
}

#[test]
fn a_whole_record_behind_an_unfinished_one_never_comes_back() {
    let (dir, log) = filled(SEGMENT_BYTES, 1, 10);
    let (file, start) = newest(&log);
    // It ends with its block, so writing it again leaves the next record as it is.
    let first = [append(1, 1, BLOCK_BYTES - start - 34)];
    log.write(&first, false).unwrap();
    assert_eq!(newest(&log).1, BLOCK_BYTES);
    log.write(&[append(1, 2, 10)], false).unwrap();
    overwrite(&file, start + 100, &[0]);
    open(dir.path(), SEGMENT_BYTES).write(&first, true).unwrap();
    assert_eq!(found(dir.path()).unwrap().indexes(), 0..2);
}

#[test]
fn a_changed_byte_is_never_taken_for_the_end() {
    let (dir, log) = filled(150, 4, 10);
    let last = newest(&log);
    log.write(&[LogOp::Vote(Vote::new(2, 7))], true).unwrap();
    assert_eq!((numbers(dir.path()).unwrap(), &newest(&log).0), (vec![1, 2], &last.0));
    let change_each = |(file, end): &(PathBuf, usize)| {
        for (at, byte) in fs::read(file).unwrap()[..*end].iter().enumerate() {
            overwrite(file, at, &[byte ^ (1 << (at % 8))]);
            assert!(is_damaged(dir.path()), "byte {at} of {}", file.display());
            overwrite(file, at, &[*byte]);
        }
    };
    change_each(&newest(&log));
    // Without the note, only the last record can pass for an unfinished one.
    forget_syncs(dir.path());
    change_each(&last);
    change_each(&(log.segments.file(1), log.segments.chain.lock().segments[0].end));
    assert_eq!(found(dir.path()).unwrap(), Content::of(&log).unwrap());
}

#[test]
fn a_missing_cut_or_exchanged_file_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    ReleasedLog::open(dir.path()).write(&[append(1, 0, 100)]);
    let log = open(dir.path(), 100);
    (1..4).for_each(|index| log.write(&[append(1, index, 100)], true).unwrap());
    drop(log);
    let files = [1, 2, 3].map(|number| dir.path().join(name(number)));
    for (file, other) in files.iter().zip(files.iter().cycle().skip(1)) {
        let good = fs::read(file).unwrap();
        for bad in [&good[..0], &good[..100], &fs::read(other).unwrap()] {
            fs::write(file, bad).unwrap();
            let first = MemberLog::open_read_only(dir.path()).and_then(|log| log.read(0, 1, 1));
            assert!(first.is_err(), "a start reads the first entry, and so finds it");
            assert!(is_damaged(dir.path()), "{} with {} bytes", file.display(), bad.len());
        }
        fs::write(file, good).unwrap();
    }
    let others = ["CURRENT", "SYNCED"].map(|file| dir.path().join(file));
    for missing in files.chunks(1).chain(others.chunks(1)).chain([&files[..]]) {
        for file in missing {
            fs::rename(file, file.with_extension("aside")).unwrap();
        }
        assert!(is_damaged(dir.path()), "{missing:?}");
        for file in missing {
            fs::rename(file.with_extension("aside"), file).unwrap();
        }
    }
    assert_eq!(found(dir.path()).unwrap().indexes(), 0..4);
}

/// The bytes of each segment by its inode, which stays when the file is reused.
fn files_by_inode(log: &MemberLog) -> BTreeMap<u64, (PathBuf, Vec<u8>)> {
    let files = numbers(&log.segments.path).unwrap().into_iter().map(|number| log.segments.file(number));
    files.map(|file| (file.metadata().unwrap().ino(), (file.clone(), fs::read(file).unwrap()))).collect()
}

/// Each sector of a write arrives whole, not at all, or up to some byte.
fn tear(random: &mut StdRng, mut old: Vec<u8>, new: &[u8], sector_bytes: usize) -> Vec<u8> {
    old.resize(new.len(), 0);
    for (old, new) in old.chunks_mut(sector_bytes).zip(new.chunks(sector_bytes)) {
        let arrived = [0, random.random_range(0..new.len()), new.len()][random.random_range(0..3)];
        old[..arrived].copy_from_slice(&new[..arrived]);
    }
    old
}

#[test]
fn power_cuts_that_tear_sectors_of_reused_segments_lose_no_synced_write() {
    for sector_bytes in [512, 4 << 10, 16 << 10] {
        let mut random = StdRng::seed_from_u64(sector_bytes as u64);
        let ((dir, mut log), mut model) = (filled(9000, 0, 0), Content::default());
        let (mut torn_heads, mut unfinished_ends) = (0, 0);
        for step in 0..300 {
            let (before, mut files) = (model.clone(), files_by_inode(&log));
            let ops = [(); 3].map(|()| {
                let op = random_op(&mut random, model.indexes());
                model.apply(&op);
                op
            });
            let position = log.segments.position().unwrap();
            log.write(&ops, true).unwrap();
            if random.random() {
                continue;
            }
            let file = newest(&log).0;
            let old = files.remove(&file.metadata().unwrap().ino());
            torn_heads += usize::from(old.as_ref().is_some_and(|(name, _)| *name != file));
            // A file gets its new name only after the sync.
            let (old_name, old) = old.unwrap_or_else(|| (dir.path().join(UNFINISHED), Vec::new()));
            drop(log);
            fs::write(&file, tear(&mut random, old, &fs::read(&file).unwrap(), sector_bytes)).unwrap();
            fs::rename(&file, old_name).unwrap();
            crate::log::synced::SyncedNote::open(dir.path()).unwrap().set(position).unwrap();

            log = open(dir.path(), 9000);
            let left = Content::of(&log).unwrap();
            let is_whole = left == model && !log.segments.has_unfinished_end;
            assert!(is_whole || left == before, "sectors of {sector_bytes} bytes, step {step}");
            unfinished_ends += usize::from(log.segments.has_unfinished_end);
            model = left;
        }
        assert!(torn_heads > 0 && unfinished_ends > 0, "{torn_heads} heads, {unfinished_ends} ends");
    }
}

/// Three reused segments with three entries each, from index 13 on.
fn reused() -> (tempfile::TempDir, MemberLog) {
    let (dir, log) = filled(3000, 12, 1000);
    log.write(&[append(1, 12, 3000), LogOp::PurgeThrough(log_id(1, 12)), LogOp::Vote(Vote::new(2, 7))], true).unwrap();
    let files = numbers(dir.path()).unwrap().len();
    (13..22).for_each(|index| log.write(&[append(1, index, 1000)], true).unwrap());
    assert_eq!(numbers(dir.path()).unwrap().len(), files);
    (dir, log)
}

fn flip_bit(log: &MemberLog, place: usize, at: usize) {
    let file = log.segments.file(log.segments.chain.lock().segments[place].head.number);
    overwrite(&file, at, &[fs::read(&file).unwrap()[at] ^ 1]);
}

fn store_of(log: MemberLog) -> LogStore {
    LogStore::open(Arc::new(log), 0, Tasks::default()).unwrap().0
}

#[test]
fn the_scrub_finds_damage_in_each_segment_and_a_purge_removes_it() {
    for (place, last) in [(0, 15), (1, 18), (2, 21)] {
        // In the head, and in an entry.
        for at in [3, 1500] {
            let (dir, mut log) = reused();
            log.segments.segment_bytes = SEGMENT_BYTES;
            let (mut model, purge) = (Content::of(&log).unwrap(), LogOp::PurgeThrough(log_id(1, last)));
            flip_bit(&log, place, at);
            let reader = store_of(log).reader();
            reader.scrub(|| true);
            assert_eq!(reader.last_damaged(), Some(last));
            model.apply(&purge);
            reader.disk().write(&[purge], true).unwrap();
            assert_eq!(found(dir.path()).unwrap(), model);
            let reader = store_of(open(dir.path(), 3000)).reader();
            reader.scrub(|| true);
            assert!(reader.damage().is_none());
        }
    }
}

#[test]
fn only_a_read_error_that_means_lost_bytes_is_damage_and_closes_its_segment() {
    let lost = [Errno::IO, Errno::NOENT, Errno::BADMSG].map(|errno| (errno, true));
    let passing = [Errno::MFILE, Errno::NOMEM, Errno::ACCESS].map(|errno| (errno, false));
    for (errno, is_lost) in lost.into_iter().chain(passing) {
        let (_dir, log) = filled(SEGMENT_BYTES, 3, 100);
        let file = newest(&log).0;
        let error = log.segments.judge_read::<()>(1, Some(1), Err(errno.into())).unwrap_err();
        assert_eq!(LogDamage::of(&error).map(|damage| damage.end), is_lost.then_some(3), "{errno}");
        log.write(&[append(1, 3, 100)], true).unwrap();
        assert_eq!(newest(&log).0 != file, is_lost, "{errno}");
    }
}

#[tokio::test]
async fn a_start_drops_damaged_entries_only_if_the_store_has_them() {
    // The segment, the offset, and the last entry that is lost.
    for (place, at, lost) in [(0, 3, 15), (0, 1500, 14), (1, 3, 18)] {
        let (dir, log) = reused();
        let mut model = Content::of(&log).unwrap();
        flip_bit(&log, place, at);
        let start = async |applied| store_of(open(dir.path(), 3000)).drop_damaged(Some(log_id(1, applied))).await;
        assert!(LogDamage::of(&start(lost - 1).await.unwrap_err()).is_some());
        assert_eq!(open(dir.path(), 3000).load().unwrap(), model.0);
        start(lost).await.unwrap();
        model.apply(&LogOp::PurgeThrough(log_id(1, lost)));
        assert_eq!(found(dir.path()).unwrap(), model);
    }
}

#[test]
fn spare_files_are_bounded_and_go_when_the_disk_is_short() {
    let (dir, log) = filled(100, 20, 100);
    log.write(&[LogOp::PurgeThrough(log_id(1, 19))], false).unwrap();
    for (room, spares) in [(u64::MAX, SPARES_MAX), (250, 2), (0, 0)] {
        log.remove_purged(room).unwrap();
        assert_eq!(numbers(dir.path()).unwrap().len(), 1 + spares);
    }
}

/// `docs/internals/formats.md` has this layout.
#[test]
fn golden_records() {
    let notes = LogLoad { committed: Some(log_id(2, 5)), ..LogLoad::default() };
    let head = SegmentHead { number: 3, first: 6, previous_end: 300, notes };
    assert_eq!(head.encode()[..], [1, 3, 6, 0xac, 2, 0, 1, 2, 5, 0]);
    let (id, vote) = (log_id(2, 5), LogOp::Vote(Vote::new(2, 7)));
    let body =
        encode_ops(&[append(2, 6, 1), LogOp::TruncateFrom(7), LogOp::PurgeThrough(id), vote, LogOp::Committed(id)]);
    assert_eq!(body[..], [1, 5, 0, 6, 5, 1, 1, 2, 6, 0xab, 1, 7, 2, 2, 5, 3, 2, 0, 0, 0, 0, 0, 0, 0, 7, 0, 4, 2, 5]);
    let checked = [0, 0, 0, 2, 0, 0, 0, 34, 1, 0];
    let sum = xxhash_rust::xxh3::xxh3_64_with_seed(&checked, 9 ^ 0x40).to_be_bytes();
    assert_eq!(record::frame(9, 0x40, 34, &[1, 0]).unwrap(), [&9u64.to_be_bytes()[..], &sum, &checked].concat());
}
