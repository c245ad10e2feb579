//! Generated schedules, zones, clocks and delays against a model of a job's keys.
//!
//! Invariants:
//! - The expected ticks come from a cron that looks at its clock once a minute, and shares no code with the parser.

use jiff::Timestamp;
use quorate_chaos::Rng;

use super::*;

const ZONES: [&str; 8] = [
    "UTC",
    "Europe/London",
    "Europe/Berlin",
    "America/New_York",
    "America/Santiago",
    "Asia/Tokyo",
    "Asia/Kathmandu",
    "Australia/Lord_Howe",
];

/// A field as people write it, and whether it has a value.
type Spelling = (&'static str, fn(i8) -> bool);

const ANY: Spelling = ("*", |_| true);
const MINUTES: [Spelling; 7] = [
    ("0", |m| m == 0),
    ("30", |m| m == 30),
    ("59", |m| m == 59),
    ("15", |m| m == 15),
    ("*/20", |m| m % 20 == 0),
    ("*/25", |m| m % 25 == 0),
    ("10,45-55/10", |m| [10, 45, 55].contains(&m)),
];
const HOURS: [Spelling; 9] = [
    ANY,
    ("*/2", |h| h % 2 == 0),
    ("*/5", |h| h % 5 == 0),
    ("0", |h| h == 0),
    ("1", |h| h == 1),
    ("2", |h| h == 2),
    ("19", |h| h == 19),
    ("1-3", |h| (1..=3).contains(&h)),
    ("2,4,23", |h| [2, 4, 23].contains(&h)),
];
const DAYS: [Spelling; 4] = [ANY, ANY, ANY, ("2-30/2", |d| d % 2 == 0)];
const WEEKDAYS: [Spelling; 4] = [ANY, ANY, ("fri-mon", |d| d >= 5 || d <= 1), ("2,7", |d| d == 2 || d == 0)];

/// The keys of a job, and the rule of the library.
#[derive(Default)]
struct Job {
    past: JobPast,
}

impl Job {
    /// Returns whether the command runs.
    fn call(&mut self, schedule: &Schedule, start_ms: i64) -> bool {
        let (slot, early_ms) = schedule.choose(start_ms, self.past);
        self.once(slot, start_ms + early_ms)
    }

    /// A call of 0.6.0.
    fn call_by_clock(&mut self, period_ms: i64, zone: Option<&TimeZone>, start_ms: i64) -> bool {
        let at = Timestamp::from_millisecond(start_ms).unwrap();
        let offset_s = zone.filter(|_| period_ms > HOUR_MS).map_or(0, |zone| zone.to_offset(at).seconds());
        self.once((start_ms + i64::from(offset_s) * 1000) / period_ms * period_ms, start_ms)
    }

    fn once(&mut self, slot: i64, began_ms: i64) -> bool {
        let runs = Some(slot) > self.past.record;
        if runs {
            self.past = JobPast { record: Some(slot), run: Some(PastRun { slot, began_ms, was_queued: false }) };
        }
        runs
    }
}

/// A line, and its ticks in the days around a change of the clocks.
struct Case {
    name: String,
    line: CronLine,
    zone: TimeZone,
    ticks: Vec<i64>,
}

impl Case {
    fn draw(rng: &Rng) -> Self {
        let zone_name = *rng.choose(&ZONES);
        let zone = TimeZone::get(zone_name).unwrap();
        let new_year: Timestamp = "2027-01-01T00:00Z".parse().unwrap();
        let change = zone.following(new_year).nth(rng.below(4)).map_or(new_year, |change| change.timestamp());
        let [minute, hour, day, weekday] =
            [&MINUTES[..], &HOURS, &DAYS, &WEEKDAYS].map(|spellings| *rng.choose(spellings));
        let is_due = |clock_ms: i64| {
            let time = TimeZone::UTC.to_datetime(Timestamp::from_millisecond(clock_ms).unwrap());
            let days = [day.1(time.day()), weekday.1(time.weekday().to_sunday_zero_offset())];
            let has_day = if day.0 == "*" || weekday.0 == "*" { days == [true; 2] } else { days != [false; 2] };
            has_day && minute.1(time.minute()) && hour.1(time.hour())
        };
        let is_wild = minute.0.starts_with('*') || hour.0.starts_with('*');
        let first_ms = change.as_millisecond() / MINUTE_MS * MINUTE_MS - 3 * DAY_MS;
        let mut seen_ms = first_ms + offset_ms(&zone, first_ms) - MINUTE_MS;
        let mut ticks = Vec::new();
        for now_ms in (0..6 * 24 * 60).map(|minutes| first_ms + minutes * MINUTE_MS) {
            let clock_ms = now_ms + offset_ms(&zone, now_ms);
            let mut unseen = (seen_ms / MINUTE_MS + 1..=clock_ms / MINUTE_MS).map(|minutes| minutes * MINUTE_MS);
            let is_tick = if is_wild { is_due(clock_ms) } else { unseen.any(is_due) };
            ticks.extend(is_tick.then_some(now_ms));
            seen_ms = seen_ms.max(clock_ms);
        }
        let text = format!("{} {} {} * {}", minute.0, hour.0, day.0, weekday.0);
        Self { name: format!("'{text}' in {zone_name} at {change}"), line: text.parse().unwrap(), zone, ticks }
    }

    fn schedule(&self) -> Schedule {
        Schedule::Cron { line: self.line.clone(), zone: self.zone.clone() }
    }
}

fn between(rng: &Rng, low: i64, high: i64) -> i64 {
    low + i64::try_from(rng.below(usize::try_from(high - low + 1).unwrap())).unwrap()
}

/// What the clocks of one to three hosts show at their starts. The clocks differ, so any order is possible.
fn starts(rng: &Rng, earliest_ms: i64, latest_ms: i64) -> Vec<i64> {
    let start = |_| *rng.choose(&[earliest_ms, latest_ms, between(rng, earliest_ms, latest_ms)]);
    (0..=rng.below(3)).map(start).collect()
}

fn count_runs(starts: &[i64], call: impl FnMut(i64) -> bool) -> usize {
    starts.iter().copied().map(call).filter(|has_run| *has_run).count()
}

#[test]
fn each_tick_of_a_line_runs_once_whatever_the_zone_the_clocks_and_the_delays() {
    let rng = Rng::from_environment();
    for _ in 0..200 {
        let case = Case::draw(&rng);
        let schedule = case.schedule();
        let earliest = |previous: i64, tick: i64| tick - ((tick - previous) / 4).min(MINUTE_MS);
        let (mut job, mut job_without_trace) = (Job::default(), Job::default());
        for ticks in case.ticks.windows(3) {
            let starts = starts(&rng, earliest(ticks[0], ticks[1]), earliest(ticks[1], ticks[2]) - 1);
            assert_eq!(count_runs(&starts, |start| job.call(&schedule, start)), 1, "{}: {starts:?}", case.name);
            let runs = count_runs(&starts, |start| job_without_trace.once(schedule.slot_by_clock(start), start));
            assert_eq!(runs, 1, "{}: {starts:?}", case.name);
        }
    }
}

#[test]
fn a_job_that_moves_from_any_period_to_its_line_neither_repeats_nor_skips() {
    let rng = Rng::from_environment();
    for _ in 0..200 {
        let case = Case::draw(&rng);
        let schedule = case.schedule();
        let period_ms = *rng.choose(&[MINUTE_MS, HOUR_MS.min(case.line.period_ms()), case.line.period_ms()]);
        let zone = rng.happens(500).then_some(&case.zone);
        let moved = rng.below(case.ticks.len().max(1));
        let mut job = Job::default();
        for (index, tick) in case.ticks.iter().enumerate().skip(moved) {
            let starts = starts(&rng, *tick, tick + 20_000);
            let old_runs = usize::from(index == moved && job.call_by_clock(period_ms, zone, *tick));
            let runs = old_runs + count_runs(&starts, |start| job.call(&schedule, start));
            assert_eq!(runs, 1, "{} after {period_ms} ms with zone {}: {starts:?}", case.name, zone.is_some());
        }
    }
}

#[test]
fn a_line_keeps_the_slots_of_a_host_that_stays_with_its_period() {
    let rng = Rng::from_environment();
    for _ in 0..200 {
        let case = Case::draw(&rng);
        let (schedule, period_ms) = (case.schedule(), case.line.period_ms());
        // With several ticks a day, the last slot does not always show that a job counts in UTC.
        let zone = (period_ms < DAY_MS || rng.happens(500)).then_some(&case.zone);
        let (mut shared, mut alone) = (Job::default(), Job::default());
        for (index, tick) in case.ticks.iter().enumerate() {
            // At a change of the clocks, the period alone can lose a tick, above all without its zone.
            let has_changed = offset_ms(&case.zone, *tick) != offset_ms(&case.zone, case.ticks[0]);
            if !alone.call_by_clock(period_ms, zone, *tick) || has_changed && zone.is_none() {
                break;
            }
            let line_is_first = index > 0 && rng.happens(500);
            let runs = [
                line_is_first && shared.call(&schedule, *tick),
                shared.call_by_clock(period_ms, zone, tick + 1000),
                shared.call(&schedule, tick + 2000),
            ];
            assert_eq!(runs, [line_is_first, !line_is_first, false], "{} at {tick}", case.name);
            assert_eq!(shared.past.record, alone.past.record, "{} at {tick}", case.name);
        }
    }
}

#[test]
fn each_tick_of_a_period_runs_once_wherever_its_starts_lie() {
    let rng = Rng::from_environment();
    for _ in 0..2000 {
        let period_ms = *rng.choose(&[1000, 30_000, MINUTE_MS, 5 * MINUTE_MS, HOUR_MS, DAY_MS]);
        let zone = TimeZone::get(rng.choose::<&str>(&["UTC", "Asia/Kathmandu"])).unwrap();
        let mut end_ms = 20_000 * DAY_MS;
        end_ms -= on_clock(end_ms, period_ms, Some(&zone)) % period_ms;
        let schedule = Schedule::Per { period_ms, zone: Some(zone) };
        // Wide starts need a host that is always early. Narrow ones may all fall on either side of the period's end.
        let is_wide = rng.happens(500);
        let spread_ms = (period_ms * 2 / 5).min(if is_wide { 15 * MINUTE_MS } else { 15_000 });
        let first_ms = end_ms - between(&rng, 0, if rng.happens(800) { spread_ms } else { period_ms });
        let mut job = Job::default();
        for earliest_ms in (0..20).map(|tick| first_ms + tick * period_ms) {
            let mut starts = starts(&rng, earliest_ms, earliest_ms + spread_ms);
            if is_wide {
                starts.insert(0, earliest_ms);
            }
            assert_eq!(count_runs(&starts, |start| job.call(&schedule, start)), 1, "{period_ms} ms: {starts:?}");
            assert_eq!(job.past.record.unwrap() % period_ms, 0);
        }
    }
}

#[test]
fn calls_in_each_minute_of_one_day_run_a_daily_job_once() {
    let schedule = Schedule::Per { period_ms: DAY_MS, zone: None };
    let starts: Vec<_> = (0..24 * 60).map(|minute| minute * MINUTE_MS + 2000).collect();
    let mut job = Job::default();
    assert_eq!(count_runs(&starts, |start| job.call(&schedule, start)), 1);
}

#[test]
fn a_run_that_has_waited_for_the_lock_does_not_replace_the_next_tick() {
    let run = PastRun { slot: 0, began_ms: HOUR_MS - MINUTE_MS, was_queued: true };
    let past = JobPast { record: Some(0), run: Some(run) };
    assert_eq!(Schedule::Per { period_ms: HOUR_MS, zone: None }.choose(HOUR_MS, past), (HOUR_MS, 0));
}

#[test]
fn hosts_in_two_zones_run_a_daily_line_once_a_day() {
    let schedules = ["Europe/Berlin", "America/New_York"]
        .map(|name| Schedule::Cron { line: "0 22 * * *".parse().unwrap(), zone: TimeZone::get(name).unwrap() });
    let first_ms = "2027-01-10T22:00+01:00".parse::<Timestamp>().unwrap().as_millisecond();
    let mut job = Job::default();
    for in_berlin in (0..5).map(|day| first_ms + day * DAY_MS) {
        assert!(job.call(&schedules[0], in_berlin) && !job.call(&schedules[1], in_berlin + 6 * HOUR_MS));
    }
}

#[test]
fn a_daily_period_with_its_zone_runs_on_each_day_of_a_year() {
    for name in ["Europe/London", "Europe/Berlin", "America/New_York"] {
        let zone = TimeZone::get(name).unwrap();
        let schedule = Schedule::Per { period_ms: DAY_MS, zone: Some(zone.clone()) };
        for hour in 0..24 {
            let mut job = Job::default();
            for day in jiff::civil::date(2027, 1, 1).series(jiff::Span::new().days(1)).take(365) {
                let start = zone.to_timestamp(day.at(hour, 30, 0, 0)).unwrap();
                assert!(job.call(&schedule, start.as_millisecond()), "{name} at {start}");
            }
        }
    }
}

#[test]
fn an_hourly_period_also_runs_in_the_repeated_hour() {
    let schedule = Schedule::Per { period_ms: HOUR_MS, zone: Some(TimeZone::get("europe/berlin").unwrap()) };
    let slot = |at: &str| schedule.slot_by_clock(at.parse::<Timestamp>().unwrap().as_millisecond());
    assert_eq!(slot("2027-10-31T02:00+01:00") - slot("2027-10-31T02:00+02:00"), HOUR_MS);
}
