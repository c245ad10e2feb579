//! The lock works: one operation takes a lock and releases it.
//!
//! - `alone`: each caller has its own lock, so no caller waits. An operation costs two writes to the log.
//! - `once`: the same without a session, like a script that takes a single lock.
//! - `contended`: all callers want the same lock. The rate is the number of hand-overs.
//!
//! Invariants:
//! - Each caller has its own session, whose lease does not end during the run. With `once`, each lock has its own lease.

use bytes::Bytes;

use crate::failure::Result;
use crate::keys::own_key;
use crate::load::Caller;

pub async fn alone(caller: Caller) -> Result<Caller> {
    let name = own_key("lock", caller.number);
    lock_and_unlock(caller, name).await
}

pub async fn contended(caller: Caller) -> Result<Caller> {
    let name = own_key("contended", caller.round);
    lock_and_unlock(caller, name).await
}

async fn lock_and_unlock(mut caller: Caller, name: Bytes) -> Result<Caller> {
    let session = caller.connection().lock_session().await?;
    while let Some(connection) = caller.next_turn() {
        connection.lock_and_unlock(name.clone(), &session).await?;
    }
    Ok(caller)
}

pub async fn once(mut caller: Caller) -> Result<Caller> {
    let name = own_key("once", caller.number);
    while let Some(connection) = caller.next_turn() {
        connection.lock_once(name.clone()).await?;
    }
    Ok(caller)
}
