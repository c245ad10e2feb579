//! Turns: the tests of one program share six permits, which stand for two cores. A starved cluster would only test the
//! machine.
//!
//! Three idle members use a tenth of a core, and take one permit. The harness takes this turn when it starts members.
//! A test that needs more calls [`half`] or [`alone`] in its first line.
//!
//! Invariants:
//! - A turn belongs to the thread of a test, and ends with that thread. Do not take one in a spawned task.
//! - A thread holds no permit while it waits, so tests cannot deadlock.
//! - Tests get their turns in the order in which they ask.

use std::cell::RefCell;

use tokio::sync::{Semaphore, SemaphorePermit};

/// The Makefile gives a test program as many threads.
const ALL: u32 = 6;

static PERMITS: Semaphore = Semaphore::const_new(ALL as usize);

thread_local! {
    static HELD: RefCell<Option<SemaphorePermit<'static>>> = const { RefCell::new(None) };
}

/// Blocks until the machine has room for this many members with little load.
pub fn for_members(count: usize) {
    take(u32::try_from(count.div_ceil(3)).map_or(ALL, |permits| permits.clamp(1, ALL)));
}

/// Blocks until a core is free. For tests that send requests without a pause, or start many programs.
pub fn half() {
    take(ALL / 2);
}

/// Blocks until no other test has a turn. For tests that cause load, or that one needless election would fail.
pub fn alone() {
    take(ALL);
}

pub(crate) fn is_alone() -> bool {
    holds(ALL)
}

fn holds(permits: u32) -> bool {
    HELD.with_borrow(|held| held.as_ref().is_some_and(|held| held.num_permits() >= permits as usize))
}

fn take(permits: u32) {
    if !holds(permits) {
        HELD.set(None);
        // Tokio would otherwise yield to the test's runtime, which this call blocks.
        let turn = futures::executor::block_on(tokio::task::unconstrained(PERMITS.acquire_many(permits)));
        HELD.set(Some(turn.expect("the semaphore is never closed")));
    }
}
