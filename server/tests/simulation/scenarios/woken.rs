//! A client gives up an attempt at one member, and gets the lock at another. The first member is paused or slow, so it
//! cleans up after its attempt only later. That must end neither the hold nor its lock delay.

use std::time::Duration;

use futures::future::join;
use quorate_tests::checkers::history::{Hold, LockDelay};
use tokio::time::{sleep, timeout};

use super::contender::{AcquireForm, Contender, PATIENCE};
use super::{revision, roles, stuck, until};
use crate::hosts::Pause;
use crate::world::World;

/// A member waits two seconds for a client whose connection broke.
const CLEANED_UP: Duration = Duration::from_millis(2_500);
/// A request reaches its member within this time.
const ARRIVED: Duration = Duration::from_millis(50);
const CLIENT: u64 = 1031;
const RIVAL: u64 = 1032;
/// Longer than the rival waits.
const DELAY_MS: u64 = 60_000;

/// The seed selects what the first member does late.
pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let at = |id: u64, member: u64| Contender::new(world.client(id).at(member, PATIENCE));
    let (first, retry, rival) = (at(CLIENT, others[0]), at(CLIENT, leader), at(RIVAL, leader));
    if !retry.has_session().await || !rival.has_session().await {
        return stuck(world, "no session");
    }
    let story = Story { world, slow: others[0], leader, first, retry, rival };
    match world.plan.seed % 3 {
        1 => story.reads_request_late().await,
        2 => story.withdraws_late().await,
        _ => story.sees_end_of_session_late().await,
    }
}

struct Story<'a> {
    world: &'a World,
    /// The member of the first attempt.
    slow: u64,
    leader: u64,
    first: Contender,
    retry: Contender,
    rival: Contender,
}

impl Story<'_> {
    /// After its pause, the member learns of the hold before it reads the first attempt. That order is likely, but not sure.
    async fn reads_request_late(mut self) {
        let host = &self.world.machines[&self.slow].host;
        for form in [AcquireForm::Waiting, AcquireForm::TryOnly, AcquireForm::Reentrant].repeat(3) {
            (self.first.form, self.retry.form) = (form, form);
            host.pause(Pause::Stopped, PATIENCE);
            let _ = timeout(ARRIVED, self.first.ask(true)).await;
            let held = self.retry.acquire().await;
            host.resume();
            self.hold_against_rival(held).await;
        }
    }

    /// The first attempt arrives while the retry waits. Its withdrawal is in flight while the retry gets the lock.
    async fn withdraws_late(self) {
        let (net, link) = (&self.world.environment.net, (self.slow, self.leader));
        let held = self.rival.acquire().await;
        let queued = self.written("the retry waits");
        let meanwhile = async {
            queued.await;
            let rewritten = self.written("the first attempt has arrived");
            tokio::select! {
                biased;
                () = rewritten => {}
                _ = self.first.ask(true) => stuck(self.world, "the first attempt does not wait"),
            }
            sleep(ARRIVED).await;
            net.hold([link], PATIENCE);
            sleep(CLEANED_UP).await;
            self.rival.release(held).await;
        };
        let (held, ()) = join(self.retry.acquire(), meanwhile).await;
        net.heal();
        self.hold_against_rival(held).await;
    }

    /// The first attempt waits at a member that is paused until the hold is lost.
    async fn sees_end_of_session_late(mut self) {
        (self.first.lock_delay_ms, self.retry.lock_delay_ms) = (DELAY_MS, DELAY_MS);
        let (host, recorder) = (&self.world.machines[&self.slow].host, &self.world.client_context.recorder);
        let held = self.rival.acquire().await;
        let queued = self.written("the first attempt waits");
        let meanwhile = async {
            queued.await;
            host.pause(Pause::Stopped, PATIENCE);
            self.rival.release(held).await;
            let held = self.retry.acquire().await;
            let ended = recorder.trace.moment();
            if held.token.is_none() || !self.retry.ends_session().await {
                return stuck(self.world, "the retry does not get and lose the lock");
            }
            let delay = Some(LockDelay { renewed: ended, ttl_ms: 0, delay_ms: DELAY_MS });
            recorder.hold(Hold { ended: Some(ended), delay, ..held });
            host.resume();
            self.rival.release(self.rival.acquire().await).await;
        };
        join(self.first.ask(false), meanwhile).await;
    }

    /// Completes when the slow member has applied a write that follows this call.
    fn written(&self, what: &'static str) -> impl Future<Output = ()> {
        let before = revision(self.world, self.leader);
        until(self.world, what, move || revision(self.world, self.slow) > before)
    }

    async fn hold_against_rival(&self, held: Hold) {
        if held.token.is_none() {
            return stuck(self.world, "the retry gets no lock");
        }
        let work = async {
            sleep(CLEANED_UP).await;
            self.retry.release(held).await;
        };
        let (next, ()) = join(self.rival.acquire(), work).await;
        self.rival.release(next).await;
    }
}

#[test]
fn a_late_attempt_ends_neither_the_hold_of_its_retry_nor_its_lock_delay() {
    crate::assert_scenarios_pass(Some(super::Scenario::Woken), &[1, 2, 3], crate::Keep::Tail);
}
