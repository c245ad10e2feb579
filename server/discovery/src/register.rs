//! Registration: the document of an instance is owned by a lease of its own, so it disappears with its program.
//!
//! One put creates the key and the lease ([`Owner::Ttl`]), and a delete of the key ends both. A stream that reconnects
//! with the same lease keeps its registration. If it asks for the same document, nothing is written.
//!
//! Invariants:
//! - A registration never overwrites the document of another live lease, unless it adopts or succeeds that lease.
//! - Every write compares that the keys are as they were read.
//! - An instance in maintenance is registered in maintenance, even if its earlier registration has ended.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::num::NonZeroU16;

use quorate_base::error::RequestError;
use quorate_member::{Freshness, Needs, Weight, new_lease_id};
use quorate_proto::{LeaseId, Revision, v1};
use quorate_services::endpoints::PORT_METADATA_PREFIX;
use quorate_services::instance::{StoredInstance, new_meta};
use quorate_services::maintenance::Record;
use quorate_services::{
    Check, DiscoveryError, Document, HostRecord, InstanceName, Registration, ServiceName, ServiceSettings,
};
use quorate_state::command::{Command, Compare, Delete, Expect, Owner, Span, Target, Txn, TxnOp};
use quorate_state::outcome::{Done, KeyValue, Meta, Rejection, TxnResult};
use quorate_state::view::LeaseRecord;

use super::handover::{self, Succession};
use super::queries::has_plain_query;
use super::report::RENEWAL_PAUSE;
use super::ttl_keys::TtlKeys;
use super::{Services, changing, get, maintenance, put, retry};

/// The lease of an expired instance that is stored only for its delete. It outlasts an election.
const FAREWELL_MS: u64 = 15_000;

#[derive(Debug)]
pub(super) struct Found {
    pub stored: Option<StoredInstance>,
    pub maintenance: Option<Record>,
    pub ttl_keys: TtlKeys,
    /// The lease that the caller claims to have.
    lease: Option<LeaseRecord>,
    /// The mark that the caller has left as a standby.
    pub mark: Option<KeyValue>,
    pub revision: Revision,
}

struct PlannedWrite {
    owner: Owner,
    lease: Option<LeaseId>,
    document: Document,
    renewed: bool,
}

impl Services {
    /// Registers an instance, or keeps the registration of the lease `held`.
    pub async fn register(
        &self,
        asked: &Registration,
        held: Option<LeaseId>,
    ) -> Result<v1::RegisterResponse, DiscoveryError> {
        let renewing = async {
            tokio::time::sleep(RENEWAL_PAUSE).await;
            let stored = self.find_locally(&asked.name).await.ok().flatten().and_then(|found| found.stored);
            let lease = stored.and_then(|stored| asked.adopted_lease(&stored)).or(held);
            self.keep_renewing(lease.as_slice()).await
        };
        tokio::select! {
            biased;
            done = Box::pin(self.write_registration(asked, held)) => done,
            never = renewing => match never {},
        }
    }

    async fn write_registration(
        &self,
        asked: &Registration,
        held: Option<LeaseId>,
    ) -> Result<v1::RegisterResponse, DiscoveryError> {
        let mut asked = Cow::Borrowed(asked);
        if asked.document.checks.iter().any(has_plain_query) {
            self.encrypt_queries(&mut asked.to_mut().document.checks).await?;
        }
        let asked = &*asked;
        let attempt = || async {
            let (mut held, mut alive) = (held, self.keep_alive(held).await? > 0);
            self.call.barrier().await?;
            let mut found = self.find(&asked.name, held).await?;
            let adopted = found.stored.as_ref().and_then(|stored| asked.adopted_lease(stored));
            if adopted.is_some() && adopted != held {
                (held, alive) = (adopted, self.keep_alive(adopted).await? > 0);
                self.call.barrier().await?;
                found = self.find(&asked.name, held).await?;
                if found.stored.as_ref().is_some_and(|stored| stored.meta.lease != held) {
                    return Ok(None);
                }
            }
            let succession = self.succession(asked, held, &found).await;
            if succession == Succession::ReadAgain {
                return Ok(None);
            }
            let host = self.record_for(asked.document.host()).await?;
            let weights = self.steered_weights(&asked.name.service).await?;
            let Some(PlannedWrite { owner, lease, document, renewed }) =
                plan(asked, held, alive, succession, &found, host.as_ref(), &weights)?
            else {
                let Some(stored) = &found.stored else { return Ok(None) };
                let ttl_ms = found.lease.map_or(0, |lease| lease.ttl_ms);
                return Ok(Some(v1::RegisterResponse { ttl_ms, ..self.registered(asked, stored, found.revision) }));
            };
            let old = found.stored.as_ref().map(|stored| stored.meta);
            match self.call.write_if(found.replacement(&asked.name, &document, owner)?).await {
                Ok(None) => {}
                Ok(Some(done)) => {
                    let revision = Revision(done.header.revision);
                    let stored =
                        StoredInstance { document: Ok(document), meta: new_meta(old.as_ref(), revision, lease) };
                    let granted = found.lease.filter(|_| lease == held).map(|lease| lease.ttl_ms);
                    let ttl_ms = granted.or(asked.ttl_ms).unwrap_or(0);
                    return Ok(Some(v1::RegisterResponse {
                        ttl_ms,
                        renewed,
                        ..self.registered(asked, &stored, revision)
                    }));
                }
                Err(RequestError::Rejected(rejection)) if is_race(&rejection) => {}
                Err(error) => return Err(error.into()),
            }
            Ok(None)
        };
        retry(&asked.name, attempt).await
    }

    /// A heartbeat renews the lease. A registration that was lost is made again.
    pub async fn heartbeat(
        &self,
        asked: &Registration,
        held: Option<LeaseId>,
    ) -> Result<v1::RegisterResponse, DiscoveryError> {
        let ttl_ms = self.keep_alive(held).await?;
        if ttl_ms > 0 || asked.ttl_ms.is_none() {
            let found = self.find(&asked.name, None).await?;
            let is_recorded = found.is_recorded();
            if let Some(stored) = found.stored.filter(|stored| stored.meta.lease == held && is_recorded) {
                return Ok(v1::RegisterResponse { ttl_ms, ..self.registered(asked, &stored, found.revision) });
            }
            // The registration was lost or is not applied here yet, or the document and the maintenance record differ.
        }
        let mut response = self.register(asked, held).await?;
        // For a permanent instance, only the revisions show that it was lost.
        let created = response.instance.as_ref().map(|instance| instance.create_revision);
        response.renewed |= asked.ttl_ms.is_none() && created == response.header.map(|header| header.revision);
        Ok(response)
    }

    fn registered(&self, asked: &Registration, stored: &StoredInstance, revision: Revision) -> v1::RegisterResponse {
        v1::RegisterResponse {
            header: Some(self.call.header(revision)),
            lease_id: LeaseId::wire(stored.meta.lease),
            instance: Some(stored.to_wire(&asked.name)),
            ..v1::RegisterResponse::default()
        }
    }

    /// The problems of a valid registration: checks that the cluster will never make, and ports that DNS will not offer.
    pub async fn warnings(&self, asked: &Registration) -> Vec<String> {
        let mut warnings = self.shared().networks.refused(&asked.document.checks).await;
        for (name, value) in &asked.document.metadata {
            if name.starts_with(PORT_METADATA_PREFIX) && value.parse::<NonZeroU16>().is_err() {
                warnings.push(format!("the metadata {name:?} is no number of a port, so DNS does not offer it"));
            }
        }
        warnings
    }

    /// Removes an instance, whatever lease owns it, or whether only a protection lists it.
    pub async fn deregister(&self, name: &InstanceName) -> Result<(v1::Header, bool), DiscoveryError> {
        let removed = self.remove(name, Vec::new()).await?;
        if removed.1 {
            return Ok(removed);
        }
        let protection = self.protection(&name.service, Revision(removed.0.revision)).await;
        let Some(last) = protection.and_then(|it| it.expired.get(&name.id).cloned()) else { return Ok(removed) };
        // The members learn only from the delete of a key that an instance is gone.
        let lease = new_lease_id();
        let again = put(name.key(), &last.document, Owner::Ttl { lease, ttl_ms: FAREWELL_MS }, Expect::Anything)?;
        let compares = vec![Compare::equal(name.key(), Target::Exists(false))];
        Box::pin(self.vital().call.write_if(Txn { compares, then: vec![TxnOp::Put(again)], otherwise: Vec::new() }))
            .await?;
        self.leave(name, lease).await
    }

    /// Removes an instance if the compares hold.
    pub(super) async fn remove(
        &self,
        name: &InstanceName,
        compares: Vec<Compare>,
    ) -> Result<(v1::Header, bool), DiscoveryError> {
        let txn = Txn { compares, then: removal(name).into(), otherwise: Vec::new() };
        let written = self.call.write_unbounded(Command::Txn(txn)).await?;
        let deleted = match &written.done {
            Done::Txn(done) => matches!(done.results.first(), Some(TxnResult::Delete(done)) if done.deleted > 0),
            _ => false,
        };
        Ok((written.header, deleted))
    }

    /// The weights that operators have set. Call it after the read of the document, which an operator writes too.
    pub(super) async fn steered_weights(&self, service: &ServiceName) -> Result<BTreeMap<String, u16>, DiscoveryError> {
        let key = service.key();
        let settings = self.call.read_unchecked(Weight::Light, move |view| view.get(&key, None)).await?;
        Ok(settings.map(|kv| ServiceSettings::weights(&kv.value)).unwrap_or_default())
    }

    /// Renews a lease. Returns its time to live, or 0 if there is no lease or it has ended.
    pub(super) async fn keep_alive(&self, lease: Option<LeaseId>) -> Result<u64, DiscoveryError> {
        let Some(lease) = lease else { return Ok(0) };
        Ok(self.call.renew(lease).await?)
    }

    /// An instance without a read barrier. `None`: the caller lacks the right here. That is no refusal, because the right
    /// may be new.
    pub(super) async fn find_locally(&self, name: &InstanceName) -> Result<Option<Found>, DiscoveryError> {
        let (sender, needs) = (self.call.sender(), changing(name));
        let allowed =
            self.call.read(Freshness::LOCAL, Needs::Nothing, Weight::Light, move |view| Ok(sender.has(view, &needs)?));
        Ok(if allowed.await? { Some(self.find(name, None).await?) } else { None })
    }

    pub(super) async fn find(&self, name: &InstanceName, lease: Option<LeaseId>) -> Result<Found, DiscoveryError> {
        let (key, reader) = (name.key(), name.clone());
        let read = self.call.read(Freshness::LOCAL, changing(name), Weight::Light, move |view| {
            let (stored, maintenance) = (get(view, &key)?, maintenance::record(view, &reader)?);
            let mark = lease.map(|lease| view.get(&reader.standby_key(lease), None)).transpose()?.flatten();
            let lease = lease.map(|lease| view.lease(lease)).transpose()?.flatten();
            let ttl_keys = TtlKeys::read(view, &reader, stored.as_ref())?;
            Ok(Found { stored, maintenance, ttl_keys, lease, mark, revision: view.revision() })
        });
        Ok(read.await?)
    }
}

/// Deletes the document of an instance, and then the keys of its TTL checks and the marks of its standbys.
pub(super) fn removal(name: &InstanceName) -> [TxnOp; 2] {
    let (start, end) = name.ttl_span();
    [Span::Key(name.key()), Span::Range { start, end: Some(end) }].map(|span| TxnOp::Delete(Delete::new(span)))
}

impl Found {
    /// `None`: there is no document, or it cannot be read.
    pub fn document(&self) -> Option<&Document> {
        self.stored.as_ref()?.document.as_ref().ok()
    }

    pub fn checks(&self) -> &[Check] {
        self.document().map_or(&[], |document| &document.checks)
    }

    /// Whether the document and the maintenance record agree. They differ after a write by another program or by an
    /// earlier version of Quorate.
    pub fn is_recorded(&self) -> bool {
        let maintenance = self.document().and_then(|document| document.maintenance.as_ref());
        maintenance == self.maintenance.as_ref().map(Record::maintenance)
    }

    /// The transaction that stores a document, if the keys are still as they were found.
    fn replacement(&self, name: &InstanceName, document: &Document, owner: Owner) -> Result<Txn, DiscoveryError> {
        let expect = self.stored.as_ref().map_or(Expect::Absent, |old| Expect::ModRevision(old.meta.mod_revision));
        let record = self.maintenance.as_ref();
        let mut then = vec![TxnOp::Put(put(name.key(), document, owner, expect)?)];
        then.extend(maintenance::update_record(name, document.maintenance.as_ref(), record)?);
        then.extend(self.mark.as_ref().map(|mark| handover::delete(mark.key.clone())));
        let mut txn = Txn { compares: vec![maintenance::unchanged(name, record)], then, otherwise: Vec::new() };
        self.ttl_keys.follow(self.checks(), name, &document.checks, &mut txn);
        Ok(txn)
    }

    /// Copies the maintenance record into the document.
    fn with_maintenance(&self, mut document: Document) -> Document {
        if let Some(record) = &self.maintenance {
            document.maintenance = Some(record.maintenance().clone());
            document.settle();
        }
        document
    }
}

/// The write that a registration needs. `None`: the stored document is as requested.
fn plan(
    asked: &Registration,
    held: Option<LeaseId>,
    alive: bool,
    succession: Succession,
    found: &Found,
    host: Option<&HostRecord>,
    steered_weights: &BTreeMap<String, u16>,
) -> Result<Option<PlannedWrite>, DiscoveryError> {
    let takes_over = succession == Succession::TakeOver;
    let document = match &found.stored {
        None => asked.document.clone(),
        Some(_) if takes_over => found.document().map_or_else(|| asked.document.clone(), |old| asked.after(old)),
        Some(stored) if stored.meta.lease != held || held.is_some() != asked.ttl_ms.is_some() => {
            return Err(already_registered(&asked.name, stored));
        }
        Some(stored) => stored.document.as_ref().map_or_else(|_| asked.document.clone(), |old| asked.over(old)),
    };
    let mut document = found.with_maintenance(document);
    document.copy_host(host, found.document());
    document.steer(&asked.name.id, steered_weights);
    let keeps_lease = match (asked.ttl_ms, &found.lease) {
        (None, _) => true,
        // A lease that the client was granted separately keeps its own time to live.
        (Some(ttl_ms), Some(lease)) => alive && (lease.ttl_ms == ttl_ms || !lease.own_key),
        (Some(_), None) => false,
    };
    if let Some(stored) = found.stored.as_ref().filter(|_| keeps_lease && !takes_over) {
        let is_current = stored.document.as_ref() == Ok(&document) && found.is_recorded();
        let write = PlannedWrite { owner: Owner::Keep, lease: held, document, renewed: false };
        return Ok((!is_current).then_some(write));
    }
    let (owner, lease) = match (asked.ttl_ms, held, &found.lease) {
        (None, ..) => (Owner::None, None),
        // The client was granted this lease separately, and may use it for other keys, too.
        (Some(_), Some(held), Some(lease)) if alive && !lease.own_key => (Owner::Lease(held), Some(held)),
        (Some(ttl_ms), held, existing) => {
            let lease = held.filter(|_| existing.is_none()).unwrap_or_else(new_lease_id);
            (Owner::Ttl { lease, ttl_ms }, Some(lease))
        }
    };
    let renewed = held.is_some() && (found.stored.is_none() || !alive);
    Ok(Some(PlannedWrite { owner, lease, document, renewed }))
}

pub(super) fn already_registered(name: &InstanceName, stored: &StoredInstance) -> DiscoveryError {
    let at = match &stored.document {
        Ok(document) => format!("{}:{}", document.address, document.port),
        Err(reason) => format!("a document that cannot be read ({reason})"),
    };
    let owner = match stored.meta.lease {
        Some(lease) => format!("under lease {lease}"),
        None => "permanently".to_owned(),
    };
    let Meta { create_revision, created_ms, .. } = stored.meta;
    let by = format!("{at}, {owner}, since revision {create_revision} (Unix time {created_ms} ms)");
    DiscoveryError::Exists { name: name.to_string(), by }
}

fn is_race(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::Precondition { .. } | Rejection::LeaseExists { .. } | Rejection::LeaseNotFound { .. }
    )
}
