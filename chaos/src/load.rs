//! All clients of a run, from the start to the end of its history.
//!
//! Invariants:
//! - The prefix of a run has no keys when the run starts.
//! - No client outlives [`Load::finish`] or a dropped [`Load`].

use std::time::Duration;

use quorate::Client;
use quorate_checkers::history::{ChangeLog, History, Outcome, Snapshot};
use quorate_checkers::{Tolerance, Verdict, Violation, verdicts};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::caller::Caller;
use crate::ending::{self, FinishError};
use crate::etcd::EtcdClient;
use crate::etcd_watchers::EtcdWatcher;
use crate::guests::Guests;
use crate::native::NativeClient;
use crate::recorder::{Fault, Recorder};
use crate::rng::Rng;
use crate::watchers::Watcher;
use crate::world::{Plan, World};
use crate::{candidates, election_watchers, etcd_lockers, holders, leader_changes, lockers, readers};

/// Clients must end, and watches must be complete, within this time.
const END_MAX: Duration = Duration::from_mins(1);

/// A run in progress.
pub struct Load {
    world: World,
    client: Client,
    /// `None`: the run cannot change rights.
    guests: Option<Guests>,
    clients: JoinSet<()>,
    watchers: JoinSet<()>,
    over: watch::Sender<bool>,
    /// The last revision of the run, which watches wait for.
    last: watch::Sender<Option<i64>>,
    start: i64,
}

#[derive(Debug)]
pub struct RunResult {
    pub history: History,
    pub faults: Vec<Fault>,
    /// Responses that no member may send.
    pub faulty: Vec<String>,
    /// Native calls that could be repeated, but failed at their deadline.
    pub timed_out: Vec<String>,
    /// Leases may end later by the longest fault.
    pub tolerance: Tolerance,
    /// The healed cluster did not come to rest. This is a violation, too.
    pub stalled: Option<Stalled>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stalled {
    pub reason: String,
    /// Some clients had not ended. Their last writes are not in the history, so it cannot be checked.
    pub has_clients: bool,
}

impl Load {
    pub async fn start(plan: Plan, recorder: Recorder, rng: &Rng) -> quorate::Result<Self> {
        let (over, last) = (watch::Sender::new(false), watch::Sender::new(None));
        let world = World { plan, recorder, over: over.subscribe() };
        // Its calls must outlast an election after the last fault.
        let builder = world.plan.connect_to(&world.plan.endpoints).deadline(Duration::from_secs(20));
        let client = builder.connect().await?;
        let start = client.get(world.plan.prefix.clone()).await?.header.revision.get();
        world.recorder.with(|history| {
            history.start = Some(Snapshot { revision: start, keys: Vec::new() });
            history.unrecorded = ending::unrecorded(&world);
        });
        let guests = Guests::invite(&world, &client).await?;
        let (clients, watchers) = (JoinSet::new(), JoinSet::new());
        let mut load = Self { world, client, guests, clients, watchers, over, last, start };
        load.spawn(rng)?;
        Ok(load)
    }

    /// Starts all clients. Their ids tell the kinds apart in a history.
    fn spawn(&mut self, rng: &Rng) -> quorate::Result<()> {
        let (world, clients) = (self.world.clone(), &mut self.clients);
        let native = |id: u64| -> quorate::Result<NativeClient> {
            let rng = rng.named(("client", id));
            let client = world.settings(&rng).build()?;
            Ok(Caller::new(id, world.clone(), rng, client))
        };
        let etcd = |id: u64| -> EtcdClient { Caller::new(id, world.clone(), rng.named(("client", id)), None) };
        let observer = world.plan.connect_to(&world.plan.endpoints).deadline(leader_changes::PATIENCE).build()?;
        clients.spawn(leader_changes::watch(world.clone(), observer));
        for id in 1001..=1004 {
            clients.spawn(native(id)?.run());
        }
        for id in 1101..=1103 {
            clients.spawn(etcd(id).run());
        }
        for id in 1201..=1202 {
            clients.spawn(holders::run(native(id)?));
        }
        clients.spawn(holders::run(etcd(1301)));
        for id in 1401..=1403 {
            clients.spawn(lockers::run(native(id)?));
            clients.spawn(lockers::run_by_permits(native(id + 20)?));
        }
        clients.spawn(etcd_lockers::run(etcd(1441)));
        for id in 1461..=1463 {
            clients.spawn(candidates::run(native(id)?));
        }
        for id in 1481..=1482 {
            clients.spawn(election_watchers::observe(native(id)?));
            clients.spawn(election_watchers::read(native(id + 10)?));
        }
        clients.spawn(readers::run(native(1501)?));
        if let Some(guests) = &self.guests {
            clients.spawn(guests.clone().change_right(native(1521)?));
            for id in 1522..=1524 {
                clients.spawn(guests.clone().run(native(id)?));
            }
        }
        for id in 1601..=1602 {
            self.watchers.spawn(Watcher::new(native(id)?, self.start + 1, self.last.subscribe()).run());
            self.watchers.spawn(EtcdWatcher::new(etcd(id + 100), self.start + 1, self.last.subscribe()).run());
        }
        Ok(())
    }

    pub fn recorder(&self) -> &Recorder {
        &self.world.recorder
    }

    /// The number of successful operations so far.
    pub fn answered(&self) -> usize {
        self.world.recorder.with(|history| {
            let done = history.operations.iter().filter(|operation| matches!(operation.outcome, Outcome::Done { .. }));
            done.count()
        })
    }

    /// Ends all clients and reads the store. All faults must be healed. If the cluster does not come to rest, the
    /// result says so. An error means that there is no result.
    pub async fn finish(mut self) -> Result<RunResult, FinishError> {
        self.over.send_replace(true);
        let (mut log, mut end) = (None, None);
        let stalled = match self.end(&mut log, &mut end).await {
            Ok(()) => None,
            Err(error @ (FinishError::Disagree(_) | FinishError::Hang(_))) => {
                Some(Stalled { reason: error.to_string(), has_clients: !self.clients.is_empty() })
            }
            Err(error) => return Err(error),
        };
        let records = self.world.recorder.records();
        let late = records.longest_fault() + Duration::from_millis(Tolerance::default().lease_late_ms);
        Ok(RunResult {
            history: History { log, end, ..records.history },
            faults: records.faults,
            faulty: records.faulty,
            timed_out: records.timed_out,
            tolerance: Tolerance { lease_late_ms: u64::try_from(late.as_millis()).unwrap_or(u64::MAX) },
            stalled,
        })
    }

    async fn end(&mut self, log: &mut Option<ChangeLog>, end: &mut Option<Snapshot>) -> Result<(), FinishError> {
        join(&mut self.clients, &self.world.recorder).await?;
        if let Some(guests) = &self.guests {
            guests.leave(&self.client).await?;
        }
        ending::leases_end(&self.world, &self.client).await?;
        ending::agree(&self.world.recorder, &self.client).await?;
        let last = end.insert(ending::snapshot(&self.world, &self.client).await?).revision;
        *log = Some(ending::log(&self.client, self.start + 1, last).await?);
        self.last.send_replace(Some(last));
        join(&mut self.watchers, &self.world.recorder).await
    }
}

/// Waits until all tasks have ended.
async fn join(tasks: &mut JoinSet<()>, recorder: &Recorder) -> Result<(), FinishError> {
    let all = async {
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                recorder.faulty(format!("a client of the run failed: {error}"));
            }
        }
    };
    let joined = tokio::time::timeout(END_MAX, all).await;
    joined.map_err(|_| FinishError::Hang(tasks.len()))
}

impl RunResult {
    /// The verdict of each checker, and two on the run itself.
    pub fn verdicts(&self) -> Vec<(&'static str, Verdict)> {
        let can_be_checked = self.stalled.as_ref().is_none_or(|stalled| !stalled.has_clients);
        let mut all = if can_be_checked { verdicts(&self.history, self.tolerance) } else { Vec::new() };
        let violation = |rule, text: Option<String>| text.map_or(Ok(()), |text| Err(Violation::new(rule, text)));
        let faulty = Some(self.faulty.join("\n")).filter(|text| !text.is_empty());
        all.push(("valid responses", violation("no response says that a member is broken", faulty)));
        let stalled = self.stalled.as_ref().map(|stalled| stalled.reason.clone());
        all.push(("end of the run", violation("a healed cluster comes to rest", stalled)));
        all
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.verdicts().into_iter().filter_map(|(_, verdict)| verdict.err()).collect()
    }
}
