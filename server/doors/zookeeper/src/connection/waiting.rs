//! Keeps a session alive while one of its requests waits for the cluster, such as behind a large delete.
//!
//! The pings of the client wait behind that request, and the C client sends none meanwhile. So the member renews the lease
//! by itself, and sends the reply to a ping unasked. Clients match that reply to no request.
//!
//! Invariants:
//! - Each such reply follows a renewal. So a client never counts on a session for longer than the leader does.
//! - Without a quorum, the renewal fails and closes the connection.

use std::convert::Infallible;
use std::time::Duration;

use quorate_zookeeper_wire::{Reply, Response, xid};
use tokio::time::Instant;

use super::SessionConnection;
use crate::hangup::Hangup;
use crate::socket::Stream;

/// A request waits at most this long for a cluster that still renews. A delete of a million keys takes under a minute.
pub(super) const STALL_MAX: Duration = Duration::from_mins(2);

impl<S: Stream> SessionConnection<'_, '_, S> {
    /// Waits for the cluster. An error drops `work`, whose outcome is then unknown.
    pub(super) async fn alive_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Hangup> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            Err(hangup) = self.beat() => Err(hangup),
        }
    }

    /// Safe to cancel.
    async fn beat(&mut self) -> Result<Infallible, Hangup> {
        loop {
            self.beat_timer.as_mut().await;
            let due = self.waiting_since + self.session.beat_interval();
            if self.beat_timer.deadline() < due {
                self.beat_timer.as_mut().reset(due);
                continue;
            }
            if self.logins.call().member().is_closing() {
                return Err(Hangup::Because("this member is shutting down"));
            }
            let began = Instant::now();
            // Boxed, so that the future of each request does not grow.
            Box::pin(self.session.renew_now(self.logins.call())).await?;
            self.waiting_since = began;
            Reply { xid: xid::PING, zxid: self.zxid, result: Ok(Response::Empty) }.encode(self.socket.frame());
            self.flush().await?;
        }
    }
}
