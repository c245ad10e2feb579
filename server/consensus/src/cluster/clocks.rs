//! Compares this member's wall clock with those of the voters, and with the time of the store.
//!
//! Invariants:
//! - Only a majority of the voters calls a clock wrong. Without one, the alarm names both sides.
//! - A voter that is away keeps its say: its last time runs on by this member's monotonic clock.

use std::convert::Infallible;
use std::time::Duration;

use quorate_base::runbook::Symptom;
use quorate_base::runtime::due;
use quorate_base::runtime::wall_clock::Offset;
use quorate_proto::MemberId;
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::stamp::is_in_future;
use quorate_state::versions::FLOOR;

use crate::{Consensus, Leadership, MemberRecord};

/// The leader looks at the time of the store this often.
const PAUSE: Duration = Duration::from_secs(1);

impl Consensus {
    pub fn clock_alarms(&self) -> Vec<String> {
        self.parts.clock_alarm.lock().iter().cloned().collect()
    }

    /// `offset_of` gives the last known clock of another member.
    pub(crate) fn compare_clocks(&self, members: &[MemberRecord], offset_of: impl Fn(MemberId) -> Option<Offset>) {
        let Some(own) = members.iter().find(|member| member.id == self.id()) else { return };
        let (clock, voters) = (&self.parts.tasks.clock, members.iter().filter(|member| !member.learner));
        let (count, name) = (voters.clone().count(), &own.name);
        let (others, offsets): (Vec<_>, Vec<_>) =
            voters.filter_map(|voter| Some((voter, offset_of(voter.id)?))).unzip();
        clock.compare(&offsets, count);
        let differing: Vec<_> = others
            .iter()
            .zip(offsets)
            .filter_map(|(other, offset)| Some((&other.name, clock.ahead_ms(offset)?)))
            .collect();
        let is_confirmed = others.len() - differing.len() + usize::from(!own.learner) > count / 2;
        let alarm = match (clock.ahead_ms(clock.majority()), differing.first()) {
            (Some(ahead_ms), _) => Some(format!(
                "the clock of {name} is {} those of a majority, so this member goes by their time; set it, and run NTP",
                in_words(ahead_ms)
            )),
            (None, Some((other, ahead_ms))) if !is_confirmed => Some(format!(
                "the clock of {name} is {} that of {other}, and no majority says which is right; run NTP on both",
                in_words(*ahead_ms)
            )),
            (None, _) => None,
        };
        let before = std::mem::replace(&mut *self.parts.clock_alarm.lock(), alarm.clone());
        if let (None, Some(alarm)) = (before, alarm) {
            tracing::warn!(see = Symptom::WrongClock.link(), "{alarm}");
        }
    }

    /// Each write corrects the time of the store. This task does so in an idle cluster, whose backups would otherwise keep
    /// the wrong date. It works until the member stops.
    pub(crate) async fn correct_store_time(self) -> Result<(), Infallible> {
        loop {
            tokio::time::sleep(PAUSE).await;
            let (applied, leadership) = (self.applied_now(), *self.parts.leadership.borrow());
            if let Leadership::Leading { term } = leadership
                && applied.state_version >= FLOOR
                && is_in_future(applied.stamp_ms, self.parts.tasks.wall_ms())
            {
                // The command changes nothing. Its batch has the time.
                let command = Command::SetStateVersion(applied.state_version);
                let envelope = Envelope::new(None, Principal::Cluster, command);
                if self.submit_in_term(term, envelope, due::default()).await.is_ok() {
                    tracing::warn!(
                        was_unix_ms = applied.stamp_ms,
                        "the time of the store was in the future, and was set back"
                    );
                }
            }
        }
    }
}

/// Such as "100 days ahead of".
fn in_words(ahead_ms: i64) -> String {
    let (ms, side) = (ahead_ms.unsigned_abs(), if ahead_ms > 0 { "ahead of" } else { "behind" });
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1_000, "seconds"));
    format!("{} {unit} {side}", (ms + unit_ms / 2) / unit_ms)
}
