//! The measured figures, their units, and their statistics.
//!
//! Invariants:
//! - The table shows the median of all rounds, but the sum of their errors. The JSON file has every round.
//! - The worst window and the longest call are the extremes of all runs.
//! - A percentile is a latency that was measured, not an interpolated value.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::failure::{Result, wrong};
use crate::load::Window;
use crate::stage::Subject;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Metric {
    /// Operations or delivered events per second.
    Rate,
    /// Median latency, in ms.
    P50,
    /// 99th percentile of the latency, in ms.
    P99,
    /// CPU time of all three members per operation, in µs.
    Cpu,
    /// CPU time of the client's programs per operation, in µs.
    ClientCpu,
    /// The time of a free lock and its release, as a multiple of the time of two puts.
    LockTime,
    /// Bytes that all three members wrote to disk, per operation.
    DiskBytes,
    /// Bytes that all three members read from disk, per operation.
    DiskReadBytes,
    /// Operations per second in the slowest window of the steady work.
    WorstRate,
    /// The rate in the slowest half minute of the steady work, as a share of that in its first.
    WorstStretch,
    /// The longest call, in ms.
    Longest,
    /// Compactions of history during the load.
    Compactions,
    /// Time to write the first tenth of the keys, in s.
    FillTimeTenth,
    /// Time to write all keys, in s.
    FillTime,
    /// The time for all keys, as a multiple of the time for the first tenth.
    FillGrowth,
    /// The highest resident memory that one member has had, in MB.
    PeakMemory,
    /// Rate during an event, as a share of the rate before.
    RateKept,
    /// p99 during an event, as a multiple of the p99 before.
    P99Kept,
    /// Longest time without an acknowledged write, in ms.
    Pause,
    /// Time from the kill of the leader to the next acknowledged write, in ms.
    NextWrite,
    /// Time from the start of a process to its first linearizable answer, in ms.
    RestartTime,
    /// Resident memory of one member, in MB.
    MemberMemory,
    /// Resident memory of all three members, in MB. For the work with many leases, only the growth.
    Memory,
    /// Reachable objects in the JVMs of all three members, in MB.
    LiveHeap,
    /// Failed operations.
    Errors,
    Elections,
    /// Share of the leases that had ended at the end of the window.
    Ended,
    /// Answers to waiting queries, for each change.
    Answers,
    /// Answers to waiting queries whose service has not changed.
    NeedlessAnswers,
    /// Instances in a list.
    Listed,
    /// Time until all hosts and their instances are healthy, in s.
    AllHealthy,
    /// CPU time of all three members, in percent of one core.
    CpuShare,
    /// Writes that changed a key.
    Revisions,
    /// Entries of the Raft log, also those that change no key.
    LogEntries,
    /// The highest resident memory that an agent has had, in MB.
    AgentMemory,
    /// Resident memory without the pages of files, in MB. It does not depend on the kernel's page cache.
    AnonymousMemory,
}

impl Metric {
    /// The name in the table.
    pub fn label(self) -> &'static str {
        match self {
            Self::Rate => "a second",
            Self::P50 => "p50, ms",
            Self::P99 => "p99, ms",
            Self::Cpu => "server CPU, µs each",
            Self::ClientCpu => "client CPU, µs each",
            Self::LockTime => "a free lock, × two puts",
            Self::DiskBytes => "to disk, bytes each",
            Self::DiskReadBytes => "from disk, bytes each",
            Self::WorstRate => "a second, worst window",
            Self::WorstStretch => "worst half minute, × first",
            Self::Longest => "longest call, ms",
            Self::Compactions => "compactions of history",
            Self::FillTimeTenth => "first tenth of the keys, s",
            Self::FillTime => "all keys, s",
            Self::FillGrowth => "all keys, × first tenth",
            Self::PeakMemory => "highest resident, one member, MB",
            Self::RateKept => "rate, × before",
            Self::P99Kept => "p99, × before",
            Self::Pause => "longest pause, ms",
            Self::NextWrite => "to the next write, ms",
            Self::RestartTime => "to the first answer, ms",
            Self::MemberMemory => "resident, one member, MB",
            Self::Memory => "resident, three members, MB",
            Self::LiveHeap => "live heap, three members, MB",
            Self::Errors => "errors, all rounds",
            Self::Elections => "during load",
            Self::Ended => "share ended in the window",
            Self::Answers => "answers for each change",
            Self::NeedlessAnswers => "answers without a change",
            Self::Listed => "instances in an answer",
            Self::AllHealthy => "until all are healthy, s",
            Self::CpuShare => "server CPU, % of a core",
            Self::Revisions => "writes of keys",
            Self::LogEntries => "entries of the log",
            Self::AgentMemory => "highest resident, MB",
            Self::AnonymousMemory => "resident without files, MB",
        }
    }
}

#[derive(Debug, Clone, Serialize)]
pub struct Row {
    pub work: String,
    pub metric: Metric,
    /// One value for each round.
    pub values: BTreeMap<Subject, Vec<f64>>,
}

impl Row {
    pub fn median(&self, subject: Subject) -> Option<f64> {
        self.values.get(&subject).and_then(|values| median(values))
    }

    /// The value for the table. A median would hide the errors or the stall of a single round.
    pub fn summary(&self, subject: Subject) -> Option<f64> {
        match self.metric {
            Metric::Errors => self.values.get(&subject).map(|values| values.iter().sum()),
            Metric::WorstRate | Metric::WorstStretch => self.values.get(&subject)?.iter().copied().reduce(f64::min),
            Metric::Longest => self.values.get(&subject)?.iter().copied().reduce(f64::max),
            _ => self.median(subject),
        }
    }

    /// A subject's value as a multiple of the peer's.
    pub fn ratio(&self, subject: Subject) -> Option<f64> {
        let peer = self.summary(Subject::Peer)?;
        let own = self.summary(subject)?;
        (peer > 0.0).then(|| own / peer)
    }
}

/// All figures of a run, in the order in which they were first added.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(transparent)]
pub struct Figures(Vec<Row>);

impl Figures {
    pub fn add(&mut self, work: &str, metric: Metric, subject: Subject, value: f64) {
        let found = self.0.iter().position(|row| row.work == work && row.metric == metric);
        let at = found.unwrap_or_else(|| {
            self.0.push(Row { work: work.to_owned(), metric, values: BTreeMap::new() });
            self.0.len() - 1
        });
        self.0[at].values.entry(subject).or_default().push(value);
    }

    /// Adds the figures of a completed work.
    pub fn append(&mut self, work: Self) {
        self.0.extend(work.0);
    }

    /// Adds rate, latencies, CPU time and disk traffic of a window. A window without operations has only a rate.
    pub fn add_window(&mut self, work: &str, subject: Subject, window: &mut Window) {
        self.add(work, Metric::Rate, subject, rate(window));
        if window.operations == 0 {
            return;
        }
        self.add_latencies(work, subject, &mut window.latencies);
        let cpu = window.cpu.as_secs_f64() * 1e6 / float(window.operations);
        self.add(work, Metric::Cpu, subject, cpu);
        self.add(work, Metric::DiskBytes, subject, float(window.written_bytes) / float(window.operations));
        self.add(work, Metric::DiskReadBytes, subject, float(window.read_bytes) / float(window.operations));
    }

    /// Sorts the latencies, and adds their median and their p99.
    pub fn add_latencies(&mut self, work: &str, subject: Subject, latencies: &mut [Duration]) {
        latencies.sort_unstable();
        for (metric, share) in [(Metric::P50, 0.5), (Metric::P99, 0.99)] {
            if let Some(latency) = percentile(latencies, share) {
                self.add(work, metric, subject, ms(latency));
            }
        }
    }

    /// Adds the number of errors in a window, and prints one of them.
    pub fn add_errors(&mut self, work: &str, subject: Subject, window: &Window) {
        let count = window.errors.len();
        if let Some(error) = window.errors.first() {
            eprintln!("bench: {work}: {count} errors of {subject:?}, such as: {error}");
        }
        self.add(work, Metric::Errors, subject, float(count as u64));
    }

    /// Adds two windows under their names, and compares the rate and the p99 of the second with those of the first.
    pub fn add_kept(
        &mut self,
        work: &str,
        subject: Subject,
        names: [&str; 2],
        [before, during]: [&mut Window; 2],
    ) -> Result<()> {
        self.add_window(names[0], subject, before);
        self.add_window(names[1], subject, during);
        // `add_window` has sorted the latencies.
        let p99 = [&before, &during].map(|window| percentile(&window.latencies, 0.99));
        let [Some(p99_before), Some(p99_during)] = p99 else { return wrong("a window without operations") };
        self.add(work, Metric::RateKept, subject, rate(during) / rate(before));
        self.add(work, Metric::P99Kept, subject, p99_during.as_secs_f64() / p99_before.as_secs_f64());
        Ok(())
    }

    pub fn rows(&self) -> &[Row] {
        &self.0
    }

    #[cfg(test)]
    pub fn row(&self, work: &str, metric: Metric) -> Option<&Row> {
        self.0.iter().find(|row| row.work == work && row.metric == metric)
    }
}

pub fn rate(window: &Window) -> f64 {
    float(window.operations) / window.elapsed.as_secs_f64()
}

/// The smallest latency that this share of all latencies does not exceed.
pub fn percentile(sorted: &[Duration], share: f64) -> Option<Duration> {
    let rank = (float(sorted.len() as u64) * share).ceil();
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rank within the list")]
    let at = (rank as usize).clamp(1, sorted.len().max(1)) - 1;
    sorted.get(at).copied()
}

/// The middle value, or the mean of the two middle values.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        n if n % 2 == 1 => Some(sorted[middle]),
        _ => Some(f64::midpoint(sorted[middle - 1], sorted[middle])),
    }
}

pub fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

pub fn mb(bytes: u64) -> f64 {
    float(bytes) / 1e6
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^53")]
pub fn float(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_a_latency_that_was_seen() {
        let sorted: Vec<_> = (1..=200).map(Duration::from_millis).collect();
        assert_eq!(percentile(&sorted, 0.5), Some(Duration::from_millis(100)));
        assert_eq!(percentile(&sorted, 0.99), Some(Duration::from_millis(198)));
        assert_eq!(percentile(&sorted, 1.0), Some(Duration::from_millis(200)));
        assert_eq!(percentile(&sorted[..1], 0.99), Some(Duration::from_millis(1)));
        assert_eq!(percentile(&[], 0.5), None);
    }

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }

    #[test]
    fn a_window_becomes_six_figures() {
        let latencies = (1..=100).map(Duration::from_millis).rev().collect();
        let (elapsed, cpu) = (Duration::from_secs(2), Duration::from_millis(10));
        let mut window = Window {
            operations: 100,
            elapsed,
            cpu,
            written_bytes: 4_000,
            read_bytes: 700,
            latencies,
            errors: Vec::new(),
        };
        let mut figures = Figures::default();
        figures.add_window("put-1", Subject::Peer, &mut window);
        let median = |metric| figures.row("put-1", metric).unwrap().median(Subject::Peer).unwrap();
        let seen =
            [Metric::Rate, Metric::P50, Metric::P99, Metric::Cpu, Metric::DiskBytes, Metric::DiskReadBytes].map(median);
        for (seen, expected) in seen.iter().zip([50.0, 50.0, 99.0, 100.0, 40.0, 7.0]) {
            assert!((seen - expected).abs() < 1e-9, "{seen} is not {expected}");
        }
    }

    #[test]
    fn the_errors_of_a_single_round_are_shown() {
        let mut figures = Figures::default();
        for errors in [0.0, 7.0, 0.0] {
            figures.add("x", Metric::Errors, Subject::Peer, errors);
        }
        assert_eq!(figures.rows()[0].summary(Subject::Peer), Some(7.0));
    }

    #[test]
    fn the_stall_of_a_single_run_is_shown() {
        for (metric, expected) in [(Metric::WorstRate, 1.0), (Metric::Longest, 9.0)] {
            let mut figures = Figures::default();
            figures.add("x", metric, Subject::Peer, 1.0);
            figures.add("x", metric, Subject::Peer, 9.0);
            assert_eq!(figures.rows()[0].summary(Subject::Peer), Some(expected));
        }
    }

    #[test]
    fn a_ratio_is_of_medians() {
        let mut figures = Figures::default();
        for (peer, own) in [(10.0, 30.0), (20.0, 50.0), (1_000.0, 40.0)] {
            figures.add("x", Metric::Rate, Subject::Peer, peer);
            figures.add("x", Metric::Rate, Subject::QuorateNative, own);
        }
        let row = figures.row("x", Metric::Rate).unwrap();
        assert_eq!(row.ratio(Subject::QuorateNative), Some(2.0));
        assert_eq!(row.ratio(Subject::QuorateSameClient), None);
    }
}
