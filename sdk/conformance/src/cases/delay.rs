//! A lock delay counts from the end of the session, wherever a cut hits the renewals of the two leases.
//!
//! Invariants:
//! - Each cut has its own lock, and all run at once in one adapter.
//! - The cluster's end of a session is never estimated too late, and the next grant never too early.
//! - A renewal of the session alone may reach the cluster, if the library does not count on it. So after such a cut, the
//!   session ends at the latest when its guard reports the loss.

use std::time::Duration;

use futures::future::{try_join, try_join_all};
use quorate::LeaseId;
use quorate_proto::v1::KeepAliveRequest;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::locks::hold;
use crate::check::{Outcome, ensure, eventually, number, text};
use crate::driver::{Adapter, handle};
use crate::proxy::{Message, Verdict};
use crate::scene::{SHORT_TTL_MS, Scene};

/// With this delay, a third of the delay's own TTL is longer than two periods of the session.
const DELAY_MS: u64 = 9_000;
/// The session's renewal may follow that of the delay by one answer. A library waits this long for an answer.
const ANSWER_MS: u64 = SHORT_TTL_MS / 4;
/// The member renews a waiter's leases each third of the TTL. This wait ends shortly before its second renewal.
const LONG_WAIT: Duration = Duration::from_millis(SHORT_TTL_MS * 3 / 5);
/// Two whole periods, with one keep-alive for each lease.
const KEEP_ALIVES_MAX: usize = 4;

/// Where a holder is cut off.
#[derive(Debug, Clone, Copy)]
struct Cut {
    after_long_wait: bool,
    /// The keep-alives of both leases that pass before the cut.
    passing: usize,
    /// The keep-alives of the session alone that pass afterwards.
    passing_of_session: usize,
}

impl Cut {
    fn all() -> Vec<Self> {
        let mut cuts = Vec::new();
        for after_long_wait in [false, true] {
            for passing_of_session in [0, 2] {
                cuts.extend((0..=KEEP_ALIVES_MAX).map(|passing| Self { after_long_wait, passing, passing_of_session }));
            }
        }
        cuts
    }

    fn name(self, scene: &Scene) -> String {
        scene.key(&format!("{}-{}-{}", self.after_long_wait, self.passing, self.passing_of_session))
    }

    fn judge(&mut self, is_session: bool) -> Verdict {
        if self.passing > 0 {
            self.passing -= 1;
        } else if is_session && self.passing_of_session > 0 {
            self.passing_of_session -= 1;
        } else {
            return Verdict::Lose;
        }
        Verdict::Pass
    }
}

#[derive(Clone, Copy)]
struct Holder {
    cut: Cut,
    guard: u64,
    session: LeaseId,
    delay: LeaseId,
}

pub async fn lock_delay(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let holders = take_locks(scene, &adapter).await?;
    let mut judged = holders.clone();
    scene.proxy.inject(move |message| {
        let lease = renewed_by(message);
        let holder = judged.iter_mut().find(|holder| [Some(holder.session), Some(holder.delay)].contains(&lease));
        holder.map_or(Verdict::Pass, |holder| holder.cut.judge(lease == Some(holder.session)))
    });
    let gaps = try_join_all(holders.iter().map(|holder| until_next_holder(scene, &adapter, *holder))).await?;
    scene.proxy.ensure_injected()?;
    let is_short = |gap: &Duration| *gap < Duration::from_millis(DELAY_MS - ANSWER_MS);
    let early: Vec<String> = std::iter::zip(&holders, &gaps)
        .filter(|(_, gap)| is_short(gap))
        .map(|(holder, gap)| format!("{gap:.1?} with {:?}", holder.cut))
        .collect();
    ensure!(
        early.is_empty(),
        "expected {DELAY_MS} ms between the end of a session and the next holder, but got:\n    {}",
        early.join("\n    ")
    );
    scene.figures.extend(gaps.iter().min().map(|gap| format!("the shortest delay was {gap:.2?} of {DELAY_MS} ms")));
    scene.proxy.heal();
    revoked_delay(scene, &adapter).await?;
    adapter.finish().await
}

fn renewed_by(message: &Message) -> Option<LeaseId> {
    let is_renewal = message.is_request && message.is("Lease/KeepAlive");
    is_renewal.then(|| message.decode::<KeepAliveRequest>().lease_id).and_then(LeaseId::new)
}

fn lock(name: &str) -> Value {
    json!({"name": name, "ttl_ms": SHORT_TTL_MS, "lock_delay_ms": DELAY_MS})
}

/// All locks are granted at about the same time.
async fn take_locks(scene: &Scene, adapter: &Adapter) -> Outcome<Vec<Holder>> {
    let (waiting, at_once): (Vec<Cut>, Vec<Cut>) = Cut::all().into_iter().partition(|cut| cut.after_long_wait);
    let rivals = try_join_all(waiting.iter().map(async |cut| hold(scene, &cut.name(scene)).await)).await?;
    let ask = |cut: &Cut| (*cut, adapter.send("lock", lock(&cut.name(scene))));
    let mut calls: Vec<(Cut, u64)> = waiting.iter().map(ask).collect();
    for cut in &waiting {
        // The rival, the waiter, and the waiter's companion.
        scene.until_contenders(&cut.name(scene), 3).await?;
    }
    sleep(LONG_WAIT).await;
    try_join_all(rivals.into_iter().map(quorate::LockGuard::release)).await?;
    calls.extend(at_once.iter().map(ask));
    try_join_all(calls.into_iter().map(async |(cut, call)| {
        let granted = adapter.success(call).await?;
        let session = scene.lease_of(text(&granted["key"])?).await?;
        let delay = delay_lease(scene, &cut.name(scene), &granted).await?;
        Ok(Holder { cut, guard: handle(&granted)?, session, delay })
    }))
    .await
}

/// The lease of a holder's companion, which has the same `create_revision`.
async fn delay_lease(scene: &Scene, name: &str, granted: &Value) -> Outcome<LeaseId> {
    let (key, token) = (text(&granted["key"])?, number(&granted["token"])?);
    let contenders = scene.store.prefix(format!("{name}/")).await?.kvs;
    let companion = contenders.iter().find(|kv| kv.create_revision.get() == token && kv.key_text() != key);
    Ok(companion.and_then(|kv| kv.lease).ok_or_else(|| format!("expected a companion of {key}"))?)
}

/// The time from the end of the holder's session to the next grant.
async fn until_next_holder(scene: &Scene, adapter: &Adapter, holder: Holder) -> Outcome<Duration> {
    let lost = async { adapter.next_event(holder.guard, json!({"event": "lost"})).await.map(|_| Instant::now()) };
    let (lost, expired) = try_join(lost, until_expired(scene, holder.session)).await?;
    let session_end = if holder.cut.passing_of_session > 0 { expired.min(lost) } else { expired };
    let rival = hold(scene, &holder.cut.name(scene)).await?;
    let gap = session_end.elapsed();
    rival.release().await?;
    Ok(gap)
}

/// Returns the last deadline that the cluster had for the lease.
async fn until_expired(scene: &Scene, lease: LeaseId) -> Outcome<Instant> {
    let mut deadline = Instant::now();
    loop {
        let asked = Instant::now();
        let Some(remaining) = scene.store.lease_time_to_live(lease).await?.remaining else { return Ok(deadline) };
        deadline = deadline.max(asked + remaining);
        // This is shorter than the TTL, so the last deadline is seen.
        sleep(Duration::from_secs(1)).await;
    }
}

/// The renewals of a session do not wait for a delay that an operator has revoked.
async fn revoked_delay(scene: &Scene, adapter: &Adapter) -> Outcome {
    let name = scene.key("revoked");
    let granted = adapter.call("lock", lock(&name)).await?;
    let session = scene.lease_of(text(&granted["key"])?).await?;
    scene.store.lease_revoke(delay_lease(scene, &name, &granted).await?).await?;
    scene.proxy.take_requests();
    let renewals = || scene.proxy.requests(|message| renewed_by(message) == Some(session)).len();
    eventually("the library renews a session whose delay is revoked", async || Ok(renewals() >= 2)).await?;
    adapter.close(handle(&granted)?).await
}
