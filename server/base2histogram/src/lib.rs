//! An empty replacement for the crate `base2histogram`, in which openraft counts messages and batches.
//!
//! At its first use, the original crate computes 27 MB of tables, and keeps them. Only openraft's feature
//! `runtime-stats` reads the counts, and Quorate does not use that feature.
//!
//! Invariants:
//! - This crate has only the items that openraft uses without `runtime-stats`. With that feature, openraft does not
//!   compile, so it cannot report wrong counts.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that discards its samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// An empty histogram.
    pub const fn new() -> Self {
        Self(PhantomData)
    }

    /// Does nothing.
    pub const fn record(&mut self, _value: u64) {}

    /// Does nothing.
    pub const fn record_n(&mut self, _value: u64, _count: u64) {}

    /// All percentiles are 0.
    pub const fn percentile_stats(&self) -> PercentileStats {
        PercentileStats { samples: 0, p0_1: 0, p1: 0, p5: 0, p10: 0, p50: 0, p90: 0, p99: 0, p99_9: 0 }
    }
}

/// The percentiles of a histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)] // Percentiles, by their names.
pub struct PercentileStats {
    /// The number of samples.
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}

/// A chart without lines.
#[derive(Debug, Clone, Copy, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty chart.
    pub const fn new() -> Self {
        Self
    }

    /// Does nothing.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
