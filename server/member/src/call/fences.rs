//! The fences of a call: its writes take effect only while these locks and leaderships are held.
//!
//! Invariants:
//! - From state version 10 on, apply checks the fences together with the write.
//! - Below that version, the log cannot have fences. This member then checks them just before it sends the write.
//! - A repeated write gets its first outcome, even if a hold was lost meanwhile.

use std::sync::Arc;

use quorate_base::error::RequestError;
use quorate_state::command::{Envelope, Fence, Span};
use quorate_state::outcome::Rejection;
use quorate_state::versions;

use super::write::Attempt;
use crate::{Call, Needs, Weight};

impl Call {
    /// The same call, whose writes need all these holds. Its sender needs the right to read their keys.
    #[must_use]
    pub fn with_fences(self, fences: Vec<Fence>) -> Self {
        Self { fences: (!fences.is_empty()).then(|| Arc::from(fences)), ..self }
    }

    pub(super) async fn add_fences(&self, envelope: &mut Envelope, attempt: Attempt) -> Result<(), RequestError> {
        let fences = self.fences.as_deref().unwrap_or_default();
        if self.member.state_version() < versions::FENCES {
            // This member may lag behind the version, and behind the holds.
            self.barrier().await?;
        }
        if self.member.state_version() >= versions::FENCES {
            envelope.fences = fences.to_vec();
            return Ok(());
        }
        for Fence { key, token } in fences.iter().cloned() {
            let (needs, read_key) = (Needs::Keys(Span::Key(key.clone())), key.clone());
            let found = self.read_checked(needs, Weight::Light, move |view| view.get(&read_key, None)).await?;
            if found.is_none_or(|found| found.meta.create_revision != token) {
                return self.refuse_unless_done(envelope, attempt, Rejection::Fenced { key, token }).await;
            }
        }
        Ok(())
    }
}
