//! A double barrier: all participants start together and finish together.
//!
//! Each participant has a key `members/<lease>-<random>` below the barrier's key. The key `ready` exists from when all
//! have entered until all have left. A participant that comes while a round is ending waits for the next round.
//!
//! Invariants:
//! - `ready` is written only when all participants are present at the same time, and deleted only when none is left.
//! - A participant whose session has ended counts as having left.

use bytes::Bytes;

use super::{below, changed};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::lease::LeaseGuard;
use crate::txn::{Compare, Op, OpResult, Txn};

/// A double barrier; made by [`Client::double_barrier`]. Participants wait for each other before and after their work.
///
/// After an error of the kind [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire) the participant has lost its session or
/// its place: call [`enter`](Self::enter) again with a live session. For other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client, session: quorate::LeaseGuard) -> quorate::Result<()> {
/// let mut barrier = client.double_barrier("/training/round", 8);
/// barrier.enter(&session).await?;
/// // All eight participants are working.
/// barrier.leave().await?;
/// // All eight participants have finished.
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct DoubleBarrier {
    client: Client,
    members: Bytes,
    ready: Bytes,
    all: Bytes,
    participants: u32,
    own: Option<Bytes>,
}

impl DoubleBarrier {
    pub(super) fn new(client: Client, key: &Bytes, participants: u32) -> Self {
        let (members, ready, all) = (below(key, "/members/"), below(key, "/ready"), below(key, "/"));
        Self { client, members, ready, all, participants, own: None }
    }

    /// Enters, and waits until all participants have entered. If this future is dropped, the participant stays entered:
    /// call `enter` again, or end the session.
    pub async fn enter(&mut self, session: &LeaseGuard) -> Result<()> {
        if self.own.is_none() {
            self.own = Some(below(&self.members, &format!("{}-{:016x}", session.id(), rand::random::<u64>())));
        }
        let own = self.own.clone().unwrap_or_default();
        let join = Txn::when(Compare::absent(&self.ready))
            .then(self.client.put(&own, "").lease(session))
            .otherwise(Op::get(&own));
        loop {
            let answer = self.client.txn(join.clone()).await?;
            // An earlier call was dropped after it had entered, and the round has started meanwhile.
            let there = matches!(answer.results.as_slice(), [OpResult::Get(Some(_))]);
            if answer.succeeded || there {
                break;
            }
            // The last round is still ending, or all its participants have died.
            self.clear().await?;
            let now = self.client.get(&self.ready).await?;
            if now.kv.is_some() {
                session.check()?;
                changed(self.client.watch(&self.all).prefix().no_puts(), now.header.revision).await?;
            }
        }
        loop {
            session.check()?;
            let now = self.client.prefix(&self.all).keys_only().await?;
            if now.kvs.iter().any(|kv| kv.key == self.ready) {
                return Ok(());
            }
            if !now.kvs.iter().any(|kv| kv.key == own) {
                // The participant's key was lost, or the round has already ended.
                self.own = None;
                return Err(Error::HoldLost {
                    name: "the place in the double barrier".to_owned(),
                    reason: crate::Lost::Gone,
                });
            }
            if now.kvs.len() as u64 >= u64::from(self.participants) {
                self.begin(&own).await?;
                continue;
            }
            changed(self.client.watch(&self.all).prefix(), now.header.revision).await?;
        }
    }

    /// Leaves, and waits until all participants have left.
    pub async fn leave(&mut self) -> Result<()> {
        let Some(own) = &self.own else { return Ok(()) };
        let entered = self.client.get(&self.ready).await?.kv.map(|kv| kv.create_revision);
        self.client.delete(own).await?;
        self.own = None;
        loop {
            self.clear().await?;
            let now = self.client.get(&self.ready).await?;
            if now.kv.as_ref().map(|kv| kv.create_revision) != entered || now.kv.is_none() {
                return Ok(());
            }
            changed(self.client.watch(&self.all).prefix().no_puts(), now.header.revision).await?;
        }
    }

    /// Starts the round, because all participants are present.
    async fn begin(&self, own: &Bytes) -> Result<()> {
        let both = vec![Compare::absent(&self.ready), Compare::exists(own)];
        self.client.txn(Txn::when(both).then(Op::put(&self.ready, ""))).await?;
        Ok(())
    }

    /// Ends the round if no participant is left.
    async fn clear(&self) -> Result<()> {
        let nobody = Compare::absent(&self.members).for_prefix();
        self.client.txn(Txn::when(nobody).then(Op::delete(&self.ready))).await?;
        Ok(())
    }
}
