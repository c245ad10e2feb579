//! Each member and each lock client has a host: a monotonic clock with its own rate, and a process that can be paused.
//!
//! A host is a tokio runtime whose clock only the scheduler moves. The scheduler counts true time in ticks of 1 ms. In
//! each tick it moves all clocks, and runs the hosts that are not paused until none has work. The *world* is the
//! runtime of the network, the faults and the other clients. Its clock shows true time.
//!
//! Invariants:
//! - Code of a process runs only in its host's runtime, or inside [`Host::run`]. So it never sees another clock.
//! - No `Instant` passes from one host to another, because their clocks have different origins.
//! - In a run without own clocks, each host is the world itself, and pauses and rates have no effect.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use futures::task::AtomicWaker;
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use quorate_tests::chaos::Rng;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeMetrics};
use tokio::time::Instant;

/// The rate of a right clock. Rates are in ns for each ms of true time.
const RIGHT: u64 = 1_000_000;
/// The fastest clock gains 5 %.
pub const FASTEST: u64 = 1_050_000;
/// The slowest clock is 10 % slower than the fastest. The promise covers that up to a time to live of 10 s.
const SLOWEST: u64 = FASTEST / 10 * 9;
/// What the checkers allow for. A clock shows whole ms, which can shorten a lease of 1 s by another thousandth.
pub const GAIN_PPM_MAX: u64 = FASTEST - RIGHT + 1_100;

/// Mostly one of the extremes, because only they come near the bound.
pub fn any_rate(rng: &Rng) -> u64 {
    let between = SLOWEST + rng.below((FASTEST - SLOWEST) as usize) as u64;
    *rng.choose(&[SLOWEST, SLOWEST, FASTEST, FASTEST, between])
}

/// What a pause does to the monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    /// It goes on, as after SIGSTOP or in a garbage collection.
    Stopped,
    /// It stands still, as `CLOCK_MONOTONIC` does in a machine that sleeps.
    Suspended,
}

#[derive(Clone)]
pub struct Host {
    runtime: Handle,
    /// `None`: the host is the world.
    state: Option<Arc<Mutex<HostState>>>,
}

#[derive(Default)]
struct HostState {
    rate: u64,
    /// The time that the clock does not show yet. With fractions of a ms, tokio would round each timer up.
    rest_ns: u64,
    /// The clock has moved since the runtime last looked at its timers.
    has_ticked: bool,
    /// The pause, and the true time that is left of it.
    pause: Option<(Pause, Duration)>,
    /// The true time since the last earlier tick in which the process ran.
    absence: Duration,
    /// The futures that wait for the end of the pause.
    waiting: Vec<Waker>,
}

impl Host {
    /// Makes a future or a body part of this host's process, whichever task polls it.
    pub fn run<T>(&self, inner: T) -> Hosted<T> {
        Hosted { host: self.clone(), inner: Some(Box::pin(inner)) }
    }

    /// Runs a call with a deadline on this host's clock.
    pub async fn within<F: Future>(&self, time: Duration, call: impl FnOnce(Instant) -> F) -> F::Output {
        self.run(async { call(Instant::now() + time).await }).await
    }

    pub fn set_rate(&self, rate: u64) {
        self.with(|state| state.rate = rate);
    }

    /// Pauses the process for this much true time. It replaces an earlier pause.
    pub fn pause(&self, pause: Pause, time: Duration) {
        self.with(|state| state.pause = Some((pause, time)));
    }

    pub fn resume(&self) {
        self.with(HostState::resume);
    }

    pub fn is_paused(&self) -> bool {
        self.with(|state| state.pause.is_some())
    }

    /// The true time since the process last had a turn before now: one tick, or a whole pause.
    pub fn absence(&self) -> Duration {
        self.with(|state| state.absence)
    }

    fn with<T: Default>(&self, change: impl FnOnce(&mut HostState) -> T) -> T {
        self.state.as_ref().map(|state| change(&mut state.lock())).unwrap_or_default()
    }

    /// Lets 1 ms of true time pass.
    fn tick(&self) {
        let passed_ms = self.with(HostState::tick);
        if passed_ms > 0 {
            let _clock = self.runtime.enter();
            // The first poll moves the clock. The rest of this future only yields.
            let _ = tokio::time::advance(Duration::from_millis(passed_ms)).now_or_never();
        }
    }
}

impl HostState {
    /// Returns by how many ms the clock moves.
    fn tick(&mut self) -> u64 {
        const TICK: Duration = Duration::from_millis(1);
        if !matches!(self.pause, Some((Pause::Suspended, _))) {
            self.rest_ns += self.rate;
        }
        self.absence = if self.pause.is_some() { self.absence + TICK } else { TICK };
        if let Some((_, left)) = &mut self.pause {
            *left = left.saturating_sub(TICK);
            if left.is_zero() {
                self.resume();
            }
        }
        let passed_ms = self.rest_ns / RIGHT;
        self.rest_ns %= RIGHT;
        self.has_ticked |= passed_ms > 0;
        passed_ms
    }

    fn resume(&mut self) {
        self.pause = None;
        self.waiting.drain(..).for_each(Waker::wake);
    }
}

/// A future or a body that sees the clock of its host, spawns its tasks there, and stands still during its pauses.
pub struct Hosted<T> {
    host: Host,
    /// `None` only while it is dropped.
    inner: Option<Pin<Box<T>>>,
}

impl<T> Hosted<T> {
    fn poll_with<R>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut T>, &mut Context<'_>) -> Poll<R>,
    ) -> Poll<R> {
        if self.host.is_paused() {
            self.host.with(|state| state.waiting.push(context.waker().clone()));
            return Poll::Pending;
        }
        let _clock = self.host.runtime.enter();
        poll(self.inner.as_mut().unwrap().as_mut(), context)
    }
}

impl<T: Future> Future for Hosted<T> {
    type Output = T::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T::Output> {
        self.get_mut().poll_with(context, T::poll)
    }
}

impl<T: Body> Body for Hosted<T> {
    type Data = T::Data;
    type Error = T::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<T::Data>, T::Error>>> {
        self.get_mut().poll_with(context, T::poll_frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(Body::is_end_stream)
    }
}

impl<T> Drop for Hosted<T> {
    fn drop(&mut self) {
        // Guards spawn their clean-up when they are dropped.
        let _clock = self.host.runtime.enter();
        self.inner = None;
    }
}

/// Owns all runtimes of a run.
pub struct Scheduler {
    has_own_clocks: bool,
    world: Stepped,
    hosts: RefCell<Vec<Rc<Stepped>>>,
}

impl Scheduler {
    pub fn new(has_own_clocks: bool) -> Rc<Self> {
        Rc::new(Self { has_own_clocks, world: Stepped::new(RIGHT), hosts: RefCell::default() })
    }

    pub fn add_host(&self, rate: u64) -> Host {
        if !self.has_own_clocks {
            return Host { runtime: self.world.host.runtime.clone(), state: None };
        }
        let stepped = Stepped::new(rate);
        let host = stepped.host.clone();
        self.hosts.borrow_mut().push(Rc::new(stepped));
        host
    }

    /// Runs `main` in the world, and all hosts beside it.
    pub fn block_on<T>(&self, main: impl Future<Output = T>) -> T {
        if !self.has_own_clocks {
            // tokio jumps to the next timer, which is faster than ticks.
            return self.world.runtime.block_on(main);
        }
        // After a panic, `main` is dropped here, and its guards need a runtime.
        let _world = self.world.runtime.enter();
        let (mut main, mut output) = (pin!(main), None);
        let woken = Arc::new(Signal { is_set: true.into(), waker: AtomicWaker::new() });
        let waker = Waker::from(Arc::clone(&woken));
        for tick in 0_usize.. {
            // The turns rotate. So after a pause, a process sees either its timers or its messages first.
            let mut turn = tick;
            let mut without_work = 0;
            while without_work <= self.hosts.borrow().len() {
                turn %= self.hosts.borrow().len() + 1;
                let host = turn.checked_sub(1).map(|at| Rc::clone(&self.hosts.borrow()[at]));
                let has_worked = match host {
                    Some(host) => host.work(false, |_| {}),
                    None => self.world.work(woken.is_set.load(Ordering::Relaxed), |context| {
                        if woken.take(context)
                            && output.is_none()
                            && let Poll::Ready(done) = main.as_mut().poll(&mut Context::from_waker(&waker))
                        {
                            output = Some(done);
                        }
                    }),
                };
                without_work = if has_worked { 1 } else { without_work + 1 };
                turn += 1;
            }
            if output.is_some() {
                break;
            }
            self.hosts.borrow_mut().retain(|stepped| stepped.is_in_use());
            self.hosts.borrow().iter().for_each(|stepped| stepped.host.tick());
            self.world.host.tick();
        }
        output.unwrap()
    }
}

/// A runtime that runs only when the scheduler gives it a turn.
struct Stepped {
    runtime: Runtime,
    metrics: RuntimeMetrics,
    host: Host,
    /// Set when no task has work.
    idle: Arc<Signal>,
}

impl Stepped {
    fn new(rate: u64) -> Self {
        let idle = Arc::<Signal>::default();
        let parks = Arc::clone(&idle);
        let mut builder = Builder::new_current_thread();
        // Waking `block_on` here keeps tokio from moving the clock to the next timer.
        builder.enable_time().start_paused(true).on_thread_park(move || parks.wake_by_ref());
        let runtime = builder.build().unwrap();
        let state = Some(Arc::new(Mutex::new(HostState { rate, ..HostState::default() })));
        Self { metrics: runtime.metrics(), host: Host { runtime: runtime.handle().clone(), state }, runtime, idle }
    }

    fn is_in_use(&self) -> bool {
        self.host.state.as_ref().is_some_and(|state| Arc::strong_count(state) > 1) || self.metrics.num_alive_tasks() > 0
    }

    /// Fires the timers that are due, and runs `main` and all tasks until they wait. False: there was nothing to do.
    fn work(&self, main_is_woken: bool, mut main: impl FnMut(&Context<'_>)) -> bool {
        if self.host.is_paused() {
            return false;
        }
        let mut has_ticked = self.host.with(|state| std::mem::take(&mut state.has_ticked));
        // Tasks that another runtime has woken or spawned are in the global queue.
        if !has_ticked && !main_is_woken && self.metrics.global_queue_depth() == 0 {
            return false;
        }
        self.runtime.block_on(poll_fn(|context| {
            main(context);
            if std::mem::take(&mut has_ticked) {
                // tokio looks at its timers before it polls this future again.
                context.waker().wake_by_ref();
            } else if self.idle.take(context) {
                return Poll::Ready(true);
            }
            Poll::Pending
        }))
    }
}

/// A waker that also remembers its call.
#[derive(Default)]
struct Signal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

impl Signal {
    /// Whether it was woken since the last call. The next wake goes to `context`.
    fn take(&self, context: &Context<'_>) -> bool {
        self.waker.register(context.waker());
        self.is_set.swap(false, Ordering::Relaxed)
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Relaxed);
        self.waker.wake();
    }
}

#[test]
fn a_host_sleeps_by_its_own_clock_and_not_in_its_pauses() {
    use tokio::time::sleep;
    let ms = Duration::from_millis;
    // The rate, a pause from the start, and when a sleep of 1 890 ms ends in true time.
    let cases = [
        (RIGHT, None, 1_890),
        (FASTEST, None, 1_800),
        (SLOWEST, None, 2_000),
        (RIGHT, Some((Pause::Stopped, 500)), 1_890),
        (RIGHT, Some((Pause::Stopped, 3_000)), 3_000),
        (RIGHT, Some((Pause::Suspended, 500)), 2_390),
    ];
    for (rate, pause, expected_ms) in cases {
        let scheduler = Scheduler::new(true);
        let host = scheduler.add_host(rate);
        scheduler.block_on(async {
            let (began, world) = (Instant::now(), Handle::current());
            let timed = move || {
                let (sleeping, world) = (sleep(ms(1_890)), world.clone());
                sleeping.map(move |()| {
                    let _true_time = world.enter();
                    began.elapsed()
                })
            };
            let (task, future) = host.run(async { (tokio::spawn(timed()), host.run(timed())) }).await;
            if let Some((pause, time_ms)) = pause {
                host.pause(pause, ms(time_ms));
            }
            assert_eq!([future.await, task.await.unwrap()], [ms(expected_ms); 2], "{rate} {pause:?}");
        });
    }
}
