//! What all clients of a run share: the cluster, the paths, the recorder, and whether the run is over.
//!
//! Invariants:
//! - No pause lasts longer than the run.

use std::time::Duration;

use quorate::{Client, ClientBuilder, Tls};
use quorate_checkers::history::Hold;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::recorder::Recorder;
use crate::rng::Rng;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// `host:port` of each member.
    pub endpoints: Vec<String>,
    /// `None`: the members speak plain text.
    pub tls: Option<Tls>,
    /// The name and the password with which the clients log in. `None`: they have at most a certificate.
    pub user: Option<(String, String)>,
    /// The run writes only below this path.
    pub prefix: String,
    /// The deadline of a native call, including its retries.
    pub patience: Duration,
}

impl Plan {
    /// The settings of a native client for these members.
    pub(crate) fn connect_to(&self, endpoints: &[String]) -> ClientBuilder {
        let mut builder = Client::builder().endpoints(endpoints).stay_at_member();
        if let Some(tls) = &self.tls {
            builder = builder.tls(tls.clone());
        }
        if let Some((name, password)) = &self.user {
            builder = builder.user(name, password);
        }
        builder
    }
}

/// Clones share everything.
#[derive(Clone)]
pub(crate) struct World {
    pub plan: Plan,
    pub recorder: Recorder,
    pub over: watch::Receiver<bool>,
}

/// Paths below the prefix of the run.
impl World {
    /// The keys that clients read and write.
    pub const KEYS: &str = "keys";
    pub const SEQUENTIAL: &str = "sequence";
    /// Keys under leases.
    pub const LEASED: &str = "held";
    pub const LOCKS: &str = "locks";
    /// The lock that clients of both APIs use.
    pub const LOCK: &str = "locks/one";
    pub const PERMITS: &str = "locks/permits";
    pub const ELECTIONS: &str = "elections";
    pub const ELECTION: &str = "elections/one";
    pub const GUESTS: &str = "guests";

    pub fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.plan.prefix)
    }

    pub fn is_over(&self) -> bool {
        *self.over.borrow()
    }

    /// Waits for this time, or until the run is over.
    pub async fn pause(&self, time: Duration) {
        let mut over = self.over.clone();
        // An error means that the run was dropped.
        let _ = tokio::time::timeout(time, over.wait_for(|over| *over)).await;
    }

    /// The settings of a native client that starts with any member.
    pub fn settings(&self, rng: &Rng) -> ClientBuilder {
        self.plan.connect_to(&rng.shuffled(self.plan.endpoints.clone())).deadline(self.plan.patience)
    }

    /// Notes that a client still relies on its hold, if the hold is valid. False: the client must release it, because
    /// it is lost, the run is over, or `until` has passed.
    pub fn keep(&self, hold: &mut Hold, until: Instant, is_valid: impl FnOnce() -> bool) -> bool {
        // A process that is paused after the check relies on nothing later than this.
        let now = self.recorder.moment();
        if !is_valid() {
            return false;
        }
        hold.ended = Some(now);
        Instant::now() < until && !self.is_over()
    }
}

/// The range of all keys below a directory.
pub(crate) fn below(directory: &str) -> (String, String) {
    // '0' is the character after '/'.
    (format!("{directory}/"), format!("{directory}0"))
}
