//! Clients of Consul's API that contend for three keys, and record each request on the clock of a run.
//!
//! Invariants:
//! - A client sends each request once, and records it whatever its outcome.
//! - The native and etcd clients of the run write and delete the first key too.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_tests::chaos::{Recorder, Rng};
use quorate_tests::checkers::consul::{Answer, Ask, Content, Entry, Request, SessionTerms, Step, Verb};
use quorate_tests::checkers::history::Span;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use tokio::task::JoinSet;

use super::wire;
use crate::histories::{Run, pass};

pub const PREFIX: &str = "chaos/keys/0";
const KEYS: [&str; 3] = [PREFIX, "chaos/keys/0a", "chaos/keys/0b"];

const CLIENTS: usize = 9;
/// The first client never ends its session, but lets it expire. This is the shortest TTL.
const TTL_MS: u64 = 10_000;
/// The shortest lock delay.
const DELAY_MS: u64 = 500;
/// An impatient client goes on at another member while its request may still take effect. A patient one outlasts the 15 s
/// after which the door reports an unknown outcome.
const PATIENCES: [Duration; 2] = [Duration::from_secs(25), Duration::from_secs(1)];

pub struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    members: Vec<Web>,
    recorder: Recorder,
    requests: Mutex<Vec<Request>>,
    is_over: AtomicBool,
}

impl Clients {
    pub fn start(cluster: &Cluster, run: &Run) -> Self {
        let recorder = run.load.recorder().clone();
        recorder.unrecorded(Span::Range(format!("/{PREFIX}").into(), Some(format!("/{PREFIX}z").into())));
        let members = (0..cluster.places.len()).map(|i| Web::new(cluster.consul(i))).collect();
        let shared = Arc::new(Shared { members, recorder, requests: Mutex::default(), is_over: false.into() });
        let mut tasks = JoinSet::new();
        for id in 0..CLIENTS {
            let (shared, rng) = (Arc::clone(&shared), run.rng.named(("consul", id)));
            let seen = BTreeMap::new();
            tasks.spawn(Client { id, shared, rng, member: id, session: None, held: None, seen, written: 0 }.run());
        }
        Self { shared, tasks }
    }

    /// Waits for this many more answers.
    pub async fn go_on(&mut self, answers: usize) {
        let is_answered = |request: &Request| request.answer().is_some();
        let before = self.count(is_answered);
        // In steps, so that only a standstill fails the test, and a slow machine does not.
        for more in (0..=answers).step_by(50) {
            self.wait_for("the clients of Consul to continue", before + more, is_answered).await;
        }
    }

    /// Waits until the first client has replaced a session that has expired.
    pub async fn see_an_expiry(&mut self) {
        let is_created = |request: &Request| matches!(request.answer(), Some(Answer::Created(_)));
        self.wait_for("a session to expire", 2, |request| request.client == 0 && is_created(request)).await;
    }

    async fn wait_for(&mut self, what: &str, enough: usize, counts: impl Fn(&Request) -> bool) {
        until(what, || {
            assert!(self.tasks.try_join_next().is_none(), "a client has failed");
            let count = self.count(&counts);
            async move { if count >= enough { Ok(()) } else { Err(count) } }
        })
        .await;
    }

    fn count(&self, counts: impl Fn(&Request) -> bool) -> usize {
        self.shared.requests.lock().unwrap().iter().filter(|request| counts(request)).count()
    }

    pub async fn finish(self) -> Vec<Request> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.tasks.join_all().await;
        std::mem::take(&mut *self.shared.requests.lock().unwrap())
    }
}

struct Client {
    id: usize,
    shared: Arc<Shared>,
    rng: Rng,
    /// The client stays with a member until that fails it. It counts on beyond the last member.
    member: usize,
    session: Option<String>,
    /// The key that it has locked last. It may have lost the lock since.
    held: Option<&'static str>,
    seen: BTreeMap<String, Entry>,
    written: u64,
}

impl Client {
    async fn run(mut self) {
        while !self.shared.is_over.load(Ordering::Relaxed) {
            pass(self.rng.between_ms(0, 10)).await;
            match self.session.clone() {
                None => self.create_session().await,
                Some(session) => self.act(&session).await,
            }
        }
    }

    async fn create_session(&mut self) {
        let terms = SessionTerms {
            deletes: self.rng.happens(500),
            // With more delays, the keys would rarely be free.
            delay_ms: if self.rng.happens(120) { DELAY_MS } else { 0 },
            ttl_ms: (self.id == 0).then_some(TTL_MS),
        };
        if let Some(Answer::Created(id)) = self.call(Ask::CreateSession(terms)).await {
            self.session = Some(id);
        }
    }

    async fn act(&mut self, session: &str) {
        let keys = self.rng.shuffled(KEYS.to_vec());
        let key = self.held.unwrap_or(keys[0]);
        let other = if keys[1] == key { keys[2] } else { keys[1] };
        let ends_session = self.id != 0 && self.rng.happens(if self.held.is_some() { 250 } else { 50 });
        let steps = match self.rng.below(100) {
            0..60 if self.held.is_some() => self.use_lock(session, key, other),
            0..25 => vec![step(key, Verb::Lock(self.content(key), session.to_owned()))],
            25..35 => self.lock_briefly(session, key, other),
            _ if ends_session => self.lock_briefly(session, key, other),
            35..38 => return self.read_session(session).await,
            38..72 => vec![self.any_step(session, key, false).await],
            _ => {
                let first = self.any_step(session, key, true).await;
                let mut second = self.any_step(session, other, true).await;
                // The index of a key that a transaction creates and deletes again is not defined.
                if second.verb == Verb::DeleteTree {
                    second = step(other, Verb::Delete);
                }
                vec![first, second]
            }
        };
        let unlocks = steps.iter().any(|step| step.key == key && matches!(step.verb, Verb::Unlock(..) | Verb::Delete));
        let shows_lock = matches!(steps[0].verb, Verb::Lock(..) | Verb::CheckSession(_));
        let ask = if let [only] = &steps[..] { Ask::Kv(only.clone()) } else { Ask::Txn(steps) };
        if ends_session {
            return self.end_session_during(session, ask).await;
        }
        let has_succeeded = matches!(self.call(ask).await, Some(Answer::Bool(true) | Answer::Entries(_)));
        if unlocks || shows_lock {
            self.held = (has_succeeded && !unlocks).then_some(key);
        }
    }

    /// What a holder does: it writes under its lock, or releases it.
    fn use_lock(&mut self, session: &str, key: &str, other: &str) -> Vec<Step> {
        let unlock = step(key, Verb::Unlock(self.content(key), session.to_owned()));
        let write = step(other, Verb::Set(self.content(other)));
        match self.rng.below(4) {
            0 => vec![unlock],
            1 => vec![unlock, write],
            _ => vec![step(key, Verb::CheckSession(session.to_owned())), write],
        }
    }

    /// A transaction that locks a key, writes another, and ends the lock.
    fn lock_briefly(&mut self, session: &str, key: &str, other: &str) -> Vec<Step> {
        let lock = Verb::Lock(self.new_content(), session.to_owned());
        let end =
            if self.rng.happens(800) { Verb::Unlock(self.content(key), session.to_owned()) } else { Verb::Delete };
        vec![step(key, lock), step(other, Verb::Set(self.new_content())), step(key, end)]
    }

    async fn any_step(&mut self, session: &str, key: &str, is_in_txn: bool) -> Step {
        let verb = match self.rng.below(if is_in_txn { 130 } else { 100 }) {
            0..12 => Verb::Get,
            12..27 => return step(PREFIX, Verb::GetTree),
            27..30 => return step(PREFIX, Verb::DeleteTree),
            30..48 => Verb::Set(self.content(key)),
            48..73 => Verb::Cas(self.content(key), self.read_index(key).await),
            73..78 => Verb::Delete,
            78..90 => Verb::DeleteCas(self.read_index(key).await),
            90..98 => Verb::Lock(self.content(key), session.to_owned()),
            98..100 => Verb::Unlock(self.content(key), session.to_owned()),
            100..115 => Verb::CheckIndex(self.read_index(key).await),
            _ => Verb::CheckNotExists,
        };
        step(key, verb)
    }

    /// Mostly a new value. Some writes repeat what the client has read, and so may change nothing.
    fn content(&mut self, key: &str) -> Content {
        let repeated = self.seen.get(key).filter(|_| self.rng.happens(150)).map(|entry| entry.content.clone());
        repeated.unwrap_or_else(|| self.new_content())
    }

    fn new_content(&mut self) -> Content {
        self.written += 1;
        Content { value: format!("c{}.{}", self.id, self.written), flags: *self.rng.choose(&[0, 0, 7, self.written]) }
    }

    /// A condition with this index fails only if another client writes in between.
    async fn read_index(&mut self, key: &str) -> i64 {
        match self.call(Ask::Kv(step(key, Verb::Get))).await {
            Some(Answer::Entries(mut found)) => self.seen.insert(key.to_owned(), found.remove(0)),
            _ => self.seen.remove(key),
        };
        self.seen.get(key).map_or(0, |entry| entry.modify_index)
    }

    async fn read_session(&mut self, session: &str) {
        if self.call(Ask::ReadSession(session.to_owned())).await == Some(Answer::Bool(false)) {
            self.session = None;
        }
    }

    /// Destroys the session at any member while a request uses it. The end falls before, into or behind that request.
    async fn end_session_during(&mut self, session: &str, ask: Ask) {
        let uses = async {
            pass(self.rng.between_ms(0, 6)).await;
            self.send(self.member, ask).await
        };
        let destroys = async {
            pass(self.rng.between_ms(0, 2)).await;
            self.send(self.rng.below(self.shared.members.len()), Ask::DestroySession(session.to_owned())).await
        };
        let (_, destroyed) = tokio::join!(uses, destroys);
        self.held = None;
        if destroyed.is_some() {
            self.session = None;
        }
    }

    async fn call(&mut self, ask: Ask) -> Option<Answer> {
        let answer = self.send(self.member, ask).await;
        self.member += usize::from(answer.is_none() || self.rng.happens(20));
        answer
    }

    async fn send(&self, member: usize, ask: Ask) -> Option<Answer> {
        let Shared { members, recorder, requests, .. } = &*self.shared;
        let index = match &ask {
            Ask::Kv(step) if self.rng.happens(200) => self.seen.get(&step.key).map(|entry| entry.modify_index),
            _ => None,
        };
        let invoked = recorder.moment();
        let reply = wire::send(&members[member % members.len()], &ask, index, PATIENCES[self.id % 2]).await;
        let request = Request { client: self.id as u64, invoked, completed: recorder.moment(), ask, reply };
        let answer = request.answer().cloned();
        requests.lock().unwrap().push(request);
        answer
    }
}

fn step(key: &str, verb: Verb) -> Step {
    Step { key: key.to_owned(), verb }
}
