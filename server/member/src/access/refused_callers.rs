//! The callers that access control would refuse, if it were enabled.
//!
//! Invariants:
//! - The list is bounded, is only in memory, and has no secret.
//! - A caller stays in the list while its connection is open, because a stream makes no further call.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::sync::Arc;

use quorate_proto::v1::RefusedCaller;

use crate::access::Meter;
use crate::access::meter::ClientLink;

/// A caller is listed for ten minutes after its last call.
const LISTED_MS: i64 = 10 * 60_000;
/// One host with one kind of call is one caller. An operator would not read more.
const CALLERS_MAX: usize = 1_024;
/// The open connections that are kept for each caller. One of them is enough to keep it in the list.
const CONNECTIONS_MAX: usize = 16;
/// Paths and reasons are cut after this many characters.
const TEXT_MAX: usize = 500;

#[derive(Default)]
pub(super) struct RefusedCallers {
    /// By their host, and a hash of the call and of the sender.
    callers: BTreeMap<(IpAddr, u64), Noted>,
}

struct Noted {
    caller: RefusedCaller,
    /// By the port of the client.
    connections: BTreeMap<u16, Arc<ClientLink>>,
}

impl RefusedCallers {
    /// Notes a call. `sender` tells the programs of one host apart, as far as their credentials do.
    pub(super) fn note(
        &mut self,
        call: &Meter,
        sender: &str,
        now_ms: i64,
        reason: &str,
        connection: Option<&Arc<ClientLink>>,
    ) {
        let Some(from) = call.address() else { return };
        let mut hasher = DefaultHasher::new();
        (call.path(), sender).hash(&mut hasher);
        let key = (from.ip(), hasher.finish());
        if self.callers.len() >= CALLERS_MAX && !self.callers.contains_key(&key) {
            self.forget_old(now_ms);
            if self.callers.len() >= CALLERS_MAX {
                return;
            }
        }
        let cut = |text: &str| -> String { text.chars().take(TEXT_MAX).collect() };
        let noted = self.callers.entry(key).or_insert_with(|| {
            let (address, call) = (from.ip().to_string(), cut(call.path()));
            Noted { caller: RefusedCaller { address, call, ..RefusedCaller::default() }, connections: BTreeMap::new() }
        });
        // An operator may have granted the right that an earlier call lacked.
        if noted.caller.reason != reason {
            noted.caller.reason = cut(reason);
        }
        noted.caller.last_ms = now_ms;
        if let Some(connection) =
            connection.filter(|_| noted.connections.get(&from.port()).is_none_or(|known| known.is_broken()))
        {
            noted.connections.retain(|_, known| !known.is_broken());
            if noted.connections.len() < CONNECTIONS_MAX {
                noted.connections.insert(from.port(), Arc::clone(connection));
            }
        }
    }

    /// The recent callers, in order of their hosts.
    pub(super) fn list(&mut self, now_ms: i64) -> Vec<RefusedCaller> {
        self.forget_old(now_ms);
        self.callers.values().map(|noted| noted.caller.clone()).collect()
    }

    fn forget_old(&mut self, now_ms: i64) {
        self.callers.retain(|_, noted| {
            let is_recent = now_ms.saturating_sub(noted.caller.last_ms) < LISTED_MS;
            is_recent || noted.connections.values().any(|connection| !connection.is_broken())
        });
    }
}
