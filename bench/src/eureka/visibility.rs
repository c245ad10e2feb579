//! The time from a registration at one member until another member shows it.
//!
//! Invariants:
//! - The registrations are spread evenly over one period of Eureka's cache. If each waited for the one before it, all
//!   would come at the worst moment.
//! - The list was read before the registration, as it is in a fleet.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use tokio::time::sleep;

use super::client::{ALL, EurekaClient, instance_path};
use crate::cluster::Cluster;
use crate::failure::{Result, wrong};
use crate::figures::Figures;
use crate::load::with_timeout;
use crate::plan::{MEMBERS, Plan, VISIBILITY_PAUSE};
use crate::stage::Subject;

pub const NAME: &str = "visibility";
/// Eureka reads a single instance without its cache, so these rows show only its replication.
const BY_ID: &str = "visibility by id";

pub async fn run(subject: Subject, cluster: &Cluster, plan: &Plan, figures: &mut Figures) -> Result<()> {
    let samples = (0..plan.changes).zip(0_u32..).map(async |(number, pauses)| {
        sleep(VISIBILITY_PAUSE * pauses).await;
        with_timeout(sample(cluster, plan.eureka_instances + number)).await
    });
    let (mut listed, mut by_id): (Vec<_>, Vec<_>) = try_join_all(samples).await?.into_iter().unzip();
    figures.add_latencies(NAME, subject, &mut listed);
    figures.add_latencies(BY_ID, subject, &mut by_id);
    Ok(())
}

/// Registers the first instance of an application. Returns the delays of the list and of the instance.
async fn sample(cluster: &Cluster, instance: usize) -> Result<(Duration, Duration)> {
    let [mut writer, mut lister, mut reader] =
        [0, 1, 1].map(|next| EurekaClient::new(&cluster.members()[(instance + next) % MEMBERS]));
    let application = format!("NEW-{instance}");
    let (list, single) = (format!("{ALL}{application}"), instance_path(&application, instance));
    // These reads also open the connections.
    if writer.finds(&single).await? || lister.finds(&list).await? || reader.finds(&single).await? {
        return wrong(format!("{application} is listed before its registration"));
    }
    let sent = Instant::now();
    writer.register(&application, instance).await?;
    tokio::try_join!(delay(&mut lister, &list, sent), delay(&mut reader, &single, sent))
}

async fn delay(client: &mut EurekaClient, path: &str, sent: Instant) -> Result<Duration> {
    while !client.finds(path).await? {
        // The pause adds at most 5 % to the result, and keeps the load of a long wait low.
        sleep(sent.elapsed() / 20).await;
    }
    Ok(sent.elapsed())
}
