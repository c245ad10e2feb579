//! The end of all streams when the member stops.

use std::sync::Arc;

use futures::future::BoxFuture;

use super::Member;

impl Member {
    /// Asks all streams to end, so that their connections can close.
    pub(super) fn close(&self) {
        self.closing.send_replace(true);
    }

    /// Whether streams have to end.
    pub fn is_closing(&self) -> bool {
        *self.closing.borrow() || self.tasks.is_stopping()
    }

    /// Completes when streams have to end. A caller that polls often keeps this future, because a new one costs more.
    pub fn until_closing(self: &Arc<Self>) -> BoxFuture<'static, ()> {
        let member = Arc::clone(self);
        Box::pin(async move { member.closing().await })
    }

    /// Completes when streams have to end.
    pub async fn closing(&self) {
        let mut closing = self.closing.subscribe();
        tokio::select! {
            biased;
            // The sender lives in `self`.
            _ = closing.wait_for(|closing| *closing) => {}
            () = self.tasks.stopped() => {}
        }
    }
}
