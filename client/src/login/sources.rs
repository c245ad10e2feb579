//! Passwords and tokens that change while a client runs.
//!
//! Invariants:
//! - A source is never called with a lock held.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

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

    /// Like [`Self::user_with`], with the first line of a file as the password.
    ///
    /// ```no_run
    /// let builder = quorate::Client::builder().endpoints(["https://n1"]).user_with_file("alice", "/run/secrets/password");
    /// ```
    #[must_use]
    pub fn user_with_file(self, name: impl Into<String>, file: impl Into<PathBuf>) -> Self {
        self.user_with(name, first_line(file.into()))
    }

    /// Like [`Self::token_with`], with the first line of a file as the token.
    #[must_use]
    pub fn token_file(self, file: impl Into<PathBuf>) -> Self {
        let read = first_line(file.into());
        self.token_with(move || Ok(read()?.trim().to_owned()))
    }
}

/// Returns a function that reads the first line of a file.
fn first_line(file: PathBuf) -> impl Fn() -> io::Result<String> + Send + Sync + 'static {
    // A pipe gives its secret only once, and a second read might block.
    let of_pipe = OnceLock::<String>::new();
    move || {
        if let Some(line) = of_pipe.get() {
            return Ok(line.clone());
        }
        let failed = |cause: &str| io::Error::other(format!("{}: {cause}", file.display()));
        let text = crate::named_file::read_text(&file).map_err(|error| failed(&error.to_string()))?;
        let line = text.split(['\r', '\n']).next().filter(|line| !line.is_empty());
        let line = line.ok_or_else(|| failed("its first line is empty"))?.to_owned();
        if std::fs::metadata(&file).is_ok_and(|metadata| !metadata.is_file()) {
            let _ = of_pipe.set(line.clone());
        }
        Ok(line)
    }
}
