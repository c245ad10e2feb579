//! Reads the usable instances as each door does, and judges each list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_discovery::{Filter, Services, WithServices as _};
use quorate_member::Freshness;
use quorate_proto::Revision;
use quorate_services::{DiscoveryError, EurekaStatus, Health, ServiceName, is_healthy};
use tokio::time::{Instant, sleep, timeout};

use super::{DEAD, Fleet, Liveness, MASS, MIXED, PATIENCE, RETRY_PAUSE, SOUND, TrueInstance, UNPROTECTED};

pub type Ports = BTreeSet<u16>;
/// The states through which the clients of watches have passed.
pub type Mirrors = Arc<Mutex<Vec<Mirror>>>;

#[derive(Debug, Clone, Copy)]
pub enum ListDoor {
    Resolve,
    Dns,
    Consul,
    Eureka,
}

/// What the client of a watch knows.
#[derive(Debug, Clone, Default)]
pub struct Mirror {
    pub service: &'static str,
    pub revision: Option<Revision>,
    pub is_protected: bool,
    instances: BTreeMap<String, u16>,
}

fn usable(service: &str) -> Filter {
    Filter::new(service.to_owned(), Vec::new(), String::new(), 0).unwrap()
}

impl Mirror {
    pub fn ports(&self) -> Ports {
        self.instances.values().copied().collect()
    }
}

impl ListDoor {
    pub const ALL: [Self; 4] = [Self::Dns, Self::Resolve, Self::Consul, Self::Eureka];

    async fn read(self, services: Services, service: &str) -> Result<Ports, DiscoveryError> {
        let name = ServiceName::new(service).unwrap();
        Ok(match self {
            Self::Resolve => services
                .resolve(&usable(service), Freshness::LOCAL)
                .await?
                .instances
                .iter()
                .filter(|it| !it.spare)
                .map(|it| it.port as u16)
                .collect(),
            Self::Dns => {
                let found = services.find_service(&name).await?.into_iter().flat_map(|found| found.instances);
                found.filter(is_healthy).map(|it| it.port as u16).collect()
            }
            Self::Consul => {
                let listing = services.list_service(service, Freshness::LOCAL).await?;
                listing
                    .instances()
                    .filter(|it| it.document.health() <= Health::Warning)
                    .map(|it| it.document.port)
                    .collect()
            }
            Self::Eureka => {
                let journal = services.journal_of(&name).await?;
                let documents = journal.services().flat_map(|it| &it.listed).map(|it| &it.instance.document);
                documents.filter(|it| EurekaStatus::of(it) == EurekaStatus::Up).map(|it| it.port).collect()
            }
        })
    }
}

impl Fleet {
    pub fn living(&self, service: &str) -> Ports {
        self.truth
            .instances
            .lock()
            .iter()
            .filter(|(_, it)| it.service == service && it.is_alive)
            .map(|(port, _)| *port)
            .collect()
    }

    /// `None`: the member does not answer.
    pub async fn list(&self, member: u64, door: ListDoor, service: &str) -> Option<Ports> {
        let (process, call) = self.call_at(member)?;
        let revision = call.member().revision();
        let ports = timeout(PATIENCE, Box::pin(door.read(call.services(), service))).await.ok()?.ok()?;
        self.context.net.runs(process).then_some(())?;
        self.judge(&format!("{door:?} at {member}"), service, revision, &ports);
        Some(ports)
    }

    fn judge(&self, reader: &str, service: &str, Revision(revision): Revision, ports: &Ports) {
        let what = format!("{reader} has {service} {ports:?} at revision {revision}");
        self.context.recorder.trace.note(format!("fleet: {what}"));
        let (instances, mut rules) = (self.truth.instances.lock(), self.truth.rules.lock());
        if !(1..=revision).contains(&rules.ready_at) {
            return;
        }
        let may_lapse = rules.may_lapse;
        for (port, instance) in instances.iter().filter(|(_, it)| it.service == service && it.must_be_listed(may_lapse))
        {
            rules.judged.insert(instance.liveness as u8);
            if !ports.contains(port) || self.has_session(instance) == Some(false) {
                self.complain(SOUND, format!("{port} ({:?}): {what}", instance.liveness));
            }
        }
        if service == MASS && ports.len() < rules.mass_min {
            self.complain(UNPROTECTED, what);
        }
    }

    fn has_session(&self, instance: &TrueInstance) -> Option<bool> {
        instance.session.map(|lease| self.applied.lease_end(lease.get()).is_none())
    }

    /// The first difference between the sound members and the truth, with the rule that it breaks if it lasts.
    pub async fn difference(&self) -> Option<(&'static str, String)> {
        let is_left = |it: &TrueInstance| it.deaths > 0 && self.has_session(it) == Some(true);
        if let Some((port, _)) = self.truth.instances.lock().iter().find(|(_, it)| is_left(it)) {
            return Some((DEAD, format!("the session of {port}")));
        }
        // Such an instance may still be listed, and leave a moment later.
        let is_away =
            |it: &TrueInstance| it.is_alive && it.liveness != Liveness::Probe && it.covered_until <= Instant::now();
        if let Some((port, _)) = self.truth.instances.lock().iter().find(|(_, it)| is_away(it)) {
            return Some((SOUND, format!("no renewal of {port} is confirmed")));
        }
        for service in [MASS, MIXED] {
            for member in self.sound_members() {
                let (listed, living) = (self.list(member, ListDoor::Consul, service).await, self.living(service));
                if listed.as_ref() != Some(&living) {
                    let rule = if listed.iter().all(|listed| listed.is_subset(&living)) { SOUND } else { DEAD };
                    return Some((rule, format!("{member} has {service} {listed:?} instead of {living:?}")));
                }
            }
        }
        None
    }

    /// Reads at all members, also at faulty ones.
    pub async fn keep_reading(self) {
        loop {
            let member = *self.rng.choose(&self.context.known.lock());
            let service = if self.rng.happens(500) { MIXED } else { MASS };
            self.list(member, *self.rng.choose(&ListDoor::ALL), service).await;
            sleep(self.rng.between_ms(200, 1_500)).await;
        }
    }

    pub async fn keep_watching(self, service: &'static str, mirrors: Mirrors) {
        let mut mirror = Mirror { service, ..Mirror::default() };
        loop {
            let member = *self.rng.choose(&self.sound_members());
            self.watch(member, &mut mirror, self.rng.between_ms(1_000, 8_000), &mirrors).await;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Resumes a watch for some time.
    pub async fn watch(&self, member: u64, mirror: &mut Mirror, time: Duration, mirrors: &Mirrors) {
        let watching = async {
            let (process, call) = self.call_at(member)?;
            let mut watch = call.services().watch(usable(mirror.service), mirror.revision).await.ok()?;
            while let Some(update) = watch.next().await.ok().filter(|_| self.context.net.runs(process)) {
                mirror.instances.retain(|id, _| !update.snapshot && !update.removed.contains(id));
                mirror.instances.extend(update.changed.into_iter().map(|(id, it)| (id, it.port as u16)));
                (mirror.revision, mirror.is_protected) = (Some(update.revision), update.protected);
                self.judge(&format!("a watch at {member}"), mirror.service, update.revision, &mirror.ports());
                mirrors.lock().push(mirror.clone());
            }
            Some(())
        };
        // The client resumes after each end.
        let _ = timeout(time, Box::pin(watching)).await;
    }
}
