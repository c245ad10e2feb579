//! Lists all locks and elections.

use bytes::Bytes;
use quorate_proto::v1;
use quorate_proto::v1::list_locks_response::Kind;

use super::Contender;
use crate::call::CallOptions;
use crate::client::Client;
use crate::kv::{fresh, single_request};
use crate::types::{Header, IntoBytes};

impl Client {
    /// Lists the held locks and elections of all APIs that the caller may read. Members of version 0.2 refuse
    /// this call.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for lock in client.list_locks().prefix("jobs/").await?.locks {
    ///     println!("{:?}: {} wait", lock.name, lock.waiting);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn list_locks(&self) -> ListLocks {
        ListLocks { client: self.clone(), request: v1::ListLocksRequest::default(), options: CallOptions::default() }
    }
}

/// A query for one page of locks; made by [`Client::list_locks`].
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct ListLocks {
    client: Client,
    request: v1::ListLocksRequest,
    options: CallOptions,
}

single_request!(ListLocks => LocksPage);
fresh!(ListLocks);

impl ListLocks {
    /// Returns only names that begin with these bytes.
    pub fn prefix(mut self, prefix: impl IntoBytes) -> Self {
        self.request.prefix = prefix.into_bytes();
        self
    }

    /// Begins after this name. For the next page, pass the last name of the page before.
    pub fn after(mut self, name: impl IntoBytes) -> Self {
        self.request.after = name.into_bytes();
        self
    }

    /// Returns the locks of at most this many names: up to 1 000, by default 100.
    pub fn limit(mut self, locks: u32) -> Self {
        self.request.limit = locks;
        self
    }

    /// Returns at most this many waiters of each lock: up to 100, by default 10.
    pub fn waiters_max(mut self, waiters: u32) -> Self {
        self.request.waiters_max = waiters;
        self
    }
}

/// The answer to a [`ListLocks`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocksPage {
    /// The answering member. Each lock is at least as new as this revision.
    pub header: Header,
    /// In byte order of their names. A name has one entry for each of its kinds.
    pub locks: Vec<ListedLock>,
    /// More locks follow.
    pub more: bool,
}

/// A lock or an election, with its queue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedLock {
    /// Its name.
    pub name: Bytes,
    /// All holders, or the leader.
    pub holders: Vec<Contender>,
    /// The first waiters, in the order of the queue.
    pub waiters: Vec<Contender>,
    /// The number of all waiters.
    pub waiting: u64,
    /// For an election: the first 1 024 bytes of the leader's value. An election with an empty value looks like a lock.
    pub leader_value: Option<Bytes>,
    /// How it is stored. Members of version 0.3 list only [`LockKind::Contenders`].
    pub kind: LockKind,
}

/// The kinds of a [`ListedLock`]. Only the first has tokens, and works with the other calls for locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockKind {
    /// A lock or an election of Quorate's API, or of etcd's.
    Contenders,
    /// A key that a session of Consul's API holds. Its waiters are unknown.
    HeldKey,
    /// The ephemeral sequential children of a node, as the recipes of `ZooKeeper` make them. The first one is listed as
    /// the holder, although a recipe may let several hold.
    NodeQueue,
}

impl From<v1::ListLocksResponse> for LocksPage {
    fn from(answer: v1::ListLocksResponse) -> Self {
        let locks = answer.locks.into_iter().map(|lock| ListedLock {
            kind: match lock.kind() {
                Kind::Contenders => LockKind::Contenders,
                Kind::HeldKey => LockKind::HeldKey,
                Kind::NodeQueue => LockKind::NodeQueue,
            },
            name: lock.name,
            holders: lock.holders.into_iter().map(Into::into).collect(),
            waiters: lock.waiters.into_iter().map(Into::into).collect(),
            waiting: lock.waiting,
            leader_value: lock.is_election.then_some(lock.leader_value),
        });
        Self { header: answer.header.into(), locks: locks.collect(), more: answer.more }
    }
}
