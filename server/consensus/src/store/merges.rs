//! Decides when a database may merge its tables (which `RocksDB` calls compaction). A merge first takes as much disk
//! space as the tables that it merges. On a nearly full disk it would take the rest, and then no write succeeds.
//!
//! Invariants:
//! - A database merges nothing until it is told how much space a merge may take.
//! - While it may not merge, tables pile up and reads get slower. Writes go on, and are never delayed for this.
//! - On Linux, a merge gives way to the member's other threads, but still gets a share of a busy processor.

use std::thread;

use parking_lot::Mutex;
use rocksdb::{DB, Env, Error, LiveFile, Options};

/// `RocksDB` adds tables to a merge of lower levels up to this size. A single table with all below it may be larger.
const MERGE_BYTES_MAX: u64 = 512 << 20;
/// Hysteresis: a database that has stopped merging needs this much extra room before it may start again.
const SLACK_BYTES: u64 = 64 << 20;
/// More level-0 tables than will ever exist: this turns a trigger off.
const NEVER: i32 = 1 << 20;
/// Turns a limit off.
const NONE: usize = 0;
/// A thread that is this much nicer gets a tenth of a core beside a busy one. `RocksDB`'s own low priority gets only a
/// seventieth, so a busy neighbour could let tables pile up.
const NICER_BY: i32 = 10;

/// Whether a database merges its tables. `None`: unknown, because the last change failed.
pub struct MergeControl(Mutex<Option<bool>>);

impl MergeControl {
    /// Sets the options of a database that merges nothing until it is told to.
    pub fn set_up(options: &mut Options) -> Self {
        options.set_disable_auto_compactions(true);
        // `RocksDB` may take up to twice this.
        options.set_max_compaction_bytes(MERGE_BYTES_MAX / 2);
        // Tables that are not merged must not delay writes: the whole cluster waits for the log and the apply thread.
        options.set_level_zero_slowdown_writes_trigger(NEVER);
        options.set_level_zero_stop_writes_trigger(NEVER);
        options.set_soft_pending_compaction_bytes_limit(NONE);
        options.set_hard_pending_compaction_bytes_limit(NONE);
        Self(Mutex::new(Some(false)))
    }

    /// Lets the database merge as long as a merge needs at most `room` bytes.
    pub fn merge_within(&self, db: &DB, room: u64) -> Result<(), Error> {
        let mut state = self.0.lock();
        let room = if *state == Some(true) { room } else { room.saturating_sub(SLACK_BYTES) };
        let may = needed_bytes(db, room)? <= room;
        if *state != Some(may) {
            // After an error, the option may have changed or not.
            *state = None;
            db.set_options(&[("disable_auto_compactions", if may { "false" } else { "true" })])?;
            *state = Some(may);
        }
        Ok(())
    }
}

/// The default options. Each use of a database begins with these, because they start the one thread that merges in
/// this process. Even to read or to delete a database, `RocksDB` would start that thread with the usual priority.
pub(crate) fn default_options() -> Options {
    // A new thread inherits the priority of its parent, and a thread cannot get its earlier priority back.
    let parent = || {
        if rustix::process::nice(NICER_BY).is_ok()
            && let Ok(mut env) = Env::new()
        {
            env.set_background_threads(1);
        }
    };
    // Elsewhere, the priority belongs to the whole process.
    if cfg!(target_os = "linux") {
        thread::scope(|scope| drop(scope.spawn(parent)));
    }
    Options::default()
}

/// An upper limit of the bytes that a merge may need.
fn needed_bytes(db: &DB, room: u64) -> Result<u64, Error> {
    let number = |name| db.property_int_value(name);
    let all = number("rocksdb.live-sst-files-size")?.unwrap_or(u64::MAX);
    // No merge needs more than all tables together. A closer look is needed only if that does not fit.
    if all <= room {
        return Ok(all);
    }
    let next = number("rocksdb.base-level")?.and_then(|level| i32::try_from(level).ok()).unwrap_or(1);
    Ok(largest_merge(&db.live_files()?, next))
}

/// The bytes that the largest possible merge writes. Tables of level 0 are merged into the level `next`.
fn largest_merge(files: &[LiveFile], next: i32) -> u64 {
    let bytes = |wanted: &dyn Fn(&LiveFile) -> bool| {
        files.iter().filter(|file| wanted(file)).map(|file| file.size as u64).sum::<u64>()
    };
    let first = bytes(&|file| file.level == 0 || file.level == next);
    let lower = files.iter().filter(|file| file.level > 0).map(|file| {
        let below = bytes(&|other| other.level == file.level + 1 && overlap(file, other));
        if below == 0 { 0 } else { (file.size as u64 + below).max(MERGE_BYTES_MAX) }
    });
    lower.fold(first, u64::max)
}

fn overlap(a: &LiveFile, b: &LiveFile) -> bool {
    a.start_key <= b.end_key && b.start_key <= a.end_key
}

#[cfg(test)]
mod tests {
    use rocksdb::WaitForCompactOptions;

    use super::*;

    fn file(level: i32, keys: (u8, u8), mib: usize) -> LiveFile {
        LiveFile {
            column_family_name: String::new(),
            name: String::new(),
            size: mib << 20,
            level,
            start_key: Some(vec![keys.0]),
            end_key: Some(vec![keys.1]),
            num_entries: 0,
            num_deletions: 0,
        }
    }

    #[test]
    fn a_merge_takes_the_first_level_with_all_of_the_next_or_a_table_with_all_below_it() {
        let mib = |files: &[LiveFile], next| largest_merge(files, next) >> 20;
        let flushed = [file(0, (0, 99), 3), file(0, (0, 99), 4)];
        assert_eq!(mib(&[], 6), 0);
        assert_eq!(mib(&flushed, 6), 7);
        let lowest = [file(6, (0, 40), 1_000), file(6, (50, 60), 300)];
        let shallow: Vec<_> = flushed.iter().chain(&lowest).cloned().collect();
        assert_eq!(mib(&shallow, 6), 1_307);
        assert_eq!(mib(&shallow, 5), 7, "the next one is empty");
        let with = |middle: LiveFile| mib(&[shallow.clone(), vec![middle]].concat(), 5);
        assert_eq!(with(file(5, (45, 49), 20)), 27, "none below it");
        assert_eq!(with(file(5, (45, 50), 20)), 512, "others may come with it");
        assert_eq!(with(file(5, (39, 50), 20)), 1_320);
    }

    fn tables(db: &DB) -> usize {
        db.live_files().unwrap().len()
    }

    #[test]
    fn tables_pile_up_without_room_and_are_merged_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_level_zero_file_num_compaction_trigger(4);
        let merges = MergeControl::set_up(&mut options);
        let db = DB::open(&options, dir.path()).unwrap();
        let table = |n: u64| {
            db.put(b"first", n.to_be_bytes()).unwrap();
            db.put(b"last", vec![7; 4096]).unwrap();
            db.flush().unwrap();
        };
        (0..50).for_each(table);
        assert_eq!(tables(&db), 50, "none is merged, and no write was held back");

        merges.merge_within(&db, SLACK_BYTES).unwrap();
        assert_eq!(tables(&db), 50, "there is no room for any of it");
        merges.merge_within(&db, SLACK_BYTES + (1 << 20)).unwrap();
        db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
        assert_eq!(tables(&db), 1);

        merges.merge_within(&db, 0).unwrap();
        (0..20).for_each(table);
        assert_eq!(tables(&db), 21);
    }
}
