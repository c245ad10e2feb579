//! What the store has of a protection: a record for members that start later, and a revision for
//! the indexes of Consul's API.
//!
//! Invariants:
//! - A record names only the first loss, and the latest registration that is kept. The history has the instances.
//! - A record ends with its lease, or when a member ends its protection. That ends the protection at all members.
//! - A member that catches up after a start or a long absence does not know when losses happened. It trusts the records.
//! - Each member raises the index after its own protection has begun, changed or ended. So its blocking queries see the change.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_member::{StoreView, Weight, new_lease_id, scan};
use quorate_proto::{Key, Revision};
use quorate_services::names::{PROTECTED_PREFIX, instance_of, protected_of, protections_key, span_of_prefix};
use quorate_services::{DiscoveryError, InstanceName, ServiceName};
use quorate_state::command::{Command, Compare, Delete, Owner, Put, Span, Target, Txn, TxnOp};
use quorate_state::flaw::Flaw;
use quorate_state::outcome::ChangeKind;
use quorate_state::view::ReadError;
use tokio::time::{Instant, sleep};

use super::life::Life;
use super::losses::WINDOW;
use super::roster::{LeaseTimes, Roster, lease_of, ttl_of};
use super::{Losses, Lost, Protected, RETRY_PAUSE, Silence, before};
use crate::Services;
use crate::follower::ParsedChange;
use crate::resolve::settings;

const PATIENCE: Duration = Duration::from_secs(5);
/// This much history is in memory at once.
const CHUNK_BYTES: usize = 1 << 20;

/// The revision of the first loss and [`Losses::registered_by`], for each protected service.
type FirstLosses = BTreeMap<ServiceName, (Revision, Option<i64>)>;
/// The time of the first registration, for each instance that a protection has kept and that came back.
type Returned = BTreeMap<InstanceName, i64>;

/// The losses that a member finds when it loads the instances.
pub struct StoredLosses {
    pub(super) losses: BTreeMap<ServiceName, Losses>,
    pub(super) roster: Roster,
    returned: Returned,
    /// A protection last began or ended at this revision.
    raised: Revision,
    now: Instant,
}

impl StoredLosses {
    pub fn load(view: &StoreView<'_>, now: Instant) -> Result<Self, ReadError> {
        let raised = view.get(&protections_key(), None)?.map_or(Revision::ZERO, |kv| kv.meta.mod_revision);
        let mut returned = Returned::new();
        let losses = recorded_losses(view, &mut returned, now)?;
        Ok(Self { losses, roster: Roster::default(), returned, raised, now })
    }

    pub fn apply(&mut self, view: &StoreView<'_>, change: &ParsedChange) {
        // An unknown TTL only makes a protection more likely.
        let times = LeaseTimes { ttl_ms: ttl_of(view, lease_of(change)).ok().flatten(), ..LeaseTimes::default() };
        let returned = change.name.as_ref().and_then(|name| self.returned.remove(name));
        let lost = self.roster.apply(change, times, returned, self.now);
        let (Some(name), Some(lost), Some(silence)) = (&change.name, lost, Silence::after(change)) else { return };
        // Without a record, an older silence has outlasted its protection. It must not begin another one.
        let since = self.losses.get(&name.service).and_then(|losses| losses.since);
        if since.map_or(silence.is_kept && change.revision > self.raised, |since| {
            silence.is_kept || change.revision >= since
        }) {
            self.losses.entry(name.service.clone()).or_default().add(&name.id, lost);
        }
    }
}

/// Records the protections of this member. Never completes.
pub async fn run(discovery: Services) -> Result<(), Infallible> {
    let (member, mut recorded, mut left) = (discovery.call.member(), FirstLosses::new(), None::<Instant>);
    let mut contact_lost = member.contact_lost();
    loop {
        let known = member.revision();
        // The sender lives in the member.
        let _ = contact_lost.wait_for(|lost| !*lost).await;
        if left.is_none_or(|left| left.elapsed() > WINDOW) && !Flaw::CountsOldLosses.is_planted() {
            while current_losses(&discovery).await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
            discovery.shared().follower.forget_losses_after(known).await;
        }
        tokio::select! {
            biased;
            _ = contact_lost.wait_for(|lost| *lost) => left = Some(Instant::now()),
            never = keep_recorded(&discovery, &mut recorded) => match never {},
        }
    }
}

async fn keep_recorded(discovery: &Services, recorded: &mut FirstLosses) -> Infallible {
    let (mut protected, mut shown) = (discovery.shared().protections.changes(), Vec::new());
    loop {
        let now = protected.borrow_and_update().clone();
        // A probe changes the lists without a write.
        let withheld: Vec<_> = now.values().map(|it| Arc::clone(&it.withheld)).filter(|it| !it.is_empty()).collect();
        if first_losses(&now) == *recorded && withheld == shown {
            // The sender lives in the discovery.
            let _ = protected.changed().await;
        } else if let Err(error) = update(discovery, recorded).await {
            tracing::debug!(%error, "a protection was not recorded");
            sleep(RETRY_PAUSE).await;
        } else {
            shown = withheld;
        }
    }
}

/// Whether a client that knows this revision may have expired instances of the service.
pub fn may_have_protected(view: &StoreView<'_>, service: &ServiceName, at: Revision) -> Result<bool, ReadError> {
    let mut found = view.get(&protections_key(), None)?.is_some_and(|raised| raised.meta.mod_revision > at);
    // The index rises only some time after the end of a protection.
    scan(view, records_upto(service, at), Some(at), |_| {
        found = true;
        false
    })?;
    Ok(found)
}

fn records_upto(service: &ServiceName, since: Revision) -> (Bytes, Bytes) {
    (service.protected_key(Revision::ZERO).into_bytes(), Key::after(service.protected_key(since).as_bytes()).into())
}

fn first_losses(protected: &Protected) -> FirstLosses {
    protected
        .iter()
        .map(|(service, protection)| (service.clone(), (protection.since, protection.registered_by)))
        .collect()
}

async fn current_losses(discovery: &Services) -> Result<FirstLosses, DiscoveryError> {
    // A member that catches up passes through protections that have long ended.
    discovery.within(PATIENCE).call.barrier().await?;
    Ok(first_losses(&discovery.within(PATIENCE).current_protections().await?.all()))
}

async fn update(discovery: &Services, recorded: &mut FirstLosses) -> Result<(), DiscoveryError> {
    let wanted = current_losses(discovery).await?;
    // A new leader prolongs the lease of a record. After a failure here, the record still ends with that lease.
    let ended = std::mem::take(&mut *discovery.shared().protections.ended.lock());
    for (start, end) in ended.into_iter().map(|(service, since)| records_upto(&service, since)) {
        let delete = Delete::new(Span::Range { start, end: Some(end) });
        discovery.within(PATIENCE).vital().call.write_unbounded(Command::Delete(delete)).await?;
    }
    for (service, first) in &wanted {
        if recorded.get(service) != Some(first) {
            create(&discovery.within(PATIENCE).vital(), service.clone(), *first).await?;
        }
    }
    discovery.raise_indexes().await?;
    *recorded = wanted;
    Ok(())
}

async fn create(
    discovery: &Services,
    service: ServiceName,
    (since, registered_by): (Revision, Option<i64>),
) -> Result<(), DiscoveryError> {
    let value = Bytes::from(registered_by.map(|ms| ms.to_string()).unwrap_or_default());
    let key = service.protected_key(since);
    let read = discovery.call.read_unchecked(Weight::Light, move |view| settings(view, &service));
    let ttl_ms = read.await?.protect_for_s.max(1) * 1_000;
    let compares = vec![Compare::equal(key.clone(), Target::Exists(false))];
    let then = vec![TxnOp::Put(Put::new(key, value, Owner::Ttl { lease: new_lease_id(), ttl_ms }))];
    discovery.call.write_if(Txn { compares, then, otherwise: Vec::new() }).await?;
    Ok(())
}

impl Services {
    /// Raises the index of each service, after a change of expired instances. These have no key that would show it.
    pub(crate) async fn raise_indexes(&self) -> Result<(), DiscoveryError> {
        let call = self.call.own().until(Instant::now() + PATIENCE).vital();
        call.write_unbounded(Command::Put(Put::new(protections_key(), Bytes::new(), Owner::None))).await?;
        Ok(())
    }
}

/// The expired instances of the recorded protections that are not back, as far as the history reaches.
fn recorded_losses(
    view: &StoreView<'_>,
    returned: &mut Returned,
    now: Instant,
) -> Result<BTreeMap<ServiceName, Losses>, ReadError> {
    let mut recorded = FirstLosses::new();
    // The newest record of a service comes last.
    scan(view, span_of_prefix(PROTECTED_PREFIX), None, |kv| {
        let registered_by = std::str::from_utf8(&kv.value).ok().and_then(|text| text.parse::<i64>().ok());
        recorded.extend(protected_of(&kv.key).map(|(service, since)| (service, (since, registered_by))));
        true
    })?;
    let mut all = BTreeMap::<ServiceName, Losses>::new();
    let Some(first) = recorded.values().map(|(since, _)| *since).min() else { return Ok(all) };
    for (service, &(since, registered_by)) in &recorded {
        // The end of the record comes before this time.
        let until = Some(now + Duration::from_secs(settings(view, service)?.protect_for_s));
        let is_partial = since <= view.compact_revision();
        all.insert(
            service.clone(),
            Losses { until, since: Some(since), registered_by, is_partial, ..Losses::default() },
        );
    }
    let is_wanted = |key: &Key| instance_of(key).is_some_and(|name| recorded.contains_key(&name.service));
    let mut from = first.max(view.compact_revision().next());
    while from <= view.revision() {
        let chunk = view.changes(from, CHUNK_BYTES, is_wanted)?;
        from = chunk.next;
        for item in chunk.revisions {
            let revision = Some(item.revision);
            for change in item.changes {
                let Some(name) = instance_of(&change.key) else { continue };
                let Some(losses) = all.get_mut(&name.service).filter(|it| it.since <= revision) else { continue };
                let earlier = losses.lost.remove(&name.id).map(|lost| lost.life.registered).or(returned.remove(&name));
                match change.kind {
                    ChangeKind::Put { .. } => returned.extend(earlier.map(|registered| (name, registered))),
                    ChangeKind::Delete { lease_ended: false } => {}
                    ChangeKind::Delete { lease_ended: true } => {
                        let created = before(view, &name, item.revision)?.map_or(i64::MIN, |it| it.meta.created_ms);
                        let lost = view.authorship(item.revision)?.map_or(i64::MAX, |it| it.stamp_ms);
                        let life = Life::of_lease(earlier.unwrap_or(created), lost, None);
                        losses.add(&name.id, Lost::new(item.revision, life, None, now));
                    }
                }
            }
        }
    }
    Ok(all)
}
