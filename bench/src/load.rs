//! Runs callers in a closed loop, first for a warm-up and then for a measured window.
//!
//! Invariants:
//! - An operation counts if it ends within the window.
//! - The CPU time of the members is read at the beginning and at the end of the window.
//! - Each caller has one operation in flight, and uses all connections in turn. So every member gets an equal share.
//! - A caller that returns an error ends the run. A caller that goes on after an error must count it with [`Caller::failed`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::failure::{Failure, Result, call, wrong};
use crate::keys::random;
use crate::plan::PATIENCE;
use crate::stage::Pool;
use crate::wire::Connection;

/// One caller of a work. The work is an async function: it prepares, begins an operation with each
/// [`next_turn`](Self::next_turn), and returns the caller.
pub struct Caller<C = Connection> {
    pub round: usize,
    pub number: usize,
    pool: Pool<C>,
    turn: usize,
    phase: Arc<AtomicU8>,
    /// Dropped when the first operation begins.
    preparing: Option<mpsc::Sender<()>>,
    /// When the current operation began. `None`: there is none, or it has failed.
    begun: Option<Instant>,
    latencies: Vec<Duration>,
    errors: Vec<Failure>,
}

impl<C> Caller<C> {
    /// The caller's own connection, for preparations and for protocols with sessions.
    pub fn connection(&self) -> &C {
        &self.pool.connections[self.number % self.pool.connections.len()]
    }

    /// A random number generator that depends only on the seed, the round and the caller.
    pub fn random(&self) -> SmallRng {
        random(self.round, self.number)
    }

    /// Counts the current operation as an error instead of an operation, also outside the window.
    pub fn failed(&mut self, failure: Failure) {
        self.errors.push(failure);
        self.begun = None;
    }

    /// Ends the current operation, and returns the connection for the next one. `None`: the window is over.
    pub fn next_turn(&mut self) -> Option<&C> {
        let phase = self.phase.load(Ordering::Acquire);
        self.preparing = None;
        match phase {
            WARM_UP => {}
            MEASURED => self.latencies.extend(self.begun.map(|begun| begun.elapsed())),
            _ => return None,
        }
        self.turn += 1;
        self.begun = Some(Instant::now());
        Some(&self.pool.connections[self.turn % self.pool.connections.len()])
    }
}

#[derive(Debug, Clone, Default)]
pub struct Window {
    pub operations: u64,
    pub elapsed: Duration,
    /// CPU time of all members during the window.
    pub cpu: Duration,
    /// The latency of each operation. For watches, of each write until it has reached all watchers.
    pub latencies: Vec<Duration>,
    /// Failed operations, including those of the warm-up.
    pub errors: Vec<Failure>,
}

const WARM_UP: u8 = 0;
const MEASURED: u8 = 1;
const OVER: u8 = 2;

/// Runs `count` callers of a work for the warm-up and the measured time.
pub async fn run<C: Clone + Send + Sync + 'static, F: Future<Output = Result<Caller<C>>> + Send + 'static>(
    pool: &Pool<C>,
    cluster: &Cluster,
    round: usize,
    count: usize,
    work: impl Fn(Caller<C>) -> F,
    warm_up: Duration,
    measured: Duration,
) -> Result<Window> {
    let phase = Arc::new(AtomicU8::new(WARM_UP));
    let (preparing, mut prepared) = mpsc::channel(1);
    let mut running = JoinSet::new();
    for number in 0..count {
        running.spawn(work(Caller {
            round,
            number,
            pool: pool.clone(),
            turn: number,
            phase: Arc::clone(&phase),
            preparing: Some(preparing.clone()),
            begun: None,
            latencies: Vec::new(),
            errors: Vec::new(),
        }));
    }
    drop(preparing);
    // Nothing is sent. The channel ends when all callers are prepared.
    with_timeout(async { Ok(prepared.recv().await) }).await?;
    sleep(warm_up).await;
    let cpu = cluster.cpu()?;
    let begun = Instant::now();
    phase.store(MEASURED, Ordering::Release);
    sleep(measured).await;
    phase.store(OVER, Ordering::Release);
    let elapsed = begun.elapsed();
    let cpu = cluster.cpu()?.saturating_sub(cpu);
    let mut window = Window { elapsed, cpu, ..Window::default() };
    let ended = async {
        while let Some(ended) = running.join_next().await {
            let caller = ended.map_err(call("running a caller"))??;
            window.latencies.extend(caller.latencies);
            window.errors.extend(caller.errors);
        }
        Ok(())
    };
    with_timeout(ended).await?;
    window.operations = window.latencies.len() as u64;
    if window.operations == 0 {
        let cause = window.errors.first().map(|error| format!(": {error}")).unwrap_or_default();
        return wrong(format!("no operation ended within the window{cause}"));
    }
    Ok(window)
}

/// Fails if a call takes longer than [`PATIENCE`].
pub async fn with_timeout<T>(answer: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(PATIENCE, answer).await.unwrap_or_else(|_| wrong("a call was never answered"))
}
