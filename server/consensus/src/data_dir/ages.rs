//! The file with the ages of revisions, which lets them outlast a restart of all members.
//!
//! Invariants:
//! - A member works without the file. One that is damaged, or of another cluster, is ignored: history then stays longer.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::tasks::Work;
use quorate_proto::peer::RevisionAge;
use tokio::time::{Instant, timeout};

use super::{DataDir, DataDirError, Mark, checked, replace, with_check};
use crate::Consensus;

const FILE: &str = "revision-ages";
/// A stop loses the time since the last save. So the pause is a tenth of the time since the start, within these bounds.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(1);

impl DataDir {
    /// Loads the ages, and saves them until the member stops. A stop waits for a save, which holds the directory's lock.
    pub(crate) async fn keep_ages(self: Arc<Self>, consensus: Consensus) -> Result<(), Infallible> {
        let (tasks, began, dir) = (&consensus.parts.tasks, Instant::now(), Arc::clone(&self));
        if let Ok(Some(saved)) = tasks.blocking(Work::Look, move || dir.read_ages()).await {
            consensus.parts.ages.lock().add(&saved);
        }
        while timeout((began.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX), tasks.stopped()).await.is_err() {
            let (dir, ages) = (Arc::clone(&self), consensus.ages().list());
            if let Ok(Err(error)) = tasks.blocking(Work::Look, move || dir.write_ages(&ages)).await {
                tracing::debug!(%error, "the ages of revisions were not saved");
            }
        }
        Ok(())
    }

    fn read_ages(&self) -> Option<Vec<RevisionAge>> {
        let text = std::fs::read_to_string(self.path.join(FILE)).ok()?;
        let lines = checked(&text)?.strip_prefix(&self.first_line_of_ages()?)?.lines();
        let age = |line: &str| {
            let (revision, age_ms) = line.split_once(' ')?;
            Some(RevisionAge { revision: revision.parse().ok()?, age_ms: age_ms.parse().ok()? })
        };
        lines.map(age).collect()
    }

    fn write_ages(&self, ages: &[RevisionAge]) -> Result<(), DataDirError> {
        // Restored data may still be set aside, and must then leave an empty directory.
        let Some(mut text) = self.first_line_of_ages().filter(|_| !self.has(Mark::Restored)) else { return Ok(()) };
        text.extend(ages.iter().map(|age| format!("{} {}\n", age.revision, age.age_ms)));
        replace(&self.path, FILE, with_check(text).as_bytes())
    }

    fn first_line_of_ages(&self) -> Option<String> {
        Some(format!("cluster {}\n", self.identity().cluster?))
    }
}
