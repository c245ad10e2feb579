//! Saves snapshots on a schedule, and keeps the newest ones.
//!
//! Invariants:
//! - A file gets its name only when it is complete and synced. So the newest `backup-keep` complete ones always stay.
//! - Only backups with the name of this member and the id of its cluster are deleted. So members can share a directory,
//!   and a member that has started empty keeps the backups of the cluster that it replaces.
//! - The newest backup of an earlier state version stays too, because only it lets the previous release come back.
//! - A member that is behind its own backups saves none, because the new ones would replace better ones.
//! - The schedule follows from the newest of these files. So restarts neither delay nor repeat a backup.
//! - A backup never takes the disk reserve, because the directory may be on the disk of the store.

use std::convert::Infallible;
use std::error::Error;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prost_types::Timestamp;
use quorate_base::config::Backups;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Work;
use quorate_consensus::archive::{self, ArchiveOrigin};
use quorate_consensus::store::state_dir::{free_bytes_at, sync_parent};
use quorate_proto::Revision;
use quorate_state::versions::FIRST;
use tokio::time::timeout;

use crate::Member;

/// A failed backup is tried again after this time, unless the interval is shorter. Each alarm is checked as often.
const RETRY: Duration = Duration::from_mins(1);
/// The time in the name of a file. Each 0 stands for a digit.
const TIME_PATTERN: &str = "0000-00-00T000000Z";
const EXTENSION: &str = ".qsnap";

type Failure = Box<dyn Error + Send + Sync>;

/// Runs until the future is dropped. `settings` changes with a reload.
pub async fn run(
    member: Arc<Member>,
    name: String,
    mut settings: latest::Receiver<Option<Backups>>,
) -> Result<(), Infallible> {
    let mut logged = None;
    loop {
        let backups = settings.borrow_and_update().clone();
        let interval = backups.as_ref().map_or(0, |backups| backups.interval.as_secs().cast_signed());
        member.tasks.metrics.backup_interval_seconds.set(interval);
        let (mut pause, mut alarms) = (Duration::MAX, Vec::new());
        if let Some(backups) = backups {
            let retry = backups.interval.min(RETRY);
            let schedule = Schedule { member: Arc::clone(&member), name: name.clone(), backups };
            let work = move || {
                let mut foreign = None;
                (schedule.save_if_due(&mut foreign), foreign)
            };
            let done = member.tasks.blocking(Work::Snapshot, work).await;
            let (saved, foreign) = done.unwrap_or_else(|panic| (Err(panic.into()), None));
            pause = saved.unwrap_or_else(|error| {
                member.tasks.metrics.backups_failed.inc();
                tracing::warn!(%error, "a scheduled backup has failed");
                alarms.push(format!("the last scheduled backup has failed: {error}"));
                retry
            });
            if let Some(foreign) = &foreign {
                pause = pause.min(retry);
                if logged.as_ref() != Some(foreign) {
                    tracing::warn!("{foreign}");
                }
                alarms.push(foreign.clone());
            }
            logged = foreign;
        }
        *member.operations.backup_failure.lock() = (!alarms.is_empty()).then(|| alarms.join("; "));
        if let Ok(Err(_)) = timeout(pause, settings.changed()).await {
            return Ok(());
        }
    }
}

struct Schedule {
    member: Arc<Member>,
    name: String,
    backups: Backups,
}

/// The files in the directory whose names are those of this member's backups, the oldest first.
#[derive(Default)]
struct Existing {
    own: Vec<OwnBackup>,
    /// The highest revision among `own`.
    revision: Option<Revision>,
    /// Files of another cluster, and files whose header cannot be read.
    foreign: Vec<PathBuf>,
}

struct OwnBackup {
    path: PathBuf,
    /// `None`: an older release has saved it.
    state_version: Option<u32>,
}

impl Schedule {
    /// Returns the time until the next backup. Sets `alarm` if the directory has backups of another cluster.
    fn save_if_due(&self, alarm: &mut Option<String>) -> Result<Duration, Failure> {
        let Backups { dir, interval, keep } = &self.backups;
        let in_dir = |error: Failure| format!("{}: {error}", dir.display());
        let Existing { own, revision, foreign } = self.existing().map_err(in_dir)?;
        *alarm = foreign.last().map(|newest| {
            format!(
                "backups of another cluster, or unreadable ones, are in backup-dir: {}, the newest is {}. This member never \
                 deletes them. If it has lost its data, restore the newest; otherwise move them to another directory",
                foreign.len(),
                newest.display()
            )
        });
        // An operator may have lowered `keep` because the disk is full.
        let older = delete_all_but(*keep, own, self.member.state_version())?;
        let mut times = older.iter().rev().filter_map(|old| old.path.metadata().and_then(|file| file.modified()).ok());
        // A file from the future, after the clock was set back, must not stop the backups.
        if let Some((newest, age)) = times.find_map(|time| Some((time, time.elapsed().ok()?))) {
            self.member.tasks.metrics.newest_backup_seconds.set(unix_seconds(newest));
            if let Some(left) = interval.checked_sub(age) {
                return Ok(left);
            }
        }
        if let Some(saved) = revision.filter(|saved| saved.get() > self.member.consensus.applied_now().revision) {
            return Err(format!("this member has not caught up with revision {saved} of its earlier backups").into());
        }
        let saved = self.save().map_err(in_dir)?;
        self.member.tasks.metrics.newest_backup_seconds.set(unix_seconds(SystemTime::now()));
        tracing::info!(file = %saved.display(), "saved a backup");
        delete_all_but(keep.saturating_sub(1), older, self.member.state_version())?;
        Ok(*interval)
    }

    fn existing(&self) -> Result<Existing, Failure> {
        fs::create_dir_all(&self.backups.dir)?;
        let mut files =
            fs::read_dir(&self.backups.dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, Failure>>()?;
        files.retain(|path| {
            path.file_name().and_then(|file| file.to_str()).is_some_and(|file| is_backup(file, &self.name))
        });
        files.sort();
        let mut files: Vec<_> =
            files.into_iter().map(|path| (File::open(&path).ok().and_then(archive::origin), path)).collect();
        // The date in a name may be wrong. Backups from the future must not outlast those with newer data.
        let own_revision =
            |origin: &ArchiveOrigin| (origin.cluster_id == self.member.identity.cluster_id).then_some(origin.revision);
        files.sort_by_key(|(origin, _)| origin.as_ref().and_then(own_revision));
        let mut existing = Existing::default();
        for (origin, path) in files {
            match origin {
                Some(ArchiveOrigin { cluster_id, revision, state_version })
                    if cluster_id == self.member.identity.cluster_id =>
                {
                    existing.revision = existing.revision.max(Some(revision));
                    existing.own.push(OwnBackup { path, state_version });
                }
                _ => existing.foreign.push(path),
            }
        }
        Ok(existing)
    }

    fn save(&self) -> Result<PathBuf, Failure> {
        let (dir, name) = (&self.backups.dir, &self.name);
        let time = Timestamp { seconds: unix_seconds(SystemTime::now()), nanos: 0 }.to_string().replace(':', "");
        // The name is always the same, so that crashes leave at most one such file.
        let partial = dir.join(format!(".{name}.partial"));
        if let Err(error) = self.write(&partial) {
            // The file may not exist yet.
            let _ = fs::remove_file(&partial);
            return Err(error);
        }
        let complete = dir.join(format!("{name}-{time}{EXTENSION}"));
        if complete.exists() {
            fs::remove_file(&partial)?;
            return Err(format!("{} exists already", complete.display()).into());
        }
        fs::rename(&partial, &complete)?;
        sync_parent(&complete)?;
        Ok(complete)
    }

    fn write(&self, path: &Path) -> Result<(), Failure> {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        let mut export = self.member.consensus.export(self.member.identity.cluster_id)?;
        export.packer.check_store(|| !self.member.tasks.is_stopping())?;
        let mut left = export.packer.total_bytes()?;
        while let Some(chunk) = export.packer.next_chunk()? {
            // Each time, because other members may be writing to the same disk.
            if free_bytes_at(path)?.saturating_sub(left) < self.member.consensus.disk().reserve_bytes() {
                return Err("the backup would leave less than disk-reserve-bytes free; lower backup-keep".into());
            }
            left = left.saturating_sub(chunk.len() as u64);
            if self.member.tasks.is_stopping() {
                return Err("the member is stopping".into());
            }
            file.write_all(&chunk)?;
        }
        Ok(file.sync_all()?)
    }
}

/// Deletes files from the beginning of the list, except the newest one from before the state version in force. Returns the
/// last `keep` files.
fn delete_all_but(keep: usize, mut files: Vec<OwnBackup>, in_force: u32) -> Result<Vec<OwnBackup>, Failure> {
    // Only the first moments of a new cluster have the first version.
    let way_back =
        files.iter().rposition(|file| file.state_version != Some(FIRST) && file.state_version < Some(in_force));
    for (index, OwnBackup { path, .. }) in files.drain(..files.len().saturating_sub(keep)).enumerate() {
        if Some(index) != way_back {
            fs::remove_file(&path).map_err(|error| format!("cannot delete {}: {error}", path.display()))?;
        }
    }
    Ok(files)
}

/// Whether a file has a name such as `n1-2027-01-31T120000Z.qsnap`.
fn is_backup(file: &str, member: &str) -> bool {
    let time = file.strip_prefix(member).and_then(|rest| rest.strip_prefix('-')?.strip_suffix(EXTENSION));
    time.is_some_and(|time| time.replace(|c: char| c.is_ascii_digit(), "0") == TIME_PATTERN)
}

fn unix_seconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_backup_from_before_the_state_version_stays() {
        let left = |versions: &[Option<u32>]| {
            let dir = tempfile::tempdir().unwrap();
            let path = |index: usize| dir.path().join(index.to_string());
            let file = |(index, &state_version)| OwnBackup { path: path(index), state_version };
            let files: Vec<_> = versions.iter().enumerate().map(file).collect();
            files.iter().try_for_each(|file| fs::write(&file.path, "")).unwrap();
            delete_all_but(1, files, 6).unwrap();
            (0..versions.len()).filter(|index| path(*index).exists()).collect::<Vec<_>>()
        };
        assert_eq!(left(&[None, Some(3), Some(3), Some(6), Some(6)]), [2, 4]);
        assert_eq!(left(&[None, None, Some(6), Some(6)]), [1, 3], "older releases note no version");
        assert_eq!(left(&[Some(3), Some(3)]), [1]);
        assert_eq!(left(&[Some(FIRST), Some(6), Some(6)]), [2], "a new cluster has no release to go back to");
    }

    #[test]
    fn files_of_people_and_of_other_members_are_no_backups_of_this_one() {
        assert!(is_backup("n1-2027-01-31T120000Z.qsnap", "n1"));
        for other in ["n1-b-2027-01-31T120000Z.qsnap", "n1-before-upgrade.qsnap", "n1-2027-01-31T120000Z.qsnap.gz"] {
            assert!(!is_backup(other, "n1"), "{other}");
        }
    }
}
