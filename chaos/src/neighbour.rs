//! A neighbour: another user of the cluster, who writes, lists, deletes or connects without restraint. It uses etcd's
//! API in plain text, because deletes have no bound there.
//!
//! Invariants:
//! - It touches only keys below [`Neighbour::HOME`], and records nothing.
//! - It never backs off, and repeats a call that fails.
//! - It yields before each repetition. On a runtime that shuts down, calls fail at once, and the task would never end.

use std::collections::VecDeque;
use std::sync::Arc;

use etcd_client::{Client, ConnectOptions, DeleteOptions, Error, GetOptions, Txn, TxnOp};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};

/// A transaction may have 128 operations.
const KEYS_PER_TXN: usize = 100;
const LISTED_KEYS: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Noise {
    Writes,
    Lists,
    /// Creates many keys, and deletes them in one call.
    Deletes,
    /// Opens connections, logs in on each, and leaves them open.
    Connects,
}

impl Noise {
    pub const ALL: [Self; 4] = [Self::Writes, Self::Lists, Self::Deletes, Self::Connects];
}

#[derive(Debug, Clone)]
pub struct Neighbour {
    pub endpoints: Vec<String>,
    /// A name and a password.
    pub user: (String, String),
    /// The number of calls at once.
    pub callers: usize,
    /// The size of the values that it writes and lists.
    pub value_bytes: usize,
    pub deleted_keys: usize,
    pub connections_per_caller: usize,
}

/// The noise ends when this is dropped.
pub struct Disturbance {
    /// The number of writes, lists, deletes or connections that have succeeded.
    pub done: watch::Receiver<usize>,
    _callers: JoinSet<()>,
}

impl Neighbour {
    pub const HOME: &str = "/quorate-neighbour";

    /// A neighbour that a small machine can bear beside other clients.
    pub fn small(endpoints: Vec<String>, user: (String, String)) -> Self {
        Self { endpoints, user, callers: 16, value_bytes: 1_000, deleted_keys: 2_000, connections_per_caller: 8 }
    }

    pub fn disturb(&self, noise: Noise) -> Disturbance {
        let (count, done) = watch::channel(0);
        let (neighbour, mut callers) = (Arc::new(self.clone()), JoinSet::new());
        for caller in 0..if noise == Noise::Deletes { 1 } else { self.callers } {
            callers.spawn(Arc::clone(&neighbour).keep_calling(noise, caller, count.clone()));
        }
        Disturbance { done, _callers: callers }
    }

    async fn keep_calling(self: Arc<Self>, noise: Noise, caller: usize, count: watch::Sender<usize>) {
        let mut open = VecDeque::new();
        for endpoint in self.endpoints.iter().cycle().skip(caller) {
            yield_now().await;
            if open.is_empty() || noise == Noise::Connects {
                let options = ConnectOptions::new().with_user(&self.user.0, &self.user.1);
                let Ok(client) = Client::connect([endpoint], Some(options)).await else { continue };
                open.truncate(self.connections_per_caller);
                open.push_front(client);
            }
            if self.call(noise, caller, &open[0]).await.is_ok() {
                count.send_modify(|done| *done += 1);
            }
        }
    }

    async fn call(&self, noise: Noise, caller: usize, client: &Client) -> Result<(), Error> {
        let mut kv = client.kv_client().max_decoding_message_size(usize::MAX);
        let prefix = format!("{}/{noise:?}/", Self::HOME);
        match noise {
            Noise::Writes => drop(kv.put(format!("{prefix}{caller}"), vec![7; self.value_bytes], None).await?),
            Noise::Lists => {
                if kv.get(&*prefix, Some(GetOptions::new().with_prefix())).await?.kvs().len() < LISTED_KEYS {
                    kv.put(format!("{prefix}{}", caller % LISTED_KEYS), vec![7; self.value_bytes], None).await?;
                }
            }
            Noise::Deletes => {
                let create = |first: usize| {
                    let puts = (first..first + KEYS_PER_TXN).map(|n| TxnOp::put(format!("{prefix}{n:08}"), "", None));
                    let (mut kv, txn) = (kv.clone(), Txn::new().and_then(puts.collect::<Vec<_>>()));
                    async move { kv.txn(txn).await.map(drop) }
                };
                let firsts = futures::stream::iter((0..self.deleted_keys).step_by(KEYS_PER_TXN));
                firsts.map(Ok).try_for_each_concurrent(self.callers, create).await?;
                // A long delete outlasts the member's deadline. The repetition then ends after it.
                while kv.delete(&*prefix, Some(DeleteOptions::new().with_prefix())).await.is_err() {
                    yield_now().await;
                }
            }
            Noise::Connects => {}
        }
        Ok(())
    }
}
