//! The recent losses of one service, and whether they are enough for a protection.
//!
//! Invariants:
//! - Only a new loss begins a protection, and only instances that were alive together count for that.
//! - A protection keeps the instances that were lost from `since` on, and had registered by `registered_by`. Its record has both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::Revision;
use quorate_services::kept::{Fate, Fleet, PortState};
use quorate_services::{Health, ListedInstance, ServiceSettings};
use tokio::time::Instant;

use super::life::{Life, fullest_moment};
use super::{Probed, Protection, Silence};

/// Losses within this time count as one event. A check adds its period, because the checks of a service take turns.
pub(super) const WINDOW: Duration = Duration::from_secs(30);
/// Fewer expiries are normal.
const LOST_MIN: usize = 3;
/// The losses that are kept for one service.
const LOST_MAX: usize = 10_000;

#[derive(Debug, Clone)]
pub(super) struct Lost {
    pub revision: Revision,
    pub life: Life,
    /// No decision has seen this loss yet.
    is_new: bool,
    /// False: the instance is silent, and still in the store.
    pub is_expiry: bool,
    /// The loss counts until [`WINDOW`] after this time.
    pub at: Instant,
    /// Read as soon as the service is protected.
    pub last: Option<Arc<ListedInstance>>,
    /// The address and the port of a silent instance.
    pub endpoint: Option<(String, u16)>,
}

impl Lost {
    /// Without a silence, the instance has expired.
    pub fn new(revision: Revision, life: Life, silence: Option<Silence>, now: Instant) -> Self {
        let at = silence.map_or(now, |it| now + it.period);
        Self { revision, life, is_new: true, is_expiry: silence.is_none(), at, last: None, endpoint: None }
    }

    fn target(&self) -> Option<(String, u16)> {
        let of_expired = self.last.as_ref().map(|last| (last.document.address.clone(), last.document.port));
        of_expired.or_else(|| self.endpoint.clone())
    }

    /// False if the instance was out of service when it expired.
    fn is_healthy(&self) -> bool {
        self.last.as_ref().is_none_or(|last| last.document.health() <= Health::Warning)
    }
}

/// The registered instances of a service.
#[derive(Debug, Clone, Copy)]
pub(super) struct Census {
    /// The number of those that are not silent.
    pub alive: u64,
    /// The time of the latest registration.
    pub newest_ms: Option<i64>,
}

/// The instances of one service that were lost recently.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub lost: BTreeMap<String, Lost>,
    /// The first of these losses stops counting at this time, unless the service is protected.
    pub window_ends: Option<Instant>,
    /// The service is protected until this time.
    pub until: Option<Instant>,
    /// Until this time, more losses of the same fault may be noticed.
    pub incomplete_until: Option<Instant>,
    /// The first loss of the protection, also after that instance is back. It names the record.
    pub since: Option<Revision>,
    /// The protection keeps no instance that registered after this time. A record of release 0.5.0 has no such bound.
    pub registered_by: Option<i64>,
    /// A part of their history was compacted, so other members may know more losses.
    pub is_partial: bool,
}

impl Losses {
    pub fn due(&self) -> Option<Instant> {
        self.incomplete_until.or(self.until).or(self.window_ends)
    }

    pub fn add(&mut self, id: &str, lost: Lost) {
        if self.lost.contains_key(id) || self.lost.len() < LOST_MAX && self.admits(lost.life) {
            self.lost.insert(id.to_owned(), lost);
        }
    }

    pub fn admits(&self, life: Life) -> bool {
        self.registered_by.is_none_or(|bound| life.registered <= bound)
    }

    /// `serving` counts the healthy instances that are not lost.
    pub fn protection(&self, serving: u64, probed: &Probed) -> Option<Protection> {
        let since = self.since?;
        let port_of = |id: &String| probed.ports.get(id).copied().unwrap_or_default();
        let open = self.lost.iter().filter(|(id, lost)| lost.is_healthy() && port_of(id) == PortState::Open).count();
        let fleet =
            Fleet { serving, is_reachable: probed.is_reachable, lost: self.lost.len() as u64, open: open as u64 };
        let with_fate =
            |is_wanted: fn(Fate) -> bool| self.lost.iter().filter(move |(id, _)| is_wanted(fleet.fate(port_of(id))));
        let expired =
            with_fate(|fate| fate != Fate::Dead).filter_map(|(id, lost)| Some((id.clone(), lost.last.clone()?)));
        let silent = with_fate(|fate| fate == Fate::Listed).filter(|(_, lost)| !lost.is_expiry);
        Some(Protection {
            expired: Arc::new(expired.collect()),
            silent: Arc::new(silent.map(|(id, _)| id.clone()).collect()),
            withheld: Arc::new(with_fate(|fate| fate != Fate::Listed).map(|(id, _)| id.clone()).collect()),
            targets: Arc::new(self.lost.iter().filter_map(|(id, lost)| Some((id.clone(), lost.target()?))).collect()),
            since,
            registered_by: self.registered_by,
        })
    }

    pub fn first_loss(&self) -> Option<Revision> {
        self.since.or_else(|| self.lost.values().map(|lost| lost.revision).min())
    }

    /// No instance could come back for this long.
    pub fn excuse(&mut self, outage: Duration) {
        self.until = self.until.map(|until| until + outage);
    }

    /// Instances that registered after the returned time do not count as alive yet.
    ///
    /// A protection begins with just enough losses. One new instance would end it before the others are noticed.
    pub fn census_bound(&mut self, now: Instant) -> Option<i64> {
        self.incomplete_until.take_if(|until| *until <= now);
        self.incomplete_until.and(self.registered_by)
    }

    /// Decides whether the service is protected. False: these losses can be forgotten.
    pub fn update(&mut self, census: Census, settings: ServiceSettings, now: Instant) -> bool {
        let is_mass = |lost| is_mass_expiry(lost, census.alive, settings.protect_share);
        if let Some(until) = self.until {
            return now < until && is_mass(self.lost.len());
        }
        self.lost.retain(|_, lost| lost.at + WINDOW > now);
        self.forget_replaced(census);
        self.window_ends = self.lost.values().map(|lost| lost.at + WINDOW).min();
        let together = if is_mass(self.lost.len()) { self.alive_together() } else { Vec::new() };
        if let Some(&since) = together.iter().min().filter(|_| is_mass(together.len())) {
            self.lost.retain(|_, lost| lost.revision >= since);
            self.registered_by = self.lives().map(|life| life.end).max();
            let length = Duration::from_secs(settings.protect_for_s);
            self.incomplete_until = self.lives().map(|life| now + life.unnoticed().min(WINDOW).min(length)).max();
            (self.since, self.until) = (Some(since), Some(now + length));
        }
        self.lost.values_mut().for_each(|lost| lost.is_new = false);
        !self.lost.is_empty()
    }

    /// Forgets each instance that has a successor, and had left the lists before a later loss fell silent.
    ///
    /// Without a successor, the early loss may be the start of a network fault that spreads.
    fn forget_replaced(&mut self, census: Census) {
        let Some(heard) = self.lives().map(|life| life.heard).max() else { return };
        let newest = self.lives().map(|life| life.registered).max().max(census.newest_ms);
        self.lost.retain(|_, Lost { life, .. }| life.lost >= heard || newest <= Some(life.end));
    }

    /// The revisions of the most losses whose instances were alive at one moment, at which a new loss had registered.
    fn alive_together(&self) -> Vec<Revision> {
        let earliest = self.lost.values().filter(|lost| lost.is_new).map(|lost| lost.life.registered).min();
        let Some(moment) = earliest.and_then(|earliest| fullest_moment(self.lives(), earliest)) else {
            return Vec::new();
        };
        self.lost.values().filter(|lost| lost.life.includes(moment)).map(|lost| lost.revision).collect()
    }

    fn lives(&self) -> impl Iterator<Item = Life> {
        self.lost.values().map(|lost| lost.life)
    }
}

pub(super) fn is_mass_expiry(lost: usize, alive: u64, share: f64) -> bool {
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let (expired, all) = (lost as f64, lost as f64 + alive as f64);
    lost >= LOST_MIN && expired > share * all
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL_S: i64 = 15;

    /// The registration and the last renewal of an instance, in s.
    type Times = (i64, i64);

    /// The positions of the instances that a protection has kept within 200 s.
    fn ever_kept(instances: &[Times]) -> Vec<usize> {
        let (mut losses, mut kept, began) = (Losses::default(), std::collections::BTreeSet::new(), Instant::now());
        for second in 0..200_i64 {
            let now = began + Duration::from_secs(second.unsigned_abs());
            for (id, (start, _)) in instances.iter().enumerate().filter(|(_, (_, end))| end + TTL_S == second) {
                let life = Life::of_lease(start * 1_000, second * 1_000, Some(TTL_S.unsigned_abs() * 1_000));
                losses.add(&id.to_string(), Lost::new(Revision(second), life, None, now));
            }
            let stored = || instances.iter().filter(|(start, end)| (*start..end + TTL_S).contains(&second));
            let bound = losses.census_bound(now).unwrap_or(i64::MAX);
            let alive = stored().filter(|(start, _)| start * 1_000 <= bound).count() as u64;
            let census = Census { alive, newest_ms: stored().map(|it| it.0 * 1_000).max() };
            if !losses.update(census, ServiceSettings::default(), now) {
                losses = Losses::default();
            }
            kept.extend(losses.lost.keys().filter(|_| losses.until.is_some()).map(|id| id.parse::<usize>().unwrap()));
        }
        kept.into_iter().collect()
    }

    #[test]
    fn a_protection_keeps_only_the_instances_of_a_mass_loss() {
        let cases: [(&str, &[Times], &[usize]); 8] = [
            ("a crash loop that ends", &[(0, 0), (2, 2), (4, 4), (6, 6), (8, 8)], &[]),
            ("one cut", &[(0, 50), (10, 52), (40, 54), (0, 999)], &[0, 1, 2]),
            ("a fault that spreads", &[(0, 50), (0, 60), (0, 75), (0, 999)], &[0, 1, 2]),
            ("a cut after a replacement", &[(0, 30), (0, 50), (0, 51), (35, 52)], &[1, 2, 3]),
            ("a crash loop after a cut", &[(0, 50), (0, 50), (0, 50), (55, 55), (75, 75)], &[0, 1, 2]),
            ("a start during a cut", &[(0, 50), (0, 50), (0, 50), (0, 54), (0, 999), (66, 999)], &[0, 1, 2, 3]),
            ("a deployment with slow starts", &[(0, 30), (0, 30), (0, 50), (0, 50), (48, 999), (48, 999)], &[]),
            ("a crash after a deployment", &[(0, 30), (0, 31), (0, 32), (33, 40), (33, 999), (33, 999)], &[]),
        ];
        for (case, instances, kept) in cases {
            assert_eq!(ever_kept(instances), kept, "{case}");
        }
    }

    #[test]
    fn a_service_that_loses_a_few_or_the_smaller_part_is_not_protected() {
        assert!(!is_mass_expiry(1, 1, 0.5), "one of two");
        assert!(!is_mass_expiry(2, 0, 0.5), "both of two");
        assert!(is_mass_expiry(3, 0, 0.5) && is_mass_expiry(3, 1, 0.5), "three of three, three of four");
        assert!(!is_mass_expiry(5, 5, 0.5) && is_mass_expiry(6, 5, 0.5), "more than half");
        assert!(!is_mass_expiry(100, 0, 1.0), "a share of 1 is never exceeded");
    }

    #[test]
    fn old_expiries_count_only_while_the_service_is_protected() {
        let settings = ServiceSettings { protect_for_s: 60, ..ServiceSettings::default() };
        let (began, life) = (Instant::now(), Life::new(0, 60_000, 15_000));
        let alive = |alive| Census { alive, newest_ms: None };
        let lost =
            |count: usize, at| (0..count).map(move |id| (format!("{id}"), Lost::new(Revision(5), life, None, at)));
        let mut slow = Losses { lost: lost(2, began).collect(), ..Losses::default() };
        slow.lost.insert("late".to_owned(), Lost::new(Revision(9), life, None, began + WINDOW));
        assert!(slow.update(alive(0), settings, began + WINDOW) && slow.until.is_none(), "never three at once");
        assert_eq!(slow.lost.len(), 1);
        let mut quick = Losses { lost: lost(3, began).collect(), ..Losses::default() };
        assert!(quick.update(alive(1), settings, began) && quick.until.is_some());
        assert!(quick.update(alive(1), settings, began + Duration::from_secs(59)), "they are kept while it lasts");
        quick.lost.pop_first();
        assert!(!quick.update(alive(2), settings, began + Duration::from_secs(59)), "enough are back");
        let mut over = Losses { lost: lost(3, began).collect(), ..Losses::default() };
        assert!(over.update(alive(1), settings, began));
        assert!(!over.update(alive(1), settings, began + Duration::from_mins(1)), "its time is over");
    }
}
