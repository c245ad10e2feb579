//! Most of five instances fall silent. Each door must list those that still run, and no others while these can serve.

use quorate_services::Outcome;
use tokio::time::sleep;

use super::{FleetRun, SECOND};
use crate::fleet::lists::{ListDoor, Ports};
use crate::fleet::{DEAD, MASS, TTL, UNPROTECTED};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MassLoss {
    /// Four programs end, and their ports refuse.
    Killed,
    /// Three hosts give no answer.
    Vanished,
    /// Three programs run on behind a dead proxy or agent.
    Unrenewed,
    /// Four programs are cut off, and a firewall refuses the members for all five.
    Firewalled,
}

impl MassLoss {
    pub const ALL: [Self; 4] = [Self::Killed, Self::Vanished, Self::Unrenewed, Self::Firewalled];
}

fn refusal() -> Outcome {
    Outcome::Fail("refused".to_owned())
}

impl FleetRun<'_> {
    pub(super) async fn evidence(&mut self, loss: MassLoss) {
        let (count, ports, do_run): (_, fn(bool) -> Option<Outcome>, _) = match loss {
            MassLoss::Killed => (4, |renews| Some(if renews { Outcome::Pass } else { refusal() }), false),
            MassLoss::Vanished => (3, |renews| renews.then_some(Outcome::Pass), false),
            MassLoss::Unrenewed => (3, |_| Some(Outcome::Pass), true),
            MassLoss::Firewalled => (4, |_| Some(refusal()), true),
        };
        let (fleet, all) = (&self.fleet, self.fleet.living(MASS));
        fleet.truth.rules.lock().mass_ports = Some(ports);
        fleet.set_alive(&self.mass[..count], false);
        let running: Ports = if do_run { all } else { fleet.living(MASS) };
        sleep(TTL + 2 * SECOND).await;
        // Several rounds of probes must not change the answer.
        for _ in 0..8 {
            for (member, door) in fleet.sound_members().into_iter().flat_map(|it| ListDoor::ALL.map(|door| (it, door)))
            {
                let listed = fleet.list(member, door, MASS).await.unwrap_or_default();
                if listed != running {
                    let rule = if running.is_subset(&listed) { DEAD } else { UNPROTECTED };
                    fleet.complain(
                        rule,
                        format!("{loss:?}: {door:?} at {member} has {listed:?} instead of {running:?}"),
                    );
                }
            }
            sleep(SECOND).await;
        }
        if !self.has_record() {
            fleet.complain(UNPROTECTED, format!("{loss:?}: no protection is recorded"));
        }
        fleet.truth.rules.lock().mass_ports = None;
        fleet.set_alive(&self.mass, true);
    }
}

/// These seeds have each loss with each kind of instances.
#[test]
#[ignore = "slow: simulates many runs"]
fn a_protection_lists_the_instances_that_still_run() {
    let seeds: Vec<_> = (0..20).map(|case| 13 + 32 * case).collect();
    crate::assert_scenarios_pass(Some(super::Scenario::Fleet), &seeds, super::Keep::Tail);
}
