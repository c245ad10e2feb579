//! Scheduled backups in `backup-dir`, with names such as `n1-2027-01-31T120000Z.qsnap`. An encrypted file has no readable
//! header, so its name also has the cluster id, the revision and the state version.
//!
//! Invariants:
//! - Only files with the name of this member count. So members can share a directory.
//! - A backup never takes the disk reserve, because the directory may be on the disk of the store.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use quorate_base::config::{Config, Recipients};
use quorate_base::files::sync_parent;
use quorate_consensus::archive::{self, ArchiveOrigin};
use quorate_consensus::store::state_dir::free_bytes_at;
use quorate_proto::Revision;

use super::{
    BackupPlan, BackupTarget, ENCRYPTED_EXTENSION, EXTENSION, Failure, OwnBackup, name_ending, read_cluster,
    read_ending, split_time, time_for_name, unix_seconds,
};
use crate::Member;

pub(crate) struct Directory {
    member: Arc<Member>,
    name: String,
    dir: PathBuf,
    recipients: Recipients,
}

impl BackupTarget for Directory {
    const SETTING: &str = "backup-dir";

    fn plan(member: &Member, config: &Config) -> Option<BackupPlan> {
        let plan =
            config.backups.as_ref().map(|it| BackupPlan { interval: it.interval, keep: it.keep, is_shared: false });
        member.tasks.metrics.backup_interval_seconds.set(plan.map_or(0, |plan| plan.interval.as_secs().cast_signed()));
        plan
    }

    fn open(member: &Arc<Member>, config: &Config) -> Result<Self, Failure> {
        let dir = config.backups.as_ref().ok_or("backup-dir is not set")?.dir.clone();
        let (name, recipients) = (config.name.clone(), config.backup_recipients.clone());
        Ok(Self { member: Arc::clone(member), name, dir, recipients })
    }

    fn list(&self, alarms: &mut Vec<String>) -> Result<Vec<OwnBackup>, Failure> {
        let (mut own, mut foreign) = (Vec::new(), Vec::new());
        for name in self.file_names().map_err(|error| self.in_dir(&error))? {
            let Some(ending) = ending_of(&name, &self.name) else { continue };
            let path = self.dir.join(&name);
            match (origin_of(&path, ending), path.metadata().and_then(|file| file.modified())) {
                (Some(ArchiveOrigin { cluster_id, revision, state_version }), Ok(time))
                    if cluster_id == self.member.identity.cluster_id =>
                {
                    own.push(OwnBackup { name, time, revision, state_version });
                }
                _ => foreign.push(path),
            }
        }
        alarms.extend(foreign.last().map(|newest| {
            format!(
                "backups of another cluster, or unreadable ones, are in backup-dir: {}, the newest is {}. This member never \
                 deletes them. If it has lost its data, restore the newest; otherwise move them to another directory",
                foreign.len(),
                newest.display()
            )
        }));
        // The date in a name may be wrong. Backups from the future must not outlast those with newer data.
        own.sort_by_key(|backup| backup.revision);
        Ok(own)
    }

    fn save(&self) -> Result<String, Failure> {
        // The name is always the same, so that crashes leave at most one such file.
        let partial = self.dir.join(format!(".{}.partial", self.name));
        self.save_through(&partial).map_err(|error| {
            // The file may not exist.
            let _ = fs::remove_file(&partial);
            self.in_dir(&error)
        })
    }

    fn delete(&self, name: &str) -> Result<(), Failure> {
        let path = self.dir.join(name);
        Ok(fs::remove_file(&path).map_err(|error| format!("cannot delete {}: {error}", path.display()))?)
    }

    fn note_newest(&self, time: SystemTime) {
        self.member.tasks.metrics.newest_backup_seconds.set(unix_seconds(time));
    }
}

impl Directory {
    fn in_dir(&self, error: &Failure) -> Failure {
        format!("{}: {error}", self.dir.display()).into()
    }

    /// Sorted.
    fn file_names(&self) -> Result<Vec<String>, Failure> {
        fs::create_dir_all(&self.dir)?;
        let entries = fs::read_dir(&self.dir)?.collect::<Result<Vec<_>, _>>()?;
        let mut names: Vec<String> = entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        Ok(names)
    }

    fn save_through(&self, partial: &Path) -> Result<String, Failure> {
        let (member, time) = (&self.member, time_for_name());
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(partial)?;
        let export = member.export_for_backup()?;
        let ending = if self.recipients.is_empty() {
            EXTENSION.to_owned()
        } else {
            format!("-{:016x}{}", member.identity.cluster_id, name_ending(&export, &self.recipients))
        };
        // Each time, because other members may be writing to the same disk.
        let has_room = |left| {
            if free_bytes_at(partial)?.saturating_sub(left) < member.consensus.disk().reserve_bytes() {
                return Err("the backup would leave less than disk-reserve-bytes free; lower backup-keep".into());
            }
            Ok(())
        };
        member.pack_backup(export, (file, &self.recipients), has_room)?.sync_all()?;
        let complete = self.dir.join(format!("{}-{time}{ending}", self.name));
        if complete.exists() {
            return Err(format!("{} exists already", complete.display()).into());
        }
        fs::rename(partial, &complete)?;
        sync_parent(&complete)?;
        Ok(complete.display().to_string())
    }
}

/// If the file is a scheduled backup: the newest one of its cluster in the same directory, if that has a higher revision. The
/// backups of all members count.
pub fn newer_backup_beside(file: &Path) -> Option<PathBuf> {
    let file = file.canonicalize().ok()?;
    let own = scheduled(&file)?;
    newer_backup_in(file.parent()?, own.cluster_id, own.revision)
}

/// The newest scheduled backup of a cluster in this directory, if it is above `revision`.
pub fn newer_backup_in(dir: &Path, cluster_id: u64, revision: Revision) -> Option<PathBuf> {
    let newer = fs::read_dir(dir).ok()?.flatten().filter_map(|entry| {
        let other = scheduled(&entry.path())?;
        (other.cluster_id == cluster_id && other.revision > revision).then(|| (other.revision, entry.path()))
    });
    newer.max().map(|(_, path)| path)
}

fn scheduled(path: &Path) -> Option<ArchiveOrigin> {
    let name = path.file_name()?.to_str().filter(|_| path.is_file())?;
    origin_of(path, name.match_indices('-').find_map(|(at, _)| ending_of(name, &name[..at]))?)
}

fn origin_of(path: &Path, ending: &str) -> Option<ArchiveOrigin> {
    origin_in_name(ending).or_else(|| File::open(path).ok().and_then(archive::origin))
}

/// What follows the time, if the file is a backup of this member.
fn ending_of<'a>(file: &'a str, member: &str) -> Option<&'a str> {
    let (_, ending) = split_time(file.strip_prefix(member)?.strip_prefix('-')?)?;
    (ending == EXTENSION || origin_in_name(ending).is_some()).then_some(ending)
}

fn origin_in_name(ending: &str) -> Option<ArchiveOrigin> {
    let rest = ending.strip_prefix('-').filter(|rest| rest.ends_with(ENCRYPTED_EXTENSION))?;
    let (cluster, rest) = rest.split_at(rest.find('-')?);
    let (revision, state_version) = read_ending(rest)?;
    Some(ArchiveOrigin { cluster_id: read_cluster(cluster)?, revision, state_version: Some(state_version) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_people_and_of_other_members_are_no_backups_of_this_one() {
        for own in ["n1-2027-01-31T120000Z.qsnap", "n1-2027-01-31T120000Z-00000000000000c1-1207-v7.qsnap.age"] {
            assert!(ending_of(own, "n1").is_some(), "{own}");
        }
        for other in [
            "n1-b-2027-01-31T120000Z.qsnap",
            "n1-before-upgrade.qsnap",
            "n1-2027-01-31T120000Z.qsnap.gz",
            "n1-2027-01-31T120000Z.qsnap.age",
            "n1-2027-01-31T120000Z-00000000000000c1-1207-v7.qsnap",
        ] {
            assert!(ending_of(other, "n1").is_none(), "{other}");
        }
    }
}
