//! A new cluster that begins above `revision-above`. It starts like one that was restored from an empty store: the listed
//! member whose name sorts first makes that store, and the others follow it.
//!
//! Invariants:
//! - That member begins only if a usual first start could, and no listed member has a cluster or a restored snapshot. So
//!   the setting may stay, also when the member loses its disk.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::config::{Config, Start};
use quorate_base::runtime::chance;
use quorate_base::runtime::wall_clock::unix_ms;
use quorate_base::tls::MemberTls;
use quorate_consensus::Consensus;
use quorate_consensus::cluster::first_accounts::first_commands;
use quorate_consensus::cluster::founding::{Starting, Turnout};
use quorate_consensus::data_dir::{DataDir, Mark};
use quorate_consensus::peers::links::{Links, LocalMember};
use quorate_proto::{MemberId, Revision};
use quorate_state::accounts::SecretHash;
use quorate_state::apply::{Entry, LogPosition, Machine, Payload};
use quorate_state::command::Batch;

use super::{RestoreError, RestoreOptions, Restored, begin_cluster, configured_node, fill, open_store};

/// Pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);

/// Makes the store if this member is to begin such a cluster. Returns whether the member may begin one in the usual way.
pub(crate) async fn prepare(config: &Config, root_password: Option<SecretHash>) -> Result<bool, String> {
    let may_found = config.may_found_now();
    let Some(floor) = config.revision_above.filter(|_| may_found && !DataDir::has_cluster(&config.data_dir)) else {
        return Ok(may_found);
    };
    let failed = |error: RestoreError| format!("cannot begin a cluster above revision {floor}: {error}");
    let begins = match &config.start {
        Start::Single => true,
        Start::Join(_) => false,
        Start::Cluster(listed) if listed.iter().any(|(name, _)| *name < config.name) => false,
        Start::Cluster(listed) => are_enough_empty(config, listed).await.map_err(failed)?,
    };
    if begins {
        let new = fill(&config.data_dir, |made| make_store(config, root_password, made)).map_err(failed)?;
        tracing::info!(revision = %new.revision, "the new cluster begins above revision-above");
    }
    Ok(false)
}

/// The setting does nothing in a cluster that exists, which an operator may not expect.
pub(crate) fn warn_if_lower(config: &Config, consensus: &Consensus) {
    let began_at = consensus.restore_note().map_or(Revision::ZERO, |note| note.to);
    if let Some(floor) = config.revision_above.filter(|floor| began_at <= *floor) {
        tracing::warn!(
            "revision-above has no effect: it is {floor}, but the cluster has begun at {began_at}; a restore raises its revision"
        );
    }
}

/// Waits until enough listed members are empty, or until one of them has data.
async fn are_enough_empty(config: &Config, listed: &[(String, String)]) -> Result<bool, RestoreError> {
    let local = LocalMember::new(chance::id(MemberId::new), config.name.clone(), String::new(), None);
    let links = Links::new(Arc::new(local), config.timing, MemberTls::open(config)?);
    tracing::info!("waiting for the other members of --cluster");
    let mut has_advised = false;
    loop {
        let others = listed.iter().filter(|(name, _)| *name != config.name);
        let answers = join_all(others.map(|(_, address)| links.hello(address))).await;
        let starting: Vec<Starting> =
            answers.iter().filter_map(|answer| Starting::of(answer.as_ref().err()?)).collect();
        // A restored member waits for the answer of this one.
        if starting.iter().any(|starting| matches!(starting, Starting::Restored(_)))
            || answers.iter().flatten().any(|answer| answer.cluster_id != 0)
        {
            return Ok(false);
        }
        let empty = answers.iter().flatten().count() + 1;
        let turnout = Turnout { listed: listed.len(), empty, is_any_starting: !starting.is_empty() };
        if turnout.allows_founding(config.founds_with_majority) {
            return Ok(true);
        }
        if let Some(advice) = turnout.advice().filter(|_| !has_advised) {
            tracing::info!("{advice}");
            has_advised = true;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn make_store(config: &Config, root_password: Option<SecretHash>, data_dir: &Path) -> Result<Restored, RestoreError> {
    let dir = DataDir::open(data_dir, &config.name)?;
    let (store, log) = open_store(&dir)?;
    // A cluster begins with its membership, and the first entry of its first leader.
    let blank = |at| Entry { position: LogPosition { term: at, index: at }, payload: Payload::Blank };
    let accounts = root_password.map(|password| {
        let commands = first_commands(config.state_version_max, password);
        Entry {
            position: LogPosition { term: 1, index: 2 },
            payload: Payload::Batch(Batch { stamp_ms: unix_ms(), commands }),
        }
    });
    Machine::open(&store)?.apply(&[blank(0), blank(1)].into_iter().chain(accounts).collect::<Vec<_>>())?;
    let options = RestoreOptions { now_ms: unix_ms(), until: None, revision_above: config.revision_above };
    let restored = begin_cluster(&dir, &store, &log, configured_node(config), options, None)?;
    dir.set(Mark::Restored)?;
    Ok(restored)
}
