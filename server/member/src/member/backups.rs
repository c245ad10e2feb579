//! Saves snapshots on a schedule, and keeps the newest ones. The rules are the same for a directory and for a bucket.
//!
//! Invariants:
//! - A backup gets its name only when it is complete and durable. So the newest `backup-keep` complete ones always stay.
//! - Only backups of this cluster are deleted. So a member that has started empty keeps those of the cluster that it replaces.
//! - The newest backup of an earlier state version stays too, because only it lets the previous release come back.
//! - A member that stands aside, or is behind the existing backups, saves none, because the new ones would replace
//!   better ones.
//! - The schedule follows from the newest backup. So restarts and elections neither delay nor repeat one.
//! - A failed delete prevents no backup. Each look tries it again, so its alarm lasts as long as its cause.

pub(crate) mod bucket;
mod credentials;
pub(crate) mod directory;
mod http;
mod listing;
mod series;

use std::convert::Infallible;
use std::error::Error;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prost_types::Timestamp;
use quorate_base::config::{Config, Recipients};
use quorate_base::runbook::Symptom;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Work;
use quorate_consensus::archive::export::Export;
use quorate_proto::Revision;
use quorate_state::versions::FIRST;
use tokio::time::timeout;

use crate::Member;
pub(crate) use directory::Directory;
pub(crate) use series::Series;

/// A failed backup is tried again after this time, unless the interval is shorter. Each alarm is checked as often.
const RETRY: Duration = Duration::from_mins(1);
/// A look ends its deletes after this many failures. A bucket that forbids them may have thousands of old backups.
const FAILED_DELETES_MAX: usize = 8;
/// The time in the name of a backup. Each 0 stands for a digit.
const TIME_PATTERN: &str = "0000-00-00T000000Z";
const EXTENSION: &str = ".qsnap";
const ENCRYPTED_EXTENSION: &str = ".qsnap.age";

type Failure = Box<dyn Error + Send + Sync>;

/// A place for backups, for one look at it. Its calls block their thread.
pub(crate) trait BackupTarget: Sized + Send + 'static {
    /// The setting that names the place.
    const SETTING: &str;

    /// `None`: the settings name no such place. It reports the interval to the metrics.
    fn plan(member: &Member, config: &Config) -> Option<BackupPlan>;
    fn open(member: &Arc<Member>, config: &Config) -> Result<Self, Failure>;
    /// The backups of this cluster, the oldest first. It may add an alarm.
    fn list(&self, alarms: &mut Vec<String>) -> Result<Vec<OwnBackup>, Failure>;
    /// Saves a backup, and gives its name.
    fn save(&self) -> Result<String, Failure>;
    fn delete(&self, name: &str) -> Result<(), Failure>;
    fn note_newest(&self, time: SystemTime);
}

#[derive(Clone, Copy)]
pub(crate) struct BackupPlan {
    interval: Duration,
    keep: usize,
    /// All members have this place, and only the leader writes to it.
    is_shared: bool,
}

pub(crate) struct OwnBackup {
    name: String,
    time: SystemTime,
    revision: Revision,
    /// `None`: an older release has saved it.
    state_version: Option<u32>,
}

/// Runs until the future is dropped. `settings` changes with a reload.
pub(crate) async fn run<T: BackupTarget>(
    member: Arc<Member>,
    mut settings: latest::Receiver<Config>,
) -> Result<(), Infallible> {
    let see = Symptom::Backup.link();
    let (mut logged, mut planned_since) = (Vec::new(), None);
    loop {
        let config = settings.borrow_and_update().clone();
        let (mut pause, mut alarms, plan) = (Duration::MAX, Vec::new(), T::plan(&member, &config));
        let blank = config.blank_backup_settings.get(T::SETTING).cloned();
        planned_since = plan.map(|_| planned_since.unwrap_or_else(SystemTime::now));
        if let Some((plan, since)) = plan.zip(planned_since) {
            let saves = !plan.is_shared || member.leads_with_all_writes().await;
            let round = BackupRound { member: Arc::clone(&member), plan, saves, since };
            let work = move || {
                let mut alarms = Vec::new();
                let checked = config.check_backup_recipients().map_err(Failure::from);
                let target = checked.and_then(|()| T::open(&round.member, &config));
                (target.and_then(|target| round.save_if_due(&target, &mut alarms)), alarms)
            };
            let done;
            (done, alarms) = member
                .tasks
                .blocking(Work::Snapshot, work)
                .await
                .unwrap_or_else(|panic| (Err(panic.into()), Vec::new()));
            alarms.iter().filter(|alarm| !logged.contains(*alarm)).for_each(|alarm| tracing::warn!(see, "{alarm}"));
            logged.clone_from(&alarms);
            match done {
                Ok(left) => pause = left,
                Err(error) => {
                    member.tasks.metrics.backups_failed.inc();
                    tracing::warn!(%error, see, "a scheduled backup has failed");
                    alarms.insert(0, format!("the last scheduled backup has failed: {error}"));
                }
            }
            if !alarms.is_empty() {
                pause = pause.min(plan.retry());
            }
        }
        if let Some(variable) = blank {
            let alarm = format!("{variable} is empty, so no backup goes there; give it a value, or remove it");
            tracing::warn!(see, "{alarm}");
            alarms.push(alarm);
        }
        member.set_backup_alarm(T::SETTING, &alarms);
        if let Ok(Err(_)) = timeout(pause, settings.changed()).await {
            return Ok(());
        }
    }
}

impl BackupPlan {
    fn retry(self) -> Duration {
        self.interval.min(RETRY)
    }
}

struct BackupRound {
    member: Arc<Member>,
    plan: BackupPlan,
    /// False: this member only looks. So wrong credentials show before it leads, and so does a leader that never finishes.
    saves: bool,
    /// Since when this member has had a schedule.
    since: SystemTime,
}

impl BackupRound {
    /// Returns the time until the next look.
    fn save_if_due(&self, target: &impl BackupTarget, alarms: &mut Vec<String>) -> Result<Duration, Failure> {
        let BackupPlan { interval, keep, is_shared } = self.plan;
        let (mut own, in_force) = (target.list(alarms)?, self.member.state_version());
        let revision = own.iter().map(|backup| backup.revision).max();
        let mut old = take_surplus(keep, &mut own, in_force);
        if !is_shared {
            // An operator may have lowered `keep` because the disk is full. The next attempt below reports a failure.
            old.retain(|name| target.delete(name).is_err());
        }
        // A backup from the future, after the clock was set back, must not stop the backups.
        let newest = own.iter().rev().find_map(|backup| Some((backup.time, backup.time.elapsed().ok()?)));
        if let Some((time, age)) = newest {
            target.note_newest(time);
            if let Some(left) = interval.checked_sub(age) {
                if self.saves {
                    return delete_each(target, &old).map(|()| left);
                }
                // After an election, this member must take over the failed deletes and their alarm.
                return Ok(if old.is_empty() { left } else { left.min(self.plan.retry()) });
            }
        }
        if !self.saves {
            let last = newest.map_or(self.since, |(time, _)| time);
            if last.elapsed().is_ok_and(|age| age > 2 * interval + self.plan.retry()) {
                let last = Timestamp { seconds: unix_seconds(last), nanos: 0 };
                alarms.push(format!(
                    "no backup has reached the bucket since {last}; check the leader and its backup-url"
                ));
            }
            return Ok(self.plan.retry());
        }
        if let Some(saved) = revision.filter(|saved| saved.get() > self.member.consensus.applied_now().revision) {
            return Err(format!("this member has not caught up with revision {saved} of its earlier backups").into());
        }
        self.member.stands_aside().map_or(Ok(()), Err)?;
        let saved = target.save()?;
        target.note_newest(SystemTime::now());
        tracing::info!(file = saved, "saved a backup");
        old.extend(take_surplus(keep.saturating_sub(1), &mut own, in_force));
        delete_each(target, &old).map(|()| interval)
    }
}

impl Member {
    /// A member that only believes to lead would save old data under a new date.
    async fn leads_with_all_writes(&self) -> bool {
        let leads = matches!(*self.consensus.leadership().borrow(), quorate_consensus::Leadership::Leading { .. });
        leads && self.consensus.read_barrier(quorate_base::runtime::due::default()).await.is_ok()
    }

    fn set_backup_alarm(&self, setting: &'static str, alarms: &[String]) {
        let mut all = self.operations.backup_alarms.lock();
        all.remove(setting);
        all.extend((!alarms.is_empty()).then(|| (setting, alarms.join("; "))));
    }

    /// A checked copy of the store.
    fn export_for_backup(&self) -> Result<Export, Failure> {
        let export = self.consensus.export(self.identity.cluster_id)?;
        export.verify(|| !self.tasks.is_stopping())?;
        Ok(export)
    }

    /// Writes the archive. `may_go_on` gets the bytes that are left, before each chunk.
    fn pack_backup<W: Write>(
        &self,
        mut export: Export,
        (output, recipients): (W, &Recipients),
        may_go_on: impl Fn(u64) -> Result<(), Failure>,
    ) -> Result<W, Failure> {
        let (mut left, mut output) = (export.packer.total_bytes()?, recipients.seal(output)?);
        while let Some(chunk) = export.packer.next_chunk()? {
            may_go_on(left)?;
            left = left.saturating_sub(chunk.len() as u64);
            if self.tasks.is_stopping() {
                return Err("the member is stopping".into());
            }
            output.write_all(&chunk)?;
        }
        Ok(output.finish()?)
    }
}

/// Leaves the last `keep` backups in the list. Returns the names of the others, except that of the newest one from before the
/// state version in force.
fn take_surplus(keep: usize, backups: &mut Vec<OwnBackup>, in_force: u32) -> Vec<String> {
    // Only the first moments of a new cluster have the first version.
    let way_back =
        backups.iter().rposition(|old| old.state_version != Some(FIRST) && old.state_version < Some(in_force));
    let old = backups.drain(..backups.len().saturating_sub(keep)).enumerate();
    old.filter(|(index, _)| Some(*index) != way_back).map(|(_, backup)| backup.name).collect()
}

/// Goes on after a failure, because a lock may protect single backups. Returns the first failure.
fn delete_each(target: &impl BackupTarget, names: &[String]) -> Result<(), Failure> {
    let failures = names.iter().filter_map(|name| target.delete(name).err());
    failures.take(FAILED_DELETES_MAX).reduce(|first, _| first).map_or(Ok(()), Err)
}

/// The present time for a name, in the form of [`TIME_PATTERN`].
fn time_for_name() -> String {
    Timestamp { seconds: unix_seconds(SystemTime::now()), nanos: 0 }.to_string().replace(':', "")
}

/// Splits the time off the beginning of a name.
fn split_time(name: &str) -> Option<(SystemTime, &str)> {
    let (time, rest) = name.split_at_checked(TIME_PATTERN.len())?;
    let time = Some(time).filter(|time| time.replace(|c: char| c.is_ascii_digit(), "0") == TIME_PATTERN)?;
    let time: Timestamp = format!("{}:{}:{}", &time[..13], &time[13..15], &time[15..]).parse().ok()?;
    Some((time.try_into().ok()?, rest))
}

/// The end of a name that tells what an encrypted header cannot, such as `-1207-v7.qsnap.age`.
fn name_ending(export: &Export, recipients: &Recipients) -> String {
    let extension = if recipients.is_empty() { EXTENSION } else { ENCRYPTED_EXTENSION };
    format!("-{}-v{}{extension}", export.revision, export.state_version)
}

/// The revision and the state version in a [`name_ending`].
fn read_ending(ending: &str) -> Option<(Revision, u32)> {
    let numbers = ending.strip_suffix(ENCRYPTED_EXTENSION).or_else(|| ending.strip_suffix(EXTENSION))?;
    let (revision, state_version) = numbers.strip_prefix('-')?.split_once("-v")?;
    Some((Revision(revision.parse().ok()?), state_version.parse().ok()?))
}

/// A cluster id as names have it.
fn read_cluster(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|id| format!("{id:016x}") == text)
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
            let backup = |(index, &state_version): (usize, _)| OwnBackup {
                name: index.to_string(),
                time: UNIX_EPOCH,
                revision: Revision(1),
                state_version,
            };
            let old = take_surplus(1, &mut versions.iter().enumerate().map(backup).collect(), 6);
            (0..versions.len()).filter(|index| !old.contains(&index.to_string())).collect::<Vec<_>>()
        };
        assert_eq!(left(&[None, Some(3), Some(3), Some(6), Some(6)]), [2, 4]);
        assert_eq!(left(&[None, None, Some(6), Some(6)]), [1, 3], "older releases note no version");
        assert_eq!(left(&[Some(3), Some(3)]), [1]);
        assert_eq!(left(&[Some(FIRST), Some(6), Some(6)]), [2], "a new cluster has no release to go back to");
    }
}
