//! A member serves only from the state version of the previous release on. An older cluster rises to that floor by itself.
//!
//! Invariants:
//! - The check before the start writes nothing, so the older release can go on with a refused directory.
//!   After a later refusal, the log may have segments, which need release 0.5.0.
//! - A member that starts while the older ones are away raises nothing without a majority: see `cluster/state_version.rs`.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::config::Config;
use quorate_base::runtime::chance;
use quorate_base::tls::MemberTls;
use quorate_consensus::Consensus;
use quorate_consensus::cluster::bootstrap::BootstrapError;
use quorate_consensus::cluster::floor::older_member;
use quorate_consensus::data_dir::DataDir;
use quorate_consensus::peers::links::{Links, LocalMember};
use quorate_proto::MemberId;
use quorate_state::versions::{FLOOR, first_release};
use tokio::time::timeout;

use crate::StartError;

/// A member that waits for the floor asks the others again after this time, which is less than a usual lease lasts.
const ASK_EVERY: Duration = Duration::from_secs(3);

fn step() -> String {
    let previous = first_release(FLOOR);
    format!(
        "A rolling upgrade starts from release {previous}, after `quorate upgrade finish`. From an older one, go one release \
         at a time, or stop all members and start them with this one. That cannot be undone, so save a snapshot and check \
         your schemas first; see docs/operate/upgrade.md#from-an-older-release"
    )
}

pub(crate) fn check_setting(config: &Config) -> Result<(), StartError> {
    let max = config.state_version_max;
    if max >= FLOOR {
        return Ok(());
    }
    let cause = format!("state-version-max is {max}, but this release serves only from state version {FLOOR} on");
    Err(StartError::BelowFloor(format!("{cause}; remove the setting. {}", step())))
}

/// Refuses to start beside members of an older release that keep the cluster below the floor.
pub(crate) async fn check_peers(config: &Config) -> Result<(), StartError> {
    if DataDir::noted_version(&config.data_dir).is_none_or(|version| version >= FLOOR) {
        return Ok(());
    }
    let local = LocalMember::new(chance::id(MemberId::new), config.name.clone(), String::new(), None);
    let links = Links::new(Arc::new(local), config.timing, MemberTls::open(config)?);
    let Some(holder) = older_member(config, &links).await else { return Ok(()) };
    Err(StartError::BelowFloor(format!(
        "member {holder} runs an older release, and its cluster is below state version {FLOOR}. {}",
        step()
    )))
}

/// Waits as long as it takes, unless older members return meanwhile. They need a leader that runs its jobs.
pub(crate) async fn until_reached(config: &Config, consensus: &Consensus) -> Result<(), StartError> {
    let mut applied = consensus.applied();
    loop {
        let reached = async { applied.wait_for(|mark| mark.state_version >= FLOOR).await.is_ok() };
        match timeout(ASK_EVERY, reached).await {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(BootstrapError::Stopped.into()),
            Err(_) => Box::pin(check_peers(config)).await?,
        }
        tracing::warn!(
            "this member serves no client below state version {FLOOR}; the cluster rises once a majority of its voters runs \
             this release"
        );
    }
}
