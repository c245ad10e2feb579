//! The instances of a service in memory, updated by a watch.
//!
//! Invariants:
//! - The set changes only when the cluster reports a change. While the cluster is unreachable, the last known instances
//!   stay.
//! - The instances are in the order of their ids, and each id occurs once.
//! - A copy from the disk is never continued: the first answer of the cluster replaces it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use quorate_proto::{Revision, v1};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::balance::{BalancePolicy, BalancePool};
use super::instance::Instance;
use super::watch::{ServiceChange, ServiceFollower, is_temporary};
use crate::client::Client;
use crate::copies::CopyFile;
use crate::error::{Error, Happened, Result};
use crate::staleness::Staleness;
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
    /// The time for which DNS clients may cache the instances; `None` if the member is too old to say.
    pub dns_ttl: Option<Duration>,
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
#[derive(Clone)]
pub struct Instances {
    source: FollowedService,
    /// The failures of the instances.
    pub(super) pool: Arc<BalancePool<Instance>>,
}

impl Instances {
    pub(super) fn new(source: FollowedService, zone: String, policy: BalancePolicy) -> Self {
        Self { pool: Arc::new(BalancePool::by_weight(source.clone(), zone, policy)), source }
    }

    /// The name of the service.
    pub fn service(&self) -> &str {
        self.source.service()
    }

    /// The current set.
    pub fn now(&self) -> Arc<LiveSet> {
        self.source.now()
    }

    /// Why the set may be old; `None` while it follows the cluster. The client keeps trying.
    pub fn stale(&self) -> Option<Error> {
        self.source.staleness.cause()
    }

    /// Draws one instance at random, by weight; `None` if there is none. Instances of the caller's
    /// [`zone`](crate::Service::zone) come first, then those of other zones, then expired ones, then resting ones.
    ///
    /// ```no_run
    /// # fn example(orders: quorate::Instances) {
    /// if let Some(instance) = orders.pick() { println!("http://{}/orders", instance.authority()); }
    /// # }
    /// ```
    pub fn pick(&self) -> Option<Instance> {
        self.pool.draw()
    }

    /// Lets the instance with this id rest, for longer after each failure. After the rest, [`pick`](Self::pick) gives it
    /// once, as a trial. Report the result of that call, or the next trial comes only after 30 s.
    pub fn report_failure(&self, id: &str) {
        self.pool.report(id, false);
    }

    /// Ends the rest of the instance with this id.
    pub fn report_success(&self, id: &str) {
        self.pool.report(id, true);
    }

    /// Follows the changes of the set. A slow reader only sees the latest set.
    pub fn subscribe(&self) -> watch::Receiver<Arc<LiveSet>> {
        self.source.receiver.clone()
    }
}

impl std::fmt::Debug for Instances {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Instances").field("service", &self.service()).field("set", &self.now()).finish_non_exhaustive()
    }
}

/// The live set of a service, and the task that updates it.
#[derive(Clone)]
pub(super) struct FollowedService {
    service: Arc<str>,
    receiver: watch::Receiver<Arc<LiveSet>>,
    staleness: Arc<Staleness>,
    _task: Arc<TaskGuard>,
}

impl FollowedService {
    /// Starts to follow the service. The receiver learns whether the first set has come `within` the time.
    pub(super) fn begin(
        client: &Client,
        request: v1::WatchServiceRequest,
        within: Duration,
    ) -> (Self, oneshot::Receiver<Result<()>>) {
        let service: Arc<str> = request.service.as_str().into();
        let staleness = Arc::new(Staleness::new(format!("the service {service}")));
        let (sender, receiver) = watch::channel(Arc::new(LiveSet::default()));
        let (opened, first) = oneshot::channel();
        let task = InstancesTask {
            client: client.clone(),
            copy: CopyFile::new(client, "service", &request.encode_to_vec()),
            follower: ServiceFollower::new(client.clone(), request),
            instances: BTreeMap::new(),
            sender,
            staleness: staleness.clone(),
        };
        let task = tasks::spawn_until_closed(client.state(), Task::ServiceWatch, task.run(within, opened));
        (Self { service, receiver, staleness, _task: Arc::new(task) }, first)
    }

    pub(super) fn service(&self) -> &str {
        &self.service
    }

    pub(super) fn now(&self) -> Arc<LiveSet> {
        self.receiver.borrow().clone()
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
}

/// The task that applies the changes of the watch.
struct InstancesTask {
    client: Client,
    copy: CopyFile,
    follower: ServiceFollower,
    instances: BTreeMap<String, Instance>,
    sender: watch::Sender<Arc<LiveSet>>,
    staleness: Arc<Staleness>,
}

impl InstancesTask {
    async fn run(mut self, within: Duration, opened: oneshot::Sender<Result<()>>) {
        // A lazy channel does not wait for the outcome.
        let _ = opened.send(Box::pin(self.open(within)).await);
        loop {
            if self.step().await.is_err_and(|error| !is_temporary(&error)) {
                tokio::time::sleep(PAUSE_AFTER_REFUSAL).await;
            }
        }
    }

    /// Takes the first set from the cluster, or during an outage from the copy.
    async fn open(&mut self, within: Duration) -> Result<()> {
        let shared = self.client.state().clone();
        let stored = self.copy.read::<v1::WatchServiceResponse>().await;
        let first = shared.endpoints.outage.load(stored.is_some(), Box::pin(self.first(within))).await;
        let cluster_id = stored.as_ref().and_then(|stored| stored.header.as_ref()).map_or(0, |it| it.cluster_id);
        match (first, stored) {
            (Ok(()), _) => self.copy.flush().await,
            (Err(error), Some(stored)) if error.is_outage() && shared.admits_copy(cluster_id, &self.staleness.name) => {
                self.staleness.set(error);
                self.sender.send_replace(Arc::new(LiveSet {
                    instances: stored.changed.into_iter().map(Instance::from).collect(),
                    revision: Revision(stored.header.map_or(0, |header| header.revision)),
                    protected: stored.protected,
                    dns_ttl: stored.dns_ttl_s.map(|seconds| Duration::from_secs(seconds.into())),
                    following: false,
                    known: true,
                }));
            }
            (Err(error), _) => return Err(error),
        }
        Ok(())
    }

    /// Waits for the first set. A set that is still arriving at the deadline gets more time.
    async fn first(&mut self, within: Duration) -> Result<()> {
        let (received, began) = (self.client.state().config.received.clone(), Instant::now());
        let attempts = Box::pin(async {
            while began.elapsed() < within {
                match self.step().await {
                    Err(error) if is_temporary(&error) => {}
                    decided => return Some(decided),
                }
            }
            None
        });
        let decided = received.timeout(within, attempts).await.flatten();
        let last = self.staleness.cause().map(Box::new);
        decided.unwrap_or(Err(Error::Deadline { after: within, happened: Happened::No, write_id: None, last }))
    }

    async fn step(&mut self) -> Result<()> {
        let next = self.follower.next().await;
        let change = next.inspect_err(|error| self.interrupt(error.clone()))?;
        self.apply(change);
        Ok(())
    }

    fn apply(&mut self, change: ServiceChange) {
        if change.snapshot {
            self.instances.clear();
        }
        for id in &change.removed {
            self.instances.remove(id);
        }
        self.instances.extend(change.changed.into_iter().map(|instance| (instance.id.clone(), instance)));
        let set = Arc::new(LiveSet {
            instances: self.instances.values().cloned().collect(),
            revision: change.revision,
            protected: change.protected,
            dns_ttl: change.dns_ttl,
            following: true,
            known: true,
        });
        let (stored, cluster_id) = (set.clone(), self.follower.cluster_id());
        self.client.state().saw_cluster(cluster_id);
        self.copy.store(move || v1::WatchServiceResponse {
            header: Some(v1::Header { cluster_id, revision: stored.revision.get(), ..Default::default() }),
            changed: stored.instances.iter().map(v1::Instance::from).collect(),
            protected: stored.protected,
            dns_ttl_s: stored.dns_ttl.and_then(|ttl| u32::try_from(ttl.as_secs()).ok()),
            ..Default::default()
        });
        self.sender.send_modify(|current| {
            self.staleness.clear();
            *current = set;
        });
    }

    fn interrupt(&self, cause: Error) {
        self.staleness.set(cause);
        self.sender.send_if_modified(|set| {
            let was_following = set.following;
            if was_following {
                *set = Arc::new(LiveSet { following: false, ..LiveSet::clone(set) });
            }
            was_following
        });
    }
}

impl Drop for InstancesTask {
    fn drop(&mut self) {
        self.interrupt(Error::Closed);
    }
}
