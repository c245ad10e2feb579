//! The one rule for which lost instances of a protected service get calls. Its result holds for all APIs.
//!
//! Example: three of five instances expire. The ports of the other two accept connections. The port of `a` does too, that
//! of `b` refuses them, and `c` gives no answer. So `a` is listed, `b` is dead, and `c` is spare.
//!
//! Invariants:
//! - The rule is pure.
//! - It never withholds the last instances. A wrong address costs nothing if there is no other one.
//! - A refusal proves a death only if another instance of the service accepts. A firewall refuses for all of them.

/// The instances that are known to run can serve if they are at least one in this many. The test below derives it.
const LOAD_FACTOR_MAX: u64 = 3;

/// The result of a connection from this member to the port of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PortState {
    Open,
    Refused,
    /// No answer came, or the address is outside `check-networks`.
    #[default]
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Listed,
    /// Only the native API has it, with a mark.
    Spare,
    Dead,
}

/// What a member knows of one protected service.
#[derive(Debug, Clone, Copy)]
pub struct Fleet {
    /// The healthy instances that are not lost.
    pub serving: u64,
    /// The port of one of them is open.
    pub is_reachable: bool,
    pub lost: u64,
    /// The lost instances whose port is open.
    pub open: u64,
}

impl Fleet {
    pub fn fate(self, port: PortState) -> Fate {
        let running = self.serving + self.open;
        match port {
            PortState::Refused if self.open > 0 || self.is_reachable && running > 0 => Fate::Dead,
            PortState::Refused | PortState::Unknown if running * LOAD_FACTOR_MAX >= self.serving + self.lost => {
                Fate::Spare
            }
            _ => Fate::Listed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_evidence_or_enough_others_withhold_an_instance() {
        for (case, serving, is_reachable, open, port, fate) in [
            ("three are killed", 2, true, 0, PortState::Refused, Fate::Dead),
            ("four are killed", 1, true, 0, PortState::Refused, Fate::Dead),
            ("three hosts vanish", 2, true, 0, PortState::Unknown, Fate::Spare),
            ("four are cut off", 1, true, 0, PortState::Unknown, Fate::Listed),
            ("four are cut off behind a firewall", 1, false, 0, PortState::Refused, Fate::Listed),
            ("all are cut off behind a firewall", 0, false, 0, PortState::Refused, Fate::Listed),
            ("the last one has just expired", 0, true, 0, PortState::Refused, Fate::Listed),
            ("the proxy of three is killed", 2, true, 3, PortState::Open, Fate::Listed),
            ("one has died with the proxy of all", 0, false, 4, PortState::Refused, Fate::Dead),
        ] {
            assert_eq!(Fleet { serving, is_reachable, lost: 5 - serving, open }.fate(port), fate, "{case}");
        }
    }

    /// Sends one round of calls to each fleet, in which an instance can take twice its usual load. The silent instances
    /// are once dead, and once only cut off from the cluster.
    fn failed_calls(is_withheld: impl Fn(u64, u64) -> bool) -> u64 {
        let fleets = (3..=60_u64).flat_map(|all| (0..all.div_ceil(2)).map(move |serving| (all, serving)));
        let failed = |(all, serving, are_dead): (u64, u64, bool)| {
            let listed = if is_withheld(all, serving) { serving } else { all };
            let calls_each = 1_000 * all / listed.max(1);
            let working = if are_dead { serving } else { listed };
            1_000 * all - working * calls_each.min(2_000)
        };
        fleets.flat_map(|(all, serving)| [(all, serving, false), (all, serving, true)]).map(failed).sum()
    }

    #[test]
    fn no_other_threshold_fails_fewer_calls() {
        let by_rule = failed_calls(|all, serving| {
            Fleet { serving, is_reachable: true, lost: all - serving, open: 0 }.fate(PortState::Unknown) == Fate::Spare
        });
        for percent in [1, 10, 20, 25, 30, 36, 40, 45, 100] {
            assert!(by_rule < failed_calls(|all, serving| serving * 100 >= all * percent), "{percent} %");
        }
    }
}
