//! What this member lacks for production, for `quorate doctor --production`. `docs/operate/production.md` explains the items.
//!
//! Invariants:
//! - The list names weak points, so it needs the right `cluster`. It needs no quorum.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_base::config::{Config, Start};
use quorate_base::error::RequestError;
use quorate_base::net::open_files;

use crate::{Call, Member, Needs};

/// A port takes 10 000 connections, and the member keeps 2 048 files for itself.
const OPEN_FILES_MIN: u64 = 16_384;
/// Prometheus takes a target for gone after this time.
const SCRAPE_AGE_MAX: Duration = Duration::from_mins(5);

/// The name of an item, whether it is open, and what to do then.
type Item = (&'static str, bool, &'static str);

impl Call {
    /// The open items, each with its advice.
    pub async fn checklist(&self) -> Result<BTreeMap<&'static str, &'static str>, RequestError> {
        self.check(Needs::CLUSTER).await?;
        let of_settings =
            self.member.operations.config.get().map(|config| self.member.settings_items(&config.borrow()));
        let items = self.member.running_items().into_iter().chain(of_settings.into_iter().flatten());
        Ok(items.filter(|(_, is_open, _)| *is_open).map(|(name, _, advice)| (name, advice)).collect())
    }
}

impl Member {
    /// Notes that a program has fetched the metrics.
    pub fn note_scrape(&self) {
        *self.operations.scraped.lock() = Some(Instant::now());
    }

    fn running_items(&self) -> [Item; 6] {
        let has_tls = self.tls.clients.is_required() && self.tls.peers.is_required();
        let is_scraped = self.operations.scraped.lock().is_some_and(|at| at.elapsed() < SCRAPE_AGE_MAX);
        [
            (
                "no_quota",
                self.consensus.disk().quota_bytes().is_none(),
                "only the disk limits the store; set quota-bytes",
            ),
            (
                "few_files",
                open_files::limit() < OPEN_FILES_MIN,
                "the member may open fewer than 16384 files; raise LimitNOFILE or ulimit -n",
            ),
            ("no_tls", !has_tls, "a port accepts connections without TLS; set tls-dir, and not tls = optional"),
            ("no_access_control", !self.has_access_control(), "each caller has all rights; run `quorate auth enable`"),
            ("no_audit_log", !self.meters.has_audit_log(), "writes and refusals are not recorded; set audit-log"),
            (
                "no_monitoring",
                !is_scraped,
                "no program has fetched /metrics for five minutes; add the member to Prometheus",
            ),
        ]
    }

    fn settings_items(&self, config: &Config) -> [Item; 4] {
        let (uploads, has_backups) = (config.uploads.is_some(), config.uploads.is_some() || config.backups.is_some());
        [
            (
                "may_begin_empty",
                config.may_found_now() && !matches!(config.start, Start::Join(_)),
                "if all members lose their disks, they begin an empty cluster; start this one with cluster-state = existing, \
                 and without a future found-before",
            ),
            ("no_bucket", !uploads, "no backup leaves the machines; set backup-url"),
            (
                "no_upload",
                uploads && self.tasks.metrics.newest_upload_seconds.get() == 0,
                "the member has seen no backup of this cluster in the bucket yet; it looks once a minute",
            ),
            (
                "plain_backups",
                has_backups && config.backup_recipients.is_empty(),
                "backups are not encrypted; set backup-recipients",
            ),
        ]
    }
}
