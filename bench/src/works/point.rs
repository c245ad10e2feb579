//! Works on single keys: put, get, compare-and-put, and the mix of puts and gets.
//!
//! Invariants:
//! - Puts and gets use existing keys, which are chosen at random with equal probability.
//! - Every compare holds, because each caller has its own key and knows the revision of its last change.

use rand::RngExt as _;
use tokio::time::sleep;

use crate::failure::Result;
use crate::keys::{Values, key, own_key};
use crate::load::Caller;
use crate::plan::{FAILOVER_PAUSE, KEYS, MIXED_PUTS};

pub async fn put(caller: Caller) -> Result<Caller> {
    points(caller, 100, false).await
}

/// Like [`put`], but a failed put is counted, and its caller goes on.
pub async fn put_despite_errors(mut caller: Caller) -> Result<Caller> {
    let mut random = caller.random();
    let mut values = Values::new(&mut random);
    while let Some(connection) = caller.next_turn() {
        let result = connection.put(key(random.random_range(0..KEYS)), values.fresh(), 0).await;
        if let Err(failure) = result {
            caller.failed(failure);
            sleep(FAILOVER_PAUSE).await;
        }
    }
    Ok(caller)
}

pub async fn get(caller: Caller) -> Result<Caller> {
    points(caller, 0, false).await
}

pub async fn get_serializable(caller: Caller) -> Result<Caller> {
    points(caller, 0, true).await
}

pub async fn mixed(caller: Caller) -> Result<Caller> {
    points(caller, MIXED_PUTS, false).await
}

/// `puts` is the number of puts per 100 operations. The others are gets.
async fn points(mut caller: Caller, puts: u32, serializable: bool) -> Result<Caller> {
    let mut random = caller.random();
    let mut values = Values::new(&mut random);
    while let Some(connection) = caller.next_turn() {
        let key = key(random.random_range(0..KEYS));
        if random.random_range(0..100) < puts {
            connection.put(key, values.fresh(), 0).await?;
        } else {
            connection.get(key, serializable).await?;
        }
    }
    Ok(caller)
}

pub async fn compare_and_put(mut caller: Caller) -> Result<Caller> {
    let (key, mut values) = (own_key("compare", caller.number), Values::new(&mut caller.random()));
    let mut revision = caller.connection().put(key.clone(), values.fresh(), 0).await?;
    while let Some(connection) = caller.next_turn() {
        revision = connection.compare_and_put(key.clone(), values.fresh(), revision).await?;
    }
    Ok(caller)
}
