//! What operators ask of one member: the state of its disk and its backups, and a reload of its settings.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_base::config::Config;
use quorate_base::runtime::latest;

use super::Member;
use crate::Reloaded;
use crate::call::compact::HistoryGuard;

/// Writes in a measurement of the disk. The median of this many ignores a short disturbance.
const SYNCS: usize = 9;

type Reload = Box<dyn Fn() -> Result<Reloaded, String> + Send + Sync>;

#[derive(Default)]
pub struct Operations {
    reload: OnceLock<Reload>,
    pub history: Arc<HistoryGuard>,
    pub has_dns: AtomicBool,
    /// The settings as they were last read.
    pub config: OnceLock<latest::Receiver<Config>>,
    /// The problems of scheduled backups, by the setting that names their target.
    pub backup_alarms: Mutex<BTreeMap<&'static str, String>>,
    /// When the metrics were last fetched.
    pub scraped: Mutex<Option<Instant>>,
}

impl Operations {
    /// Only the first call has an effect.
    pub fn on_reload(&self, reload: Reload) {
        self.reload.get_or_init(|| reload);
    }

    /// Reads the settings again, and applies those that can change. After an error, nothing has changed. It reads
    /// files, and so blocks its thread.
    pub fn reload(&self) -> Result<Reloaded, String> {
        self.reload.get().ok_or("this member is part of another program, and has no settings to read")?()
    }
}

impl Member {
    /// The median time to write and sync one page, as the log does for each entry. It blocks its thread.
    pub(crate) fn measure_disk(&self) -> io::Result<Duration> {
        let store = self.consensus.store();
        let mut file = tempfile::tempfile_in(store.path().parent().unwrap_or(store.path()))?;
        let mut times = [Duration::ZERO; SYNCS];
        for time in &mut times {
            let began = Instant::now();
            file.write_all(&[1; 4096])?;
            file.sync_data()?;
            *time = began.elapsed();
        }
        times.sort_unstable();
        Ok(times[SYNCS / 2])
    }
}
