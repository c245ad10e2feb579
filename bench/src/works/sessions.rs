//! The works with many leases: the cost of keep-alives, and the effect on writers when all leases end at the same time.
//!
//! Invariants:
//! - Every keep-alive is for an existing lease, or the run fails.
//! - Before the leases end, one pass renews all of them. So they all end within the time that the pass took.
//! - These works have their own clusters, one at a time, so that leases that are still ending disturb no other measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep_until};

use super::point;
use crate::cluster::Cluster;
use crate::failure::Result;
use crate::figures::{Figures, Metric, float};
use crate::load::{self, Caller, with_timeout};
use crate::plan::{EXPIRY_CALLERS, LEASE_CALLERS, Plan};
use crate::stage::Pool;

pub const KEEP_ALIVES: &str = "keep-alives";
pub const EXPIRY: &str = "mass-expiry";

/// Renews the leases of one caller in turn.
async fn renew(mut caller: Caller, leases: Arc<[i64]>) -> Result<Caller> {
    let (mut stream, mut next) = (caller.connection().keep_alives()?, caller.number);
    while caller.next_turn().is_some() {
        stream.renew(leases[next % leases.len()]).await?;
        next += LEASE_CALLERS;
    }
    Ok(caller)
}

/// Measures keep-alives. The expiry is optional, because it waits for a whole time to live.
pub async fn run(pool: &Pool, cluster: &Cluster, plan: &Plan, with_expiry: bool, figures: &mut Figures) -> Result<()> {
    let leases: Arc<[i64]> = grant(pool, plan).await?.into();
    let renewer = |caller| renew(caller, Arc::clone(&leases));
    let mut kept = load::run(pool, cluster, 0, LEASE_CALLERS, renewer, plan.warm_up, plan.measured).await?;
    figures.add_window(KEEP_ALIVES, pool.subject, &mut kept);
    if !with_expiry {
        return Ok(());
    }

    // No lease may end during the first window.
    renew_all(pool, &leases).await?;
    let mut calm = load::run(pool, cluster, 0, EXPIRY_CALLERS, point::put, plan.warm_up, plan.expiring).await?;
    let last_renewal_began = Instant::now();
    renew_all(pool, &leases).await?;
    sleep_until(last_renewal_began + plan.lease_ttl).await;
    let mut ending = load::run(pool, cluster, 0, EXPIRY_CALLERS, point::put, Duration::ZERO, plan.expiring).await?;
    let left = with_timeout(pool.connections[0].leases()).await?;
    let ended = leases.len().saturating_sub(left);
    let names = ["puts before mass expiry", "puts during mass expiry"];
    figures.add_kept(EXPIRY, pool.subject, names, [&mut calm, &mut ending])?;
    figures.add(EXPIRY, Metric::Ended, pool.subject, float(ended as u64) / float(leases.len() as u64));
    Ok(())
}

async fn grant(pool: &Pool, plan: &Plan) -> Result<Vec<i64>> {
    let granted = AtomicUsize::new(0);
    let callers = (0..LEASE_CALLERS).map(|caller| {
        let (connection, granted) = (&pool.connections[caller % pool.connections.len()], &granted);
        async move {
            let mut own = Vec::new();
            while granted.fetch_add(1, Ordering::Relaxed) < plan.leases {
                own.push(with_timeout(connection.grant(plan.lease_ttl)).await?);
            }
            Ok(own)
        }
    });
    Ok(try_join_all(callers).await?.concat())
}

/// Renews each lease once.
async fn renew_all(pool: &Pool, leases: &[i64]) -> Result<()> {
    let callers = leases.chunks(leases.len().div_ceil(LEASE_CALLERS)).enumerate().map(|(caller, own)| async move {
        let mut stream = pool.connections[caller % pool.connections.len()].keep_alives()?;
        for lease in own {
            with_timeout(stream.renew(*lease)).await?;
        }
        Ok(())
    });
    try_join_all(callers).await?;
    Ok(())
}
