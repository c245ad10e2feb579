//! `once`, `every` and `lead`, with works that the runner ends.
//!
//! Invariants:
//! - The events of a handle own its job, so closing the handle drops the job.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt as _};
use quorate::{Client, Error, Job, Leadership, LockGuard, Result};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::handles::Resource;
use crate::json::invalid;
use crate::ops::{Outcome, opened};
use crate::request::{Every, Lead, Once};

pub struct Work {
    events: mpsc::UnboundedSender<Result<Value>>,
    /// Has one permit for each `finish`, and is closed at the end of stdin.
    finishes: Semaphore,
    fails: AtomicBool,
    runs: AtomicBool,
}

impl Work {
    pub fn finish(&self, fail: bool) {
        self.fails.store(fail, Ordering::SeqCst);
        self.finishes.add_permits(1);
    }

    pub fn finish_for_ever(&self) {
        self.finishes.close();
    }

    pub fn is_running(&self) -> bool {
        self.runs.load(Ordering::SeqCst)
    }

    fn emit(&self, event: Result<Value>) {
        let _ = self.events.unbounded_send(event);
    }

    async fn run(&self, began: Value, signal: impl Future) -> Result<()> {
        self.runs.store(true, Ordering::SeqCst);
        self.emit(Ok(began));
        let report_signal = async {
            signal.await;
            self.emit(Ok(json!({"event": "cancelled"})));
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = report_signal => {}
            finish = self.finishes.acquire() => if let Ok(permit) = finish {
                permit.forget();
            },
        }
        self.runs.store(false, Ordering::SeqCst);
        if self.fails.load(Ordering::SeqCst) { Err(invalid("the runner has made the work fail")) } else { Ok(()) }
    }
}

/// The result of `call` is the last event.
fn start(call: impl FnOnce(Arc<Work>) -> BoxFuture<'static, Result<Value>>) -> Outcome {
    let (events, emitted) = mpsc::unbounded();
    let work = Arc::new(Work { events, finishes: Semaphore::new(0), fails: false.into(), runs: false.into() });
    let resource = Resource::Job(Arc::clone(&work));
    let calling = stream::once(call(Arc::clone(&work))).filter_map(move |last| {
        work.emit(last);
        std::future::ready(None::<Result<Value>>)
    });
    opened(resource, stream::select(emitted, calling).boxed())
}

fn job(client: &Client, name: String, ttl_ms: Option<u64>) -> Job {
    ttl_ms.into_iter().map(Duration::from_millis).fold(client.job(name).cooperative(), Job::ttl)
}

fn began(guard: &LockGuard, slot: i64) -> Value {
    json!({"event": "began", "token": guard.token().to_string(), "slot": slot.to_string()})
}

pub fn once(client: &Client, Once { name, slot, record, ttl_ms }: Once) -> Outcome {
    let (mut job, slot) = (job(client, name, ttl_ms), slot.0);
    if record.as_deref() == Some("after") {
        job = job.record_after();
    }
    start(|work| {
        Box::pin(async move {
            let run = async move |guard: &LockGuard, slot: i64| work.run(began(guard, slot), guard.lost()).await;
            job.once(slot, run).await.map(|ran| json!({"event": "done", "ran": ran}))
        })
    })
}

pub fn every(client: &Client, Every { name, period_ms, ttl_ms }: Every) -> Outcome {
    let job = job(client, name, ttl_ms);
    start(|work| {
        Box::pin(async move {
            let run = async move |guard: &LockGuard, slot: i64| {
                work.emit(Ok(began(guard, slot)));
                Ok::<(), Error>(())
            };
            job.every(Duration::from_millis(period_ms), run).await.map(|()| json!({"event": "done"}))
        })
    })
}

pub fn lead(client: &Client, Lead { name, value, ttl_ms }: Lead) -> Outcome {
    let mut election = client.election(name).cooperative();
    if let Some(ttl_ms) = ttl_ms {
        election = election.ttl(Duration::from_millis(ttl_ms));
    }
    start(|work| {
        Box::pin(async move {
            let run = async move |leadership: &Leadership| {
                let began = json!({"event": "began", "token": leadership.term().to_string()});
                work.run(began, leadership.lost()).await
            };
            election.lead(value.0, run).await.flatten().map(|()| json!({"event": "done"}))
        })
    })
}
