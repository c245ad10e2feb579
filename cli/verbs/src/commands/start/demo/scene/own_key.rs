//! A key that the scene writes again and again, and that a user may edit or delete.
//!
//! Invariants:
//! - Each write is a compare-and-set, so the scene notices every change by a user.
//! - A user's change stays for at least [`USER_CHANGE_STAYS`].

use std::time::Duration;

use quorate::{Client, IntoBytes, Revision};
use tokio::time::Instant;

/// Long enough for a user to try out the editor, the history and the diff of the console.
const USER_CHANGE_STAYS: Duration = Duration::from_mins(15);

pub struct OwnKey {
    key: String,
    /// The last `mod_revision` that the scene has seen. `None`: the key did not exist.
    revision: Option<Revision>,
    paused_until: Instant,
}

impl OwnKey {
    pub fn new(key: impl Into<String>, revision: Option<Revision>) -> Self {
        Self { key: key.into(), revision, paused_until: Instant::now() }
    }

    /// Writes the value, unless a user has changed the key lately. A failed write is not repeated.
    pub async fn write(&mut self, client: &Client, value: impl IntoBytes) {
        if Instant::now() < self.paused_until {
            return;
        }
        let put = client.put(self.key.clone(), value);
        let put = match self.revision {
            Some(revision) => put.expect_revision(revision),
            None => put.expect_absent(),
        };
        match put.await {
            Ok(written) => self.revision = Some(written.header.revision),
            // An own write with an unknown outcome looks like a user's change. The key then only rests for a while.
            Err(error) if error.is_precondition() => self.pause(client).await,
            Err(_) => {}
        }
    }

    async fn pause(&mut self, client: &Client) {
        if let Ok(read) = client.get(self.key.clone()).await {
            self.revision = read.kv.map(|kv| kv.mod_revision);
            self.paused_until = Instant::now() + USER_CHANGE_STAYS;
        }
    }
}
