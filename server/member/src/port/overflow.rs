//! Refuses a client's connection in such a way that its library connects to another member.
//!
//! Invariants:
//! - A refused connection is closed within a second, and at most [`GOODBYES_MAX`] of them are open at a time.

use std::sync::Arc;

use quorate_base::net::goodbye::GOODBYE_TIMEOUT;
use quorate_base::runbook::Symptom;
use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_base::tls::Tls;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Door;

/// This many refused clients get the reason at the same time. Others are only disconnected.
const GOODBYES_MAX: usize = 32;

/// Refuses connections. Logs the first refusal, and the end of the overload.
pub struct Overflow {
    goodbyes: Arc<Semaphore>,
    refused: u64,
}

impl Default for Overflow {
    fn default() -> Self {
        Self { goodbyes: Arc::new(Semaphore::new(GOODBYES_MAX)), refused: 0 }
    }
}

impl Overflow {
    /// Call it for each connection that is not refused.
    pub fn accepted(&mut self) {
        if self.refused > 0 {
            tracing::info!(refused = self.refused, "there is room for connections again");
            self.refused = 0;
        }
    }

    /// Refuses a connection for this reason.
    pub fn refuse<D: Door>(&mut self, stream: TcpStream, tls: &Tls, reason: &str, tasks: &Tasks) {
        if self.refused == 0 {
            let see = Symptom::Connections.link();
            tracing::warn!(reason, see, "too many connections: further clients are sent to other members");
        }
        self.refused += 1;
        if let Ok(permit) = Arc::clone(&self.goodbyes).try_acquire_owned() {
            let reason = format!("{reason}; use another member");
            let tls = tls.clone();
            tasks.spawn(Task::Connection, &Handle::current(), async move {
                let _permit = permit;
                let goodbye = async {
                    if let Some(socket) = tls.accept(stream).await {
                        D::refuse(socket, reason).await;
                    }
                };
                // The connection is closed, whether the goodbye was in time or not.
                let _ = timeout(GOODBYE_TIMEOUT, goodbye).await;
                Ok::<(), std::convert::Infallible>(())
            });
        }
    }
}
