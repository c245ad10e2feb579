//! Turns keep the tests from overloading two cores. A starved cluster would only test the machine.
//!
//! A turn is a lock on a file in the target folder, so all test programs share the turns. The harness takes a light turn
//! when it starts members: three idle ones use a tenth of a core. A test that needs more calls [`half`] or [`alone`] in its
//! first line, where `scripts/run-tests` looks for it.
//!
//! Invariants:
//! - A turn belongs to the thread of a test, and ends with that thread. Do not take one in a spawned task.
//! - A thread gives up its turn before it waits for a larger one, so tests cannot deadlock.
//! - Each turn locks the file `machine`, and only [`alone`] locks it exclusively.

use std::cell::RefCell;
use std::fs::{self, File, TryLockError};
use std::time::{Duration, Instant};

use crate::foreign;

/// The numbers of turns. `scripts/run-tests` reads these two lines, and starts as many tests.
const LIGHT_TURNS: usize = 4;
const HALF_TURNS: usize = 2;
/// More members count as load.
const LIGHT_MEMBERS_MAX: usize = 6;
/// The pause between two looks for a free turn. The kernel can wait for only one file at a time.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Light,
    Half,
    Alone,
}

thread_local! {
    static HELD: RefCell<Option<(Turn, Vec<File>)>> = const { RefCell::new(None) };
}

/// Blocks until the machine has room for this many members with little load.
pub fn for_members(count: usize) {
    take(if count <= LIGHT_MEMBERS_MAX { Turn::Light } else { Turn::Half });
}

/// Blocks until a core is free. For tests that send requests without a pause, or start many programs.
pub fn half() {
    take(Turn::Half);
}

/// Blocks until no other test has a turn. For tests that measure load, or that one needless election would fail.
pub fn alone() {
    take(Turn::Alone);
}

/// Lets this thread run without a turn. A trial of hours would otherwise hold up the tests.
pub fn unscheduled() {
    HELD.set(Some((Turn::Alone, Vec::new())));
}

pub(crate) fn allows_load() -> bool {
    holds(Turn::Half)
}

fn holds(turn: Turn) -> bool {
    HELD.with_borrow(|held| held.as_ref().is_some_and(|(held, _)| *held >= turn))
}

fn take(turn: Turn) {
    if holds(turn) {
        return;
    }
    HELD.set(None);
    let (began, machine) = (Instant::now(), open("machine"));
    let mut locks = match turn {
        Turn::Light => vec![lock_one_of("light", LIGHT_TURNS)],
        Turn::Half => vec![lock_one_of("half", HALF_TURNS)],
        Turn::Alone => Vec::new(),
    };
    if turn == Turn::Alone { machine.lock() } else { machine.lock_shared() }.expect("lock the file of a turn");
    locks.push(machine);
    HELD.set(Some((turn, locks)));
    // `scripts/run-tests` subtracts the wait from the time of the test.
    eprintln!("turn: {turn:?} after {:.1} s", began.elapsed().as_secs_f64());
}

fn lock_one_of(name: &str, count: usize) -> File {
    loop {
        for file in (0..count).map(|number| open(&format!("{name}-{number}"))) {
            match file.try_lock() {
                Err(TryLockError::WouldBlock) => {}
                locked => return locked.map(|()| file).expect("lock the file of a turn"),
            }
        }
        std::thread::sleep(PAUSE);
    }
}

fn open(name: &str) -> File {
    let folder = foreign::target().join("turns");
    fs::create_dir_all(&folder).and_then(|()| File::create(folder.join(name))).expect("open the file of a turn")
}
