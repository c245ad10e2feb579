//! Decides which slot a call of `quorate once` belongs to. A tick is one due time of the scheduler, which calls on each host.
//!
//! With `--per 30s`, host A starts at second 25 of each period, and host B 11 s later:
//!
//! | start | last run | slot |
//! |---|---|---|
//! | A at 25 | none | 0, that of its period |
//! | B at 36 | slot 0, begun at 25 | 0, because that run is of the same tick |
//! | B at 66, while A is down | slot 0, begun at 25 | 60 |
//! | A at 85 | slot 60, begun at 66 | 90, because that run is of the previous tick. A waits until 90 |
//!
//! Invariants:
//! - With `--per`, a slot is the start of a period, and no run begins before its period.
//! - With `--cron`, a tick has the slot that `--per` gives it with the line's period and zone. So both forms can share a job.
//!   A tick gets the next free millisecond if an earlier tick has used that slot.

use jiff::tz::TimeZone;

use super::cron::{CronLine, DAY_MS, HOUR_MS, MINUTE_MS, offset_ms};

/// With `--per`, the starts of one tick may be this far apart. A longer time would let more runs by hand replace a tick.
const SPREAD_MAX_MS: i64 = 15 * MINUTE_MS;
/// With `--per`, a start may be this early. Cron's last call in a period, a minute before its end, must not count as early.
const PER_EARLY_MAX_MS: i64 = 15_000;
/// With `--cron`, a start may be this early, but at most a quarter of the time between two ticks. The rest is for late starts.
const CRON_EARLY_MAX_MS: i64 = MINUTE_MS;

#[derive(Debug, Clone)]
pub enum Schedule {
    Per { period_ms: i64, zone: Option<TimeZone> },
    Cron { line: CronLine, zone: TimeZone },
}

/// What the cluster knows about a job when a call starts.
#[derive(Debug, Clone, Copy, Default)]
pub struct JobPast {
    /// The value of `NAME.slot`.
    pub record: Option<i64>,
    pub run: Option<PastRun>,
}

/// The first attempt at the slot that was tried last.
#[derive(Debug, Clone, Copy)]
pub struct PastRun {
    pub slot: i64,
    pub began_ms: i64,
    /// The run had to wait for the one before it, so its call may have started much earlier.
    pub was_queued: bool,
}

impl Schedule {
    pub fn period_ms(&self) -> i64 {
        match self {
            Self::Per { period_ms, .. } => *period_ms,
            Self::Cron { line, .. } => line.period_ms(),
        }
    }

    /// Whether the periods count in UTC only because no zone is given.
    pub fn lacks_zone(&self) -> bool {
        matches!(self, Self::Per { period_ms, zone: None } if *period_ms > HOUR_MS)
    }

    /// The slot of a call, and the milliseconds from its start until it may begin.
    pub fn choose(&self, start_ms: i64, past: JobPast) -> (i64, i64) {
        let own = self.slot_by_clock(start_ms);
        let Some(run) = past.run else { return (own, 0) };
        if self.joins(start_ms, run) {
            return (run.slot, 0);
        }
        match self {
            Self::Per { period_ms, zone } => {
                let early_ms = self.spread_ms().min(PER_EARLY_MAX_MS);
                let left_ms = own + period_ms - on_clock(start_ms, *period_ms, zone.as_ref());
                let is_early =
                    run.slot == own && left_ms <= early_ms && start_ms - run.began_ms >= period_ms - early_ms;
                if is_early { (own + period_ms, left_ms) } else { (own, 0) }
            }
            Self::Cron { .. } => (self.slot_after(run, past.record, start_ms), 0),
        }
    }

    /// Whether `run` is of the same tick as the call, although the clock gives the call a later slot.
    pub fn joins(&self, start_ms: i64, run: PastRun) -> bool {
        let own = self.slot_by_clock(start_ms);
        let is_same_tick = match self {
            Self::Per { period_ms, .. } => {
                run.slot == own - period_ms && (start_ms - run.began_ms).abs() <= self.spread_ms().min(SPREAD_MAX_MS)
            }
            Self::Cron { line, .. } => {
                // Only long periods have other numbers in UTC. An earlier short period is a tick that an outage delayed.
                let may_be_renumbered = line.period_ms() > HOUR_MS || run.slot > own - MINUTE_MS;
                may_be_renumbered && self.tick(run.began_ms) == self.tick(start_ms)
            }
        };
        is_same_tick && run.slot < own && !run.was_queued
    }

    /// The slot of a call, if the job has never run.
    pub fn slot_by_clock(&self, start_ms: i64) -> i64 {
        match self {
            Self::Per { period_ms, zone } => period_at(start_ms, *period_ms, zone.as_ref()),
            Self::Cron { line, zone } => slot_of_tick(self.tick(start_ms), line, zone),
        }
    }

    /// The slot of a call with `--cron`. The last run may be that of a `--per` with another period, or without the zone.
    fn slot_after(&self, run: PastRun, record: Option<i64>, start_ms: i64) -> i64 {
        let (tick, run_tick) = (self.tick(start_ms), self.tick(run.began_ms));
        let own = self.slot_by_clock(start_ms);
        if run_tick == tick {
            return own.max(run.slot);
        }
        // A run far from each tick was started by hand, or in another zone. It says nothing about the numbers of ticks.
        if run.began_ms - run_tick > self.spread_ms() {
            return own;
        }
        // A job that counts in UTC goes on so, because other hosts may still do that.
        let in_utc = |tick| period_at(tick, self.period_ms(), None);
        let counts_in_utc = run.slot == in_utc(run_tick) && run.slot != self.slot_by_clock(run.began_ms);
        let slot = if counts_in_utc { in_utc(tick) } else { own };
        record.filter(|_| run_tick < tick).map_or(slot, |record| slot.max(record.saturating_add(1)))
    }

    /// The due time of a call. `--per` knows none but the start.
    fn tick(&self, start_ms: i64) -> i64 {
        let Self::Cron { line, zone } = self else { return start_ms };
        let last = line.last_tick(start_ms, zone).unwrap_or(start_ms);
        let next = line.last_tick(start_ms + CRON_EARLY_MAX_MS, zone).unwrap_or(last);
        if next - start_ms <= (next - last) / 4 { next } else { last }
    }

    /// Starts this close together are of one tick. It is below half a period, so the starts of two ticks are farther apart.
    fn spread_ms(&self) -> i64 {
        self.period_ms() * 2 / 5
    }
}

/// Whether the zone's clock differs from UTC in some month of the next year. London's does not in winter.
pub fn differs_from_utc(zone: &TimeZone, now_ms: i64) -> bool {
    (0..=12).any(|month| offset_ms(zone, now_ms + month * 30 * DAY_MS) != 0)
}

/// A change of the clocks can put two ticks into one period.
fn slot_of_tick(tick_ms: i64, line: &CronLine, zone: &TimeZone) -> i64 {
    let period = |tick_ms| period_at(tick_ms, line.period_ms(), Some(zone));
    match line.last_tick(tick_ms - 1, zone) {
        Some(previous) if period(previous) >= period(tick_ms) => slot_of_tick(previous, line, zone) + 1,
        _ => period(tick_ms),
    }
}

/// The start of the period on the zone's clock, read as UTC.
fn period_at(at_ms: i64, period_ms: i64, zone: Option<&TimeZone>) -> i64 {
    on_clock(at_ms, period_ms, zone).div_euclid(period_ms) * period_ms
}

/// Short periods ignore the zone, whose clock repeats an hour.
fn on_clock(at_ms: i64, period_ms: i64, zone: Option<&TimeZone>) -> i64 {
    at_ms + zone.filter(|_| period_ms > HOUR_MS).map_or(0, |zone| offset_ms(zone, at_ms))
}

#[cfg(test)]
mod tests;
