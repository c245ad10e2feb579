//! The recent losses of one service, and whether they are enough for a protection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::Revision;
use quorate_services::{ListedInstance, ServiceSettings};
use tokio::time::Instant;

use super::{Protection, Silence};

/// Losses within this time count as one event. A check adds its period, because the checks of a service take turns.
pub(super) const WINDOW: Duration = Duration::from_secs(30);
/// Fewer expiries are normal.
const LOST_MIN: usize = 3;
/// The losses that are kept for one service.
const LOST_MAX: usize = 10_000;

#[derive(Debug, Clone)]
pub(super) struct Lost {
    pub revision: Revision,
    /// False: the instance is silent, and still in the store.
    pub is_expiry: bool,
    /// The loss counts until [`WINDOW`] after this time.
    pub at: Instant,
    /// Read as soon as the service is protected.
    pub last: Option<Arc<ListedInstance>>,
}

impl Lost {
    /// Without a silence, the instance has expired.
    pub fn new(revision: Revision, silence: Option<Silence>, now: Instant) -> Self {
        Self { revision, is_expiry: silence.is_none(), at: silence.map_or(now, |it| now + it.period), last: None }
    }
}

/// The instances of one service that were lost recently.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub lost: BTreeMap<String, Lost>,
    /// The first of these losses stops counting at this time, unless the service is protected.
    pub window_ends: Option<Instant>,
    /// The service is protected until this time.
    pub until: Option<Instant>,
    /// The first loss of the protection, also after that instance is back. It names the record.
    pub since: Option<Revision>,
    /// A part of their history was compacted, so other members may know more losses.
    pub is_partial: bool,
}

impl Losses {
    pub fn due(&self) -> Option<Instant> {
        self.until.or(self.window_ends)
    }

    pub fn add(&mut self, id: &str, lost: Lost) {
        if self.lost.len() < LOST_MAX || self.lost.contains_key(id) {
            self.lost.insert(id.to_owned(), lost);
        }
    }

    pub fn protection(&self) -> Option<Protection> {
        let since = self.since?;
        let expired =
            Arc::new(self.lost.iter().filter_map(|(id, lost)| Some((id.clone(), lost.last.clone()?))).collect());
        Some(Protection { expired, since, silent: Arc::new(self.silent().cloned().collect()) })
    }

    fn silent(&self) -> impl Iterator<Item = &String> {
        self.lost.iter().filter(|(_, lost)| !lost.is_expiry).map(|(id, _)| id)
    }

    pub fn first_loss(&self) -> Option<Revision> {
        self.since.or_else(|| self.lost.values().map(|lost| lost.revision).min())
    }

    /// No instance could come back for this long.
    pub fn excuse(&mut self, outage: Duration) {
        self.until = self.until.map(|until| until + outage);
    }

    /// Decides whether the service is protected. False: these losses can be forgotten.
    pub fn update(&mut self, stored: u64, settings: ServiceSettings, now: Instant) -> bool {
        if self.until.is_some_and(|until| until <= now) {
            return false;
        }
        if self.until.is_none() {
            self.lost.retain(|_, lost| lost.at + WINDOW > now);
            self.window_ends = self.lost.values().map(|lost| lost.at + WINDOW).min();
        }
        let alive = stored.saturating_sub(self.silent().count() as u64);
        let is_protected = is_mass_expiry(self.lost.len(), alive, settings.protect_share);
        match (is_protected, self.until) {
            (true, None) => {
                (self.since, self.until) = (self.first_loss(), Some(now + Duration::from_secs(settings.protect_for_s)));
            }
            (false, Some(_)) => return false,
            _ => {}
        }
        !self.lost.is_empty()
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
        let began = Instant::now();
        let lost = |count: usize, at| (0..count).map(move |id| (format!("{id}"), Lost::new(Revision(5), None, at)));
        let mut slow = Losses { lost: lost(2, began).collect(), ..Losses::default() };
        slow.lost.insert("late".to_owned(), Lost::new(Revision(9), None, began + WINDOW));
        assert!(slow.update(0, settings, began + WINDOW) && slow.until.is_none(), "never three at once");
        assert_eq!(slow.lost.len(), 1);
        let mut quick = Losses { lost: lost(3, began).collect(), ..Losses::default() };
        assert!(quick.update(1, settings, began) && quick.until.is_some());
        assert!(quick.update(1, settings, began + Duration::from_secs(59)), "they are kept while it lasts");
        quick.lost.pop_first();
        assert!(!quick.update(2, settings, began + Duration::from_secs(59)), "enough are back");
        let mut over = Losses { lost: lost(3, began).collect(), ..Losses::default() };
        assert!(over.update(1, settings, began));
        assert!(!over.update(1, settings, began + Duration::from_mins(1)), "its time is over");
    }
}
