//! Runs callers in a closed loop, first for a warm-up and then for a measured window.
//!
//! Invariants:
//! - An operation counts if it ends within the window.
//! - The CPU time of the members is read at the beginning and at the end of the window.
//! - Each caller has one operation in flight, and uses all connections in turn. So every member gets an equal share.
//! - The first failure of a caller ends the run.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::failure::{Result, call, wrong};
use crate::keys::random;
use crate::plan::PATIENCE;
use crate::stage::Pool;
use crate::wire::Connection;

/// One caller of a work. The work is an async function: it prepares, begins an operation with each
/// [`next_turn`](Self::next_turn), and returns the caller.
pub struct Caller {
    pub round: usize,
    pub number: usize,
    pool: Pool,
    turn: usize,
    phase: Arc<AtomicU8>,
    /// Dropped when the first operation begins.
    preparing: Option<mpsc::Sender<()>>,
    /// When the current operation began.
    begun: Instant,
    latencies: Vec<Duration>,
}

impl Caller {
    /// The connection for preparations.
    pub fn connection(&self) -> &Connection {
        &self.pool.connections[self.number % self.pool.connections.len()]
    }

    /// A random number generator that depends only on the seed, the round and the caller.
    pub fn random(&self) -> SmallRng {
        random(self.round, self.number)
    }

    /// Ends the current operation, and returns the connection for the next one. `None`: the window is over.
    pub fn next_turn(&mut self) -> Option<&Connection> {
        // The window begins after all callers are prepared, so the first turn never counts as the end of an operation.
        let phase = self.phase.load(Ordering::Acquire);
        self.preparing = None;
        match phase {
            WARM_UP => {}
            MEASURED => self.latencies.push(self.begun.elapsed()),
            _ => return None,
        }
        self.turn += 1;
        self.begun = Instant::now();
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
}

const WARM_UP: u8 = 0;
const MEASURED: u8 = 1;
const OVER: u8 = 2;

/// Runs `count` callers of a work for the warm-up and the measured time.
pub async fn run<F: Future<Output = Result<Caller>> + Send + 'static>(
    pool: &Pool,
    cluster: &Cluster,
    round: usize,
    count: usize,
    work: impl Fn(Caller) -> F,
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
            begun: Instant::now(),
            latencies: Vec::new(),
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
            window.latencies.extend(ended.map_err(call("running a caller"))??.latencies);
        }
        Ok(())
    };
    with_timeout(ended).await?;
    window.operations = window.latencies.len() as u64;
    if window.operations == 0 {
        return wrong("no operation ended within the window");
    }
    Ok(window)
}

/// Fails if a call takes longer than [`PATIENCE`].
pub async fn with_timeout<T>(answer: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(PATIENCE, answer).await.unwrap_or_else(|_| wrong("a call was never answered"))
}
