//! Matches the readers that leave a program with those that arrive. Names do not show who replaces whom, so the order decides.
//!
//! Invariants:
//! - A replacement may come before its predecessor leaves, as in a deployment with a surge.
//! - The order can match a loss with the replacement of another reader. So a seated reader stays a suspect until all are replaced.

use std::collections::VecDeque;
use std::time::Duration;

use super::seat::Seat;

#[derive(Default)]
pub(super) struct Headcount {
    /// The times of the departures without a replacement, and whether each reader had a seat.
    missing: VecDeque<(Duration, bool)>,
    /// The times of the arrivals that have replaced no reader yet.
    spare: VecDeque<Duration>,
    /// The seated readers that have gone since no reader was last missing.
    suspects: Vec<String>,
    /// The readers that have gone for good, and not because of the candidate.
    pub scaled_down: usize,
}

impl Headcount {
    pub fn arrive(&mut self, now: Duration) {
        if self.missing.pop_front().is_none() {
            self.spare.push_back(now);
        }
        if self.missing.is_empty() {
            self.suspects.clear();
        }
    }

    /// `seated` is the name of a reader that had a seat.
    pub fn leave(&mut self, seated: Option<String>, now: Duration) {
        if self.spare.pop_front().is_none() {
            self.missing.push_back((now, seated.is_some()));
            self.suspects.extend(seated);
        }
    }

    /// Gives up on replacements after the time `replace`. The error names a reader whose loss no scale-down explains.
    pub fn expire(&mut self, seats: &[Seat], size: usize, replace: Duration, now: Duration) -> Result<(), String> {
        self.spare.retain(|arrived| now.saturating_sub(*arrived) < replace);
        let missing_for = |time| self.missing.iter().take_while(|(left, _)| now.saturating_sub(*left) >= time).count();
        if missing_for(replace) == 0 {
            return Ok(());
        }
        // The readers of one scale-down leave at different moments, and may hit the seats twice as hard by chance.
        let lost = missing_for(replace / 2);
        let losses = seats.iter().map(|seat| seat.losses as usize).sum::<usize>().max(self.suspects.len());
        let explained =
            (2 * lost.saturating_sub(losses) * seats.len()).div_ceil(size.saturating_sub(seats.len()).max(1));
        if !self.suspects.is_empty() && (self.suspects.len() > explained || lost == size) {
            return Err(self.suspects.swap_remove(0));
        }
        self.missing.drain(..lost);
        self.suspects.drain(..self.suspects.len().saturating_sub(self.missing_from_seats()));
        self.scaled_down += lost;
        Ok(())
    }

    pub fn missing(&self) -> usize {
        self.missing.len()
    }

    pub fn missing_from_seats(&self) -> usize {
        self.missing.iter().filter(|(_, had_seat)| *had_seat).count()
    }

    pub fn spare(&self) -> usize {
        self.spare.len()
    }

    /// The most readers that the candidate may have cost up to this time.
    pub fn suspected(&self, until: Duration) -> usize {
        self.missing.iter().filter(|(left, _)| *left <= until).count().min(self.suspects.len())
    }
}
