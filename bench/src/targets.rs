//! Quorate's targets on two cores. One rule covers most works: Quorate is ahead of the peer.
//!
//! Invariants:
//! - The client of the peer's API decides, because both systems have it. Quorate's own client decides where only it ran.

use crate::comparison::Comparison;
use crate::figures::{Metric, Row};
use crate::libraries::{COMMAND_GET, MEAN};
use crate::stage::Subject;
use crate::steady::{STEADY, STEADY_WINDOWS};
use crate::works::{DISTANT_GET, DISTANT_PUT, FILL, FLEET, FLEET_IDLE, MEMORY};

/// A bound for the ratio of Quorate's median to the peer's.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    /// Ahead of the peer, where more is better.
    Above,
    /// Ahead of the peer, where less is better.
    Below,
    AtLeast(f64),
    AtMost(f64),
    /// Quorate's value is zero, whatever the peer's is.
    Zero,
    /// Quorate's value is at most this, whatever the peer's is.
    Limit(f64),
    /// Quorate's value is at least this, whatever the peer's is.
    Floor(f64),
}

pub fn of(row: &Row, comparison: Comparison) -> Option<Target> {
    use Comparison::{Consul, Etcd, Eureka, Secured, ZooKeeper};
    if row.work == STEADY_WINDOWS {
        return None;
    }
    match (row.work.as_str(), row.metric, comparison) {
        (FILL, metric, _) => of_fill(metric),
        (work, ..) if work.starts_with(FLEET) => of_fleet(row),
        (work, Metric::Rate, _) => of_rate(work, comparison),
        (_, Metric::WorstRate, Etcd | ZooKeeper | Consul) => Some(Target::Above),
        (_, Metric::Pause | Metric::RestartTime | Metric::Memory | Metric::MemberMemory, Etcd) => Some(Target::Below),
        (_, Metric::P99, Etcd | ZooKeeper | Consul | Eureka) => Some(Target::AtMost(1.0)),
        ("get-64" | "get-512", Metric::Cpu, Secured) => Some(Target::AtMost(1.4)),
        (MEMORY, Metric::Memory, ZooKeeper) => Some(Target::AtMost(0.333)),
        (MEMORY, Metric::Memory, Eureka) => Some(Target::AtMost(0.2)),
        (_, Metric::WorstStretch, Etcd | ZooKeeper) => Some(Target::Floor(0.8)),
        (_, Metric::LockTime, _) => Some(Target::Limit(1.1)),
        (_, Metric::NeedlessAnswers, Consul) => Some(Target::Zero),
        _ => None,
    }
}

/// No work may be slower than with an earlier program of Quorate.
pub fn against_earlier(row: &Row) -> Option<Target> {
    if row.work == FILL {
        return of_fill(row.metric);
    }
    if row.work.starts_with(FLEET) {
        return of_fleet(row);
    }
    let is_rate = matches!(row.metric, Metric::Rate | Metric::WorstRate);
    (is_rate && row.work != STEADY_WINDOWS).then_some(Target::AtLeast(1.0))
}

fn of_rate(work: &str, comparison: Comparison) -> Option<Target> {
    use Comparison::{Consul, Etcd, Eureka, Libraries, Secured, ZooKeeper};
    let least = match (work, comparison) {
        // Both systems need one round trip for a write, so Quorate cannot be ahead.
        (DISTANT_PUT, Etcd) => 0.95,
        (DISTANT_GET, Etcd) => 1.4,
        (MEAN, Libraries) => 1.8,
        ("put-1" | "put-512" | STEADY, ZooKeeper) => 1.3,
        ("put-64" | "put-512" | STEADY, Etcd) => 2.1,
        ("get-64" | "get-512", Etcd) | (_, Eureka) | (COMMAND_GET, Libraries) => 2.0,
        (_, Libraries) => 1.1,
        ("create-64" | "get-large-tree-64", ZooKeeper) => 1.2,
        ("get-64" | "get-512" | "mixed-4x16", ZooKeeper) | ("get-64", Consul) => 1.5,
        ("put-64", Consul) => 3.0,
        ("put-64" | "put-512", Secured) => 0.85,
        ("get-64" | "get-512", Secured) => 0.8,
        _ => return (comparison != Secured).then_some(Target::Above),
    };
    Some(Target::AtLeast(least))
}

fn of_fill(metric: Metric) -> Option<Target> {
    match metric {
        Metric::FillGrowth => Some(Target::Limit(12.0)),
        Metric::RestartTime => Some(Target::Limit(2_000.0)),
        _ => None,
    }
}

fn of_fleet(row: &Row) -> Option<Target> {
    match (row.work.as_str(), row.metric) {
        (FLEET_IDLE, Metric::Revisions) => Some(Target::Limit(0.0)),
        (FLEET_IDLE, Metric::CpuShare) => Some(Target::Limit(25.0)),
        (_, Metric::AgentMemory) => Some(Target::Limit(30.0)),
        _ => None,
    }
}

impl Target {
    /// `None` if a figure was not measured.
    pub fn is_met(self, row: &Row) -> Option<bool> {
        let ratio = row.ratio(Subject::QuorateSameClient).or_else(|| row.ratio(Subject::QuorateNative));
        let own = row.summary(Subject::QuorateSameClient).or_else(|| row.summary(Subject::QuorateNative));
        Some(match self {
            Self::Above => ratio? > 1.0,
            Self::Below => ratio? < 1.0,
            Self::AtLeast(least) => ratio? >= least,
            Self::AtMost(most) => ratio? <= most,
            Self::Zero => row.summary(Subject::QuorateSameClient)? <= 0.0,
            Self::Limit(most) => own? <= most,
            Self::Floor(least) => own? >= least,
        })
    }

    pub fn shown(self) -> String {
        match self {
            Self::Above => "> 1×".to_owned(),
            Self::Below => "< 1×".to_owned(),
            Self::AtLeast(least) => format!("≥ {least}×"),
            Self::AtMost(most) => format!("≤ {most}×"),
            Self::Zero => "0".to_owned(),
            Self::Limit(most) => format!("≤ {most}"),
            Self::Floor(least) => format!("≥ {least}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::Figures;

    /// The verdict on a figure that is 100 for etcd.
    fn is_met(work: &str, metric: Metric, same_wire: Option<f64>, own_client: f64) -> Option<bool> {
        let mut figures = Figures::default();
        figures.add(work, metric, Subject::Peer, 100.0);
        figures.add(work, metric, Subject::QuorateNative, own_client);
        if let Some(value) = same_wire {
            figures.add(work, metric, Subject::QuorateSameClient, value);
        }
        let row = &figures.rows()[0];
        of(row, Comparison::Etcd)?.is_met(row)
    }

    #[test]
    fn quorate_must_be_ahead_of_etcd_with_the_same_client() {
        assert_eq!(is_met("lock-1", Metric::Rate, Some(101.0), 50.0), Some(true));
        assert_eq!(is_met("lock-1", Metric::Rate, Some(100.0), 500.0), Some(false));
        assert_eq!(is_met("lock-1", Metric::Rate, None, 500.0), Some(true));
        assert_eq!(is_met("failover", Metric::Pause, Some(101.0), 50.0), Some(false));
    }

    #[test]
    fn one_needless_answer_misses_the_goal_whatever_consul_does() {
        for (peer, own, is_met) in [(0.0, 0.0, true), (9.0, 1.0, false)] {
            let mut figures = Figures::default();
            figures.add("x", Metric::NeedlessAnswers, Subject::Peer, peer);
            figures.add("x", Metric::NeedlessAnswers, Subject::QuorateSameClient, own);
            let row = &figures.rows()[0];
            assert_eq!(of(row, Comparison::Consul).unwrap().is_met(row), Some(is_met));
        }
    }

    #[test]
    fn goals_depend_on_the_work_and_the_peer() {
        use Comparison::{Consul, Etcd, ZooKeeper};
        for (work, metric, comparison, expected) in [
            (STEADY, Metric::Rate, ZooKeeper, Some(Target::AtLeast(1.3))),
            (STEADY, Metric::P99, ZooKeeper, Some(Target::AtMost(1.0))),
            (STEADY, Metric::DiskBytes, ZooKeeper, None),
            ("put-512", Metric::Rate, ZooKeeper, Some(Target::AtLeast(1.3))),
            ("put-64", Metric::Rate, ZooKeeper, Some(Target::Above)),
            ("put-1", Metric::Rate, ZooKeeper, Some(Target::AtLeast(1.3))),
            ("go/etcd put-1", Metric::Rate, Comparison::Libraries, Some(Target::AtLeast(1.1))),
            ("create-64", Metric::Rate, ZooKeeper, Some(Target::AtLeast(1.2))),
            ("get-large-tree-64", Metric::Rate, ZooKeeper, Some(Target::AtLeast(1.2))),
            (STEADY, Metric::Rate, Etcd, Some(Target::AtLeast(2.1))),
            ("put-64", Metric::Rate, Etcd, Some(Target::AtLeast(2.1))),
            ("put-512", Metric::Rate, Etcd, Some(Target::AtLeast(2.1))),
            (STEADY, Metric::DiskBytes, Consul, None),
        ] {
            let mut figures = Figures::default();
            figures.add(work, metric, Subject::Peer, 1.0);
            assert_eq!(of(&figures.rows()[0], comparison), expected, "{work}, {metric:?}, {comparison:?}");
        }
    }

    #[test]
    fn tails_and_fills_have_goals() {
        assert_eq!(is_met("lock-1", Metric::P99, Some(101.0), 0.0), Some(false));
        assert_eq!(is_met("steady", Metric::WorstRate, Some(101.0), 0.0), Some(true));
        assert_eq!(
            [0.79, 0.8].map(|kept| is_met(STEADY, Metric::WorstStretch, Some(kept), 1.0)),
            [Some(false), Some(true)]
        );
        assert_eq!(is_met(STEADY_WINDOWS, Metric::Rate, Some(101.0), 0.0), None);
        assert_eq!(is_met(FILL, Metric::FillGrowth, None, 12.1), Some(false));
        assert_eq!(is_met(FILL, Metric::RestartTime, None, 1_900.0), Some(true));
    }

    #[test]
    fn one_write_of_an_idle_fleet_misses_the_goal() {
        assert_eq!(is_met(FLEET_IDLE, Metric::Revisions, None, 0.0), Some(true));
        assert_eq!(is_met(FLEET_IDLE, Metric::Revisions, None, 1.0), Some(false));
        assert_eq!(is_met(FLEET_IDLE, Metric::Memory, None, 1.0), None);
    }

    #[test]
    fn distant_members_have_their_own_goals() {
        assert_eq!(is_met(DISTANT_PUT, Metric::Rate, Some(96.0), 0.0), Some(true));
        assert_eq!(is_met(DISTANT_GET, Metric::Rate, Some(139.0), 0.0), Some(false));
    }
}
