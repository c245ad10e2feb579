//! The instances of a service in memory, updated by a watch.
//!
//! Invariants:
//! - The set changes only when the cluster reports a change. While the cluster is unreachable, the last known instances
//!   stay.
//! - The instances are in the order of their ids, and each id occurs once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::Revision;
use rand::seq::IndexedRandom as _;
use tokio::sync::watch;

use super::instance::Instance;
use super::watch::{ServiceChange, ServiceFollower, is_temporary};
use crate::client::Client;
use crate::error::{Error, Happened, Result};
use crate::tasks::{self, Task, TaskGuard};

/// The longest time that a call waits for the first set.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);
/// The pause after a permanent error. An upgrade of the members may remove its cause.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// The known instances of a service at one revision.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let orders = client.service("orders").instances().await?;
/// for instance in &orders.now().instances { println!("{} at {}", instance.id, instance.authority()); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct LiveSet {
    /// The instances, in the order of their ids.
    pub instances: Vec<Instance>,
    /// The revision of the set.
    pub revision: Revision,
    /// More instances have expired at once than is plausible, so the cluster keeps them and marks them as expired.
    pub protected: bool,
    /// The cluster answers. If not, this is the last known set.
    pub following: bool,
    known: bool,
}

/// The instances of a service, kept up to date in memory; made by [`Service::instances`](crate::Service::instances).
/// Clones share the set, and dropping the last one ends its task.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let orders = client.service("orders").instances().await?;
/// let mut sets = orders.subscribe();
/// while sets.changed().await.is_ok() {
///     println!("{} instances", sets.borrow_and_update().instances.len());
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Instances {
    service: Arc<str>,
    /// The zone of the caller; empty if it has none.
    zone: Arc<str>,
    receiver: watch::Receiver<Arc<LiveSet>>,
    failure: watch::Receiver<Option<Error>>,
    _task: Arc<TaskGuard>,
}

impl Instances {
    /// Starts to follow the service, without waiting for the first set.
    pub(super) fn begin(client: &Client, service: &str, zone: &str, follower: ServiceFollower) -> Self {
        let (sender, receiver) = watch::channel(Arc::new(LiveSet::default()));
        let (failures, failure) = watch::channel(None);
        let task = InstancesTask { follower, instances: BTreeMap::new(), sender, failures };
        let task = tasks::spawn(&client.state().runtime, Task::ServiceWatch, task.run());
        Self { service: service.into(), zone: zone.into(), receiver, failure, _task: Arc::new(task) }
    }

    /// The name of the service.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// The current set.
    pub fn now(&self) -> Arc<LiveSet> {
        self.receiver.borrow().clone()
    }

    /// Draws one instance at random, by weight; `None` if there is none. Instances of the caller's
    /// [`zone`](crate::Service::zone) come first, unless they have expired.
    ///
    /// ```no_run
    /// # fn example(orders: quorate::Instances) {
    /// if let Some(instance) = orders.pick() { println!("http://{}/orders", instance.authority()); }
    /// # }
    /// ```
    pub fn pick(&self) -> Option<Instance> {
        let set = self.now();
        let is_near = |instance: &Instance| !self.zone.is_empty() && *instance.zone == *self.zone && !instance.expired;
        let only_near = set.instances.iter().any(is_near);
        let weight =
            |instance: &Instance| if only_near && !is_near(instance) { 0 } else { u64::from(instance.weight.max(1)) };
        set.instances.choose_weighted(&mut rand::rng(), weight).ok().cloned()
    }

    /// Follows the changes of the set. A slow reader only sees the latest set.
    pub fn subscribe(&self) -> watch::Receiver<Arc<LiveSet>> {
        self.receiver.clone()
    }

    /// Waits for the first set, for a limited time.
    pub(super) async fn known(&self) {
        if self.receiver.borrow().known {
            return;
        }
        let mut receiver = self.receiver.clone();
        // After a timeout, the caller uses the empty set.
        let _ = tokio::time::timeout(KNOWN_WITHIN, receiver.wait_for(|set| set.known)).await;
    }

    /// Waits for the first set. Returns an error if it does not arrive in time or if an error is permanent.
    pub(super) async fn first(&self, within: Duration) -> Result<()> {
        let (mut receiver, mut failure) = (self.receiver.clone(), self.failure.clone());
        let refused = async {
            match failure.wait_for(|error| error.as_ref().is_some_and(|error| !is_temporary(error))).await {
                Ok(error) => error.clone().unwrap_or(Error::Closed),
                Err(_) => Error::Closed,
            }
        };
        tokio::select! {
            biased;
            known = tokio::time::timeout(within, receiver.wait_for(|set| set.known)) => match known {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(Error::Closed),
                Err(_) => {
                    let last = self.failure.borrow().clone().map(Box::new);
                    Err(Error::Deadline { after: within, happened: Happened::No, write_id: None, last })
                }
            },
            error = refused => Err(error),
        }
    }
}

/// The task that applies the changes of the watch.
struct InstancesTask {
    follower: ServiceFollower,
    instances: BTreeMap<String, Instance>,
    sender: watch::Sender<Arc<LiveSet>>,
    failures: watch::Sender<Option<Error>>,
}

impl InstancesTask {
    async fn run(mut self) {
        loop {
            match self.follower.next().await {
                Ok(change) => self.apply(change),
                Err(error) => {
                    self.unreachable();
                    let temporary = is_temporary(&error);
                    if !temporary {
                        tracing::warn!(%error, "the service cannot be followed; trying again");
                    }
                    self.failures.send_replace(Some(error));
                    if !temporary {
                        tokio::time::sleep(PAUSE_AFTER_REFUSAL).await;
                    }
                }
            }
        }
    }

    fn apply(&mut self, change: ServiceChange) {
        if change.snapshot {
            self.instances.clear();
        }
        for id in &change.removed {
            self.instances.remove(id);
        }
        self.instances.extend(change.changed.into_iter().map(|instance| (instance.id.clone(), instance)));
        self.sender.send_replace(Arc::new(LiveSet {
            instances: self.instances.values().cloned().collect(),
            revision: change.revision,
            protected: change.protected,
            following: true,
            known: true,
        }));
    }

    fn unreachable(&self) {
        self.sender.send_if_modified(|set| {
            let was_following = set.following;
            if was_following {
                *set = Arc::new(LiveSet { following: false, ..LiveSet::clone(set) });
            }
            was_following
        });
    }
}
