//! Reads `zookeeper-sasl-file` again for each login, so that passwords change without a restart.
//!
//! Invariants:
//! - While the file cannot be used, its last users stay. The log has each fault once.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Tasks, Work};

use super::SaslUsers;

pub(crate) struct SaslFile {
    path: Option<PathBuf>,
    users: latest::Sender<Arc<SaslUsers>>,
    /// Why the last read has failed.
    fault: latest::Sender<Option<String>>,
}

impl SaslFile {
    pub(crate) fn new(users: SaslUsers) -> Self {
        Self { path: users.path.clone(), users: latest::Sender::new(Arc::new(users)), fault: latest::Sender::default() }
    }

    /// Whether the member runs without such a file.
    pub(crate) fn is_missing(&self) -> bool {
        self.path.is_none()
    }

    pub(crate) async fn users(&self, tasks: &Tasks) -> Arc<SaslUsers> {
        if let Some(path) = self.path.clone()
            && let Ok(read) = tasks.blocking(Work::Read, move || SaslUsers::read(&path)).await
        {
            let fault = read.map(|users| self.users.send_replace(Arc::new(users))).err().map(|error| error.to_string());
            if self.fault.send_replace(fault.clone()) != fault && fault.is_some() {
                tracing::warn!(error = fault, "the earlier users of SASL stay");
            }
        }
        Arc::clone(&self.users.borrow())
    }
}
