//! Passwords and tokens that change while a client runs.
//!
//! Invariants:
//! - A source is never called with a lock held.

use std::io;
use std::sync::Arc;

use super::Credentials;
use crate::config::ClientBuilder;

/// Gives the current password or token.
pub(crate) type Source = Arc<dyn Fn() -> io::Result<String> + Send + Sync>;

impl ClientBuilder {
    /// Like [`Self::user`], for a password that may change. `password` is called when the client is built, and before
    /// each login. It runs on the runtime, so it must be quick. If a later call fails, the last password stays.
    ///
    /// After the cluster has refused a password that was right before, calls wait for a new one until their deadline.
    /// They do so for one minute.
    ///
    /// ```no_run
    /// let read = || Ok(std::fs::read_to_string("/run/secrets/password")?.trim_end().to_owned());
    /// let builder = quorate::Client::builder().endpoints(["https://n1"]).user_with("alice", read);
    /// ```
    #[must_use]
    pub fn user_with(
        mut self,
        name: impl Into<String>,
        password: impl Fn() -> io::Result<String> + Send + Sync + 'static,
    ) -> Self {
        self.credentials = Credentials::Read { user: Some(name.into()), source: Arc::new(password) };
        self
    }

    /// Like [`Self::token`], for a token that may be replaced. `token` is called when the client is built, and after each
    /// refusal of the token. It runs on the runtime, so it must be quick. If a later call fails, the last token stays.
    ///
    /// ```no_run
    /// let read = || Ok(std::fs::read_to_string("/run/secrets/token")?.trim().to_owned());
    /// let builder = quorate::Client::builder().endpoints(["https://n1"]).token_with(read);
    /// ```
    #[must_use]
    pub fn token_with(mut self, token: impl Fn() -> io::Result<String> + Send + Sync + 'static) -> Self {
        self.credentials = Credentials::Read { user: None, source: Arc::new(token) };
        self
    }
}
