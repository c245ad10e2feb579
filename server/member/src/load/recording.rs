//! Counts requests and bytes while an operator looks at the load.
//!
//! Invariants:
//! - Without a recording, a request only reads one flag.
//! - A recording ends when its call is dropped.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use quorate_base::error::LimitReached;
use quorate_proto::v1::LoadRow;
use quorate_state::command::{Principal, Span};

use super::tally::{Grouping, Tally};

/// Each recording costs each request about a microsecond.
const RECORDINGS_MAX: usize = 8;

#[derive(Default)]
pub struct Recordings {
    is_on: AtomicBool,
    open: RwLock<Vec<Arc<Mutex<LoadCounts>>>>,
}

pub struct Recording<'r> {
    all: &'r Recordings,
    counts: Arc<Mutex<LoadCounts>>,
}

pub struct LoadCounts {
    grouping: Grouping,
    pub callers: Tally,
    pub subtrees: Tally,
}

impl Recordings {
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub fn count(&self, add: impl Fn(&mut LoadCounts)) {
        if self.is_on() {
            self.open.read().iter().for_each(|counts| add(&mut counts.lock()));
        }
    }

    pub fn begin(&self, grouping: Grouping) -> Result<Recording<'_>, LimitReached> {
        let mut open = self.open.write();
        if open.len() >= RECORDINGS_MAX {
            let reason = format!("{RECORDINGS_MAX} other callers are measuring the load of this member");
            return Err(LimitReached { reason, retry_after_ms: 1_000 });
        }
        let counts = Arc::new(Mutex::new(LoadCounts::new(grouping)));
        open.push(Arc::clone(&counts));
        self.is_on.store(true, Ordering::Relaxed);
        Ok(Recording { all: self, counts })
    }
}

impl Recording<'_> {
    pub fn finish(self) -> LoadCounts {
        let mut counts = self.counts.lock();
        let empty = LoadCounts::new(counts.grouping.clone());
        std::mem::replace(&mut counts, empty)
    }
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        let mut open = self.all.open.write();
        open.retain(|counts| !Arc::ptr_eq(counts, &self.counts));
        self.all.is_on.store(!open.is_empty(), Ordering::Relaxed);
    }
}

impl LoadCounts {
    fn new(grouping: Grouping) -> Self {
        Self { grouping, callers: Tally::default(), subtrees: Tally::default() }
    }

    pub fn add_caller(&mut self, who: Option<&Principal>, address: Option<IpAddr>, more: &LoadRow) {
        if let Some(name) = who.map(ToString::to_string).or_else(|| Some(address?.to_string())) {
            self.callers.add(name.as_bytes(), address, more);
        }
    }

    /// A range counts for the subtree in which it starts.
    pub fn add_span(&mut self, span: &Span, address: Option<IpAddr>, more: &LoadRow) {
        match span {
            Span::Key(key) => self.add_key(key.as_bytes(), address, more),
            Span::Range { start, .. } => self.add_key(start, address, more),
            Span::Subtree(path) => self.add_key(&[path.as_bytes(), b"/"].concat(), address, more),
        }
    }

    pub fn add_key(&mut self, key: &[u8], address: Option<IpAddr>, more: &LoadRow) {
        if let Some(name) = self.grouping.name(key) {
            self.subtrees.add(name, address, more);
        }
    }
}
