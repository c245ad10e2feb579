//! Visits all nodes of a subtree of ZooKeeper, with pipelined reads.
//!
//! Invariants:
//! - A node is visited after its parent. A node that is deleted before its turn is not visited.

use quorate_zookeeper_wire::{Acl, Request, Response, Stat};

use super::source::{Source, unexpected_reply};
use crate::failure::Failure;

/// The subtree in which ZooKeeper keeps its own settings and quotas.
pub const RESERVED: &str = "/zookeeper";

/// The unanswered requests. ZooKeeper slows all its clients down once it has 1 000 in its queue.
pub const REQUESTS_MAX: usize = 400;
/// The data of the unanswered reads. ZooKeeper holds their replies in its heap.
pub const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;

pub struct Walk<'s> {
    source: &'s mut Source,
    with_acl: bool,
    /// The paths that are known but not requested. As a stack, it stays short in a deep tree.
    waiting: Vec<String>,
}

pub struct Visited {
    pub path: String,
    pub stat: Stat,
    /// Empty unless the walk asks for it.
    pub acl: Vec<Acl>,
}

/// The server reveals a node's session, but not whether it is a container or has a TTL. An ephemeral node of Quorate
/// may have children from other APIs. It is then copied, so that they are not lost.
pub fn is_ephemeral(stat: &Stat) -> bool {
    stat.ephemeral_owner != 0 && stat.num_children == 0
}

impl<'s> Walk<'s> {
    /// Begins at the tree of now, also if the server is a follower that lags.
    pub async fn begin(source: &'s mut Source, top: &str, with_acl: bool) -> Result<Self, Failure> {
        source.send(Request::Sync { path: top.to_owned() });
        source.next().await?;
        Ok(Self { source, with_acl, waiting: vec![top.to_owned()] })
    }

    pub async fn next(&mut self) -> Result<Option<Visited>, Failure> {
        loop {
            while self.source.unanswered() < REQUESTS_MAX
                && let Some(path) = self.waiting.pop()
            {
                self.source.send(Request::GetChildren2 { path: path.clone(), watch: false });
                if self.with_acl {
                    self.source.send(Request::GetAcl { path });
                }
            }
            if self.source.unanswered() == 0 {
                return Ok(None);
            }
            if let Some(visited) = self.receive().await? {
                return Ok(Some(visited));
            }
        }
    }

    async fn receive(&mut self) -> Result<Option<Visited>, Failure> {
        let (request, children) = self.source.next().await?;
        let no_acl = Response::Acl { acl: Vec::new(), stat: Stat::default() };
        let acl = if self.with_acl { self.source.next().await?.1 } else { Some(no_acl) };
        let (Some(children), Some(acl)) = (children, acl) else { return Ok(None) };
        let (Request::GetChildren2 { path, .. }, Response::Children2 { names, stat }, Response::Acl { acl, .. }) =
            (request, children, acl)
        else {
            return Err(unexpected_reply());
        };
        let parent = path.trim_end_matches('/');
        self.waiting
            .extend(names.into_iter().map(|name| [parent, "/", &name].concat()).filter(|path| path != RESERVED));
        Ok(Some(Visited { path, stat, acl }))
    }
}
