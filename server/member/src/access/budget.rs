//! A resource of this member for which parties wait in turns: threads for long reads, or bytes of answers and events.
//!
//! Invariants:
//! - A party waits only while [`Shares`] has no room for it. Its calls are served in order.
//! - Waiting is safe to cancel.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_consensus::shares::{Party, Shares};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// An answer or a message of this size needs no room. The buffers of a connection take this much anyway.
pub(crate) const SMALL_BYTES: usize = 64 << 10;

/// Cheap to clone. The default has no bound.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Mutex<Ledger>>);

/// A part of a budget. Dropping it gives it back.
pub(crate) struct Portion {
    budget: Budget,
    party: Party,
    amount: usize,
}

struct Ledger {
    shares: Shares,
    lines: BTreeMap<Party, PartyLine>,
    served_last: Party,
}

/// The calls of one party that wait.
#[derive(Default)]
struct PartyLine {
    calls: VecDeque<(usize, oneshot::Sender<Portion>)>,
    /// Counts the portions that the party has given back since the line began, and the steps towards that.
    progress: u64,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl Budget {
    /// One party gets `share_max`, and all of them twice as much.
    pub fn new(share_max: usize) -> Self {
        let ledger = Ledger { shares: Shares::new(share_max), lines: BTreeMap::new(), served_last: Party::CLUSTER };
        Self(Arc::new(Mutex::new(ledger)))
    }

    pub fn try_take(&self, party: Party, amount: usize) -> Option<Portion> {
        let mut ledger = self.0.lock();
        ledger.shares.has_room(party).then(|| self.portion(&mut ledger, party, amount))
    }

    pub async fn take(&self, party: Party, amount: usize) -> Portion {
        let (grant, granted) = oneshot::channel();
        {
            let mut ledger = self.0.lock();
            if ledger.shares.has_room(party) {
                return self.portion(&mut ledger, party, amount);
            }
            let calls = &mut ledger.lines.entry(party).or_default().calls;
            while calls.front().is_some_and(|(_, grant)| grant.is_closed()) {
                calls.pop_front();
            }
            calls.push_back((amount, grant));
        }
        granted.await.unwrap_or_else(|_| unreachable!("a call leaves its line only with a portion, or when it is gone"))
    }

    /// For portions that a client can keep for ever. `None`: the party has made no progress for `patience`. A party
    /// that holds nothing exceeds the budget instead, because other parties are the cause. Time in which the member
    /// `is_working` for the party counts as progress.
    pub async fn take_unless_stalled(
        &self,
        party: Party,
        amount: usize,
        patience: Duration,
        is_working: impl Fn() -> bool,
    ) -> Option<Portion> {
        let mut taken = pin!(self.take(party, amount));
        let mut seen = self.0.lock().lines.get(&party).map_or(0, |line| line.progress);
        loop {
            if let Ok(portion) = timeout(patience, &mut taken).await {
                return Some(portion);
            }
            let (is_working, mut ledger) = (is_working(), self.0.lock());
            if ledger.shares.held(party) == 0 {
                return Some(self.portion(&mut ledger, party, amount));
            }
            match ledger.lines.get(&party) {
                Some(line) if line.progress == seen && !is_working => return None,
                Some(line) => seen = line.progress,
                // The portion is on its way.
                None => {}
            }
        }
    }

    pub fn is_used_by(&self, party: Party) -> bool {
        self.0.lock().shares.held(party) > 0
    }

    /// Whether a call of any party waits.
    pub fn is_wanted(&self) -> bool {
        self.0.lock().lines.values().any(PartyLine::waits)
    }

    fn portion(&self, ledger: &mut Ledger, party: Party, amount: usize) -> Portion {
        ledger.shares.take(party, amount);
        Portion { budget: self.clone(), party, amount }
    }
}

impl PartyLine {
    fn waits(&self) -> bool {
        self.calls.iter().any(|(_, grant)| !grant.is_closed())
    }
}

impl Ledger {
    /// Removes the first call of the next party that has room.
    fn next(&mut self) -> Option<(Party, usize, oneshot::Sender<Portion>)> {
        if self.shares.free() == 0 {
            return None;
        }
        let later = self.lines.range((Excluded(self.served_last), Unbounded));
        let mut parties = later.chain(self.lines.range(..=self.served_last)).map(|(party, _)| *party);
        let party = parties.find(|party| self.shares.has_room(*party))?;
        let calls = &mut self.lines.get_mut(&party)?.calls;
        let (amount, grant) = calls.pop_front()?;
        if calls.is_empty() {
            self.lines.remove(&party);
        }
        self.served_last = party;
        Some((party, amount, grant))
    }
}

impl Portion {
    /// Whether a call waits that this portion holds up.
    pub fn is_wanted(&self) -> bool {
        let ledger = self.budget.0.lock();
        let is_held_up = |party: &Party| *party == self.party || ledger.shares.free() == 0;
        ledger.lines.iter().any(|(party, line)| is_held_up(party) && line.waits())
    }

    /// The holder has come closer to giving this portion back.
    pub fn note_progress(&self) {
        self.budget.0.lock().lines.entry(self.party).and_modify(|line| line.progress += 1);
    }
}

impl Drop for Portion {
    fn drop(&mut self) {
        let (mut ledger, mut granted) = (self.budget.0.lock(), Vec::new());
        ledger.shares.give_back(self.party, self.amount);
        ledger.lines.entry(self.party).and_modify(|line| line.progress += 1);
        while let Some((party, amount, grant)) = ledger.next() {
            if !grant.is_closed() {
                granted.push((grant, self.budget.portion(&mut ledger, party, amount)));
            }
        }
        drop(ledger);
        for (grant, portion) in granted {
            // If the call has gone meanwhile, its portion goes to the next one.
            let _ = grant.send(portion);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn parties_take_turns_and_wait_as_long_as_there_is_progress() {
        let (budget, served) = (Budget::new(10), Mutex::new(Vec::new()));
        let call = async |party| {
            let _portion = budget.take_unless_stalled(Party(party), 20, PATIENCE, || false).await.unwrap();
            served.lock().push(party);
            sleep(Duration::from_millis(700)).await;
        };
        join_all([1; 20].into_iter().chain([2, 2, 3]).map(&call)).await;
        assert_eq!(served.lock()[..7], [1, 1, 2, 3, 1, 2, 1]);
        assert_eq!(budget.0.lock().shares.free(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_party_is_refused_and_stops_no_other() {
        let budget = Budget::new(10);
        let stalled = budget.try_take(Party(1), 20).unwrap();
        let began = tokio::time::Instant::now();
        let (refused, ()) = tokio::join!(budget.take_unless_stalled(Party(1), 1, PATIENCE, || false), async {
            sleep(PATIENCE / 2).await;
            stalled.note_progress();
        });
        assert!(refused.is_none() && began.elapsed() >= 2 * PATIENCE);
        assert!(budget.take_unless_stalled(Party(2), 1, PATIENCE, || false).await.is_some());
        assert!(timeout(9 * PATIENCE, budget.take_unless_stalled(Party(1), 1, PATIENCE, || true)).await.is_err());
        drop(stalled);
        let ledger = budget.0.lock();
        assert!(ledger.lines.is_empty() && ledger.shares.free() == 20);
    }
}
