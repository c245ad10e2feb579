//! Shows the verdicts of `quorate render` in `quorate readers`, and tries the candidates of rollouts.
//!
//! Invariants:
//! - A candidate is rendered only in memory. The file, the check and the reload never get it.
//! - Only a command with an identity takes candidates, because nothing else shows whether a sealed value opens on this host.
//! - A fault has a fixed text, because that of a failure may quote a value.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use quorate::{Client, Reader, Revision};

use super::template::Template;
use crate::failure::Failure;
use crate::output::Output;
use crate::sealing::Opener;
use crate::shared::follow::{Reading, Trouble, candidate_changed};

/// Each path takes a stream. Those of a larger template appear only as watchers.
const READERS_MAX: usize = 32;
/// The pause after a read for a candidate has found no member.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub struct Readers<'a> {
    client: &'a Client,
    opener: &'a Opener,
    by_path: BTreeMap<String, Reader>,
}

impl<'a> Readers<'a> {
    pub fn new(client: &'a Client, opener: &'a Opener) -> Self {
        Self { client, opener, by_path: BTreeMap::new() }
    }

    /// Reports the verdict of a round.
    pub fn report(&mut self, reading: &Reading, failure: Option<&Failure>) {
        let (Some(revision), None | Some(Failure::Failed(_))) = (reading.revision(), failure) else { return };
        self.by_path.retain(|path, _| failure.is_some() || reading.paths.contains(path));
        for path in &reading.paths {
            if self.by_path.len() < READERS_MAX && !self.by_path.contains_key(path) {
                let reader = self.client.reader(path);
                let reader = if self.opener.has_identity() { reader } else { reader.passive() };
                self.by_path.extend(reader.start().map(|reader| (path.clone(), reader)));
            }
        }
        let fault =
            failure.map(|_| "the template, the check or the reload has failed; see the output of quorate render");
        for reader in self.by_path.values() {
            reader.report(Revision(revision), fault);
        }
    }

    pub async fn try_candidates(&self, template: &Template, within: Duration, output: Output) -> Infallible {
        let mut offers: Vec<_> = self.by_path.values().map(Reader::candidate).collect();
        loop {
            let offered: Vec<_> = offers.iter_mut().map(|offer| offer.borrow_and_update().clone()).collect();
            let mut reading = Reading::new(self.client, within, false);
            reading.candidates = offered.iter().flatten().cloned().collect();
            let is_offered = !reading.candidates.is_empty();
            let failure = if is_offered { template.render(&mut reading, self.opener).await.err() } else { None };
            if matches!(failure, Some(Failure::Unavailable(_))) {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            // The parts of one candidate arrive at the readers of their paths one after the other.
            if offers.iter().any(|offer| offer.has_changed().unwrap_or(false)) {
                continue;
            }
            let fault = failure.map(|failure| {
                Trouble::new(output).failed(&failure, "the candidate of a rollout is refused");
                "the template fails with the candidate; see the output of quorate render"
            });
            for (reader, candidate) in self.by_path.values().zip(&offered) {
                reader.report_candidate(candidate.as_ref(), fault.filter(|_| candidate.is_some()));
            }
            candidate_changed(&mut offers).await;
        }
    }
}
