//! Credentials while access control is disabled. They refuse nothing yet, but they prepare for the moment when it is
//! enabled: open calls have their principal, and an operator can ask which callers would be refused.
//!
//! Invariants:
//! - The list of callers is bounded, is only in memory, and has no secret.
//! - A caller stays in the list while its connection is open, because a stream makes no further call.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::Request;
use quorate_proto::v1::RefusedCaller;
use quorate_state::accounts::Right;
use quorate_state::command::{Command, Principal};
use tokio::time::Instant;

use super::Authenticator;
use crate::connection::Connection;
use crate::security::call::{self, Call};
use crate::security::caller::Credentials;
use crate::security::recent::Recent;
use crate::security::sessions::{Session, end_of};

/// A caller is listed for ten minutes after its last call.
const LISTED_MS: i64 = 10 * 60_000;
/// One host with one kind of call is one caller. An operator would not read more.
const CALLERS_MAX: usize = 1_024;
/// The open connections that are kept for each caller. One of them is enough to keep it in the list.
const CONNECTIONS_MAX: usize = 16;
/// A member has at most 10 000 connections.
const LOGINS_MAX: usize = 20_000;
/// Paths and reasons are cut after this many characters.
const TEXT_MAX: usize = 500;

/// The callers that access control would refuse.
pub(super) struct RefusedCallers {
    /// By their host, and a hash of the call and of the sender.
    callers: BTreeMap<(IpAddr, u64), Noted>,
    /// The connections on which a right password has arrived. Their clients log in again when they are refused.
    logins: Recent<SocketAddr, ()>,
}

struct Noted {
    caller: RefusedCaller,
    /// By the port of the client.
    connections: BTreeMap<u16, Connection>,
}

impl Default for RefusedCallers {
    fn default() -> Self {
        Self { callers: BTreeMap::new(), logins: Recent::new(LOGINS_MAX) }
    }
}

impl RefusedCallers {
    /// Notes a call. `sender` tells the programs of one host apart, as far as their credentials do.
    fn note(&mut self, call: &Call, sender: &str, now_ms: i64, reason: &str, connection: Option<&Connection>) {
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
            let (address, call, reason) = (from.ip().to_string(), cut(call.path()), cut(reason));
            Noted { caller: RefusedCaller { address, call, reason, last_ms: 0 }, connections: BTreeMap::new() }
        });
        noted.caller.last_ms = now_ms;
        if let Some(connection) =
            connection.filter(|_| noted.connections.get(&from.port()).is_none_or(Connection::is_broken))
        {
            noted.connections.retain(|_, known| !known.is_broken());
            if noted.connections.len() < CONNECTIONS_MAX {
                noted.connections.insert(from.port(), connection.clone());
            }
        }
    }

    fn forget_old(&mut self, now_ms: i64) {
        self.callers.retain(|_, noted| {
            let is_recent = now_ms.saturating_sub(noted.caller.last_ms) < LISTED_MS;
            is_recent || noted.connections.values().any(|connection| !connection.is_broken())
        });
    }
}

impl Authenticator {
    /// The sender of a request, if its credentials will be valid. Otherwise a request that needs a login is noted.
    pub fn sender_while_disabled<B>(&self, request: &Request<B>, needs_login: bool) -> Option<Principal> {
        let credentials = Credentials::of(request);
        let who = credentials.and_then(|credentials| self.look_up(credentials).ok()?.1);
        // The operator who sets up the accounts has no credentials yet.
        let is_wanted = who.is_none() && needs_login && !request.uri().path().contains(".Auth/");
        let Some(call) = request.extensions().get::<Arc<Call>>().filter(|_| is_wanted) else { return who };
        let of_certificate;
        let reason = match credentials {
            None => "no credentials",
            Some(Credentials::Token(text)) if text.starts_with("Basic ") => {
                "a password over HTTP, which was not checked"
            }
            Some(Credentials::Token(text)) if end_of(text).is_some() => "a session that has ended",
            Some(Credentials::Token(_)) => "a token that is unknown or has expired",
            Some(Credentials::Certificate(name)) => {
                of_certificate = format!("the certificate of {name}, which is no user");
                &of_certificate
            }
        };
        let now_ms = self.tasks.wall_ms();
        let mut refused = self.would_refuse.lock();
        if call.address().is_none_or(|from| refused.logins.get(&from).is_none()) {
            refused.note(call, reason, now_ms, reason, request.extensions().get::<Connection>());
        }
        None
    }

    /// A session for a right password. A wrong password is no error yet, and neither is a check that fails.
    pub async fn log_in_while_disabled(&self, name: &str, password: &str, deadline: Instant) -> Option<String> {
        let auth_revision = self.has_password(name, password, deadline).await.ok()??;
        if let Some(from) = call::current().and_then(|call| call.address()) {
            self.would_refuse.lock().logins.insert(from, ());
        }
        self.announced.get_or_try_init(|| self.announce(deadline)).await.ok()?;
        let ends_ms = self.tasks.wall_ms().saturating_add(self.session_ttl_ms());
        Some(self.key().sign(&Session { user: name.to_owned(), auth_revision, ends_ms }))
    }

    /// While access control is disabled, notes the current call if its sender would lack a right.
    pub fn rehearse(&self, who: &Principal, rights: &[Right], command: Option<&Command>) {
        if matches!(who, Principal::Nobody | Principal::Cluster) || self.is_enabled() {
            return;
        }
        if let Ok(Err(refused)) = self.read(|view| view.would_allow(who, rights, command))
            && let Some(call) = call::current()
        {
            self.would_refuse.lock().note(&call, &who.to_string(), self.tasks.wall_ms(), &refused.to_string(), None);
        }
    }

    /// The recent callers that access control would refuse, in order of their hosts.
    pub fn would_refuse(&self) -> Vec<RefusedCaller> {
        let mut refused = self.would_refuse.lock();
        refused.forget_old(self.tasks.wall_ms());
        refused.callers.values().map(|noted| noted.caller.clone()).collect()
    }
}
