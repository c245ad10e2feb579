//! The five time fields of a crontab, and the moments at which cron starts such a line: its ticks.
//!
//! Summer time follows Vixie cron. A line with a leading `*` in its minute or hour follows the clock: it has no tick in the
//! gap, and ticks again in the repeated hour. Any other line ticks at the end of the gap, and only in the first of the two hours.
//!
//! Invariants:
//! - A parsed line has a tick in each eight years.
//! - Where schedulers differ about the days, the line has the days of all. A tick without a call does no harm.

use std::str::FromStr;

use jiff::Timestamp;
use jiff::tz::TimeZone;

pub const MINUTE_MS: i64 = 60_000;
pub const HOUR_MS: i64 = 60 * MINUTE_MS;
pub const DAY_MS: i64 = 24 * HOUR_MS;
/// The longest distance between two leap days.
const DAYS_BETWEEN_TICKS_MAX: i64 = 8 * 366;

const MINUTE: Field = Field { name: "minute", first: 0, last: 59, words: "" };
const HOUR: Field = Field { name: "hour", first: 0, last: 23, words: "" };
const DAY: Field = Field { name: "day of the month", first: 1, last: 31, words: "" };
const MONTH: Field = Field {
    name: "month",
    first: 1,
    last: 12,
    words: "january february march april may june july august september october november december",
};
/// Both 0 and 7 are Sunday.
const WEEKDAY: Field = Field {
    name: "day of the week",
    first: 0,
    last: 7,
    words: "sunday monday tuesday wednesday thursday friday saturday",
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CronLine {
    /// Milliseconds since midnight, in ascending order.
    times_ms: Vec<i64>,
    days: Vec<i64>,
    months: Vec<i64>,
    weekdays: Vec<i64>,
    /// Both fields name days, so a date needs only one of them.
    takes_either_day: bool,
    follows_clock: bool,
}

impl FromStr for CronLine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_lowercase();
        let fields = match text.as_str() {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            fields => fields,
        };
        let [minute, hour, day, month, weekday] = fields.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err("write the five time fields of the crontab in quotes, as in '*/5 * * * *', \
                        or @hourly, @daily, @weekly, @monthly or @yearly"
                .to_owned());
        };
        let minutes = MINUTE.values(minute)?;
        let times_in = |hour: i64| minutes.iter().map(move |minute| hour * HOUR_MS + minute * MINUTE_MS);
        let line = Self {
            times_ms: HOUR.values(hour)?.into_iter().flat_map(times_in).collect(),
            days: DAY.values(day)?,
            months: MONTH.values(month)?,
            weekdays: WEEKDAY.values(weekday)?.into_iter().map(|weekday| weekday % 7).collect(),
            takes_either_day: !is_any(day) && !is_any(weekday),
            follows_clock: minute.starts_with('*') || hour.starts_with('*'),
        };
        if line.last_on_clock(0).is_none() {
            return Err("this line never runs, because none of its months has such a day".to_owned());
        }
        Ok(line)
    }
}

impl CronLine {
    /// The shortest distance between two of the line's times of day. It is one day for a line with a single time.
    pub fn period_ms(&self) -> i64 {
        let tomorrow = self.times_ms.first().map(|first| first + DAY_MS);
        let following = self.times_ms.iter().copied().skip(1).chain(tomorrow);
        following.zip(&self.times_ms).map(|(next, time)| next - time).min().unwrap_or(DAY_MS)
    }

    /// The last tick that is not later than `until_ms`. Both are milliseconds since 1970.
    pub fn last_tick(&self, mut until_ms: i64, zone: &TimeZone) -> Option<i64> {
        // Each round searches back to the last change of the zone's offset.
        loop {
            let offset = offset_ms(zone, until_ms);
            let on_clock = self.last_on_clock(until_ms + offset)?;
            let tick_ms = on_clock - offset;
            let next_second = Timestamp::from_second(until_ms.div_euclid(1000) + 1).ok()?;
            let Some(change) = zone.preceding(next_second).next() else { return Some(tick_ms) };
            let change_ms = change.timestamp().as_millisecond();
            let is_new_on_clock = on_clock >= change_ms + offset_ms(zone, change_ms - 1);
            if self.follows_clock && tick_ms >= change_ms || !self.follows_clock && is_new_on_clock {
                return Some(tick_ms.max(change_ms));
            }
            until_ms = change_ms - 1;
        }
    }

    /// The last time of the line that is not later than `until_ms`. Both are readings of a clock, taken as UTC.
    fn last_on_clock(&self, until_ms: i64) -> Option<i64> {
        let today = until_ms.div_euclid(DAY_MS);
        let midnights = (today - DAYS_BETWEEN_TICKS_MAX..=today).rev().map(|day| day * DAY_MS);
        midnights.filter(|midnight| self.has_date(*midnight)).find_map(|midnight| {
            let passed = self.times_ms.partition_point(|time| midnight + time <= until_ms);
            Some(midnight + self.times_ms[..passed].last()?)
        })
    }

    fn has_date(&self, midnight_ms: i64) -> bool {
        let Ok(midnight) = Timestamp::from_millisecond(midnight_ms) else { return false };
        let date = TimeZone::UTC.to_datetime(midnight);
        let has_day = self.days.contains(&date.day().into());
        let has_weekday = self.weekdays.contains(&date.weekday().to_sunday_zero_offset().into());
        let fits = if self.takes_either_day { has_day || has_weekday } else { has_day && has_weekday };
        fits && self.months.contains(&date.month().into())
    }
}

/// How far the zone's clock is ahead of UTC at this moment.
pub fn offset_ms(zone: &TimeZone, at_ms: i64) -> i64 {
    Timestamp::from_second(at_ms.div_euclid(1000)).map_or(0, |at| i64::from(zone.to_offset(at).seconds()) * 1000)
}

/// Kubernetes and Quartz also write `?`.
fn is_any(text: &str) -> bool {
    matches!(text, "*" | "?")
}

struct Field {
    name: &'static str,
    first: i64,
    last: i64,
    /// The names of the values from `first` on.
    words: &'static str,
}

impl Field {
    /// The values of a list such as `1,10-20/5`, in ascending order.
    fn values(&self, list: &str) -> Result<Vec<i64>, String> {
        let Self { name, first, last, .. } = self;
        let mut values = Vec::new();
        for item in list.split(',') {
            values.extend(self.item(item).ok_or_else(|| {
                format!(
                    "'{item}' is no {name}; write *, a value from {first} to {last}, a range A-B, or a step as in */2"
                )
            })?);
        }
        values.sort_unstable();
        values.dedup();
        Ok(values)
    }

    fn item(&self, item: &str) -> Option<Vec<i64>> {
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => (range, Some(step.parse().ok().filter(|step: &usize| *step > 0)?)),
            None => (item, None),
        };
        let (from, to) = match range.split_once('-') {
            Some((from, to)) => (self.value(from)?, self.value(to)?),
            None if is_any(range) => (self.first, self.last),
            None if step.is_some() => (self.value(range)?, self.last),
            None => (self.value(range)?, self.value(range)?),
        };
        let values: Vec<_> = if from <= to {
            (from..=to).collect()
        } else {
            // A range such as `fri-mon` wraps around. A step must count Sunday only once.
            let again = if self.name == WEEKDAY.name { 1 } else { self.first };
            (from..=self.last).chain(again..=to).collect()
        };
        Some(values.into_iter().step_by(step.unwrap_or(1)).collect())
    }

    fn value(&self, text: &str) -> Option<i64> {
        let mut words = self.words.split(' ').zip(self.first..);
        let named = words.find(|(word, _)| text.len() >= 3 && word.starts_with(text)).map(|(_, value)| value);
        named.or_else(|| text.parse().ok()).filter(|value| (self.first..=self.last).contains(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> CronLine {
        text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn each_spelling_has_the_ticks_of_its_plain_form() {
        for (spelling, plain) in [
            (" @Daily ", "0 0 * * *"),
            ("@weekly", "0 0 * * 7"),
            ("05\t9-17/4 ? JAN,Jul-sept *", "5 9,13,17 * 1,7,8,9 *"),
            ("10/20 22-1 * * Monday-WED", "10,30,50 0,1,22,23 * * 1,2,3"),
            ("0 0 * nov-feb fri-tue/2", "0 0 * 1,2,11,12 2,5,7"),
            ("0 0 */10 * sat-sun", "0 0 1,11,21,31 * 6,7"),
            ("*/90 * * * *", "0 * * * *"),
        ] {
            assert_eq!(line(spelling), line(plain), "{spelling}");
        }
    }

    #[test]
    fn a_wrong_line_is_refused_with_its_cause() {
        for (text, cause) in [
            ("", "five time fields"),
            ("@reboot", "five time fields"),
            ("0 0 * * * ./report.sh", "five time fields"),
            ("60 * * * *", "'60' is no minute"),
            ("*/0 * * * *", "'*/0' is no minute"),
            ("0 1, * * *", "'' is no hour"),
            ("0 0 0 * *", "no day of the month"),
            ("0 0 * ju *", "no month"),
            ("0 0 * * 1-", "no day of the week"),
            ("0 0 30 feb *", "never runs"),
        ] {
            let error = text.parse::<CronLine>().unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn the_last_tick_follows_the_calendar_and_summer_time() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        let ms = |time: &str| time.parse::<Timestamp>().unwrap().as_millisecond();
        for (text, until, tick) in [
            ("0 0 13 * fri", "2027-01-14T12:00+01:00", "2027-01-13T00:00+01:00"),
            ("0 0 13 * fri", "2027-01-12T12:00+01:00", "2027-01-08T00:00+01:00"),
            ("0 0 29 2 *", "2027-07-01T12:00+02:00", "2024-02-29T00:00+01:00"),
            ("30 2 * * *", "2027-03-28T03:00+02:00", "2027-03-28T03:00+02:00"),
            ("30 * * * *", "2027-03-28T03:10+02:00", "2027-03-28T01:30+01:00"),
            ("30 2 * * *", "2027-10-31T02:40+01:00", "2027-10-31T02:30+02:00"),
            ("30 * * * *", "2027-10-31T02:40+01:00", "2027-10-31T02:30+01:00"),
        ] {
            assert_eq!(line(text).last_tick(ms(until), &berlin), Some(ms(tick)), "{text} until {until}");
        }
    }
}
