//! What candidates of elections did, and which leaders other clients saw.
//!
//! Invariants:
//! - Each fact stands alone: its moments bound the time at which it was true.

use serde::{Deserialize, Serialize};

use super::{Moment, Octets};

/// One event of an election. A leadership is also recorded as a [`Hold`](super::Hold) whose token is the term.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectionFact {
    pub election: Octets,
    pub client: u64,
    /// When the client sent the request. For an observed leader: when the message arrived.
    pub invoked: Moment,
    /// When the response arrived, or the client gave up.
    pub completed: Moment,
    pub what: ElectionEvent,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ElectionEvent {
    /// A candidate campaigned with this value.
    Campaigned {
        value: Octets,
        /// The contender key and the term; `None`: the candidate did not learn that it leads.
        #[serde(rename = "leads")]
        won: Option<(Octets, i64)>,
    },
    /// A leader replaced its value.
    Proclaimed {
        term: i64,
        value: Octets,
        #[serde(rename = "said")]
        outcome: LeaderOutcome,
    },
    Resigned {
        term: i64,
        #[serde(rename = "said")]
        outcome: LeaderOutcome,
    },
    /// A linearizable read of the leader; `None`: there was none.
    Read(Option<Leader>),
    /// An observer received this leader; `None`: there was none. These facts are in the order of `completed`.
    Observed(Option<Leader>),
}

/// The outcome of a leader's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderOutcome {
    Done,
    /// Refused: the client does not lead any more.
    Lost,
    /// The request may have succeeded.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    pub key: Octets,
    pub term: i64,
    pub value: Octets,
}
