//! A client of one API: its random choices, the values that it has written, and a key that it has seen.
//!
//! Invariants:
//! - Each value is written by one request only, so a value identifies its write.

use quorate_checkers::history::{Action, ActionResult, Compare, Input, Kv, Moment, Outcome, Relation, Target};

use crate::rng::Rng;
use crate::world::World;

/// The number of keys that all clients share.
const KEYS: usize = 6;

/// The longest pause of most clients between two requests.
const THINK_MS: u64 = 30;

pub(crate) struct Caller<A> {
    pub id: u64,
    pub world: World,
    pub rng: Rng,
    pub api: A,
    written: u64,
    /// The key that a read returned last, for conditions.
    seen: Option<Kv>,
}

impl<A> Caller<A> {
    pub fn new(id: u64, world: World, rng: Rng, api: A) -> Self {
        Self { id, world, rng, api, written: 0, seen: None }
    }

    /// Pauses for at most this many times [`THINK_MS`]. False: the run is over.
    pub async fn think(&self, times: u64) -> bool {
        self.world.pause(self.rng.between_ms(0, times * THINK_MS)).await;
        !self.world.is_over()
    }

    /// A new value.
    pub fn value(&mut self) -> String {
        self.written += 1;
        format!("{}.{}", self.id, self.written)
    }

    pub fn any_key(&self) -> String {
        format!("{}/{}", self.world.path(World::KEYS), self.rng.below(KEYS))
    }

    /// The last known state of this key.
    pub fn seen(&self, key: &str) -> Option<&Kv> {
        self.seen.as_ref().filter(|kv| kv.key == key.into())
    }

    /// The condition that the key has not changed since this client saw it, and its mod revision.
    pub fn unchanged(&self, key: &str) -> (Compare, i64) {
        let revision = self.seen(key).map_or(0, |kv| kv.mod_revision);
        (Compare { key: key.into(), relation: Relation::Equal, target: Target::ModRevision(revision) }, revision)
    }

    /// Records a finished operation.
    pub fn record(&mut self, invoked: Moment, input: Input, outcome: Outcome) -> Outcome {
        if let Outcome::Done { response, .. } = &outcome
            && let Some(ActionResult::Read(found)) = response.results.first()
            && let Some(first) = found.first()
        {
            self.seen = Some(first.clone());
        }
        self.world.recorder.operation(self.id, invoked, input, outcome.clone());
        outcome
    }
}

pub(crate) fn put(key: &str, value: &str, lease: i64) -> Action {
    Action::Put { key: key.into(), value: value.into(), lease }
}
