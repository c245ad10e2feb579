//! The rows that sum up the cells of the libraries.
//!
//! Invariants:
//! - They leave out loads, starts and the command line, whose ratios would outweigh those of the frequent operations.

use super::Interface;
use super::works::{WORKS, Work};
use crate::figures::{Figures, Metric, Row, float};
use crate::stage::Subject;

/// The ratio of this row is the geometric mean of the ratios of the cells.
pub const MEAN: &str = "geometric mean";

pub fn add(figures: &mut Figures) {
    let cells: Vec<Row> = figures.rows().iter().filter(|row| is_frequent(row)).cloned().collect();
    for subject in [Subject::Peer, Subject::QuorateNative] {
        let rate = |name: &str| cells.iter().find(|row| row.work == name)?.median(subject);
        for pair in cells.iter().filter_map(|row| row.work.strip_suffix(" lock-1")) {
            if let (Some(locks), Some(puts)) = (rate(&format!("{pair} lock-1")), rate(&format!("{pair} put-1"))) {
                figures.add(pair, Metric::LockTime, subject, puts / locks / 2.0);
            }
        }
    }
    for subject in [Subject::Peer, Subject::QuorateNative] {
        let logarithms: Vec<f64> = cells.iter().filter_map(|row| row.median(subject)).map(f64::ln).collect();
        if !logarithms.is_empty() {
            let mean = logarithms.iter().sum::<f64>() / float(logarithms.len() as u64);
            figures.add(MEAN, Metric::Rate, subject, mean.exp());
        }
    }
}

fn is_frequent(row: &Row) -> bool {
    let work = WORKS.iter().find(|(name, _)| row.work.rsplit(' ').next() == Some(name));
    row.metric == Metric::Rate
        && !row.work.starts_with(Interface::Commands.name())
        && work.is_some_and(|(_, work)| !matches!(work, Work::Load(_) | Work::Start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_leaves_out_loads_starts_and_commands() {
        let mut figures = Figures::default();
        for (cell, peer, own) in [
            ("go/etcd put-1", 1_000.0, 8_000.0),
            ("go/etcd lock-1", 2_000.0, 1_000.0),
            ("go/etcd load-10", 1.0, 100.0),
            ("go/etcd start", 1.0, 100.0),
            ("commands/etcdctl put-1", 1.0, 100.0),
        ] {
            figures.add(cell, Metric::Rate, Subject::Peer, peer);
            figures.add(cell, Metric::Rate, Subject::QuorateNative, own);
        }
        add(&mut figures);
        let [.., lock, mean] = figures.rows() else { panic!("no rows") };
        assert_eq!((lock.work.as_str(), lock.median(Subject::QuorateNative)), ("go/etcd", Some(4.0)));
        assert!((mean.ratio(Subject::QuorateNative).unwrap() - 2.0).abs() < 1e-9);
    }
}
