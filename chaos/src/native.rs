//! Clients of keys and leases through the crate `quorate`.
//!
//! Invariants:
//! - The library repeats a call under one request id. All its attempts are one operation.

use std::time::Duration;

use quorate::{
    Compare as Condition, Error, Happened, KeyValue, LeaseId, Op, OpResult, Reason, Revision, Txn as Request,
};
use quorate_checkers::history::{Action, ActionResult, Compare, Input, Outcome, Relation, Response, Span, Target, Txn};

use crate::caller::{Caller, put};
use crate::convert::kv;
use crate::holders::{Leases, Renewal};
use crate::world::{World, below};

pub(crate) type NativeClient = Caller<quorate::Client>;

/// The unknown outcome of a transaction whose first response was lost. The response to its repetition has no reads.
pub const REPLAYED: &str = "the response to a repeated transaction has no reads";

fn read(span: Span) -> Action {
    Action::Read { span, limit: None }
}

fn done(revision: Revision, result: ActionResult) -> Outcome {
    Outcome::Done { revision: revision.get(), response: Response::of(vec![result]) }
}

fn found<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>) -> ActionResult {
    ActionResult::Read(kvs.into_iter().map(kv).collect())
}

fn written(key: &[u8]) -> ActionResult {
    ActionResult::Put { key: key.into(), previous: None }
}

impl NativeClient {
    /// Sends requests until the run is over.
    pub async fn run(mut self) {
        while self.think(1).await {
            let key = self.any_key();
            match self.rng.below(100) {
                0..28 => self.get(&key, false).await,
                28..34 => self.get(&key, true).await,
                34..42 => self.range().await,
                42..60 => self.put(&key).await,
                60..68 => self.put_if_unchanged(&key).await,
                68..76 => self.delete(&key).await,
                76..80 => self.put_sequential().await,
                _ => self.swap(&key).await,
            };
        }
    }

    /// Makes a call and records its outcome.
    async fn call(&mut self, input: Input, call: impl Future<Output = quorate::Result<Outcome>>) -> Outcome {
        let invoked = self.world.recorder.moment();
        let outcome = call.await.unwrap_or_else(|error| self.world.recorder.failed(&error));
        self.record(invoked, input, outcome)
    }

    async fn get(&mut self, key: &str, serializable: bool) -> Outcome {
        let txn = Txn { serializable, ..Txn::of(read(Span::Key(key.into()))) };
        let get = self.api.get(key.to_owned());
        let get = if serializable { get.serializable() } else { get };
        let call = async {
            let answer = get.await?;
            Ok(done(answer.header.revision, found(&answer.kv)))
        };
        self.call(Input::Txn(txn), call).await
    }

    async fn range(&mut self) -> Outcome {
        let (start, end) = below(&self.world.path(World::KEYS));
        let input = Input::range(&start, Some(end.as_str().into()));
        let range = self.api.range(start, end);
        let call = async {
            let answer = range.await?;
            Ok(done(answer.header.revision, found(&answer.kvs)))
        };
        self.call(input, call).await
    }

    async fn put(&mut self, key: &str) -> Outcome {
        let value = self.value();
        let input = Input::put(key, &value);
        let with_previous = self.rng.happens(500);
        let put = self.api.put(key.to_owned(), value);
        let put = if with_previous { put.previous() } else { put };
        let call = async {
            let answer = put.await?;
            // The response to a repeated put has no previous value.
            let previous = (with_previous && !answer.replayed).then(|| answer.previous.as_ref().map(kv));
            Ok(done(answer.header.revision, ActionResult::Put { key: (&answer.key).into(), previous }))
        };
        self.call(input, call).await
    }

    async fn put_sequential(&mut self) -> Outcome {
        let (directory, value) = (self.world.path(World::SEQUENTIAL), self.value());
        let action =
            Action::PutSequential { directory: directory.as_str().into(), value: value.as_str().into(), lease: 0 };
        let put = self.api.put(directory, value).sequential();
        let call = async {
            let answer = put.await?;
            Ok(done(answer.header.revision, written(&answer.key)))
        };
        self.call(Input::Txn(Txn::of(action)), call).await
    }

    async fn delete(&mut self, key: &str) -> Outcome {
        let delete = self.api.delete(key.to_owned());
        let call = async {
            let answer = delete.await?;
            Ok(done(answer.header.revision, ActionResult::Deleted(answer.deleted)))
        };
        self.call(Input::delete(key), call).await
    }

    /// A conditional put. A refused one returns no keys, so it is recorded as refused, not as a transaction that read.
    async fn put_if_unchanged(&mut self, key: &str) -> Outcome {
        let (compare, mod_revision) = self.unchanged(key);
        let value = self.value();
        let txn = Txn { compares: vec![compare], ..Txn::of(put(key, &value, 0)) };
        let put = self.api.put(key.to_owned(), value);
        let put = if mod_revision == 0 { put.expect_absent() } else { put.expect_revision(Revision(mod_revision)) };
        let call = async {
            let answer = put.await?;
            Ok(done(answer.header.revision, written(&answer.key)))
        };
        self.call(Input::Txn(txn), call).await
    }

    /// Writes two keys if one has the value that this client saw, else reads both.
    async fn swap(&mut self, key: &str) -> Outcome {
        let other = self.any_key();
        let seen = self.seen(key).map(|kv| kv.value.clone());
        let (one, two) = (self.value(), self.value());
        let mut then = vec![put(key, &one, 0)];
        let condition = match &seen {
            Some(value) => Condition::value_is(key.to_owned(), value.as_slice().to_vec()),
            None => Condition::absent(key.to_owned()),
        };
        let mut request = Request::when([condition]).then(Op::put(key.to_owned(), one));
        if other != key {
            then.push(put(&other, &two, 0));
            request = request.then(Op::put(other.clone(), two));
        }
        request = request.otherwise(Op::get(key.to_owned())).otherwise(Op::get(other.clone()));
        let both = vec![read(Span::Key(key.into())), read(Span::Key(other.as_str().into()))];
        let target = seen.map_or(Target::Exists(false), Target::Value);
        let compare = Compare { key: key.into(), relation: Relation::Equal, target };
        let txn = Txn { compares: vec![compare], then, otherwise: both, ..Txn::default() };
        let txn_call = self.api.txn(request);
        let call = async {
            let answer = txn_call.await?;
            if answer.replayed && !answer.succeeded {
                return Ok(Outcome::Unknown(REPLAYED.to_owned()));
            }
            let results = answer.results.iter().filter_map(result).collect();
            let response = Response { succeeded: answer.succeeded, results };
            Ok(Outcome::Done { revision: answer.header.revision.get(), response })
        };
        self.call(Input::Txn(txn), call).await
    }

    fn lease_failed(&self, error: &Error) -> Renewal {
        self.world.recorder.inspect(error);
        if error.happened() == Happened::No { Renewal::Refused } else { Renewal::Unknown }
    }
}

/// `None` for a result of another operation. Then the response has too few results, which the checkers reject.
fn result(result: &OpResult) -> Option<ActionResult> {
    match result {
        OpResult::Get(kv) => Some(found(kv)),
        OpResult::Put(put) => Some(written(&put.key)),
        OpResult::Range(_) | OpResult::Delete(_) | OpResult::Txn(_) => None,
    }
}

impl Leases for NativeClient {
    const TTLS_MS: &[u64] = &[1_000, 1_500, 2_000, 2_500, 3_000];

    async fn grant(&mut self, lease: LeaseId, ttl_ms: u64) -> Renewal {
        match self.api.lease(Duration::from_millis(ttl_ms)).id(lease).grant_unattended().await {
            Ok(granted) => Renewal::Alive(ms(granted.ttl)),
            Err(error) => self.lease_failed(&error),
        }
    }

    async fn renew(&mut self, lease: LeaseId) -> Renewal {
        match self.api.lease_keep_alive(lease).await {
            Ok(ttl) => Renewal::Alive(ms(ttl)),
            Err(error) if error.reason() == Some(Reason::LeaseNotFound) => Renewal::Refused,
            Err(error) => {
                self.world.recorder.inspect(&error);
                // The library reports only for writes whether they happened, and a renewal is none.
                Renewal::Unknown
            }
        }
    }

    async fn revoke(&mut self, lease: LeaseId) {
        if let Err(error) = self.api.lease_revoke(lease).await {
            self.world.recorder.inspect(&error);
        }
    }

    async fn put_leased(&mut self, key: &str, value: String, lease: LeaseId) -> Outcome {
        let input = Input::Txn(Txn::of(put(key, &value, lease.get())));
        let put = self.api.put(key.to_owned(), value).lease(lease);
        let call = async {
            let answer = put.await?;
            Ok(done(answer.header.revision, written(&answer.key)))
        };
        self.call(input, call).await
    }

    async fn read(&mut self, key: &str) -> Outcome {
        self.get(key, false).await
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
