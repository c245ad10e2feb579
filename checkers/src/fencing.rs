//! Fenced writes: each adds one to a counter, in a transaction that holds only while the client has its lock.
//!
//! Invariants:
//! - A write with an unknown outcome may have happened or not.

use super::{Verdict, Violation};

const LATE: &str = "late fenced writes are refused";
const LOST: &str = "no fenced write is lost";

/// An acknowledged write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FencedWrite {
    /// The fencing token of the lock. It is the revision at which the lock was requested.
    pub token: i64,
    pub revision: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FencedWrites {
    pub acknowledged: Vec<FencedWrite>,
    /// The number of writes with an unknown outcome.
    pub unknown: u64,
    /// The counter at the end.
    pub counter: u64,
}

impl FencedWrites {
    pub fn check(&self) -> Verdict {
        let mut writes = self.acknowledged.clone();
        writes.sort_by_key(|write| write.revision);
        for (earlier, later) in writes.iter().zip(writes.iter().skip(1)) {
            if earlier.revision == later.revision || earlier.token > later.token {
                return Err(Violation::new(LATE, format!("{later:?} was accepted after {earlier:?}")));
            }
        }
        if let Some(write) = writes.iter().find(|write| write.revision <= write.token) {
            return Err(Violation::new(LATE, format!("{write:?} was accepted before its lock was requested")));
        }
        let acknowledged = writes.len() as u64;
        if (acknowledged..=acknowledged + self.unknown).contains(&self.counter) {
            return Ok(());
        }
        let Self { unknown, counter, .. } = self;
        let text =
            format!("{acknowledged} writes were acknowledged, {unknown} are unknown, and the counter is {counter}");
        Err(Violation::new(LOST, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writes() -> FencedWrites {
        let acknowledged = vec![FencedWrite { token: 5, revision: 6 }, FencedWrite { token: 7, revision: 12 }];
        FencedWrites { acknowledged, unknown: 1, counter: 2 }
    }

    fn broken_rule(writes: &FencedWrites) -> Option<&'static str> {
        writes.check().err().map(|violation| violation.rule)
    }

    #[test]
    fn a_write_of_an_earlier_holder_is_rejected() {
        let mut late = writes();
        late.acknowledged[0].revision = 13;
        assert_eq!(broken_rule(&late), Some(LATE));
        late.acknowledged[0].revision = 12;
        assert_eq!(broken_rule(&late), Some(LATE), "two writes with one revision");
        late.acknowledged[0].revision = 5;
        assert_eq!(broken_rule(&late), Some(LATE), "before its lock was requested");
    }

    #[test]
    fn the_counter_has_every_acknowledged_write_and_at_most_the_unknown_ones() {
        for (counter, rule) in [(1, Some(LOST)), (2, None), (3, None), (4, Some(LOST))] {
            assert_eq!(broken_rule(&FencedWrites { counter, ..writes() }), rule, "{counter}");
        }
    }
}
