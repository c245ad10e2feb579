//! The instances of a balancer, updated from the live set, and the choice between them.
//!
//! Invariants:
//! - An instance whose address stays the same keeps its transport, breaker and load.
//! - If there are instances, one is always chosen: first a healthy one of the caller's own zone, then any healthy one,
//!   then any. So open breakers alone never make all calls fail.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use tokio::time::Instant;

use super::backend::{Backend, Ticket};
use super::budget::RetryBudget;
use super::ejection::{self, Record};
use super::picker::{self, Cost};
use super::policy::BalancePolicy;
use crate::discovery::instance::Instance;
use crate::discovery::live::{FollowedService, LiveSet};

/// The number of attempts to choose an instance, when other calls take the last place of its half-open breaker.
const RACES: usize = 4;

/// Creates the transport to an instance, or says why that is impossible.
pub(in crate::discovery) type Make<S> = dyn Fn(&Instance) -> Result<S, String> + Send + Sync;

type Members<S> = Arc<Vec<Member<S>>>;

pub(in crate::discovery) struct Pool<S> {
    /// The followed service; `None` for a pool with a single transport.
    pub(super) source: Option<FollowedService>,
    pub(super) policy: Arc<BalancePolicy>,
    /// The budget for retries: each served call adds to it.
    pub(super) budget: RetryBudget,
    zone: String,
    /// The choice ignores the load, and avoids expired instances.
    is_by_weight: bool,
    make: Box<Make<S>>,
    /// The instances, and the live set that they were made from.
    members: Mutex<(Arc<LiveSet>, Members<S>)>,
    next_sweep: Mutex<Instant>,
}

pub(super) struct Member<S> {
    pub(super) instance: Instance,
    pub(super) backend: Arc<Backend<S>>,
}

/// The pool of [`Instances`](crate::Instances), which has no connections.
impl Pool<Instance> {
    pub(in crate::discovery) fn by_weight(source: FollowedService, zone: String, policy: BalancePolicy) -> Self {
        Self { is_by_weight: true, ..Self::live(source, zone, policy, Box::new(|instance| Ok(instance.clone()))) }
    }

    /// Chooses an instance for a call that the caller makes itself.
    pub(in crate::discovery) fn draw(&self) -> Option<Instance> {
        let ticket = self.pick(&[], Instant::now())?;
        // The backend has the first description. Tags, weight and health may have changed since.
        let (members, first) = (self.members(), &ticket.backend.transport);
        let instance = find(&members, &first.id).map_or(first, |member| &member.instance).clone();
        ticket.hand_over();
        Some(instance)
    }

    pub(in crate::discovery) fn report(&self, id: &str, has_succeeded: bool) {
        if let Some(member) = find(&self.members(), id) {
            member.backend.report(has_succeeded, Instant::now());
        }
    }
}

impl<S> Pool<S> {
    /// Creates a pool that follows a live set.
    pub(in crate::discovery) fn live(
        source: FollowedService,
        zone: String,
        policy: BalancePolicy,
        make: Box<Make<S>>,
    ) -> Self {
        Self::new(Some(source), Vec::new(), zone, policy, make)
    }

    /// Creates a pool with a single transport, which is not used while its breaker is open.
    pub(super) fn fixed(transport: S, policy: BalancePolicy) -> Self {
        let instance = Instance::new("", "");
        let backend = Arc::new(Backend::new(transport, &instance, Arc::new(policy.clone()), Instant::now()));
        let members = vec![Member { instance, backend }];
        Self::new(None, members, String::new(), policy, Box::new(|_| Err("the transport is fixed".to_owned())))
    }

    fn new(
        source: Option<FollowedService>,
        members: Vec<Member<S>>,
        zone: String,
        policy: BalancePolicy,
        make: Box<Make<S>>,
    ) -> Self {
        Self {
            source,
            budget: RetryBudget::new(&policy, Instant::now()),
            policy: Arc::new(policy),
            zone,
            is_by_weight: false,
            make,
            members: Mutex::new((Arc::default(), Arc::new(members))),
            next_sweep: Mutex::new(Instant::now() + ejection::INTERVAL),
        }
    }

    /// The name of the service; empty for a pool with a single transport.
    pub(super) fn service(&self) -> &str {
        self.source.as_ref().map_or("", FollowedService::service)
    }

    /// The current instances.
    pub(super) fn members(&self) -> Arc<Vec<Member<S>>> {
        let mut members = self.members.lock();
        let (known, all) = &mut *members;
        if let Some(set) = self.source.as_ref().map(FollowedService::now)
            && !Arc::ptr_eq(known, &set)
        {
            *all = Arc::new(self.renewed(all, &set));
            *known = set;
        }
        all.clone()
    }

    pub(super) fn has_other_than(&self, tried: &[Arc<Backend<S>>]) -> bool {
        self.members().iter().any(|member| !tried.iter().any(|each| Arc::ptr_eq(each, &member.backend)))
    }

    /// Chooses an instance that is not in `tried`, if there is one.
    pub(super) fn pick(&self, tried: &[Arc<Backend<S>>], now: Instant) -> Option<Ticket<S>> {
        let members = self.members();
        self.sweep_if_due(&members, now);
        let choose = |is_wanted: &dyn Fn(&Member<S>) -> bool| {
            let wanted: Vec<&Member<S>> = members.iter().filter(|member| is_wanted(member)).collect();
            if self.is_by_weight {
                let drawn = wanted.choose_weighted(&mut rand::rng(), |member| u64::from(member.instance.weight.max(1)));
                return drawn.ok().copied().map(|member| &member.backend);
            }
            let cost = |member: &&Member<S>| member.backend.cost(now, member.instance.weight);
            let costs: Vec<Cost> = wanted.iter().map(cost).collect();
            picker::choose(&mut rand::rng(), &costs).map(|at| &wanted[at].backend)
        };
        let is_near = |member: &Member<S>| !self.zone.is_empty() && member.instance.zone == self.zone;
        let is_new = |member: &Member<S>| !tried.iter().any(|each| Arc::ptr_eq(each, &member.backend));
        let is_usable = |member: &Member<S>| member.backend.is_usable(now);
        let is_ready = |member: &Member<S>| is_new(member) && is_usable(member);
        let is_preferred = |member: &Member<S>| is_ready(member) && !(self.is_by_weight && member.instance.expired);
        for _ in 0..RACES {
            let near = choose(&|member| is_near(member) && is_preferred(member));
            let chosen = near.or_else(|| choose(&is_preferred)).or_else(|| choose(&is_ready));
            let Some(backend) = chosen else { break };
            if let Some(ticket) = backend.begin(now) {
                return Some(ticket);
            }
        }
        // The instances of a service are also used if none is healthy.
        let use_anyway = self.source.is_some();
        if let Some(untried) = choose(&is_new).filter(|_| use_anyway) {
            return Some(untried.begin_anyway(now));
        }
        // All were tried: choose one that is healthy again, else any.
        if let Some(ticket) = choose(&is_usable).and_then(|well| well.begin(now)) {
            return Some(ticket);
        }
        choose(&|_| true).filter(|_| use_anyway).map(|any| any.begin_anyway(now))
    }

    fn renewed(&self, old: &[Member<S>], set: &LiveSet) -> Vec<Member<S>> {
        let mut all = Vec::with_capacity(set.instances.len());
        for instance in &set.instances {
            if !instance.has_address() {
                continue;
            }
            let known = find(old, &instance.id).filter(|member| reaches_the_same(&member.instance, instance));
            let backend = match known {
                Some(member) => member.backend.clone(),
                None => match (self.make)(instance) {
                    Ok(transport) => Arc::new(Backend::new(transport, instance, self.policy.clone(), Instant::now())),
                    Err(why) => {
                        tracing::warn!(service = %self.service(), id = %instance.id, why, "no transport to the instance could be created");
                        continue;
                    }
                },
            };
            all.push(Member { instance: instance.clone(), backend });
        }
        all
    }

    fn sweep_if_due(&self, members: &[Member<S>], now: Instant) {
        let Some(mut next) = self.next_sweep.try_lock() else { return };
        if now < *next {
            return;
        }
        *next = now + ejection::INTERVAL;
        let mut stats: Vec<_> = members.iter().map(|member| member.backend.stats.lock()).collect();
        let mut records: Vec<&mut Record> = stats.iter_mut().map(|stats| &mut stats.record).collect();
        for at in ejection::sweep(&mut records, now, &self.policy) {
            let id = &members[at].instance.id;
            tracing::info!(service = %self.service(), id, "the instance is ejected: it fails far more often than the others");
        }
    }
}

/// The members are in the order of their ids.
fn find<'a, S>(members: &'a [Member<S>], id: &str) -> Option<&'a Member<S>> {
    members.binary_search_by(|member| member.instance.id.as_str().cmp(id)).ok().map(|at| &members[at])
}

/// Whether both descriptions can share a transport.
fn reaches_the_same(one: &Instance, other: &Instance) -> bool {
    one.id == other.id && one.address == other.address && one.port == other.port && one.metadata == other.metadata
}
