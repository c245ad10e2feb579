//! Jobs that run once in the cluster. A lock alone would run a short job twice if clocks differ, so a record has the last
//! slot.
//!
//! Invariants:
//! - The record only grows: it is read under the lock, and written through the guard.
//! - With the record before the work, the work starts only after the cluster has confirmed that write.
//! - With the record after the work, a recorded slot means success, whatever becomes of the lock or the trace.

use std::fmt::Display;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::call::backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::lock::{Lock, LockGuard};
use crate::secrecy;
use crate::types::IntoBytes;

mod last_run;

use last_run::{LastRun, RunResult};

/// The longest sleep between looks at the wall clock, which may be stepped. It also limits the pause between attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A record that is this much later than the next slot comes from a wrong clock or from another unit.
const FAR_AHEAD_MS: i64 = 60_000;
/// A client that closes waits this long for the result of a run to be written.
const RESULT_WITHIN: Duration = Duration::from_secs(2);

/// A job that runs once for each slot, among all programs that use its name; made by [`Client::job`].
///
/// A slot is a number that grows, such as the version of a schema or a date. The job holds the lock with its name, and
/// stores the last slot in the key `NAME.slot`. `NAME.last-run` has the owner, the times and the result of the last run,
/// if the job may write that key. Libraries of all languages can share a job.
#[derive(Debug, Clone)]
#[must_use = "a job does nothing until once() or every() is awaited"]
pub struct Job {
    client: Client,
    lock: Lock,
    name: String,
    record: Bytes,
    last_run: Bytes,
    records_after: bool,
}

/// The result of an attempt at one slot.
enum Outcome<E> {
    Ran(Result<(), E>),
    /// The record has this slot, which is not earlier.
    Skipped(i64),
}

impl<E> Outcome<E> {
    fn has_run(self) -> Result<bool, E> {
        match self {
            Self::Ran(result) => result.map(|()| true),
            Self::Skipped(_) => Ok(false),
        }
    }
}

/// The progress of a record that follows its work.
#[derive(Clone, Copy)]
enum LateRecord {
    NotSent,
    Sent,
    Confirmed,
}

/// Gives the text of a work's error, if its type has one.
type DescribeError<E> = fn(&E) -> Option<String>;

impl Client {
    /// Prepares the job with this name.
    pub fn job(&self, name: impl IntoBytes) -> Job {
        let name = name.into_bytes();
        Job {
            client: self.clone(),
            record: [&name[..], b".slot"].concat().into(),
            last_run: [&name[..], b".last-run"].concat().into(),
            name: String::from_utf8_lossy(&name).into_owned(),
            lock: self.lock(name),
            records_after: false,
        }
    }
}

impl Job {
    /// Sets the time to live of the lock: see [`Lock::ttl`].
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.lock = self.lock.ttl(ttl);
        self
    }

    /// Lets [`once`](Self::once) wait at most this long for the lock. After that, it fails with [`Reason::LockBusy`].
    pub fn wait(mut self, limit: Duration) -> Self {
        self.lock = self.lock.wait(limit);
        self
    }

    /// Records a slot only after its work has succeeded, so that another caller repeats failed work: at least once. By
    /// default the record comes first: at most once. A recorded slot then means success, even if the lock is lost afterwards.
    pub fn record_after(mut self) -> Self {
        self.records_after = true;
        self
    }

    /// Lets the work end by itself after a loss: see [`Lock::cooperative`].
    pub fn cooperative(mut self) -> Self {
        self.lock = self.lock.cooperative();
        self
    }

    /// Changes further settings of the lock, which must stay exclusive.
    #[doc(hidden)]
    pub fn with_lock(mut self, change: impl FnOnce(Lock) -> Lock) -> Self {
        self.lock = change(self.lock);
        self
    }

    /// Runs `work` under the lock, unless this slot or a later one is recorded. Returns whether the work ran. A loss of
    /// the lock is an error, as in [`Lock::with`]. Skipping a slot that was recorded before a failed run logs a warning.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let migration = client.job("jobs/schema").record_after();
    /// let ran = migration.once(7, async |guard, _| guard.put("/schema", "7").await.map(drop)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn once<E: From<Error>>(
        &self,
        slot: i64,
        work: impl AsyncFnOnce(&LockGuard, i64) -> Result<(), E>,
    ) -> Result<bool, E> {
        self.attempt(slot, None, |_| None, work).await?.has_run()
    }

    /// Like [`once`](Self::once), but `NAME.last-run` also gets the text of the work's error.
    #[doc(hidden)]
    pub async fn once_described<E: From<Error> + Display>(
        &self,
        slot: i64,
        work: impl AsyncFnOnce(&LockGuard, i64) -> Result<(), E>,
    ) -> Result<bool, E> {
        self.attempt(slot, None, |error: &E| Some(secrecy::describe(error)), work).await?.has_run()
    }

    /// Runs `work` once in each period, until the client closes or this future is dropped. A slot is the start of its
    /// period, in milliseconds since 1970. The first slot is the current one, and missed slots are not made up.
    ///
    /// The job logs errors of the work and missed slots, and outlasts outages and refusals. Only a period below 1 ms and
    /// a client that cannot be used are errors.
    ///
    /// ```no_run
    /// # fn example(client: quorate::Client) {
    /// let hour = std::time::Duration::from_secs(3600);
    /// tokio::spawn(client.job("jobs/report").every(hour, async |guard, slot| {
    ///     guard.put("/reports/last", slot.to_string()).await.map(drop)
    /// }));
    /// # }
    /// ```
    pub async fn every<E: Display>(
        self,
        period: Duration,
        mut work: impl AsyncFnMut(&LockGuard, i64) -> Result<(), E>,
    ) -> Result<()> {
        let period = i64::try_from(period.as_millis()).unwrap_or(i64::MAX);
        let end = EndWarning { client: &self.client, subject: format!("the job {}", self.name) };
        if period == 0 {
            return Err(Error::invalid("the period of a job must be at least 1 ms"))
                .inspect_err(|error| end.log(error));
        }
        let shutdown = &self.client.state().shutdown;
        let (mut handled, mut retries, mut has_warned) = (None, Retries::default(), false);
        while !shutdown.is_closing() {
            self.client.state().check_usable().inspect_err(|error| end.log(error))?;
            let (slot, left) = slot_at(SystemTime::now(), period);
            // After the clock has stepped back, the record prevents a second run.
            let pause = if handled == Some(slot) {
                PAUSE_MAX
            } else {
                let job = self.clone().wait(left);
                match job.attempt(slot, Some(period), |error: &E| Some(secrecy::describe(error)), &mut work).await {
                    Ok(outcome) => {
                        if let Outcome::Skipped(last) = outcome
                            && !has_warned
                        {
                            has_warned = self.warn_if_far_ahead(last, slot, period);
                        }
                        (handled, retries) = (Some(slot), Retries::default());
                        continue;
                    }
                    Err(error) if error.reason() == Some(Reason::LockBusy) => Duration::from_millis(1),
                    Err(_) if shutdown.is_closing() => break,
                    Err(error) => retries.failed(&self.name, &error),
                }
            };
            // The condition of the loop notices that the client closes.
            let _ = shutdown.while_open(tokio::time::sleep(pause.min(left))).await;
        }
        Ok(())
    }

    fn warn_if_far_ahead(&self, last: i64, slot: i64, period: i64) -> bool {
        let (job, is_far) = (&self.name, last - slot > period.saturating_add(FAR_AHEAD_MS));
        if is_far {
            tracing::warn!(job, last, "the last slot is far in the future; check the clocks, and delete {job}.slot");
        }
        is_far
    }

    fn warn_if_missed(&self, last: Option<i64>, slot: i64, period: Option<i64>) {
        let missed = last.zip(period).map_or(0, |(last, period)| (slot.saturating_sub(last) - 1) / period);
        if missed > 0 {
            tracing::warn!("the job {} has missed {missed} of its slots", self.name);
        }
    }

    /// Only [`every`](Self::every) has a `period`.
    async fn attempt<E>(
        &self,
        slot: i64,
        period: Option<i64>,
        describe: DescribeError<E>,
        work: impl AsyncFnOnce(&LockGuard, i64) -> Result<(), E>,
    ) -> Result<Outcome<E>> {
        if let Some(last) = self.last_slot().await?.filter(|last| *last >= slot) {
            if period.is_none() {
                self.log_skip(slot).await;
            }
            return Ok(Outcome::Skipped(last));
        }
        let (guard, mut run, mut record) = (self.lock.clone().acquire().await?, None, LateRecord::NotSent);
        let under_lock = async {
            let last = self.last_slot().await?;
            if let Some(last) = last.filter(|last| *last >= slot) {
                return Ok(Outcome::Skipped(last));
            }
            let run = run.insert(LastRun::begin(slot));
            self.begin_run(&guard, slot, run).await?;
            self.warn_if_missed(last, slot, period);
            let result = work(&guard, slot).await;
            run.result = match &result {
                Err(error) => RunResult::Failed(describe(error)),
                Ok(()) if guard.check().is_err() => RunResult::Stopped,
                Ok(()) => RunResult::Ok,
            };
            if let (RunResult::Failed(Some(error)), Some(_)) = (&run.result, period) {
                tracing::warn!(job = self.name, slot, %error, "the work of a job has failed");
            }
            if self.records_after && result.is_ok() {
                // A work that was signalled may have returned early.
                guard.check()?;
                record = LateRecord::Sent;
                guard.put(self.record.clone(), slot.to_string()).await?;
                record = LateRecord::Confirmed;
            }
            Ok(Outcome::Ran(result))
        };
        let outcome = guard.held.run(true, self.lock.at_loss, Box::pin(under_lock)).await.flatten();
        let released = Box::pin(self.end_run(guard, run)).await;
        if self.is_recorded(record, slot).await {
            return Ok(Outcome::Ran(Ok(())));
        }
        if period.is_none() && matches!(outcome, Ok(Outcome::Skipped(_))) {
            self.log_skip(slot).await;
        }
        match outcome {
            // After an error, `every` would repeat its own failed slot.
            Ok(Outcome::Ran(Err(_))) if period.is_some() => outcome,
            _ => released.and(outcome),
        }
    }

    /// A write without an answer may have been applied.
    async fn is_recorded(&self, record: LateRecord, slot: i64) -> bool {
        match record {
            LateRecord::NotSent => false,
            LateRecord::Sent => self.last_slot().await.is_ok_and(|last| last >= Some(slot)),
            LateRecord::Confirmed => true,
        }
    }

    async fn begin_run(&self, guard: &LockGuard, slot: i64, run: &mut LastRun) -> Result<()> {
        // The job also runs without its trace.
        let _ = self.write_last_run(guard, run).await;
        if !self.records_after {
            let recorded = guard.put(self.record.clone(), slot.to_string()).await;
            recorded.inspect_err(|error| run.result = RunResult::Failed(Some(error.to_string())))?;
        }
        guard.held.status.check_held()
    }

    /// Writes the result of a run, and releases the lock. Only a loss before that write is an error.
    async fn end_run(&self, guard: LockGuard, run: Option<LastRun>) -> Result<()> {
        let Some(mut run) = run else { return guard.held.finish().await };
        if matches!(run.result, RunResult::Running) {
            // The work was dropped.
            run.result = RunResult::Stopped;
        }
        let too_late = async {
            self.client.state().shutdown.signalled.wait().await;
            tokio::time::sleep(RESULT_WITHIN).await;
        };
        let written = tokio::select! {
            written = self.write_last_run(&guard, &run) => written,
            () = too_late => return Ok(()),
        };
        match written {
            // The fence has shown that the lock outlasted the work.
            Ok(()) => guard.held.finish().await.or(Ok(())),
            // The guard is released in the background.
            Err(error) if matches!(error.kind(), ErrorKind::Retry | ErrorKind::RetrySameId) => Ok(()),
            Err(_) => guard.held.finish().await,
        }
    }

    async fn last_slot(&self) -> Result<Option<i64>> {
        let read = self.client.get(self.record.clone()).into_future();
        let Some(kv) = self.client.state().shutdown.while_open(read).await??.kv else { return Ok(None) };
        let last: i64 = kv.value_text().trim().parse().map_err(|_| {
            Error::invalid(format!("the record {}.slot is no number; write the last slot, or delete it", self.name))
        })?;
        Ok(Some(last))
    }
}

/// The slot of a moment, and the time until the next slot.
fn slot_at(now: SystemTime, period_ms: i64) -> (i64, Duration) {
    let now_ms = unix_ms(now);
    let passed_ms = now_ms % period_ms;
    (now_ms - passed_ms, Duration::from_millis(period_ms.abs_diff(passed_ms)))
}

fn unix_ms(time: SystemTime) -> i64 {
    i64::try_from(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}

/// Logs an end of a job or a candidacy that the program has not asked for. Its task often has no reader.
pub(crate) struct EndWarning<'a> {
    pub(crate) client: &'a Client,
    pub(crate) subject: String,
}

impl EndWarning<'_> {
    pub(crate) fn log(&self, cause: &dyn Display) {
        if !self.client.state().shutdown.is_closing() {
            tracing::warn!("{} has ended for good: {cause}", self.subject);
        }
    }
}

impl Drop for EndWarning<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.log(&"its task has panicked");
        }
    }
}

/// The failures in a row of a job or a candidate.
#[derive(Default)]
pub(crate) struct Retries {
    failures: u32,
    has_warned: bool,
}

impl Retries {
    /// Returns the pause before the next attempt. It warns once of a refusal. The client itself logs an outage.
    pub(crate) fn failed(&mut self, name: &str, error: &Error) -> Duration {
        if self.has_warned || matches!(error.kind(), ErrorKind::Retry | ErrorKind::RetrySameId) {
            tracing::debug!(name, %error, "the work cannot run; trying again");
        } else {
            self.has_warned = true;
            tracing::warn!(name, %error, "the work cannot run; trying again");
        }
        self.failures = self.failures.saturating_add(1);
        backoff(self.failures, PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests;
