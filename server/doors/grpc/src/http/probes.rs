//! `/livez`, `/readyz`, `/health` and `/version`, with the answers of etcd.
//!
//! Invariants:
//! - `/livez` asks only this member. If it needed a quorum, the loss of one would restart all remaining members.
//! - No probe needs credentials, and none shows keys.

use std::fmt::Write as _;
use std::time::Duration;

use http::request::Parts;
use http::{Response, StatusCode};
use quorate_member::{Call, Freshness, Needs, Weight};
use quorate_state::versions::FLOOR;
use serde_json::json;
use tokio::time::{Instant, timeout};
use tonic::body::Body;

use super::{json, query, text};
use crate::etcd::WIRE_VERSION;

/// A check fails after this time. An election takes less with the default settings.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
enum ProbeCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    Certificate,
    Fitness,
}

const LIVE: &[(&str, ProbeCheck)] = &[("serializable_read", ProbeCheck::SerializableRead)];
const READY: &[(&str, ProbeCheck)] = &[
    ("data_corruption", ProbeCheck::DataCorruption),
    ("serializable_read", ProbeCheck::SerializableRead),
    ("linearizable_read", ProbeCheck::LinearizableRead),
    ("non_learner", ProbeCheck::NonLearner),
    ("certificate", ProbeCheck::Certificate),
    ("fitness", ProbeCheck::Fitness),
];

impl ProbeCheck {
    async fn run(self, call: &Call) -> Result<(), String> {
        let fails_if = |fails: bool, reason: &str| if fails { Err(reason.to_owned()) } else { Ok(()) };
        let member = call.member();
        match self {
            Self::DataCorruption => fails_if(member.status().is_diverged(), "alarm activated: CORRUPT"),
            Self::SerializableRead => {
                let read =
                    timeout(PATIENCE, call.read(Freshness::LOCAL, Needs::Nothing, Weight::Light, |_| Ok(()))).await;
                read.map_err(|_| "the store does not answer")?.map_err(|error| error.to_string())?;
                member.tasks().failed().borrow().clone().map_or(Ok(()), Err)
            }
            Self::LinearizableRead => {
                member.stall().map_or(Ok(()), Err)?;
                fails_if(!member.has_leader(), "etcdserver: no leader")?;
                fails_if(member.state_version() < FLOOR, "the state version is too low for this release")?;
                call.clone().until(Instant::now() + PATIENCE).barrier().await.map_err(|error| error.to_string())
            }
            Self::NonLearner => {
                let status = member.status();
                fails_if(!status.is_voter() && !status.is_observer(), "not supported for learner")
            }
            Self::Certificate => fails_if(member.tls().has_expired(), "the certificate of the client port has expired"),
            Self::Fitness => member.stands_aside().map_or(Ok(()), Err),
        }
    }
}

/// `/livez` or `/readyz`. If `only` is not empty, it names a single check.
pub async fn checks(call: &Call, probe: &str, only: &str, head: &Parts) -> Response<Body> {
    let checks = if probe == "livez" { LIVE } else { READY };
    if !only.is_empty() && checks.iter().all(|(name, _)| *name != only) {
        return text(StatusCode::NOT_FOUND, "there is no such check; ?verbose lists them\n");
    }
    let (query, mut report, mut is_ok) = (query(head), String::new(), true);
    for (name, check) in checks {
        if !only.is_empty() && *name != only || has(&query, "exclude", name) {
            continue;
        }
        let result = check.run(call).await;
        is_ok &= result.is_ok();
        // Writing to a string cannot fail.
        let _ = match result {
            Ok(()) => writeln!(report, "[+]{name} ok"),
            Err(reason) => writeln!(report, "[-]{name} failed: {reason}"),
        };
    }
    match (is_ok, query.iter().any(|(name, _)| name == "verbose")) {
        (false, _) => text(StatusCode::SERVICE_UNAVAILABLE, report),
        (true, true) => text(StatusCode::OK, report + "ok\n"),
        (true, false) => text(StatusCode::OK, "ok\n"),
    }
}

pub async fn health(call: &Call, head: &Parts) -> Response<Body> {
    let query = query(head);
    let status = call.member().status();
    let alarms = [("NOSPACE", status.is_short_of_space()), ("CORRUPT", status.is_diverged())];
    let alarm = alarms.into_iter().find(|(name, is_raised)| *is_raised && !has(&query, "exclude", name));
    let reason = match (alarm, has(&query, "serializable", "true")) {
        (Some((name, _)), _) => Some(format!("ALARM {name}")),
        (None, false) if !call.member().has_leader() => Some("RAFT NO LEADER".to_owned()),
        (None, is_local) => {
            let check = if is_local { ProbeCheck::SerializableRead } else { ProbeCheck::LinearizableRead };
            check.run(call).await.err().map(|error| format!("RANGE ERROR:{error}"))
        }
    };
    match reason {
        None => json(StatusCode::OK, &json!({"health": "true", "reason": ""})),
        Some(reason) => json(StatusCode::SERVICE_UNAVAILABLE, &json!({"health": "false", "reason": reason})),
    }
}

/// Clients of etcd choose their paths by these versions.
pub fn version() -> Response<Body> {
    let own = env!("CARGO_PKG_VERSION");
    let versions =
        json!({"etcdserver": WIRE_VERSION, "etcdcluster": WIRE_VERSION, "storage": WIRE_VERSION, "quorate": own});
    json(StatusCode::OK, &versions)
}

fn has(query: &[(String, String)], name: &str, value: &str) -> bool {
    query.iter().any(|given| given.0 == name && given.1.eq_ignore_ascii_case(value))
}
