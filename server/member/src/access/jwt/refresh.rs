//! Keeps the stored keys of issuers current. The leader fetches them, and other members ask it when they meet an unknown key.
//!
//! Invariants:
//! - Only a change of the keys goes into the log. After a failure, the stored keys stay.
//! - Tokens with unknown keys cause at most one fetch a minute for each issuer, and one question a second at each member.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message as _;
use quorate_base::runtime::latest;
use quorate_consensus::Leadership;
use quorate_proto::peer::{IssuerFetch, IssuersQuestion, IssuersReport};
use quorate_state::accounts::{AccountChange, Issuer, IssuerChange, KeySource};
use quorate_state::command::Command;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::fetch::current_keys;
use crate::{Member, while_leading};

const FETCH_EVERY: Duration = Duration::from_mins(5);
/// The pause after a failed fetch, and the least time between two fetches for unknown keys.
const FETCH_PAUSE: Duration = Duration::from_mins(1);
/// A call with an unknown key waits this long for the fetch.
const WAIT_FOR_FETCH: Duration = Duration::from_secs(2);
/// The leader's answer may take this much longer.
const ROUND_TRIP: Duration = Duration::from_millis(500);
/// A member uses an answer of the leader for this long.
const ASK_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct KeyFetches {
    /// The issuers whose keys this member fetches, while it leads.
    followed: Mutex<BTreeMap<String, Arc<FollowedIssuer>>>,
    /// When this member last asked for the keys of each issuer, and the time of the leader's last fetch then.
    asked: tokio::sync::Mutex<BTreeMap<String, (Instant, i64)>>,
}

struct FollowedIssuer {
    state: latest::Sender<FetchState>,
    demand: Notify,
}

#[derive(Clone, Default)]
struct FetchState {
    /// When the last successful fetch began, in ms since 1970.
    fetched_ms: i64,
    failure: Option<String>,
    is_due: bool,
    demanded: Option<Instant>,
}

/// Forgets the issuers when this member stops leading, so that its alarms end.
struct Following<'m>(&'m KeyFetches);

impl Drop for Following<'_> {
    fn drop(&mut self) {
        self.0.followed.lock().clear();
    }
}

/// Runs the job whenever this member leads. It completes only when the member has stopped.
pub(crate) async fn run(member: Arc<Member>) -> Result<(), Infallible> {
    while_leading(&member, || lead(&member)).await;
    Ok(())
}

/// Follows the issuers that have a server, and begins anew when their settings change.
async fn lead(member: &Arc<Member>) -> Infallible {
    let with_servers = || {
        let mut issuers = member.authenticator.issuers().map(|trusted| trusted.issuers.clone()).unwrap_or_default();
        issuers.retain(|(_, issuer)| issuer.source != KeySource::File);
        issuers
    };
    let is_same = |((name, issuer), (other_name, other)): (&(String, Issuer), &(String, Issuer))| {
        name == other_name && issuer.has_source_of(other)
    };
    let mut accounts = member.hub.accounts();
    loop {
        accounts.borrow_and_update();
        let (issuers, _following) = (with_servers(), Following(&member.key_fetches));
        let changed = async {
            while accounts.changed().await.is_ok() {
                let now = with_servers();
                if now.len() != issuers.len() || !now.iter().zip(&issuers).all(is_same) {
                    return;
                }
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = changed => {}
            _ = join_all(issuers.iter().map(|(name, issuer)| follow(member, name, issuer))), if !issuers.is_empty() => {}
        }
    }
}

async fn follow(member: &Arc<Member>, name: &str, issuer: &Issuer) -> Infallible {
    let state = latest::Sender::new(FetchState { is_due: true, ..FetchState::default() });
    let followed = Arc::new(FollowedIssuer { state, demand: Notify::new() });
    member.key_fetches.followed.lock().insert(name.to_owned(), Arc::clone(&followed));
    loop {
        let (began, began_ms) = (Instant::now(), member.tasks.wall_ms());
        let failure = refresh(member, name, issuer).await.err();
        if let Some(reason) = &failure {
            tracing::warn!(issuer = name, reason, "the keys of an issuer cannot be fetched; the stored ones stay");
        }
        let pause = if failure.is_some() { FETCH_PAUSE } else { FETCH_EVERY };
        followed.state.send_if_modified(|state| {
            state.fetched_ms = if failure.is_none() { began_ms } else { state.fetched_ms };
            // A demand during the fetch may be for a key that is newer than the answer.
            (state.failure, state.is_due) = (failure, state.demanded.is_some_and(|at| at > began));
            true
        });
        tokio::select! {
            biased;
            () = followed.demand.notified() => {}
            () = sleep(pause) => {}
        }
    }
}

async fn refresh(member: &Arc<Member>, name: &str, issuer: &Issuer) -> Result<(), String> {
    let keys = current_keys(&member.tasks, issuer).await?;
    let stored = member.authenticator.issuers().map_err(|error| error.to_string())?;
    if stored.issuers.iter().any(|(other, stored)| other == name && stored.keys == keys) {
        return Ok(());
    }
    let count = keys.len();
    let change = IssuerChange::Fetched { name: name.to_owned(), issuer: Issuer { keys, ..issuer.clone() } };
    let written = member.own_call().write(None, Command::Accounts(AccountChange::Issuers(Box::new(change)))).await;
    written.map_err(|error| format!("the new keys were not stored: {error}"))?;
    tracing::info!(issuer = name, keys = count, "the keys of an issuer have changed");
    Ok(())
}

impl KeyFetches {
    pub(crate) fn alarms(&self) -> Vec<String> {
        let failed = self.report().fetches.into_iter().filter(|fetch| !fetch.failure.is_empty());
        let alarm = |IssuerFetch { issuer, failure, .. }| {
            format!(
                "the keys of the issuer {issuer} cannot be fetched, so only tokens of its stored keys log in: {failure}"
            )
        };
        failed.map(alarm).collect()
    }

    /// The leader's answer. If `refresh` names an issuer, its keys are fetched first, unless that was asked for lately.
    pub(crate) async fn answer(&self, refresh: &str) -> IssuersReport {
        let followed = self.followed.lock().get(refresh).cloned();
        if let Some(followed) = followed {
            let is_granted = followed.state.send_if_modified(|state| {
                let is_granted = state.demanded.is_none_or(|at| at.elapsed() >= FETCH_PAUSE);
                if is_granted {
                    (state.demanded, state.is_due) = (Some(Instant::now()), true);
                }
                is_granted
            });
            if is_granted {
                followed.demand.notify_one();
            }
            let mut state = followed.state.subscribe();
            // After a timeout, the answer has the time of an earlier fetch.
            let _ = timeout(WAIT_FOR_FETCH, async { state.wait_for(|state| !state.is_due).await.is_ok() }).await;
        }
        self.report()
    }

    fn report(&self) -> IssuersReport {
        let fetch = |(name, followed): (&String, &Arc<FollowedIssuer>)| {
            let FetchState { fetched_ms, failure, .. } = followed.state.borrow().clone();
            IssuerFetch { issuer: name.clone(), fetched_ms, failure: failure.unwrap_or_default() }
        };
        IssuersReport { fetches: self.followed.lock().iter().map(fetch).collect() }
    }
}

impl Member {
    /// Makes the leader fetch the keys of an issuer. Returns when its last successful fetch began, or 0.
    pub(crate) async fn refresh_keys(&self, issuer: &str) -> i64 {
        let ask = async {
            let mut asked = self.key_fetches.asked.lock().await;
            asked.retain(|_, (at, _)| at.elapsed() < ASK_EVERY);
            if let Some((_, fetched_ms)) = asked.get(issuer) {
                return *fetched_ms;
            }
            let fetches = self.leaders_fetches(issuer).await;
            let fetched_ms = fetches.iter().find(|fetch| fetch.issuer == issuer).map_or(0, |fetch| fetch.fetched_ms);
            asked.insert(issuer.to_owned(), (Instant::now(), fetched_ms));
            fetched_ms
        };
        timeout(WAIT_FOR_FETCH + 2 * ROUND_TRIP, ask).await.unwrap_or(0)
    }

    /// The list is empty if the leader does not answer.
    pub(crate) async fn leaders_fetches(&self, refresh: &str) -> Vec<IssuerFetch> {
        let leadership = *self.consensus.leadership().borrow();
        let Leadership::Following { leader } = leadership else {
            return self.key_fetches.answer(refresh).await.fetches;
        };
        let Some(leader) = self.members().into_iter().find(|record| Some(record.id) == leader) else {
            return Vec::new();
        };
        let question = Bytes::from(IssuersQuestion { refresh: Some(refresh.to_owned()) }.encode_to_vec());
        let asked = self.consensus.report_of(leader.id, &leader.peer_address, question);
        let answer = timeout(WAIT_FOR_FETCH + ROUND_TRIP, asked).await.ok().and_then(Result::ok);
        answer.and_then(|body| IssuersReport::decode(body).ok()).unwrap_or_default().fetches
    }
}
