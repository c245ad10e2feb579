//! Copies the leases of etcd with their ids, and keeps the copies alive while the import runs.
//!
//! Invariants:
//! - The leases of etcd are never renewed. A program that has died there must not seem alive.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_proto::etcd::etcdserverpb as pb;
use tokio::time::{Instant, sleep};

use super::side::Side;
use crate::failure::Failure;
use crate::progress::Progress;

/// Calls in flight, so that many share one log entry.
const IN_FLIGHT: usize = 64;
/// The shortest time to live in etcd's API is two seconds.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Programs renew leases up to this time to live, as Patroni does with 30 s. Longer ones often outlive their programs on purpose.
const SHORT_TTL_S: i64 = 60;

pub struct Leases<'s> {
    etcd: &'s Side,
    ours: &'s Side,
    /// By id: the time to live in seconds, and the time of the last renewal.
    copied: RefCell<BTreeMap<i64, (i64, Instant)>>,
}

impl<'s> Leases<'s> {
    pub fn new(etcd: &'s Side, ours: &'s Side) -> Self {
        Self { etcd, ours, copied: RefCell::default() }
    }

    pub fn count(&self) -> usize {
        self.copied.borrow().len()
    }

    pub fn has(&self, id: i64) -> bool {
        self.copied.borrow().contains_key(&id)
    }

    /// `None` for a long lease.
    pub fn short_ttl_s(&self, id: i64) -> Option<i64> {
        self.copied.borrow().get(&id).map(|(ttl_s, _)| *ttl_s).filter(|ttl_s| *ttl_s <= SHORT_TTL_S)
    }

    /// Reads the leases of etcd. It changes nothing.
    pub async fn read_all(&self) -> Result<(), Failure> {
        let leases =
            self.etcd.ask(pb::LeaseLeasesRequest {}, async |it| self.etcd.lease().lease_leases(it).await).await?.leases;
        let mut reads = stream::iter(&leases).map(|lease| self.read(lease.id)).buffer_unordered(IN_FLIGHT);
        let mut progress = Progress::new();
        while reads.try_next().await?.is_some() {
            progress.show(|| format!("{} of {} leases", self.count(), leases.len()));
        }
        Ok(())
    }

    async fn read(&self, id: i64) -> Result<(), Failure> {
        let asked = pb::LeaseTimeToLiveRequest { id, keys: false };
        let ttl = self.etcd.ask(asked, async |it| self.etcd.lease().lease_time_to_live(it).await).await?.granted_ttl;
        // Otherwise the lease has ended since the listing.
        if ttl > 0 {
            self.copied.borrow_mut().insert(id, (ttl, Instant::now()));
        }
        Ok(())
    }

    /// Renews the copies of an earlier import, so that their keys do not end after the comparison.
    pub async fn renew_all(&self) -> Result<(), Failure> {
        let ids: Vec<i64> = self.copied.borrow().keys().copied().collect();
        stream::iter(ids).map(|id| self.renew(vec![id])).buffer_unordered(IN_FLIGHT).map_ok(drop).try_collect().await
    }

    pub async fn grant_all(&self) -> Result<(), Failure> {
        let leases = self.copied.borrow().clone();
        stream::iter(leases).map(|(id, (ttl, _))| self.grant(id, ttl)).buffer_unordered(IN_FLIGHT).try_collect().await
    }

    async fn grant(&self, id: i64, ttl: i64) -> Result<(), Failure> {
        // An earlier import may have granted it.
        if !self.renew(vec![id]).await? {
            self.ours
                .ask(pb::LeaseGrantRequest { ttl, id }, async |it| self.ours.lease().lease_grant(it).await)
                .await?;
        }
        Ok(())
    }

    /// Runs until it is dropped, or until a renewal fails.
    pub async fn keep_alive(&self) -> Failure {
        loop {
            sleep(LOOK_INTERVAL).await;
            let (now, mut due) = (Instant::now(), Vec::new());
            for (id, (ttl, renewed)) in self.copied.borrow_mut().iter_mut() {
                if now >= *renewed + Duration::from_secs(ttl.unsigned_abs()) / 3 {
                    *renewed = now;
                    due.push(*id);
                }
            }
            // If a lease has ended, the check of the keys reports it.
            if !due.is_empty()
                && let Err(failure) = self.renew(due).await
            {
                return failure;
            }
        }
    }

    /// Whether all these leases exist here.
    async fn renew(&self, ids: Vec<i64>) -> Result<bool, Failure> {
        let renew = async |ids: Vec<i64>| {
            let requests = stream::iter(ids).map(|id| pb::LeaseKeepAliveRequest { id });
            let answers = self.ours.lease().lease_keep_alive(requests).await?.into_inner();
            answers.try_fold(true, async |all, answer| Ok(all && answer.ttl > 0)).await.map(tonic::Response::new)
        };
        self.ours.ask(ids, renew).await
    }
}
