//! Writes of Consul's API. They name an instance or a check by an id, which belongs to the caller and its host.
//!
//! A write finds the instance in the catalog, reads it from the store, and changes it in one transaction. That compares
//! all that was read, and claims the ids that are new ([`claims`](super::claims)).
//!
//! Invariants:
//! - Only instances with the field `consul` are found. An instance that the caller may not read is unknown to it.
//! - A write that changes nothing writes nothing.
//! - An instance with a lease is never replaced.
//! - An id that the caller's host lacks reaches the one instance with this id, because a program may come through several
//!   balancers. It never reaches an instance of an agent, or one whose id two hosts have registered.

mod entries;
mod placement;

use quorate_member::Freshness;
use quorate_proto::Revision;
use quorate_services::document::note;
use quorate_services::maintenance::Record;
use quorate_services::{
    Check, ConsulOrigin, DiscoveryError, Document, Health, HostName, InstanceName, Maintenance, OnHost, Reported,
};
use quorate_state::command::{Expect, Owner, Txn, TxnOp};

use super::catalog::{ConsulId, is_reached};
use super::claims::ClaimingTxn;
use super::register::{Found, already_registered, removal};
use super::report::{set_result, unchanged_since};
use super::{Services, maintenance, put, retry};
pub use entries::CatalogEntry;
use placement::RegisteredBy;

/// The keys of an instance, as the store has them.
struct ReadInstance {
    name: InstanceName,
    found: Found,
}

/// A document that replaces an instance.
struct Replacement<'a> {
    /// `None`: the id is new.
    old: Option<&'a ReadInstance>,
    /// The keys of the new document. They differ from the old ones if the id moves to another service.
    at: &'a ReadInstance,
    /// The old checks that the document continues.
    earlier: &'a [Check],
    document: Document,
}

impl<'a> Replacement<'a> {
    fn edit(old: &'a ReadInstance, change: impl Fn(&mut Document)) -> Option<Self> {
        let before = old.found.document()?;
        let mut document = Document { maintenance: old.maintenance(), ..before.clone() };
        change(&mut document);
        Some(Self { old: Some(old), at: old, earlier: &before.checks, document })
    }
}

impl Services {
    /// Registers a permanent instance whose document has the field `consul`. Its earlier checks stay, unless
    /// `replace_checks` is set. A check with a known id keeps its result.
    pub async fn register_consul(&self, mut asked: Document, replace_checks: bool) -> Result<(), DiscoveryError> {
        asked.checks.iter_mut().try_for_each(prepare)?;
        let name = checked_origin(&asked)?.instance_name()?;
        self.encrypt_queries(&mut asked.checks).await?;
        let attempt = || async {
            let mut plan = self.begin_claiming().await?;
            let record = self.record_for(self.host.as_ref()).await?;
            let asked = Document { on_host: self.host.clone().map(|host| OnHost::new(host, record)), ..asked.clone() };
            Ok((Box::pin(self.plan_registration(asked, replace_checks, RegisteredBy::Caller, &mut plan)).await?
                && self.write_claiming(plan).await?)
                .then_some(()))
        };
        retry(&name, attempt).await
    }

    /// False: another write came between the reads.
    async fn plan_registration(
        &self,
        mut asked: Document,
        replace_checks: bool,
        by: RegisteredBy,
        plan: &mut ClaimingTxn,
    ) -> Result<bool, DiscoveryError> {
        let origin = checked_origin(&asked)?;
        let Some(placed) = Box::pin(self.place(&asked, origin, by)).await? else { return Ok(false) };
        for replaced in [&placed.at].into_iter().chain(&placed.elsewhere) {
            replaced.check_replaceable(&asked, ConsulId::Instance(&origin.id), by)?;
        }
        let old = placed.old();
        let before = old.and_then(|old| old.found.document());
        match asked.on_host.as_mut().map(|on_host| on_host.record.take()) {
            Some(record) => asked.copy_host(record.as_ref(), before),
            None => asked.on_host = before.and_then(|before| before.on_host.clone()),
        }
        plan.grows |= before.is_none_or(|it| (&it.tags, &it.metadata) != (&asked.tags, &asked.metadata));
        // The checks of another machine say nothing about this one.
        let before = before.filter(|before| by == RegisteredBy::Catalog || before.address == asked.address);
        let earlier = before.map_or(&[][..], |before| &before.checks);
        let document = Document {
            checks: merged(earlier, &asked.checks, replace_checks),
            reported: before.map(|before| before.reported.clone()).unwrap_or_default(),
            maintenance: old.and_then(ReadInstance::maintenance),
            ..asked
        };
        Box::pin(self.plan_replacement(Replacement { old, at: &placed.at, earlier, document }, plan)).await?;
        Ok(true)
    }

    /// Removes an instance, and ends its maintenance.
    pub async fn deregister_consul(&self, id: &str) -> Result<(), DiscoveryError> {
        let id = ConsulId::Instance(id);
        let attempt = || async {
            let Some((old, mut plan)) = self.read_holder(id).await? else { return Ok(None) };
            old.remove_in(&mut plan.txn)?;
            Ok(self.write_claiming(plan).await?.then_some(()))
        };
        retry(id, attempt).await
    }

    /// Starts the maintenance of an instance. `None` ends it. As in Consul, a second start keeps the first reason.
    pub async fn maintain_consul(&self, id: &str, reason: Option<&str>) -> Result<(), DiscoveryError> {
        let maintain = |document: &mut Document| {
            let running = document.maintenance.take();
            document.maintenance = reason.map(|reason| running.unwrap_or_else(|| Maintenance { note: note(reason) }));
        };
        self.vital().edit(ConsulId::Instance(id), maintain).await
    }

    /// Adds a check to an instance, or replaces the one with this id.
    pub async fn add_consul_check(&self, service_id: &str, mut check: Check) -> Result<(), DiscoveryError> {
        prepare(&mut check)?;
        let mut added = [check];
        self.encrypt_queries(&mut added).await?;
        let add = |document: &mut Document| document.checks = merged(&document.checks, &added, false);
        self.edit(ConsulId::Instance(service_id), add).await
    }

    pub async fn remove_consul_check(&self, check_id: &str) -> Result<(), DiscoveryError> {
        self.edit(ConsulId::Check(check_id), |document| document.checks.retain(|check| check.id != check_id)).await
    }

    /// Stores the result of a TTL check, and renews it.
    pub async fn report_consul(&self, check_id: &str, status: Health, output: &str) -> Result<(), DiscoveryError> {
        if status == Health::Maintenance {
            return Err(DiscoveryError::invalid("a check says passing, warning or critical"));
        }
        let (id, reported) = (ConsulId::Check(check_id), Reported { health: status, note: note(output) });
        // The report notices a stale answer. So the first look needs no read barrier.
        match self.try_report(id, &reported, Freshness::LOCAL).await {
            Ok(None) | Err(DiscoveryError::NotFound { .. }) => {}
            Err(error) if error.is_refusal() => {}
            done => return done.map(drop),
        }
        retry(id, || self.try_report(id, &reported, Freshness::LINEARIZABLE)).await
    }

    /// `None`: the instance has lost the check just now.
    async fn try_report(
        &self,
        id: ConsulId<'_>,
        reported: &Reported,
        fresh: Freshness,
    ) -> Result<Option<()>, DiscoveryError> {
        let holder = self.meant(id, fresh).await?.0.ok_or_else(|| id.unknown())?;
        if self.host.as_ref().zip(holder.document.host()).is_some_and(|(own, its)| own != its) {
            self.shared().stray_reports.count();
        }
        let report = |document: &mut Document| {
            if self.reaches(id, document) {
                set_result(&holder.name, document, id.text(), reported)
            } else {
                Err(id.unknown())
            }
        };
        match self.take_report(&holder.name, report).await {
            Err(DiscoveryError::NotFound { .. } | DiscoveryError::Malformed { .. }) => Ok(None),
            done => done.map(|_| Some(())),
        }
    }

    /// Changes the instance that has an id.
    async fn edit(&self, id: ConsulId<'_>, change: impl Fn(&mut Document)) -> Result<(), DiscoveryError> {
        let attempt = || async {
            let Some((old, plan)) = self.read_holder(id).await? else { return Ok(None) };
            Ok(self.write_edit(&old, plan, &change).await?.then_some(()))
        };
        retry(id, attempt).await
    }

    /// False: another write came first.
    async fn write_edit(
        &self,
        old: &ReadInstance,
        mut plan: ClaimingTxn,
        change: impl Fn(&mut Document),
    ) -> Result<bool, DiscoveryError> {
        let Some(replacement) = Replacement::edit(old, change) else { return Ok(false) };
        Box::pin(self.plan_replacement(replacement, &mut plan)).await?;
        Ok(Box::pin(self.write_claiming(plan)).await?)
    }

    async fn plan_replacement(
        &self,
        replacement: Replacement<'_>,
        plan: &mut ClaimingTxn,
    ) -> Result<(), DiscoveryError> {
        let Replacement { old, at, earlier, mut document } = replacement;
        let moved = old.filter(|old| old.name != at.name);
        if (old.is_none() || moved.is_some()) && document.maintenance.is_none() {
            // Maintenance outlasts a deregistration through the native API.
            document.maintenance = at.maintenance();
        }
        document.steer(&at.name.id, &self.steered_weights(&at.name.service).await?);
        document.settle();
        document.check().map_err(DiscoveryError::Invalid)?;
        if moved.is_none() && at.found.document() == Some(&document) && at.found.is_recorded() {
            return Ok(());
        }
        // All ids of an instance are new on another host.
        let (own, on_same_host) = (old.unwrap_or(at), old.filter(|old| old.host() == document.host()));
        let is_new = |id: &&str| on_same_host.is_none_or(|old| !old.has(ConsulId::Check(id)));
        let check_ids: Vec<String> = document.check_ids().filter(is_new).map(str::to_owned).collect();
        for id in &check_ids {
            self.check_free(id, &document, own).await?;
            self.claim(ConsulId::Check(id), &mut document, own, plan).await?;
        }
        if let Some(id) = document.consul.as_ref().filter(|_| on_same_host.is_none()).map(|origin| origin.id.clone()) {
            self.claim(ConsulId::Instance(&id), &mut document, own, plan).await?;
        }
        let (txn, record) = (&mut plan.txn, at.found.maintenance.as_ref());
        at.compare_in(txn);
        txn.then.push(TxnOp::Put(put(at.name.key(), &document, Owner::Keep, Expect::Anything)?));
        txn.then.extend(maintenance::update_record_on(
            document.host(),
            &at.name,
            document.maintenance.as_ref(),
            record,
        )?);
        moved.map(|moved| moved.remove_in(txn)).transpose()?;
        own.found.ttl_keys.follow(earlier, &at.name, &document.checks, txn);
        Ok(())
    }

    /// Refuses the id of a check if another instance of the caller has it on this host.
    async fn check_free(&self, check_id: &str, document: &Document, own: &ReadInstance) -> Result<(), DiscoveryError> {
        let id = ConsulId::Check(check_id);
        let mut holders = self.own_holders(document.host(), id).await?;
        // A concurrent registration of this instance may have taken another key. The claim then starts a new attempt.
        let own_id = document.consul.as_ref().map(|origin| &origin.id);
        holders.retain(|holder| holder.name != own.name && own_id.is_none_or(|own_id| holder.shown_id() != own_id));
        let Some(holder) = holders.first() else { return Ok(()) };
        let by = format!("{} at {}:{}", holder.name, holder.document.address, holder.document.port);
        Err(DiscoveryError::Exists { name: id.to_string(), by })
    }

    fn reaches(&self, id: ConsulId<'_>, document: &Document) -> bool {
        id.is_in(document) && is_reached(self.host.as_ref(), document)
    }

    /// Reads the instance that has an id from the store. `None`: it has lost the id just now.
    async fn read_holder(&self, id: ConsulId<'_>) -> Result<Option<(ReadInstance, ClaimingTxn)>, DiscoveryError> {
        let (holder, revision) = self.meant(id, Freshness::LINEARIZABLE).await?;
        let holder = self.read_instance(holder.ok_or_else(|| id.unknown())?.name.clone()).await?;
        let is_reached = holder.found.document().is_some_and(|document| self.reaches(id, document));
        Ok(is_reached.then(|| (holder, ClaimingTxn::new(revision))))
    }

    async fn read_instance(&self, name: InstanceName) -> Result<ReadInstance, DiscoveryError> {
        let mut found = self.find(&name, None).await?;
        if let Some(document) = found.stored.as_mut().and_then(|stored| stored.document.as_mut().ok()) {
            document.drop_misplaced_origin(&name);
        }
        Ok(ReadInstance { name, found })
    }
}

impl ReadInstance {
    fn has(&self, id: ConsulId<'_>) -> bool {
        self.found.document().is_some_and(|document| id.is_in(document))
    }

    fn host(&self) -> Option<&HostName> {
        self.found.document()?.host()
    }

    fn maintenance(&self) -> Option<Maintenance> {
        let recorded = self.found.maintenance.as_ref().map(Record::maintenance);
        recorded.or_else(|| self.found.document()?.maintenance.as_ref()).cloned()
    }

    /// Two machines behind one address may use one id. The second must not push out the first while that works.
    fn check_replaceable(&self, asked: &Document, id: ConsulId<'_>, by: RegisteredBy) -> Result<(), DiscoveryError> {
        let Some(stored) = &self.found.stored else { return Ok(()) };
        let old = stored.readable(&self.name)?;
        if stored.meta.lease.is_some() || old.consul.is_some() && !id.is_in(old) {
            return Err(already_registered(&self.name, stored));
        }
        let is_working = !old.checks.is_empty() && old.checks.iter().all(|check| check.status != Health::Critical);
        if by == RegisteredBy::Caller && is_working && old.address != asked.address {
            let by = format!(
                "{}:{} has it and passes its checks, so {}:{} cannot replace it",
                old.address, old.port, asked.address, asked.port
            );
            return Err(DiscoveryError::Exists { name: id.to_string(), by });
        }
        Ok(())
    }

    /// Adds the compares that the document and the maintenance record are as they were read.
    fn compare_in(&self, txn: &mut Txn) {
        let revision = self.found.stored.as_ref().map_or(Revision::ZERO, |stored| stored.meta.mod_revision);
        let record = self.found.maintenance.as_ref();
        txn.compares.extend([unchanged_since(&self.name, revision), maintenance::unchanged(&self.name, record)]);
    }

    fn remove_in(&self, txn: &mut Txn) -> Result<(), DiscoveryError> {
        self.compare_in(txn);
        txn.then.extend(removal(&self.name));
        txn.then.extend(maintenance::update_record(&self.name, None, self.found.maintenance.as_ref())?);
        Ok(())
    }
}

fn checked_origin(asked: &Document) -> Result<&ConsulOrigin, DiscoveryError> {
    asked.check().map_err(DiscoveryError::Invalid)?;
    asked.consul.as_ref().ok_or_else(|| DiscoveryError::invalid("the field consul is missing"))
}

fn prepare(check: &mut Check) -> Result<(), DiscoveryError> {
    if check.id.is_empty() {
        return Err(DiscoveryError::invalid("a check needs an id"));
    }
    check.clamp();
    check.check().map_err(DiscoveryError::Invalid)
}

/// The checks after a registration. Earlier ones keep their order, so that their TTL keys rarely move.
fn merged(earlier: &[Check], asked: &[Check], replaces: bool) -> Vec<Check> {
    let continued = |before: &Check| match asked.iter().find(|check| check.id == before.id) {
        Some(check) if check.result_of.is_some() => Some(check.clone()),
        Some(check) => {
            Some(Check { status: before.status, note: before.note.clone(), silent: before.silent, ..check.clone() })
        }
        None => (!replaces).then(|| before.clone()),
    };
    let added = asked.iter().filter(|check| earlier.iter().all(|before| before.id != check.id));
    earlier.iter().filter_map(continued).chain(added.cloned()).collect()
}
