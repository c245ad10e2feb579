//! Calls for operators: who causes load, and which subtrees are large.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::v1;

use crate::call::{ATTEMPT_PART, CallOptions};
use crate::client::Client;
use crate::error::Result;
use crate::types::IntoBytes;

/// A member waits this long for a silent one, after the window.
const SILENT_MEMBER: Duration = Duration::from_secs(2);
/// A member names this many of the largest subtrees.
const LARGEST: usize = 100;

/// The load of a cluster in a short time; made by [`Client::top`]. Each list has the 100 highest rows for each number.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Load {
    /// How long the members have counted.
    pub window: Duration,
    /// Users, API tokens, and the addresses of clients without a user.
    pub callers: Vec<LoadRow>,
    /// Keys, and subtrees with a slash at their end.
    pub subtrees: Vec<LoadRow>,
    /// The members whose load is missing, each with the reason.
    pub missing: Vec<String>,
}

/// The load of one caller or subtree.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoadRow {
    /// The caller or the subtree.
    pub name: Bytes,
    /// The requests that have ended in the window.
    pub requests: u64,
    /// The bytes from a caller, or those of the writes to a subtree.
    pub received_bytes: u64,
    /// The bytes to a caller, or about those that were read from a subtree.
    pub sent_bytes: u64,
    /// The open watches at the end of the window.
    pub watches: u64,
    /// The open connections of a caller.
    pub connections: u64,
    /// One address that has caused this load. It may be empty.
    pub address: String,
}

/// The stored size of the keys with a prefix; made by [`Client::sizes`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sizes {
    /// The 100 largest subtrees, the largest first.
    pub subtrees: Vec<SubtreeSize>,
    /// The number of counted keys.
    pub keys: u64,
    /// The bytes of these keys and their newest values.
    pub stored_bytes: u64,
    /// Further keys were not counted.
    pub more: bool,
}

/// The stored size of one subtree, without its history.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubtreeSize {
    /// A key, or a subtree with a slash at its end.
    pub name: Bytes,
    /// The number of its keys.
    pub keys: u64,
    /// The bytes of its keys and their newest values.
    pub stored_bytes: u64,
}

impl Client {
    /// Counts the load at all members for `window`, which is a minute at most. The names of subtrees have `depth` segments
    /// behind `prefix`. It needs the right `cluster`, but no quorum.
    pub async fn top(&self, prefix: impl IntoBytes, depth: u32, window: Duration) -> Result<Load> {
        let window_ms = u32::try_from(window.as_millis()).unwrap_or(u32::MAX);
        let measuring = (Duration::from_millis(window_ms.into()) + SILENT_MEMBER).div_f64(ATTEMPT_PART);
        let deadline = Some(self.state().config.deadline.saturating_add(measuring));
        let request = v1::TopRequest { prefix: prefix.into_bytes(), depth, window_ms };
        let answer = self.run(request, CallOptions { deadline, write_id: None }).await?;
        let [callers, subtrees] = [answer.callers, answer.subtrees].map(|rows| rows.into_iter().map(row).collect());
        Ok(Load { window: Duration::from_millis(answer.window_ms.into()), callers, subtrees, missing: answer.missing })
    }

    /// Counts the keys with a prefix, by subtrees as in [`Self::top`]. A member reads them in pages of 20 000 keys or 8 MiB,
    /// and at most `pages_max` of them. It needs the right to read the keys, but no quorum.
    pub async fn sizes(&self, prefix: impl IntoBytes, depth: u32, pages_max: usize) -> Result<Sizes> {
        let mut request = v1::SizesRequest { prefix: prefix.into_bytes(), depth, cursor: Bytes::new() };
        let mut sizes = Sizes { more: true, ..Sizes::default() };
        for _ in 0..pages_max {
            let page = self.run(request.clone(), CallOptions::default()).await?;
            request.cursor = page.next_cursor.clone();
            sizes.add(page);
            if !sizes.more {
                break;
            }
        }
        sizes.subtrees.truncate(LARGEST);
        Ok(sizes)
    }
}

impl Sizes {
    fn add(&mut self, page: v1::SizesResponse) {
        self.keys += page.keys;
        self.stored_bytes += page.stored_bytes;
        self.more = !page.next_cursor.is_empty();
        let last = page.subtrees.iter().map(|subtree| subtree.name.clone()).max();
        for v1::sizes_response::Subtree { name, keys, stored_bytes } in page.subtrees {
            match self.subtrees.iter_mut().find(|known| known.name == name) {
                Some(known) => {
                    (known.keys, known.stored_bytes) = (known.keys + keys, known.stored_bytes + stored_bytes);
                }
                None => self.subtrees.push(SubtreeSize { name, keys, stored_bytes }),
            }
        }
        self.subtrees.sort_by_key(|subtree| Reverse(subtree.stored_bytes));
        // The last subtree may go on in the next page.
        let smaller = self.subtrees.split_off(self.subtrees.len().min(LARGEST));
        self.subtrees.extend(smaller.into_iter().filter(|subtree| Some(&subtree.name) == last.as_ref()));
    }
}

fn row(row: v1::LoadRow) -> LoadRow {
    let v1::LoadRow { name, requests, received_bytes, sent_bytes, watches, connections, address } = row;
    LoadRow { name, requests, received_bytes, sent_bytes, watches, connections, address }
}
