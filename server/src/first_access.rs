//! Who may use a new cluster: the settings `root-password-file` and `open-access`.
//!
//! Invariants:
//! - Both act only on a member that may found a cluster, or begins one from a snapshot. One that has served, or follows a
//!   cluster, needs neither.
//! - A founder that other machines reach serves strangers only with `open-access`.

use std::net::ToSocketAddrs as _;
use std::path::Path;
use std::time::Duration;

use quorate_base::config::{Config, Start};
use quorate_base::files::read_first_line;
use quorate_base::tls::plain::is_reachable;
use quorate_consensus::data_dir::{DataDir, Mark};
use quorate_member::access::hash_new_password;
use quorate_state::accounts::SecretHash;
use tokio::time::timeout;

use crate::StartError;
use crate::lost_cluster::until_one_has_a_cluster;

/// A member that must found no cluster looks this long for one that runs. Its members may start at the same time.
const SEARCH_MAX: Duration = Duration::from_secs(5);

fn may_found(config: &Config) -> bool {
    !DataDir::has_cluster(&config.data_dir) && config.may_found_now() && !matches!(config.start, Start::Join(_))
}

/// False: this member must found no cluster, and another listed member has one.
pub(crate) async fn allows_founding(config: &Config) -> Result<bool, StartError> {
    let Err(refusal) = check(config).and_then(|()| password_text(config)) else { return Ok(true) };
    if config.start.listed().len() < 2 {
        return Err(refusal);
    }
    let found = timeout(SEARCH_MAX, until_one_has_a_cluster(config, config.start.listed())).await;
    found.map_err(|_| refusal)??;
    Ok(false)
}

/// Refuses settings with which this member would found a cluster that serves strangers.
pub(crate) fn check(config: &Config) -> Result<(), StartError> {
    let Some(gap) = gap(config).filter(|_| may_found(config) && !config.first_access.is_open) else { return Ok(()) };
    let follower = follower(config);
    Err(StartError::Access(format!(
        "this member would found a cluster that strangers can read and change: {gap}. To secure it, give all founders \
         --root-password-file and --tls-dir; `quorate prepare HOST...` writes all that. To serve everybody, add \
         --open-access, or set QUORATE_OPEN_ACCESS=on{follower}"
    )))
}

/// The first way in for a stranger on another machine.
fn gap(config: &Config) -> Option<String> {
    // An address that cannot be resolved gets its own error later.
    let is_exposed = |address: &&String| address.to_socket_addrs().is_ok_and(|mut all| all.any(|it| is_reachable(&it)));
    let needs_certificate = config.client_tls.as_ref().is_some_and(|tls| tls.must_authenticate && !tls.optional);
    let doors = [&config.zookeeper_listen, &config.consul_listen, &config.eureka_listen].into_iter().flatten();
    let with_tls = [&config.listen].into_iter().chain(doors).filter(|_| !needs_certificate);
    let open = with_tls.chain(&config.dns_listen).find(is_exposed);
    if let (Some(address), None) = (open, &config.first_access.root_password_file) {
        return Some(format!("other machines reach {address}, and there is no access control"));
    }
    let is_plain = config.peer_tls.as_ref().is_none_or(|tls| tls.optional);
    let peers = Some(&config.peer_listen).filter(|_| is_plain).filter(is_exposed)?;
    let cause = if config.peer_tls.is_some() { " (leave out `tls = optional`)" } else { "" };
    Some(format!("other machines reach its peer port {peers} without TLS, which bypasses access control{cause}"))
}

/// The hash of the first password, if this member may need it.
pub(crate) fn root_password(config: &Config) -> Result<Option<SecretHash>, StartError> {
    let hash = |password: String| hash_new_password(&password).map_err(|error| unusable(config, &error.to_string()));
    if !Mark::Restored.is_in(&config.data_dir) {
        return password_text(config)?.map(hash).transpose();
    }
    // Most snapshots have access control, so a missing file must not stop a recovery.
    let without_password = |error: StartError| {
        tracing::info!("if the snapshot has no access control, root needs `quorate recover`: {error}");
        SecretHash::UNUSABLE
    };
    let file = config.first_access.root_password_file.as_ref().filter(|_| !config.first_access.is_open);
    Ok(file.map(|file| first_line(config, file).and_then(hash).unwrap_or_else(without_password)))
}

fn password_text(config: &Config) -> Result<Option<String>, StartError> {
    let is_needed = may_found(config) || Mark::Unsecured.is_in(&config.data_dir);
    let file = config.first_access.root_password_file.as_ref().filter(|_| is_needed);
    file.map(|file| first_line(config, file)).transpose()
}

fn first_line(config: &Config, file: &Path) -> Result<String, StartError> {
    let password = read_first_line(file).map_err(|error| unusable(config, &error.to_string()))?;
    password.ok_or_else(|| unusable(config, "its first line is empty"))
}

fn unusable(config: &Config, reason: &str) -> StartError {
    let file = config.first_access.root_password_file.clone().unwrap_or_default();
    let (file, follower) = (file.display(), follower(config));
    StartError::Access(format!("root-password-file {file}: {reason}; write the first password of root there{follower}"))
}

fn follower(config: &Config) -> &'static str {
    match config.start {
        Start::Cluster(_) => ". A member that only joins a running cluster needs `--cluster-state existing` instead",
        _ => "",
    }
}
