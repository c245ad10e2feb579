//! The random requests of a session.
//!
//! Invariants:
//! - The steps of a multi have different nodes, and one of them has a value, which identifies the write in the log.
//! - No session deletes the parent of the shared nodes, or touches an ephemeral node of another.

use quorate_tests::chaos::Rng;
use quorate_tests::checkers::history::Octets;
use quorate_tests::checkers::zookeeper::{Call, Read, Step, Watch, WatchKind};
use quorate_zookeeper_wire::{Reply, Response};

use crate::clients::{DIRECTORY, KEYS, key};

pub struct Calls {
    client: u64,
    rng: Rng,
    written: u64,
    /// Ephemeral nodes of the session that it has not tried to delete yet.
    owned: Vec<Octets>,
    /// The node and the version that `getData` showed last, for conditions.
    seen: Option<(Octets, i64)>,
}

impl Calls {
    pub fn new(client: u64, rng: Rng) -> Self {
        Self { client, rng, written: 0, owned: Vec::new(), seen: None }
    }

    pub fn any(&mut self) -> Call {
        let (path, watch) = (Octets::from(key(self.rng.below(KEYS))), self.rng.happens(600));
        let add_watch = |kind, path| Call::AddWatch(Watch { kind, path });
        match self.rng.below(200) {
            0..60 => Call::Write(vec![self.step(path)]),
            60..80 => self.multi(),
            80..90 => Call::Write(vec![self.ephemeral()]),
            90..135 => Call::Read { read: Read::Data, path, watch },
            135..160 => Call::Read { read: Read::Exists, path, watch },
            160..180 => Call::Read { read: Read::Children, path: DIRECTORY.into(), watch },
            180..183 => Call::Read { read: Read::Children, path, watch },
            // Few watches are persistent, because they stay for the whole session and hide the one-shot ones.
            183 => add_watch(WatchKind::Persistent, path),
            184 => add_watch(*self.rng.choose(&[WatchKind::Persistent, WatchKind::Recursive]), DIRECTORY.into()),
            _ => Call::Sync,
        }
    }

    pub fn learn(&mut self, call: &Call, reply: &Reply) {
        match (call, &reply.result) {
            (Call::Read { path, .. }, Ok(Response::Data { stat, .. })) => {
                self.seen = Some((path.clone(), stat.version.into()));
            }
            (_, Ok(Response::Created { path, stat })) if stat.ephemeral_owner != 0 => self.owned.push(path.into()),
            _ => {}
        }
    }

    /// The session has ended.
    pub fn forget_nodes(&mut self) {
        self.owned.clear();
    }

    fn step(&mut self, path: Octets) -> Step {
        match self.rng.below(10) {
            0..3 => Step::Create { path, value: self.value(), ephemeral: false },
            3 => Step::Delete { path },
            _ => self.set(path),
        }
    }

    fn set(&mut self, path: Octets) -> Step {
        Step::Set { version: self.version(&path), path, value: self.value() }
    }

    fn multi(&mut self) -> Call {
        let numbers = self.rng.shuffled((0..KEYS).collect());
        let path = |at: usize| Octets::from(key(numbers[at]));
        let mut steps = vec![self.set(path(0)), self.step(path(1))];
        if self.rng.happens(300) {
            steps.push(Step::Check { version: self.version(&path(2)), path: path(2) });
        }
        Call::Write(self.rng.shuffled(steps))
    }

    /// Creates an ephemeral node, or deletes one.
    fn ephemeral(&mut self) -> Step {
        if self.owned.len() > self.rng.below(3) {
            return Step::Delete { path: self.owned.remove(0) };
        }
        Step::Create { path: format!("{DIRECTORY}/e-").into(), value: self.value(), ephemeral: true }
    }

    fn version(&self, path: &Octets) -> Option<i64> {
        self.seen.as_ref().filter(|(seen, _)| seen == path).map(|(_, version)| *version)
    }

    fn value(&mut self) -> Octets {
        self.written += 1;
        format!("{}.{}", self.client, self.written).into()
    }
}
