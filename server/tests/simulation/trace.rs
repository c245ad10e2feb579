//! The trace of a run: every event with its simulated time.
//!
//! Invariants:
//! - Two runs of one seed have equal traces, so a line has no address, real time or path.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The number of lines that [`Keep::Tail`] keeps.
const TAIL: usize = 400;

/// Which lines of a trace are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// The last ones, and a hash of all.
    Tail,
    All,
    /// None: they are printed.
    Print,
}

#[derive(Clone)]
pub struct Trace {
    /// Its clock shows true time, whichever host asks.
    world: Handle,
    began: Instant,
    lines: Arc<Mutex<Lines>>,
}

struct Lines {
    keep: Keep,
    count: u64,
    hasher: DefaultHasher,
    kept: VecDeque<String>,
    last: u64,
}

impl Trace {
    pub fn new(keep: Keep) -> Self {
        let lines = Lines { keep, count: 0, hasher: DefaultHasher::new(), kept: VecDeque::new(), last: 0 };
        Self { world: Handle::current(), began: Instant::now(), lines: Arc::new(Mutex::new(lines)) }
    }

    /// True time since the start, in µs.
    pub fn now_us(&self) -> u64 {
        let _true_time = self.world.enter();
        u64::try_from(self.began.elapsed().as_micros()).unwrap()
    }

    /// The simulated time in µs, adjusted so that each moment is later than the one before.
    pub fn moment(&self) -> u64 {
        let mut lines = self.lines.lock();
        lines.last = self.now_us().max(lines.last + 1);
        lines.last
    }

    pub fn note(&self, what: impl AsRef<str>) {
        let now = self.now_us();
        let mut lines = self.lines.lock();
        let line = format!("{:>6}.{:03} {}", now / 1000, now % 1000, what.as_ref());
        line.hash(&mut lines.hasher);
        lines.count += 1;
        if lines.keep == Keep::Tail && lines.kept.len() == TAIL {
            lines.kept.pop_front();
        }
        if lines.keep == Keep::Print {
            println!("{line}");
        } else {
            lines.kept.push_back(line);
        }
    }

    /// The number of events, and a hash of all.
    pub fn digest(&self) -> (u64, u64) {
        let lines = self.lines.lock();
        (lines.count, lines.hasher.finish())
    }

    pub fn kept(&self) -> Vec<String> {
        self.lines.lock().kept.iter().cloned().collect()
    }
}
