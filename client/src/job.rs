//! Jobs that run once in the cluster. A lock alone would run a short job twice if clocks differ, so a record has the last
//! slot.
//!
//! Invariants:
//! - The record only grows: it is read under the lock, and written through the guard.
//! - With the record before the work, the work starts only after the cluster has confirmed that write.

use std::fmt::Display;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::call::backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::lock::{Lock, LockGuard};
use crate::types::IntoBytes;

/// The longest sleep between looks at the wall clock, which may be stepped. It also limits the pause between attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A record that is this much later than the next slot comes from a wrong clock or from another unit.
const FAR_AHEAD_MS: i64 = 60_000;

/// A job that runs once for each slot, among all programs that use its name; made by [`Client::job`].
///
/// A slot is a number that grows, such as the version of a schema or a date. The job holds the lock with its name, and
/// stores the last slot in the key `NAME.slot`. Libraries of all languages can share a job.
#[derive(Debug, Clone)]
#[must_use = "a job does nothing until once() or every() is awaited"]
pub struct Job {
    client: Client,
    lock: Lock,
    name: String,
    record: Bytes,
    records_after: bool,
}

/// The result of an attempt at one slot.
enum Outcome<E> {
    Ran(Result<(), E>),
    /// The record has this slot, which is not earlier.
    Skipped(i64),
}

impl Client {
    /// Prepares the job with this name.
    pub fn job(&self, name: impl IntoBytes) -> Job {
        let name = name.into_bytes();
        Job {
            client: self.clone(),
            record: [&name[..], b".slot"].concat().into(),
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
    /// default the record comes first: at most once.
    pub fn record_after(mut self) -> Self {
        self.records_after = true;
        self
    }

    /// Lets the work end by itself after a loss: see [`Lock::cooperative`].
    pub fn cooperative(mut self) -> Self {
        self.lock = self.lock.cooperative();
        self
    }

    /// Runs `work` under the lock, unless this slot or a later one is recorded. Returns whether the work ran. A loss of
    /// the lock is an error, as in [`Lock::with`].
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let migration = client.job("/jobs/schema").record_after();
    /// let ran = migration.once(7, async |guard, _| guard.put("/schema", "7").await.map(drop)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn once<E: From<Error>>(
        &self,
        slot: i64,
        work: impl AsyncFnOnce(&LockGuard, i64) -> Result<(), E>,
    ) -> Result<bool, E> {
        match self.attempt(self.lock.clone(), slot, work).await? {
            Outcome::Ran(result) => result.map(|()| true),
            Outcome::Skipped(_) => Ok(false),
        }
    }

    /// Runs `work` once in each period, until the client closes or this future is dropped. A slot is the start of its
    /// period, in milliseconds since 1970. The first slot is the current one, and missed slots are not made up.
    ///
    /// The job logs errors of the work, and outlasts outages and refusals. Only a period below 1 ms and a client that
    /// cannot be used are errors.
    ///
    /// ```no_run
    /// # fn example(client: quorate::Client) {
    /// let hour = std::time::Duration::from_secs(3600);
    /// tokio::spawn(client.job("/jobs/report").every(hour, async |guard, slot| {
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
        if period == 0 {
            return Err(Error::invalid("the period of a job must be at least 1 ms"));
        }
        let shutdown = &self.client.state().shutdown;
        let (mut handled, mut retries, mut has_warned) = (None, Retries::default(), false);
        while !shutdown.is_closing() {
            self.client.state().check_usable()?;
            let (slot, left) = slot_at(SystemTime::now(), period);
            // After the clock has stepped back, the record prevents a second run.
            let pause = if handled == Some(slot) {
                PAUSE_MAX
            } else {
                match self.attempt(self.lock.clone().wait(left), slot, &mut work).await {
                    Ok(outcome) => {
                        self.log(&outcome, slot, period, &mut has_warned);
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

    fn log(&self, outcome: &Outcome<impl Display>, slot: i64, period: i64, has_warned: &mut bool) {
        let job = &self.name;
        match outcome {
            Outcome::Ran(Err(error)) => tracing::warn!(job, slot, %error, "the work of a job has failed"),
            Outcome::Skipped(last) if !*has_warned && last - slot > period.saturating_add(FAR_AHEAD_MS) => {
                *has_warned = true;
                tracing::warn!(
                    job,
                    last,
                    "the last slot is far in the future; check the clocks, and delete {job}.slot"
                );
            }
            _ => {}
        }
    }

    async fn attempt<E>(
        &self,
        lock: Lock,
        slot: i64,
        work: impl AsyncFnOnce(&LockGuard, i64) -> Result<(), E>,
    ) -> Result<Outcome<E>> {
        if let Some(last) = self.recorded(slot).await? {
            return Ok(Outcome::Skipped(last));
        }
        let at_loss = lock.at_loss;
        let guard = lock.acquire().await?;
        let under_lock = async {
            if let Some(last) = self.recorded(slot).await? {
                return Ok(Outcome::Skipped(last));
            }
            if !self.records_after {
                guard.put(self.record.clone(), slot.to_string()).await?;
            }
            guard.held.status.check_held()?;
            let result = work(&guard, slot).await;
            if self.records_after && result.is_ok() {
                // A work that was signalled may have returned early.
                guard.check()?;
                guard.put(self.record.clone(), slot.to_string()).await?;
            }
            Ok(Outcome::Ran(result))
        };
        let outcome = guard.held.run(true, at_loss, Box::pin(under_lock)).await?;
        guard.held.finish().await?;
        outcome
    }

    /// The last slot, unless it is earlier than `slot`.
    async fn recorded(&self, slot: i64) -> Result<Option<i64>> {
        let read = self.client.get(self.record.clone()).into_future();
        let Some(kv) = self.client.state().shutdown.while_open(read).await??.kv else { return Ok(None) };
        let last: i64 = kv.value_text().trim().parse().map_err(|_| {
            Error::invalid(format!("the record {}.slot is no number; write the last slot, or delete it", self.name))
        })?;
        Ok((last >= slot).then_some(last))
    }
}

/// The slot of a moment, and the time until the next slot.
fn slot_at(now: SystemTime, period_ms: i64) -> (i64, Duration) {
    let since_1970 = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now_ms = i64::try_from(since_1970.as_millis()).unwrap_or(i64::MAX);
    let passed_ms = now_ms % period_ms;
    (now_ms - passed_ms, Duration::from_millis(period_ms.abs_diff(passed_ms)))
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
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_the_start_of_its_period() {
        let at = |ms| slot_at(SystemTime::UNIX_EPOCH + Duration::from_millis(ms), 1000);
        assert_eq!(at(7000), (7000, Duration::from_secs(1)));
        assert_eq!(at(7999), (7000, Duration::from_millis(1)));
    }

    #[tokio::test]
    async fn work_does_not_run_if_its_record_is_refused() {
        // The usual answer to a transaction says that the fence did not hold.
        let fake = crate::fake::Script::default().start();
        let error: Error = fake.client().job("a").once(1, async |_, _| panic!("the work runs")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Reacquire);
    }

    #[tokio::test]
    async fn a_spawned_job_ends_with_its_client() {
        let fake = crate::fake::Script::default().start();
        let client = fake.client();
        let every = |period| client.job("a").every(period, async |guard, _| guard.check());
        assert_eq!(every(Duration::ZERO).await.unwrap_err().kind(), ErrorKind::FixRequest);
        let job = tokio::spawn(every(Duration::MAX));
        crate::fake::until(|| !fake.script.seen.lock().items.is_empty()).await;
        client.close().await;
        job.await.unwrap().unwrap();
    }
}
