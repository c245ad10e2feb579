//! Turns: the tests of one program share six permits, which stand for two cores. A starved cluster would only test the
//! machine.
//!
//! A single member takes one permit, a quiet cluster three, and a test under load all six. The harness takes the turn
//! when it starts members. A test under load calls [`alone`] in its first line.
//!
//! Invariants:
//! - A turn belongs to the thread of a test, and ends with that thread. Do not take one in a spawned task.
//! - A thread holds no permit while it waits, so tests cannot deadlock.
//! - Tests get their turns in the order in which they ask.

use std::cell::RefCell;

use tokio::sync::{Semaphore, SemaphorePermit};

/// `.cargo/config.toml` gives a test program as many threads.
const ALL: u32 = 6;

static PERMITS: Semaphore = Semaphore::const_new(ALL as usize);

thread_local! {
    static HELD: RefCell<Option<SemaphorePermit<'static>>> = const { RefCell::new(None) };
}

/// Blocks until the machine has room for this many members with little load.
pub fn for_members(count: usize) {
    take(if count > 1 { ALL / 2 } else { 1 });
}

/// Blocks until no other test has a turn. For tests that cause load, or that a slow member would fail.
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
