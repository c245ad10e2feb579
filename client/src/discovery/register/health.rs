//! Calls the program's health function, and yields each result that differs from the one before.
//!
//! Invariants:
//! - At most one call runs. It has a task of its own, so the registration notices a call that blocks its thread.
//! - A note quotes no error, because a message may have a URL with a password. Only the program's log gets the message.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, Stream};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::discovery::instance::Health;
use crate::tasks::{self, Task};

/// The error is the text of the program's error.
type Function = dyn Fn() -> BoxFuture<'static, Result<Health, String>> + Send + Sync;

#[derive(Clone)]
pub(super) struct HealthFunction {
    pub(super) function: Option<Arc<Function>>,
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) health: Health,
    pub(super) note: String,
}

impl Default for HealthFunction {
    fn default() -> Self {
        Self { function: None, interval: Duration::from_secs(2), timeout: Duration::from_secs(5) }
    }
}

impl std::fmt::Debug for HealthFunction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HealthFunction").field("interval", &self.interval).finish_non_exhaustive()
    }
}

impl HealthFunction {
    /// Without a function, the stream is empty.
    pub(super) fn reports(self, runtime: Handle) -> impl Stream<Item = Report> {
        futures::stream::unfold(Calls { settings: self, runtime, last: None, cancelled: None }, async |mut calls| {
            let function = calls.settings.function.clone()?;
            Some((calls.next_change(&function).await, calls))
        })
    }
}

struct Calls {
    settings: HealthFunction,
    runtime: Handle,
    last: Option<Report>,
    /// Completes when a cancelled call has ended. A call that blocks its thread ends late.
    cancelled: Option<oneshot::Receiver<Result<Health, String>>>,
}

impl Calls {
    async fn next_change(&mut self, function: &Arc<Function>) -> Report {
        loop {
            if self.last.is_some() {
                sleep(self.settings.interval).await;
            }
            let (report, message) = self.call(function.clone()).await;
            if self.last.replace(report.clone()).as_ref() != Some(&report) {
                if !report.note.is_empty() {
                    tracing::warn!(error = message, "the instance is {}: {}", report.health, report.note);
                }
                return report;
            }
        }
    }

    async fn call(&mut self, function: Arc<Function>) -> (Report, Option<String>) {
        if let Some(cancelled) = self.cancelled.take() {
            let _ = cancelled.await;
        }
        let (returned, mut result) = oneshot::channel();
        let _task = tasks::spawn(&self.runtime, Task::Health, async move {
            let result = AssertUnwindSafe(async { function().await }).catch_unwind().await;
            let _ = returned.send(result.unwrap_or_else(|_| Err("a panic".to_owned())));
        });
        let report = |health, note: &str| Report { health, note: note.to_owned() };
        match timeout(self.settings.timeout, &mut result).await {
            Ok(Ok(Ok(Health::Passing | Health::Unspecified))) => (report(Health::Passing, ""), None),
            Ok(Ok(Ok(Health::Warning))) => (report(Health::Warning, "the health function says so"), None),
            Ok(Ok(Ok(_))) => (report(Health::Critical, "the health function says so"), None),
            Ok(failed) => {
                (report(Health::Critical, "the health function has failed"), failed.ok().and_then(Result::err))
            }
            Err(_) => {
                self.cancelled = Some(result);
                let note = format!("the health function has not returned within {:?}", self.settings.timeout);
                (report(Health::Critical, &note), None)
            }
        }
    }
}
