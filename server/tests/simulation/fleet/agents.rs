//! The agent of a host with one instance and one session.
//!
//! The real agent needs sockets. This one has its steps, and its real decisions: who owns the name, and how long to pause.
//! It never waits for the end of an outage, as if the cluster failed again after each probe of the client.

use quorate_agent::{AgentMark, AgentPauses, NameOwner};
use quorate_discovery::{CatalogEntry, WithServices as _};
use quorate_member::holds::SessionRecord;
use quorate_member::{Freshness, Needs, Weight, new_lease_id};
use quorate_proto::LeaseId;
use quorate_services::{ConsulOrigin, Document, HostName, HostRecord, Registration};
use quorate_state::command::{Command, Expect, Owner, Put};
use tokio::time::{Instant, sleep, sleep_until};

use super::instances::ADDRESS;
use super::{Fleet, RETRY_PAUSE, TTL, TTL_MS};

fn host(port: u16) -> HostName {
    HostName::new(format!("h{port}")).unwrap()
}

impl Fleet {
    /// Each death of the instance ends a boot of its host.
    pub(super) async fn run_agent(&self, port: u16) {
        loop {
            self.until_alive(port).await;
            let boot = self.instance(port).deaths;
            let mark = AgentMark { version: "1".to_owned(), holder: port.to_string(), boot: boot.to_string() };
            let (mut lease, mut confirmed, mut failures) = (None, None, 0);
            while self.instance(port).deaths == boot {
                let (began, mut may_resume) = (Instant::now(), true);
                if self.join(port, &mark, &mut lease, &mut may_resume).await.is_some() {
                    self.confirm(port, began, std::mem::replace(&mut confirmed, lease) == lease);
                    failures = 0;
                    sleep_until(began + TTL / 3).await;
                } else if lease.is_some() && Instant::now() < self.instance(port).covered_until {
                    // The client library repeats renewals until the lease seems lost.
                    sleep(RETRY_PAUSE).await;
                } else {
                    failures += 1;
                    sleep(AgentPauses { lease_ttl: TTL }.after(failures, began.elapsed(), may_resume)).await;
                }
            }
        }
    }

    async fn join(&self, port: u16, mark: &AgentMark, held: &mut Option<LeaseId>, may_resume: &mut bool) -> Option<()> {
        loop {
            if let Some(lease) = *held
                && self.ask(|call| async move { call.renew(lease).await.ok() }).await? > 0
            {
                return Some(());
            }
            *held = None;
            let key = host(port).alive_key();
            let alive = self.ask(|call| async move {
                call.read(Freshness::LINEARIZABLE, Needs::Login, Weight::Light, move |view| view.get(&key, None))
                    .await
                    .ok()
            });
            match alive.await?.map(|alive| mark.owner_of(&alive.value, alive.meta.lease)) {
                Some(NameOwner::Own(lease)) => *held = Some(lease),
                Some(NameOwner::OtherBoot(_) | NameOwner::Stranger) => return None,
                None => {
                    *may_resume = self.repair(port).await.is_some();
                    if *may_resume {
                        *held = self.claim(port, mark).await;
                    }
                    return held.map(drop);
                }
            }
        }
    }

    async fn repair(&self, port: u16) -> Option<()> {
        let Registration { name, document, .. } = self.registration(port);
        let origin =
            ConsulOrigin { name: name.service.to_string(), id: name.id, warning_weight: 1, ..ConsulOrigin::default() };
        let entry = CatalogEntry {
            host: host(port),
            node: HostRecord { address: ADDRESS.to_owned(), ..HostRecord::default() },
            skip_node_update: false,
            instance: Some(Document { consul: Some(origin), ..document }),
            checks: Vec::new(),
            replace_checks: true,
        };
        self.ask(|call| async move { call.services().register_in_catalog(entry).await.ok() }).await
    }

    async fn claim(&self, port: u16, mark: &AgentMark) -> Option<LeaseId> {
        let (lease, value) = (new_lease_id(), serde_json::to_vec(mark).unwrap().into());
        let put = Put {
            expect: Expect::Absent,
            ..Put::new(host(port).alive_key(), value, Owner::Ttl { lease, ttl_ms: TTL_MS })
        };
        self.ask(|call| async move { call.write(None, Command::Put(put)).await.ok() }).await.map(|_| lease)
    }

    /// Creates a session that only the agent of its host keeps alive.
    pub async fn open_session(self, port: u16) {
        while self.instance(port).session.is_none() {
            sleep(RETRY_PAUSE).await;
            let mut record =
                SessionRecord { node: host(port).to_string(), has_node_check: true, ..SessionRecord::default() };
            let created = self.ask(|call| async move {
                call.services().bind_session(&mut record).await.ok()?;
                record.checks.alive?;
                Some(call.holding_sessions().create(record, None).await.ok()?.lease())
            });
            let session = created.await;
            self.instance(port).session = session;
        }
    }
}
