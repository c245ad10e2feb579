//! Probes the ports of the lost instances of protected services, for the rule in [`kept`](quorate_services::kept).
//!
//! Invariants:
//! - Each member probes for its own answers, only within `check-networks`, and only during a protection.
//! - A probe sends nothing. It stores nothing either, so a port that opens again counts at the next round.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use quorate_services::kept::PortState;
use quorate_services::{ServiceName, is_healthy};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::{Protected, Protection};
use crate::Services;

/// The pause between two rounds. A new loss ends it.
const ROUND_PAUSE: Duration = Duration::from_secs(2);
/// The losses of this time share a round.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(100);
/// A closed port answers within one round trip.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Each probe has a socket.
const PROBES_AT_ONCE: usize = 128;
/// This many instances that are not lost may show that no firewall refuses this member.
const CONTROLS_MAX: usize = 8;
const PATIENCE: Duration = Duration::from_secs(5);

/// The address and the port of each lost instance, by its id.
pub(super) type Targets = BTreeMap<String, (String, u16)>;

/// The result of the last round for one service.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Probed {
    pub ports: BTreeMap<String, PortState>,
    /// The port of an instance that is not lost is open.
    pub is_reachable: bool,
}

/// Never completes.
pub async fn run(discovery: Services) -> Result<(), Infallible> {
    let (protections, sockets) = (&discovery.shared().protections, Semaphore::new(PROBES_AT_ONCE));
    let mut protected = protections.changes();
    loop {
        let round = protected.borrow_and_update().clone();
        protections.probed.send_if_modified(|probed| {
            probed.retain(|service, _| round.contains_key(service));
            false
        });
        join_all(round.iter().map(async |(service, protection)| {
            let found = probe(&discovery, &sockets, service, protection).await;
            protections.probed.send_if_modified(|probed| {
                let is_new = probed.get(service) != Some(&found);
                probed.insert(service.clone(), found);
                is_new
            });
        }))
        .await;
        let has_new_loss = |now: &Protected| {
            let is_known = |service, id| round.get(service).is_some_and(|old| old.targets.contains_key(id));
            now.iter().any(|(service, protection)| protection.targets.keys().any(|id| !is_known(service, id)))
        };
        // The sender lives in the discovery.
        let new_loss = async { drop(protected.wait_for(has_new_loss).await) };
        if round.is_empty() {
            new_loss.await;
        } else {
            sleep(ROUND_PAUSE_MIN).await;
            let _ = timeout(ROUND_PAUSE, new_loss).await;
        }
    }
}

async fn probe(discovery: &Services, sockets: &Semaphore, service: &ServiceName, protection: &Protection) -> Probed {
    let state_of = async |address: &str, port| {
        let _socket = sockets.acquire().await;
        timeout(PROBE_TIMEOUT, discovery.shared().networks.port_state(address, port)).await.unwrap_or_default()
    };
    let lost =
        protection.targets.iter().map(async |(id, (address, port))| (id.clone(), state_of(address, *port).await));
    let ports: BTreeMap<_, _> = join_all(lost).await.into_iter().collect();
    if !ports.values().any(|port| *port == PortState::Refused) {
        return Probed { ports, is_reachable: false };
    }
    let found = Box::pin(discovery.within(PATIENCE).find_service(service)).await.ok().flatten();
    let instances = found.map(|found| found.instances).unwrap_or_default();
    let controls = instances.iter().filter(|it| is_healthy(it) && !ports.contains_key(&it.id)).take(CONTROLS_MAX);
    let controls = join_all(controls.map(|it| state_of(&it.address, it.port.try_into().unwrap_or(0)))).await;
    Probed { is_reachable: controls.contains(&PortState::Open), ports }
}
