//! Blocking queries: reads that wait until their answer has changed.
//!
//! Invariants:
//! - A wait watches from the revision of the read before it, so it misses no change.
//! - Each answer comes from a read that has checked the caller's rights. A change of accounts starts such a read.
//! - The first read of a linearizable query passes a read barrier. A read after a change is newer still, so it needs
//!   none. The read after a time-out passes one, because "nothing has changed" is false at a member that is cut off.
//! - A query rests after a change that has left its answer as it was. Otherwise each write of a value would make each
//!   waiting `?keys` list all names again, and no rate limit would count that.

use std::pin::pin;
use std::time::Duration;

use quorate_base::runtime::chance;
use quorate_consul_wire::QueryPairs;
use quorate_member::watch::{OnContactLoss, Scope};
use quorate_member::{Call, ChangeWait, Freshness};
use quorate_proto::Revision;
use tokio::time::{Instant, sleep, sleep_until};

use crate::request::deadline;
use crate::{Answered, ConsulError, ConsulRequest, GoDuration};

/// These two are Consul's. Clients set their own timeouts a little above them.
const WAIT_DEFAULT: Duration = Duration::from_mins(5);
const WAIT_MAX: Duration = Duration::from_mins(10);
/// Up to this share is added to a wait at random, so that queries which began together do not end together.
const JITTER: f64 = 1.0 / 16.0;
/// A rest is this many times as long as the read before it, so a query takes at most a fifth of a thread.
const REST_FACTOR: u32 = 4;
/// The bounds of a rest. It delays the answer if a real change follows at once.
const REST_MIN: Duration = Duration::from_millis(50);
const REST_MAX: Duration = Duration::from_secs(1);
/// An empty result with a higher index still waits this long. Otherwise its client would spin while the store is busy.
const EMPTY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The result of one read.
pub(crate) struct Indexed<T> {
    pub value: T,
    /// It rises with each change of the value.
    pub index: Revision,
    /// The revision of the store in this read.
    pub revision: Revision,
}

/// The parameters `index` and `wait`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WaitWish {
    index: Revision,
    patience: Duration,
}

/// Why a wait has ended.
enum Woken {
    /// The next read must have this revision.
    Change(Revision),
    TimeOut,
    Closing,
}

impl WaitWish {
    /// `None`: the query does not wait.
    pub fn of(query: &QueryPairs) -> Answered<Option<Self>> {
        let patience = query.filled("wait").map(GoDuration::parse).transpose();
        let patience = patience.map_err(|reason| ConsulError::invalid(format!("Invalid wait time: {reason}")))?;
        let patience = patience.filter(|patience| !patience.is_zero()).unwrap_or(WAIT_DEFAULT).min(WAIT_MAX);
        let index = query.filled("index").map(str::parse::<u64>).transpose();
        let index = index.map_err(|_| ConsulError::invalid("Invalid index: send the X-Consul-Index of an answer"))?;
        let wish = |index| Self { index: Revision(i64::try_from(index).unwrap_or(i64::MAX)), patience };
        Ok(index.filter(|index| *index > 0).map(wish))
    }

    fn end(self) -> Instant {
        Instant::now() + self.patience + self.patience.mul_f64(JITTER * chance::fraction())
    }
}

impl ConsulRequest {
    /// Reads. If the request has an index, reads again after each change in `scope`, until the index of the result is
    /// higher, or differs from the first one. `read` must check the rights of the caller.
    pub async fn blocking<T, F>(&self, scope: Scope, read: impl Fn(Call, Freshness) -> F) -> Answered<Indexed<T>>
    where
        F: Future<Output = Answered<Indexed<T>>>,
    {
        self.blocking_unless_empty(scope, read, |_| None).await
    }

    /// The same, but an empty result has the revision of the store as its index, as in Consul. Spring needs that: it
    /// waits on its prefixes in turn, and keeps its first index of an empty one. That wait would delay each reload.
    /// `if_empty` returns a wider scope for an empty result. A change in it ends the wait too.
    pub async fn blocking_unless_empty<T, F>(
        &self,
        scope: Scope,
        read: impl Fn(Call, Freshness) -> F,
        if_empty: impl Fn(&T) -> Option<Scope>,
    ) -> Answered<Indexed<T>>
    where
        F: Future<Output = Answered<Indexed<T>>>,
    {
        let shown = |found: Indexed<T>| match if_empty(&found.value) {
            Some(_) => Indexed { index: found.revision, ..found },
            None => found,
        };
        let mut waiting = self.wait.map(|wish| (wish.index, wish.end(), self.change_wait()));
        let (mut call, mut fresh) = (self.call.clone(), self.fresh);
        let mut first_index = None;
        loop {
            let reread_since = first_index.is_some().then(Instant::now);
            let found = read(call, fresh).await?;
            let Some((known, end, changes)) = &mut waiting else { return Ok(shown(found)) };
            let index = found.index.max(self.door().index_min);
            if index > *known || *first_index.get_or_insert(found.index) != found.index {
                return Ok(shown(found));
            }
            let mut wider = if_empty(&found.value);
            if wider.take_if(|_| found.revision > *known).is_some() {
                *end = (*end).min(Instant::now() + EMPTY_WAIT_MAX);
            }
            let watched = wider.unwrap_or_else(|| scope.clone());
            let revision = found.revision.max(Revision(fresh.min_revision));
            // A waiting query must not keep a large answer in memory.
            drop(found);
            let rest = reread_since.map(|since| (since.elapsed() * REST_FACTOR).clamp(REST_MIN, REST_MAX));
            // Boxed, so that the futures of reads that do not wait stay small.
            let woken = Box::pin(self.until_woken(changes, watched, revision, rest, *end)).await?;
            if !matches!(woken, Woken::Change(_)) {
                waiting = None;
            }
            (call, fresh) = self.next_read(&woken).await?;
        }
    }

    /// For answers whose index is the revision of the store. If the request has an index, waits for a change in `scope`
    /// after it. Returns the call and the freshness for the read.
    pub async fn until_changed(&self, scope: Scope) -> Answered<(Call, Freshness)> {
        let Some(wish) = self.wait else { return Ok((self.call.clone(), self.fresh)) };
        let mut changes = self.change_wait();
        self.call.wait_until_fresh(self.fresh).await?;
        // An index from another cluster may be far ahead.
        let revision = wish.index.min(self.call.member().revision());
        let woken = Box::pin(self.until_woken(&mut changes, scope, revision, None, wish.end())).await?;
        self.next_read(&woken).await
    }

    /// A lock holder must learn that its member has lost the leader. A stale query goes on.
    fn change_wait(&self) -> ChangeWait {
        self.call.change_wait(if self.fresh.is_linearizable { OnContactLoss::End } else { OnContactLoss::Wait })
    }

    async fn until_woken(
        &self,
        changes: &mut ChangeWait,
        scope: Scope,
        after: Revision,
        rest: Option<Duration>,
        end: Instant,
    ) -> Answered<Woken> {
        let next_change = async {
            if let Some(rest) = rest {
                sleep(rest).await;
            }
            changes.after(scope, after).await
        };
        let (closing, time_out) = (pin!(self.call.member().closing()), pin!(sleep_until(end)));
        tokio::select! {
            biased;
            () = closing => Ok(Woken::Closing),
            () = time_out => Ok(Woken::TimeOut),
            revision = next_change => Ok(Woken::Change(revision?)),
        }
    }

    async fn next_read(&self, woken: &Woken) -> Answered<(Call, Freshness)> {
        let fresh = match woken {
            Woken::Change(revision) => Freshness { min_revision: revision.get(), ..Freshness::LOCAL },
            Woken::TimeOut => self.fresh,
            Woken::Closing => Freshness::LOCAL,
        };
        Ok((self.call.clone().until(deadline()).with_current_rights().await?, fresh))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_has_a_default_and_a_bound() {
        let wish = |query| WaitWish::of(&QueryPairs::parse(Some(query))).map_err(|error| error.to_string());
        let waits = |index, patience| Ok(Some(WaitWish { index: Revision(index), patience }));
        for at_once in ["", "index=", "index=0&wait=5s", "wait="] {
            assert_eq!(wish(at_once), Ok(None), "{at_once}");
        }
        assert_eq!(wish("index=7"), waits(7, WAIT_DEFAULT));
        assert_eq!(wish("index=7&wait=0s"), waits(7, WAIT_DEFAULT));
        assert_eq!(wish("index=7&wait=1500ms"), waits(7, Duration::from_millis(1_500)));
        assert_eq!(wish("index=18446744073709551615&wait=9h"), waits(i64::MAX, WAIT_MAX));
        assert!(wish("index=-1").unwrap_err().starts_with("Invalid index"));
        assert!(wish("wait=5").unwrap_err().starts_with("Invalid wait time"));
    }
}
