//! Runs `import quorate` up to an exact step.
//!
//! The command reaches each member through a forwarder, which asks the test before it passes a request or an
//! answer. The test then looks at the rules, keys and metrics of both clusters.
//!
//! Invariants:
//! - A member applies a write, and counts a request, before it answers. So the test sees each step first.
//! - The command gives up a connection whose ping takes 2 s, and a look can take half a second on a busy machine. So the
//!   upkeep of a connection needs no look, and one look answers all reads that waited before it.
//! - From the wanted step on, no request and no answer passes. So the command cannot take the next step, however slow the test is.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use quorate::Client;
use quorate::rules::{Limits, Rule, RuleClose};
use quorate_chaos::{Delay, Forwarder, Route};
use quorate_tests::address::free;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::PATIENCE;
use quorate_tests::web::Web;
use tokio::sync::{mpsc, oneshot};
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout};

use super::{PATH, RULES};
use crate::split::TwoClusters;

/// The delay of bytes that must not arrive.
const NEVER: Duration = Duration::from_hours(1);
/// After this time without bytes, the test looks whether the command has ended.
const SILENCE: Duration = Duration::from_millis(50);
/// Twice the pages of the subtree. A command that does not wait has taken its next step before it reads this many.
const WAITING_READS: usize = 8;

/// How far the move is, by what both clusters store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Closed,
    Expected,
    Promised,
    SomeKeys,
    AllKeys,
    SomeRules,
    AllRules,
    Complete,
    Confirmed,
}

/// Tells apart the steps of one stage. Requests count from the previous step on.
#[derive(Debug, Clone, Copy)]
pub enum Sign {
    /// The answer to the write that began the stage is on its way.
    Written,
    /// The destination has got the dry run of EXPECT, which is the last check.
    Checked,
    /// The command says that it waits for a holder, and really does.
    Waiting,
    /// The source has been asked for this many pages.
    SourcePages(usize),
    /// The destination has been asked for its second page.
    Comparing,
}

pub struct SteppedImport {
    arguments: Vec<String>,
    process: Option<Process>,
    forwarders: Vec<Forwarder>,
    /// Each read of a forwarder waits for its permit. A dropped permit holds back the rest of that stream.
    permits: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    source: Client,
    destination: Client,
    pub starts: usize,
}

impl SteppedImport {
    pub async fn new(both: &TwoClusters) -> Self {
        let (asks, permits) = mpsc::unbounded_channel();
        let delay: Delay = Arc::new(move |bytes| {
            if is_upkeep(bytes) {
                return Duration::ZERO;
            }
            let (permit, permitted) = oneshot::channel();
            let passes = asks.send(permit).is_ok() && block_in_place(|| permitted.blocking_recv()).is_ok();
            if passes { Duration::ZERO } else { NEVER }
        });
        let mut forwarders = Vec::new();
        for place in both.main.places.iter().chain(&both.shard.places) {
            let (to, delay): (SocketAddr, _) = (place.client.parse().unwrap(), delay.clone());
            forwarders.push(Forwarder::open(free().into(), move |_| Route { to, delay: delay.clone() }).await.unwrap());
        }
        let addresses: Vec<_> = forwarders.iter().map(|forwarder| forwarder.address().to_string()).collect();
        let (from, to) = addresses.split_at(both.main.places.len());
        let (from, to) = (from.join(","), to.join(","));
        let line = format!("--endpoints {to} import quorate {PATH} --from {from} --wait 10m --timeout 5m");
        let arguments = line.split(' ').map(str::to_owned).collect();
        let (source, destination) = (both.main.client().await, both.shard.client().await);
        Self { arguments, process: None, forwarders, permits, source, destination, starts: 0 }
    }

    /// Starts the command unless it runs, and stops its bytes at this step.
    pub async fn run_to(&mut self, both: &TwoClusters, stage: Stage, sign: Sign) {
        let (before, deadline) = (requests(both, sign).await, Instant::now() + 2 * PATIENCE);
        loop {
            let first = self.next_permit(both, deadline).await;
            let first = first.unwrap_or_else(|said| panic!("the command has missed {stage:?} {sign:?}: {said}"));
            let mut permits = vec![first];
            permits.extend(std::iter::from_fn(|| self.permits.try_recv().ok()));
            let now = self.stage().await;
            assert!(now <= stage, "the move is at {now:?}, and has missed {stage:?} {sign:?}");
            let is_reached = now == stage
                && match sign {
                    Sign::Written => true,
                    Sign::Checked => requests(both, sign).await > before,
                    Sign::Waiting => {
                        self.process.as_ref().unwrap().output().contains("waiting for")
                            && requests(both, sign).await >= before + WAITING_READS
                    }
                    Sign::SourcePages(pages) => requests(both, sign).await >= before + pages,
                    Sign::Comparing => requests(both, sign).await >= before + 2,
                };
            if is_reached {
                return;
            }
            for permit in permits {
                let _ = permit.send(());
            }
        }
    }

    /// Lets the command succeed, and returns its output.
    pub async fn run_to_end(&mut self, both: &TwoClusters) -> String {
        let deadline = Instant::now() + 2 * PATIENCE;
        loop {
            match self.next_permit(both, deadline).await {
                Ok(permit) => drop(permit.send(())),
                Err(said) => return said,
            }
        }
    }

    /// Repeats a command that fails, as its operator would. The error is the output of a command that has succeeded.
    async fn next_permit(&mut self, both: &TwoClusters, deadline: Instant) -> Result<oneshot::Sender<()>, String> {
        loop {
            let process = self.process.get_or_insert_with(|| {
                self.starts += 1;
                let output = both.shard.dir().join(format!("import-{}.log", self.starts));
                Process::start_program(&binary(), &self.arguments, &output)
            });
            assert!(Instant::now() < deadline, "the command does not get further");
            if let Ok(permit) = timeout(SILENCE, self.permits.recv()).await {
                return Ok(permit.unwrap());
            }
            let Some(status) = process.ended() else { continue };
            if status.success() {
                return Err(process.output());
            }
            // Other codes say that the move is refused, and no repetition would help.
            assert!(matches!(status.code(), Some(1 | 5)), "the command ended with {status}");
            println!("the command is repeated after: {}", process.output());
            self.process = None;
        }
    }

    /// Kills the command with SIGKILL.
    pub fn kill(&mut self) {
        let mut process = self.process.take().unwrap();
        assert_eq!(process.ended(), None, "the command was to be killed");
        process.kill();
    }

    /// Breaks the connections of the command. The bytes that were held back are lost.
    pub async fn break_connections(&mut self) {
        // A new connection would lose its permit too, and then hang.
        join_all(self.forwarders.iter_mut().map(Forwarder::refuse)).await;
        for forwarder in &self.forwarders {
            let refuse_all = async { while self.permits.recv().await.is_some() {} };
            tokio::select! { () = forwarder.reset() => {} () = refuse_all => {} }
        }
        try_join_all(self.forwarders.iter_mut().map(Forwarder::heal)).await.unwrap();
    }

    pub async fn stage(&self) -> Stage {
        let (theirs, ours) = tokio::try_join!(self.source.rules(), self.destination.rules()).unwrap();
        let top = |rules: &[Rule]| rules.iter().find(|rule| rule.path == PATH).unwrap().clone();
        let RuleClose { destination, confirmed, .. } = top(&theirs).close.expect("the source stays closed");
        let Rule { arrival, close, .. } = top(&ours);
        let is_complete = arrival.as_ref().is_some_and(|arrival| arrival.complete);
        assert_eq!(close.is_none(), is_complete, "only COMPLETE opens the destination");
        assert!(is_complete || !confirmed, "the source may let its copy be deleted only after COMPLETE");
        let rules = ours.iter().filter(|rule| rule.limits.clone().unwrap_or_default() != Limits::default()).count();
        match rules {
            _ if arrival.is_none() => Stage::Closed,
            _ if destination.is_none() => Stage::Expected,
            _ if confirmed => Stage::Confirmed,
            _ if is_complete => Stage::Complete,
            0 => match self.destination.prefix(PATH).count().await.unwrap() {
                0 => Stage::Promised,
                keys if keys < self.source.prefix(PATH).count().await.unwrap() => Stage::SomeKeys,
                _ => Stage::AllKeys,
            },
            rules if rules < RULES.len() => Stage::SomeRules,
            _ => Stage::AllRules,
        }
    }
}

/// Whether the bytes are only whole frames of HTTP/2 for the connection itself, which is stream 0.
fn is_upkeep(bytes: &[u8]) -> bool {
    match bytes.strip_prefix(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap_or(bytes) {
        [] => true,
        // Settings, a ping, or an update of the window.
        [0, 0, length, 4 | 6 | 8, _, 0, 0, 0, 0, rest @ ..] => rest.get(usize::from(*length)..).is_some_and(is_upkeep),
        _ => false,
    }
}

/// The number of requests that have arrived, of the kind that the sign counts.
async fn requests(both: &TwoClusters, sign: Sign) -> usize {
    match sign {
        Sign::Written => 0,
        Sign::Checked => started(&both.shard, "MoveSubtree").await,
        Sign::Waiting | Sign::SourcePages(_) => started(&both.main, "ReadSubtree").await,
        Sign::Comparing => started(&both.shard, "ReadSubtree").await,
    }
}

async fn started(cluster: &Cluster, method: &str) -> usize {
    let counts = cluster.places.iter().map(async |place| {
        let (_, page) = Web::new(&place.client).text("GET /metrics", "").await;
        let line = page.lines().find(|line| line.starts_with("grpc_server_started_total{") && line.contains(method));
        line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap())
    });
    join_all(counts).await.into_iter().sum()
}
