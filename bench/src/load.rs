//! Runs callers in a closed loop, first for a warm-up and then for one or more measured windows.
//!
//! Invariants:
//! - An operation counts if it ends within the window.
//! - The CPU time and the disk traffic of the members are read at the beginning and at the end of the window.
//! - Each caller has one operation in flight, and uses all connections in turn. So every member gets an equal share.
//! - A caller that returns an error ends the run. A caller that goes on after an error must count it with [`Caller::failed`].

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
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
    /// The number of the current window, or `WARM_UP`, or `OVER`.
    phase: Arc<AtomicUsize>,
    /// Dropped when the first operation begins.
    preparing: Option<mpsc::Sender<()>>,
    /// When the current operation began. `None`: there is none, or it has failed.
    begun: Option<Instant>,
    /// One list for each window.
    latencies: Vec<Vec<Duration>>,
    longest: Duration,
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
        self.end_operation(self.phase.load(Ordering::Acquire));
    }

    /// Returns the latency of the current operation, unless it ends during the warm-up.
    fn end_operation(&mut self, phase: usize) -> Option<Duration> {
        let latency = self.begun.take().filter(|_| phase != WARM_UP)?.elapsed();
        self.longest = self.longest.max(latency);
        Some(latency)
    }

    /// Ends the current operation, and returns the connection for the next one. `None`: the window is over.
    pub fn next_turn(&mut self) -> Option<&C> {
        let phase = self.phase.load(Ordering::Acquire);
        self.preparing = None;
        let latency = self.end_operation(phase);
        match phase {
            WARM_UP => {}
            OVER => return None,
            window => self.latencies[window].extend(latency),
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
    /// Bytes that all members wrote to disk during the window.
    pub written_bytes: u64,
    /// Bytes that all members read from disk during the window.
    pub read_bytes: u64,
    /// The latency of each operation. For watches, of each write until it has reached all watchers.
    pub latencies: Vec<Duration>,
    /// Failed operations, including those of the warm-up.
    pub errors: Vec<Failure>,
}

/// Windows that followed each other under one load.
pub struct Series {
    /// The sum of all windows. Only it has the errors.
    pub whole: Window,
    pub windows: Vec<Window>,
    /// The longest call, also among those that failed, or that ended after the last window.
    pub longest: Duration,
}

impl Series {
    fn new(windows: Vec<Window>) -> Self {
        let whole = Window {
            elapsed: windows.iter().map(|window| window.elapsed).sum(),
            cpu: windows.iter().map(|window| window.cpu).sum(),
            written_bytes: windows.iter().map(|window| window.written_bytes).sum(),
            read_bytes: windows.iter().map(|window| window.read_bytes).sum(),
            ..Window::default()
        };
        Self { whole, windows, longest: Duration::ZERO }
    }

    fn add<C>(&mut self, caller: Caller<C>) {
        for (window, latencies) in self.windows.iter_mut().zip(caller.latencies) {
            for sum in [window, &mut self.whole] {
                sum.operations += latencies.len() as u64;
                sum.latencies.extend_from_slice(&latencies);
            }
        }
        self.whole.errors.extend(caller.errors);
        self.longest = self.longest.max(caller.longest);
    }
}

/// The counters of a cluster at one moment.
pub struct Usage {
    pub at: Instant,
    cpu: Duration,
    written_bytes: u64,
    read_bytes: u64,
}

impl Usage {
    pub fn of(cluster: &Cluster) -> Result<Self> {
        let (cpu, written_bytes, read_bytes) = (cluster.cpu()?, cluster.written_bytes()?, cluster.read_bytes()?);
        Ok(Self { at: Instant::now(), cpu, written_bytes, read_bytes })
    }

    /// The window between two moments, without its operations.
    pub fn since(&self, before: &Self) -> Window {
        Window {
            elapsed: self.at.duration_since(before.at),
            cpu: self.cpu.saturating_sub(before.cpu),
            written_bytes: self.written_bytes.saturating_sub(before.written_bytes),
            read_bytes: self.read_bytes.saturating_sub(before.read_bytes),
            ..Window::default()
        }
    }
}

const WARM_UP: usize = usize::MAX - 1;
const OVER: usize = usize::MAX;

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
    Ok(series(pool, cluster, round, count, work, warm_up, &[measured]).await?.whole)
}

/// Like [`run`], with one window for each of the `lengths`. A single window may have no operations.
pub async fn series<C: Clone + Send + Sync + 'static, F: Future<Output = Result<Caller<C>>> + Send + 'static>(
    pool: &Pool<C>,
    cluster: &Cluster,
    round: usize,
    count: usize,
    work: impl Fn(Caller<C>) -> F,
    warm_up: Duration,
    lengths: &[Duration],
) -> Result<Series> {
    let phase = Arc::new(AtomicUsize::new(WARM_UP));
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
            latencies: vec![Vec::new(); lengths.len()],
            longest: Duration::ZERO,
            errors: Vec::new(),
        }));
    }
    drop(preparing);
    // Nothing is sent. The channel ends when all callers are prepared.
    with_timeout(async { Ok(prepared.recv().await) }).await?;
    sleep(warm_up).await;
    let (mut before, mut windows) = (Usage::of(cluster)?, Vec::new());
    for (number, length) in lengths.iter().enumerate() {
        phase.store(number, Ordering::Release);
        sleep(*length).await;
        let after = Usage::of(cluster)?;
        windows.push(after.since(&before));
        before = after;
    }
    phase.store(OVER, Ordering::Release);
    let mut measured = Series::new(windows);
    let ended = async {
        while let Some(ended) = running.join_next().await {
            measured.add(ended.map_err(call("running a caller"))??);
        }
        Ok(())
    };
    with_timeout(ended).await?;
    if measured.whole.operations == 0 {
        let cause = measured.whole.errors.first().map(|error| format!(": {error}")).unwrap_or_default();
        return wrong(format!("no operation ended within the window{cause}"));
    }
    Ok(measured)
}

/// Fails if a call takes longer than [`PATIENCE`].
pub async fn with_timeout<T>(answer: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(PATIENCE, answer).await.unwrap_or_else(|_| wrong("a call was never answered"))
}

/// Repeats an attempt until it succeeds. After [`PATIENCE`], it returns the last failure.
pub async fn until_ok<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    /// An attempt may read a whole catalog.
    const PAUSE: Duration = Duration::from_millis(250);
    let begun = Instant::now();
    loop {
        let result = with_timeout(attempt()).await;
        if result.is_ok() || begun.elapsed() > PATIENCE {
            return result;
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stage::Subject;

    #[test]
    fn an_operation_counts_in_the_window_of_its_end_and_a_late_one_only_as_the_longest() {
        let mut caller = Caller {
            round: 0,
            number: 0,
            pool: Pool { subject: Subject::Peer, connections: vec![0_u8].into() },
            turn: 0,
            phase: Arc::default(),
            preparing: None,
            begun: None,
            latencies: vec![Vec::new(); 3],
            longest: Duration::ZERO,
            errors: Vec::new(),
        };
        for phase in [WARM_UP, WARM_UP, 0, 0, 2] {
            caller.phase.store(phase, Ordering::Release);
            assert!(caller.next_turn().is_some());
        }
        caller.failed(Failure("refused".to_owned()));
        assert!(caller.next_turn().is_some());
        caller.begun = Instant::now().checked_sub(Duration::from_secs(5));
        caller.phase.store(OVER, Ordering::Release);
        assert!(caller.next_turn().is_none());

        let mut measured = Series::new(vec![Window::default(); 3]);
        measured.add(caller);
        assert_eq!(measured.windows.iter().map(|window| window.operations).collect::<Vec<_>>(), [2, 0, 1]);
        assert_eq!((measured.whole.operations, measured.whole.errors.len()), (3, 1));
        assert!(measured.longest >= Duration::from_secs(5));
    }
}
