//! Scheduled backups in a bucket: `PREFIX/CLUSTER-ID/2027-01-31T120000Z-REVISION-vSTATE-VERSION.qsnap`.
//!
//! Invariants:
//! - Retention reads only names, and only those below the id of this cluster.
//! - An old backup is deleted only when `backup-keep` newer ones are complete.

use std::sync::Arc;
use std::time::SystemTime;

use quorate_base::config::{BucketUrl, Config, Recipients};

use super::bucket::Bucket;
use super::{BackupPlan, BackupTarget, Failure, OwnBackup, name_ending, time_for_name, unix_seconds};
use crate::Member;

pub(crate) struct Series {
    member: Arc<Member>,
    bucket: Bucket,
    /// The prefix with the id of the cluster.
    folder: BucketUrl,
    recipients: Recipients,
}

impl BackupTarget for Series {
    const SETTING: &str = "backup-url";

    fn plan(member: &Member, config: &Config) -> Option<BackupPlan> {
        let plan =
            config.uploads.as_ref().map(|it| BackupPlan { interval: it.interval, keep: it.keep, is_shared: true });
        member.tasks.metrics.upload_interval_seconds.set(plan.map_or(0, |plan| plan.interval.as_secs().cast_signed()));
        plan
    }

    fn open(member: &Arc<Member>, config: &Config) -> Result<Self, Failure> {
        let uploads = config.uploads.as_ref().ok_or("backup-url is not set")?;
        let path = format!("{}/{:016x}", uploads.url.path, member.identity.cluster_id);
        let folder = BucketUrl { path: path.trim_start_matches('/').to_owned(), ..uploads.url.clone() };
        let tasks = member.tasks.clone();
        let bucket = Bucket::open(&folder.bucket, &uploads.access, move || !tasks.is_stopping());
        let bucket = bucket.map_err(|error| format!("{}: {error}", uploads.url))?;
        Ok(Self { member: Arc::clone(member), bucket, folder, recipients: config.backup_recipients.clone() })
    }

    fn list(&self, _: &mut Vec<String>) -> Result<Vec<OwnBackup>, Failure> {
        let mut found = self.bucket.backups(&self.folder.path).map_err(|error| format!("{}: {error}", self.folder))?;
        found.retain(|backup| backup.path.rsplit_once('/').is_some_and(|(folder, _)| folder == self.folder.path));
        let own = found.into_iter().map(|backup| OwnBackup {
            name: backup.path,
            time: backup.time,
            revision: backup.revision,
            state_version: Some(backup.state_version),
        });
        Ok(own.collect())
    }

    fn save(&self) -> Result<String, Failure> {
        let (time, export) = (time_for_name(), self.member.export_for_backup()?);
        let path = format!("{}/{time}{}", self.folder.path, name_ending(&export, &self.recipients));
        let url = BucketUrl { path, ..self.folder.clone() };
        let upload = || -> Result<(), Failure> {
            let upload = self.bucket.upload(&url.path, export.packer.total_bytes()?)?;
            Ok(self.member.pack_backup(export, (upload, &self.recipients), |_| Ok(()))?.finish()?)
        };
        upload().map_err(|error| format!("{}: {error}", self.folder))?;
        Ok(url.to_string())
    }

    fn delete(&self, name: &str) -> Result<(), Failure> {
        let advice = "the new backup is saved. If the bucket forbids deletes, set backup-keep to all";
        Ok(self.bucket.delete(name).map_err(|error| format!("cannot delete {name}: {error}; {advice}"))?)
    }

    fn note_newest(&self, time: SystemTime) {
        self.member.tasks.metrics.newest_upload_seconds.set(unix_seconds(time));
    }
}
