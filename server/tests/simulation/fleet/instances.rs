//! The programs that register themselves, and renew while they live.

use quorate_discovery::{EurekaName, WithServices as _};
use quorate_proto::v1::health_check::Kind;
use quorate_proto::{LeaseId, v1};
use quorate_services::{DiscoveryError, Document, EurekaOrigin, Registration, Reported};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Fleet, Liveness, RETRY_PAUSE, TTL, TTL_MS};

/// An address for documentation. The simulation opens no socket.
pub const ADDRESS: &str = "192.0.2.1";

impl Fleet {
    pub async fn run_instance(self, port: u16) {
        let (asked, liveness) = (&self.registration(port), self.instance(port).liveness);
        if liveness == Liveness::Agent {
            return self.run_agent(port).await;
        }
        let (mut lease, mut is_registered) = (None, false);
        while !(is_registered && liveness == Liveness::Probe) {
            self.until_alive(port).await;
            let sent = Instant::now();
            let is_same = match liveness {
                Liveness::Eureka => self.renew_eureka(asked, &mut is_registered).await,
                Liveness::Report if is_registered => {
                    let report = self
                        .ask(|call| async move { call.services().report(&asked.name, Reported::default()).await.ok() });
                    report.await.map(|_| false)
                }
                _ => {
                    let answer =
                        self.ask(|call| async move { call.services().heartbeat(asked, lease).await.ok() }).await;
                    is_registered |= answer.is_some();
                    answer.map(|answer| std::mem::replace(&mut lease, LeaseId::new(answer.lease_id)) == lease)
                }
            };
            if let Some(is_same) = is_same {
                self.confirm(port, sent, is_same);
                sleep_until(sent + TTL / 3).await;
            } else {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    pub(super) async fn until_alive(&self, port: u16) {
        while !self.instance(port).is_alive {
            sleep(TTL / 8).await;
        }
    }

    pub(super) fn registration(&self, port: u16) -> Registration {
        let own = self.instance(port);
        let kind = match own.liveness {
            Liveness::Report => Some(Kind::TtlMs(TTL_MS)),
            Liveness::Probe => Some(Kind::Tcp(format!("{ADDRESS}:{port}"))),
            _ => None,
        };
        let permanent = kind.is_some();
        let check =
            v1::HealthCheck { kind, interval_ms: 1_000, timeout_ms: 200, failures: 1, ..v1::HealthCheck::default() };
        let instance = Some(v1::Instance {
            service: own.service.to_owned(),
            id: port.to_string(),
            address: ADDRESS.to_owned(),
            port: port.into(),
            checks: Vec::from_iter(permanent.then_some(check)),
            ..v1::Instance::default()
        });
        Registration::new(v1::RegisterInstance {
            instance,
            ttl_ms: TTL_MS,
            permanent,
            adopt: true,
            ..v1::RegisterInstance::default()
        })
        .unwrap()
    }

    /// Returns whether the lease is the same as before.
    async fn renew_eureka(&self, asked: &Registration, is_registered: &mut bool) -> Option<bool> {
        let (app, id) = (asked.name.service.to_string(), asked.name.id.clone());
        let name = &EurekaName::new(&app, &id).unwrap();
        if *is_registered {
            let renewal = self.ask(|call| async move { Some(call.services().renew_eureka(name, 0).await) }).await?;
            *is_registered = !matches!(renewal, Err(DiscoveryError::NotFound { .. }));
            return renewal.ok().map(|()| true);
        }
        let (host_name, duration_s) = (ADDRESS.to_owned(), TTL.as_secs() as i32);
        let origin = EurekaOrigin { app, id, host_name, renewal_interval_s: 1, duration_s, ..EurekaOrigin::default() };
        let document = Document { eureka: Some(Box::new(origin)), ..asked.document.clone() };
        self.ask(|call| async move { call.services().register_eureka(&document).await.ok() }).await?;
        *is_registered = true;
        Some(false)
    }
}
