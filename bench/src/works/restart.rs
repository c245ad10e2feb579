//! The restart work: stops a follower with many keys by SIGTERM, and starts it again.
//!
//! Invariants:
//! - The time is measured from the start of the process to its first linearizable answer.
//! - The memory of this member is read at that moment.

use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::failure::{Result, wrong};
use crate::figures::{Figures, Metric, mb, ms};
use crate::keys::first_key;
use crate::plan::{MEMBERS, PATIENCE, Plan};
use crate::stage::{Stage, Subject};
use crate::wire::Connection;

pub const NAME: &str = "restart";
/// The pause between two requests to a starting member.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The time limit of each request to a starting member.
const ATTEMPT: Duration = Duration::from_secs(5);

/// Restarts a follower several times.
pub async fn run(stage: &mut Stage, subject: Subject, plan: &Plan, figures: &mut Figures) -> Result<()> {
    stage.cluster(subject).wait_until_idle().await?;
    for _ in 0..plan.restarts {
        let cluster = stage.cluster_mut(subject);
        let follower = (cluster.wait_for_leader().await? + 1) % MEMBERS;
        cluster.stop(follower)?;
        let begun = Instant::now();
        cluster.run(follower)?;
        first_answer(subject, cluster, follower).await?;
        figures.add(NAME, Metric::RestartTime, subject, ms(begun.elapsed()));
        figures.add(NAME, Metric::MemberMemory, subject, mb(cluster.resident_bytes_of(follower)?));
        cluster.wait_for_leader().await?;
        cluster.wait_until_idle().await?;
    }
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
