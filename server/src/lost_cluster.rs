//! Keeps `found-before` from beginning an empty cluster in the place of a lost one. An installation on new machines looks
//! like the first one, and only the backups at `backup-url` show the difference.
//!
//! Invariants:
//! - A bucket that cannot be listed may have backups.
//! - The member waits and does not end, so that an operator can run a restore in its container.
//! - The bucket never keeps a member from a cluster that exists.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::config::{Config, Start, Uploads};
use quorate_base::runtime::chance;
use quorate_base::tls::MemberTls;
use quorate_base::tls::pem::Unusable;
use quorate_consensus::cluster::founding::Starting;
use quorate_consensus::data_dir::DataDir;
use quorate_consensus::peers::links::{Links, LocalMember};
use quorate_member::{Bucket, StoredBackup};
use quorate_proto::MemberId;
use tokio::time::sleep;

/// The first pause between two lists of the bucket. It doubles, because a member may wait for days, and requests cost money.
const LIST_PAUSE: Duration = Duration::from_secs(1);
const LIST_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Pause between two rounds of questions to the other members.
const HELLO_PAUSE: Duration = Duration::from_millis(250);

/// Waits as long as this member could begin an empty cluster beside backups. False: another listed member has a cluster, so
/// this one must begin none.
pub(crate) async fn allows_founding(config: &Config) -> Result<bool, Unusable> {
    let needs_found_before = !config.may_found && config.may_found_now() && !DataDir::has_cluster(&config.data_dir);
    let Some(uploads) = config.uploads.as_ref().filter(|_| needs_found_before) else { return Ok(true) };
    let listed = match &config.start {
        Start::Join(_) => return Ok(true),
        Start::Single => &[][..],
        Start::Cluster(listed) => listed,
    };
    tokio::select! {
        biased;
        found = until_one_has_a_cluster(config, listed) => found.map(|()| false),
        () = until_without_backups(uploads) => Ok(true),
    }
}

pub(crate) async fn until_one_has_a_cluster(config: &Config, listed: &[(String, String)]) -> Result<(), Unusable> {
    let local = LocalMember::new(chance::id(MemberId::new), config.name.clone(), String::new(), None);
    let links = Links::new(Arc::new(local), config.timing, MemberTls::open(config)?);
    loop {
        let others = listed.iter().filter(|(name, _)| *name != config.name);
        let answers = join_all(others.map(|(_, address)| links.hello(address))).await;
        // A restored member waits for the answer of this one.
        let mut starting = answers.iter().filter_map(|answer| Starting::of(answer.as_ref().err()?));
        let is_restored = starting.any(|starting| matches!(starting, Starting::Restored(_)));
        if is_restored || answers.iter().flatten().any(|answer| answer.cluster_id != 0) {
            tracing::info!("another member of --cluster has a cluster, and this member follows it");
            return Ok(());
        }
        sleep(HELLO_PAUSE).await;
    }
}

async fn until_without_backups(uploads: &Uploads) {
    let (url, mut pause) = (&uploads.url, LIST_PAUSE);
    loop {
        let reason = match newest_backup(uploads.clone()).await {
            Ok(None) => return,
            Ok(Some(StoredBackup { cluster_id, revision, .. })) => format!(
                "{url} has backups of cluster {cluster_id:016x}, up to revision {revision}. If that cluster is lost, run \
                 `quorate snapshot restore {}/` at one member, and start it with the restored directory. For a new, empty \
                 cluster, choose another backup-url",
                url.to_string().trim_end_matches('/')
            ),
            Err(error) => format!(
                "{url} may have the backups of a lost cluster, and cannot be listed: {error}. Correct backup-url or its \
                 keys, or create the bucket"
            ),
        };
        tracing::warn!("this member is empty, and begins no cluster: {reason}");
        sleep(pause).await;
        pause = LIST_PAUSE_MAX.min(2 * pause);
    }
}

async fn newest_backup(Uploads { url, access, .. }: Uploads) -> io::Result<Option<StoredBackup>> {
    // The thread gives up when this future is dropped. Otherwise a silent server would delay the end of the process.
    let waiting = Arc::new(());
    let waiter = Arc::downgrade(&waiting);
    let list = move || {
        let bucket = Bucket::open(&url.bucket, &access, move || waiter.strong_count() > 0)?;
        let backups = bucket.own_backups(&url.path)?;
        if backups.is_empty() && !url.path.is_empty() && matches!(bucket.size(&url.path), Ok(Some(1..))) {
            return Err(io::Error::other("an object has this name, and hides the backups at some servers; move it"));
        }
        Ok(backups)
    };
    Ok(tokio::task::spawn_blocking(list).await??.pop())
}
