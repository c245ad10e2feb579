//! The compaction work: gets before and during the compaction of a long history.
//!
//! The second window begins with the request to compact. During all of it (`Plan::compacting`), both systems compact:
//! Quorate starts within a second and takes about a minute, so the window shows only a part of its compaction.
//!
//! Invariants:
//! - The history is new, with one revision for each put.
//! - Both windows have the same load.

use std::time::Duration;

use tokio::time::sleep;

use super::point;
use crate::failure::Result;
use crate::figures::Figures;
use crate::fill;
use crate::load;
use crate::plan::{COMPACTION_CALLERS, Plan};
use crate::stage::{Pool, Stage};

pub const NAME: &str = "compaction";

pub async fn run(stage: &Stage, pool: &Pool, round: usize, plan: &Plan, figures: &mut Figures) -> Result<()> {
    let cluster = stage.cluster(pool.subject);
    let last = fill::history(&stage.writer_for(pool).connections, plan.compacted_revisions, round).await?;
    cluster.wait_until_idle().await?;
    let gets = || load::run(pool, cluster, round, COMPACTION_CALLERS, point::get, plan.warm_up, plan.compacting);
    let mut before = gets().await?;
    let (during, compacted) = tokio::join!(gets(), compact(pool, last, plan.warm_up));
    let mut during = during?;
    compacted?;
    let names = ["gets before compaction", "gets during compaction"];
    figures.add_kept(NAME, pool.subject, names, [&mut before, &mut during])?;
    // The rest of the compaction must not disturb the next work.
    cluster.wait_until_idle().await
}

async fn compact(pool: &Pool, revision: i64, warm_up: Duration) -> Result<()> {
    sleep(warm_up).await;
    load::with_timeout(pool.connections[0].compact(revision)).await
}
