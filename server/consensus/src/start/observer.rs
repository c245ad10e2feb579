//! Follows openraft's metrics: who leads, whether openraft has ended, and whether this member was removed.
//!
//! Invariants:
//! - `Leading` is reported only after this member has applied the first entry of its own term. So the leader's reads
//!   and lease clocks start with every write that was acknowledged before.
//! - When openraft's core ends, the member ends.

use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Tasks;
use quorate_proto::MemberId;

use crate::Leadership;
use crate::apply::applier::{AppliedMark, Raft};
use crate::errors::cause_of;

pub struct RaftObserver {
    pub id: MemberId,
    pub raft: Raft,
    pub applied: latest::Receiver<AppliedMark>,
    pub leadership: latest::Sender<Leadership>,
    /// Becomes true when a committed membership lacks this member, which was in an earlier one.
    pub removed: latest::Sender<bool>,
}

/// The part of the metrics that matters here.
struct SeenMetrics {
    fatal: Option<String>,
    term: u64,
    is_leader: bool,
    leader: Option<u64>,
    is_member: bool,
}

impl RaftObserver {
    /// Works until the member stops.
    pub async fn run(mut self, tasks: Tasks) -> Result<(), String> {
        let mut metrics = self.raft.metrics();
        let (mut was_member, mut stopped) = (false, std::pin::pin!(tasks.stopped()));
        loop {
            let seen = {
                // Borrowed only for these lines, because openraft's core waits for it.
                let now = metrics.borrow_and_update();
                let id = self.id.get();
                SeenMetrics {
                    fatal: now.running_state.as_ref().err().map(ToString::to_string),
                    term: now.current_term,
                    is_leader: now.state.is_leader(),
                    leader: now.current_leader,
                    is_member: now.committed_membership_config.get_node(&id).is_some(),
                }
            };
            if let Some(fatal) = seen.fatal {
                self.leadership.send_replace(Leadership::Following { leader: None });
                return if tasks.is_stopping() { Ok(()) } else { Err(cause_of(&fatal).to_owned()) };
            }
            let mark = *self.applied.borrow_and_update();
            let leads = seen.is_leader && mark.term == seen.term;
            let leadership = if leads {
                Leadership::Leading { term: seen.term }
            } else {
                let leader = seen.leader.and_then(MemberId::new).filter(|leader| *leader != self.id);
                Leadership::Following { leader }
            };
            self.leadership.send_if_modified(|old| std::mem::replace(old, leadership) != leadership);
            if was_member && !seen.is_member {
                self.removed.send_if_modified(|removed| !std::mem::replace(removed, true));
            }
            was_member |= seen.is_member;
            tokio::select! {
                biased;
                // Needed only while this leader waits for the first entry of its term.
                changed = self.applied.changed(), if seen.is_leader && !leads => changed.map_err(|e| e.to_string())?,
                changed = metrics.changed() => if changed.is_err() && !tasks.is_stopping() {
                    return Err("replication has ended unexpectedly; start the member again".to_owned());
                } else if changed.is_err() {
                    return Ok(());
                },
                () = &mut stopped => return Ok(()),
            }
        }
    }
}
