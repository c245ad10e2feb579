//! The works with large stores, which end a follower and start it again.
//!
//! - `restart` stops an idle follower by SIGTERM.
//! - `fill` measures how long Quorate takes to fill the store, and kills the follower right after the last write.
//!
//! Invariants:
//! - The time is measured from the start of the process to its first linearizable answer.
//! - The memory of this member is read at that moment.

use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Paths};
use crate::failure::{Result, wrong};
use crate::figures::{Figures, Metric, mb, ms};
use crate::fill::fill;
use crate::keys::first_key;
use crate::plan::{FILL_GROWTH, MEMBERS, PATIENCE, Plan};
use crate::stage::{Stage, Subject};
use crate::wire::Connection;

pub const NAME: &str = "restart";
pub const FILL: &str = "fill";
/// The pause between two requests to a starting member.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The time limit of each request to a starting member.
const ATTEMPT: Duration = Duration::from_secs(5);

/// Restarts a follower several times.
pub async fn run(stage: &mut Stage, subject: Subject, plan: &Plan, figures: &mut Figures) -> Result<()> {
    for _ in 0..plan.restarts {
        let cluster = stage.cluster_mut(subject);
        restart_follower(NAME, subject, cluster, Cluster::stop, figures).await?;
        cluster.wait_for_leader().await?;
        cluster.wait_until_idle().await?;
    }
    Ok(())
}

/// Fills a new cluster without a pause, so that the time for all keys includes the time for the first tenth.
pub async fn fill_and_kill(paths: &Paths, plan: &Plan, figures: &mut Figures) -> Result<()> {
    let subject = Subject::QuorateNative;
    // A new pool reads the first key.
    let mut stage = Stage::open(paths, &[subject], 1, 0, None).await?;
    let begun = Instant::now();
    fill(&stage.pools[0].connections, 0..plan.fill_keys).await?;
    let tenth = begun.elapsed().as_secs_f64();
    fill(&stage.pools[0].connections, plan.fill_keys..plan.fill_keys * FILL_GROWTH).await?;
    let all = begun.elapsed().as_secs_f64();
    figures.add(FILL, Metric::FillTimeTenth, subject, tenth);
    figures.add(FILL, Metric::FillTime, subject, all);
    figures.add(FILL, Metric::FillGrowth, subject, all / tenth);
    let cluster = stage.cluster_mut(subject);
    figures.add(FILL, Metric::PeakMemory, subject, mb(cluster.peak_resident_bytes()?));
    restart_follower(FILL, subject, cluster, Cluster::kill, figures).await
}

async fn restart_follower(
    work: &str,
    subject: Subject,
    cluster: &mut Cluster,
    end: fn(&mut Cluster, usize) -> Result<()>,
    figures: &mut Figures,
) -> Result<()> {
    let follower = (cluster.wait_for_leader().await? + 1) % MEMBERS;
    end(cluster, follower)?;
    let begun = Instant::now();
    cluster.run(follower)?;
    first_answer(subject, cluster, follower).await?;
    figures.add(work, Metric::RestartTime, subject, ms(begun.elapsed()));
    figures.add(work, Metric::MemberMemory, subject, mb(cluster.resident_bytes_of(follower)?));
    Ok(())
}

async fn first_answer(subject: Subject, cluster: &Cluster, member: usize) -> Result<()> {
    let (address, tls) = (cluster.members()[member].client_address(), cluster.tls.as_ref());
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        // If the port is closed, a client library waits before it tries again. So this tries the port first.
        if TcpStream::connect(address).await.is_ok() {
            let answered = timeout(ATTEMPT, async {
                Connection::open(subject, address, tls).await?.get(first_key(), false).await
            });
            if matches!(answered.await, Ok(Ok(()))) {
                return Ok(());
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    wrong(format!("a restarted member has not answered within {PATIENCE:?}"))
}
