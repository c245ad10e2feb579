//! The handover of an instance to a registration that stands by, so that readers never miss the instance.
//!
//! A standby is refused, but leaves a mark beside the instance, and each further attempt renews the mark. A holder that
//! leaves moves the instance to the *interim lease* of a mark. The standby's next attempt finds that lease, and replaces
//! it by its own. A standby also replaces a holder that has missed its heartbeats, shortly before that one expires.
//!
//! Example: the lease 7 holds `/services/web/a`, and the lease id 9 stands by.
//!
//! | event | lease of the instance | `quorate.ttl/web/a/standby-0000000000000009` |
//! |---|---|---|
//! | an attempt of 9 is refused | 7 | `10.0.0.1:80` |
//! | 7 leaves | the interim lease of 9 | deleted |
//! | an attempt of 9 succeeds | 9 | |
//!
//! Invariants:
//! - An instance passes only to a standby with the same address and port.
//! - A mark is written only while the instance has the lease that was read, and a holder removes the instance only if no
//!   mark is new. So each refused standby is either seen by the holder, or finds the id free.
//! - A standby that leaves deletes its mark first. After that it cannot get the instance, so one read shows if it has it.
//! - Marks and interim leases are short, so a standby that has died keeps an instance for seconds only.
//! - Marks lie among the keys of TTL checks. So they need no further right, and each removal of the instance deletes them.
//! - If a mark or a handover is refused, the callers get the same answers as without a standby.

use quorate_base::error::RequestError;
use quorate_member::{Freshness, Weight, new_lease_id, scan};
use quorate_proto::{Key, LeaseId, Revision, v1};
use quorate_services::instance::StoredInstance;
use quorate_services::{DiscoveryError, Document, InstanceName, Registration};
use quorate_state::command::{Command, Compare, Delete, Owner, Put, Relation, Span, Target, Txn, TxnOp};
use quorate_state::outcome::KeyValue;
use xxhash_rust::xxh3::xxh3_64;

use super::claims::succeeded;
use super::register::{Found, removal};
use super::report::unchanged_since;
use super::{Services, changing, get, retry};

/// The time to live of a mark and of an interim lease. A standby makes an attempt each second, and may be late.
const STANDBY_TTL_MS: u64 = 5_000;
/// A standby replaces a silent holder at most this long before its lease ends. Several attempts fall into this time.
const TAKEOVER_AHEAD_MS: u64 = 3_000;

/// The way in which an attempt to register treats the lease that has the instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Succession {
    /// The instance keeps its lease, if it has one.
    None,
    TakeOver,
    /// The holder has changed since the read.
    ReadAgain,
}

impl Services {
    /// Decides whether the attempt of the lease `held` replaces another holder. If not, a standby leaves its mark.
    pub(super) async fn succession(&self, asked: &Registration, held: Option<LeaseId>, found: &Found) -> Succession {
        let (Some(own), Some(stored)) = (held, &found.stored) else { return Succession::None };
        let Some(holder) = stored.meta.lease.filter(|holder| *holder != own) else { return Succession::None };
        if Some(holder) == interim_lease(&asked.name, own) {
            return Succession::TakeOver;
        }
        if !asked.stands_by {
            return Succession::None;
        }
        // Boxed, because few registrations get here.
        Box::pin(self.stand_by(asked, own, stored, found.mark.as_ref())).await.unwrap_or_else(|error| {
            tracing::debug!(%error, name = %asked.name, "a standby has left no mark");
            Succession::None
        })
    }

    async fn stand_by(
        &self,
        asked: &Registration,
        own: LeaseId,
        stored: &StoredInstance,
        mark: Option<&KeyValue>,
    ) -> Result<Succession, DiscoveryError> {
        if asked.has_address_of(stored) {
            let (ttl_ms, remaining_ms) = self.call.time_to_live(stored.meta.lease).await?;
            if is_about_to_expire(ttl_ms, remaining_ms) {
                return Ok(Succession::TakeOver);
            }
        } else if mark.is_none() {
            return Ok(Succession::None);
        }
        let address = address_of(&asked.document);
        let current = mark.filter(|mark| mark.value == address).and_then(|mark| mark.meta.lease);
        if self.keep_alive(current).await? > 0 {
            return Ok(Succession::None);
        }
        let owner = Owner::Ttl { lease: new_lease_id(), ttl_ms: STANDBY_TTL_MS };
        let then = vec![TxnOp::Put(Put::new(asked.name.standby_key(own), address.into(), owner))];
        let compares = vec![Compare::equal(asked.name.key(), Target::Lease(stored.meta.lease))];
        let written = self.call.write_if(Txn { compares, then, otherwise: Vec::new() }).await?;
        Ok(if written.is_some() { Succession::None } else { Succession::ReadAgain })
    }

    /// Ends the registration of `lease`, whether it has the instance or stands by. Returns whether it had the instance.
    pub async fn leave(&self, name: &InstanceName, lease: LeaseId) -> Result<(v1::Header, bool), DiscoveryError> {
        // A holder without a standby needs only this write.
        let compares = vec![owned_by(name, lease), no_mark_after(name, Revision::ZERO)];
        let txn = Txn { compares, then: removal(name).into(), otherwise: vec![delete(name.standby_key(lease))] };
        let written = self.call.write_unbounded(Command::Txn(txn)).await?;
        if succeeded(&written.done)? {
            return Ok((written.header, true));
        }
        match Box::pin(retry(name, || self.pass_on(name, lease))).await {
            // A gap is better than an instance that stays after its program has left.
            Err(DiscoveryError::Contended { .. } | DiscoveryError::Request(RequestError::Rejected(_))) => {
                self.remove_own(name, lease).await
            }
            left => left,
        }
    }

    /// Moves the instance of `lease` to a standby, or removes it. `None`: another write came in between.
    async fn pass_on(&self, name: &InstanceName, lease: LeaseId) -> Result<Option<(v1::Header, bool)>, DiscoveryError> {
        let reader = name.clone();
        let read = self.call.read(Freshness::LINEARIZABLE, changing(name), Weight::Light, move |view| {
            let mut marks = Vec::new();
            scan(view, reader.standby_span(), None, |mark| {
                marks.push(mark);
                true
            })?;
            Ok((get(view, &reader.key())?, marks, view.revision()))
        });
        let (stored, marks, revision) = read.await?;
        let is_own = |holder: LeaseId| holder == lease || Some(holder) == interim_lease(name, lease);
        let Some(stored) = stored.filter(|stored| stored.meta.lease.is_some_and(is_own)) else {
            return Ok(Some((self.call.header(revision), false)));
        };
        let (compare, then) = match successor(name, &stored, marks) {
            Some((mark, interim)) => {
                let owner = Owner::Ttl { lease: interim, ttl_ms: STANDBY_TTL_MS };
                let moved = Put { value: None, ..Put::new(name.key(), bytes::Bytes::new(), owner) };
                (Compare::equal(mark.clone(), Target::Exists(true)), vec![TxnOp::Put(moved), delete(mark)])
            }
            None => (no_mark_after(name, revision), removal(name).into()),
        };
        let compares = vec![unchanged_since(name, stored.meta.mod_revision), compare];
        let written = self.vital().call.write_if(Txn { compares, then, otherwise: Vec::new() }).await?;
        Ok(written.map(|written| (written.header, true)))
    }

    /// Removes the instance of `lease`, whatever stands by.
    async fn remove_own(&self, name: &InstanceName, lease: LeaseId) -> Result<(v1::Header, bool), DiscoveryError> {
        match (self.remove(name, vec![owned_by(name, lease)]).await?, interim_lease(name, lease)) {
            ((_, false), Some(interim)) => self.remove(name, vec![owned_by(name, interim)]).await,
            (removed, _) => Ok(removed),
        }
    }
}

/// The mark and the interim lease of the next holder. The newest standby is the least likely to stop next.
fn successor(name: &InstanceName, stored: &StoredInstance, marks: Vec<KeyValue>) -> Option<(Key, LeaseId)> {
    let address = address_of(stored.document.as_ref().ok()?);
    let mark = marks.into_iter().filter(|mark| mark.value == address).max_by_key(|mark| mark.meta.create_revision)?;
    let interim = interim_lease(name, name.standby_of(&mark.key)?)?;
    Some((mark.key, interim))
}

/// The lease under which an instance waits for a standby. All members must compute the same id.
///
/// It is not the standby's own id, because no write can give a key's lease another time to live.
fn interim_lease(name: &InstanceName, standby: LeaseId) -> Option<LeaseId> {
    LeaseId::new((xxh3_64(name.standby_key(standby).as_bytes()) >> 1).cast_signed())
}

/// A live holder renews its lease when two thirds are left, so it never gets below one half.
fn is_about_to_expire(ttl_ms: u64, remaining_ms: u64) -> bool {
    remaining_ms <= (ttl_ms / 2).min(TAKEOVER_AHEAD_MS)
}

fn address_of(document: &Document) -> String {
    format!("{}:{}", document.address, document.port)
}

fn owned_by(name: &InstanceName, lease: LeaseId) -> Compare {
    Compare::equal(name.key(), Target::Lease(Some(lease)))
}

fn no_mark_after(name: &InstanceName, revision: Revision) -> Compare {
    let (start, end) = name.standby_span();
    let (span, target) = (Span::Range { start, end: Some(end) }, Target::ModRevision(revision.next()));
    Compare { span, empty_as_missing: false, relation: Relation::Less, target }
}

pub(super) fn delete(key: Key) -> TxnOp {
    TxnOp::Delete(Delete::new(Span::Key(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_holder_that_has_missed_a_heartbeat_and_is_near_its_end_is_replaced() {
        for (case, ttl_ms, remaining_ms, is_replaced) in [
            ("a heartbeat is due", 3_000, 2_000, false),
            ("a short lease is half over", 3_000, 1_500, true),
            ("a long lease is half over", 60_000, 30_000, false),
            ("a long lease is near its end", 60_000, 3_000, true),
            ("the lease has ended", 0, 0, true),
        ] {
            assert_eq!(is_about_to_expire(ttl_ms, remaining_ms), is_replaced, "{case}");
        }
    }
}
