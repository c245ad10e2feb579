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
use quorate::{Client, Fence, Job, Leadership, LockGuard, Result};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::handles::Resource;
use crate::json::invalid;
use crate::ops::{Outcome, opened};
use crate::request::{Every, Lead, Once};

/// A step that the runner asks of a running work.
pub enum Order {
    Finish { fails: bool },
    Write { key: String, is_fenced: bool, hides: bool },
}

pub struct Work {
    client: Client,
    events: mpsc::UnboundedSender<Result<Value>>,
    /// Is closed at the end of stdin.
    orders: mpsc::UnboundedSender<Order>,
    ordered: Mutex<mpsc::UnboundedReceiver<Order>>,
    runs: AtomicBool,
}

impl Work {
    pub fn order(&self, order: Order) {
        let _ = self.orders.unbounded_send(order);
    }

    pub fn finish_for_ever(&self) {
        self.orders.close_channel();
    }

    pub fn is_running(&self) -> bool {
        self.runs.load(Ordering::SeqCst)
    }

    fn emit(&self, event: Result<Value>) {
        let _ = self.events.unbounded_send(event);
    }

    /// The outer error is that of a write. The inner result is the one that `finish` has asked for.
    async fn run(&self, began: Value, fence: Fence, signal: impl Future) -> Result<Result<()>> {
        self.runs.store(true, Ordering::SeqCst);
        self.emit(Ok(began));
        let report_signal = async {
            signal.await;
            self.emit(Ok(json!({"event": "cancelled"})));
            std::future::pending().await
        };
        let result = tokio::select! {
            biased;
            never = report_signal => never,
            result = self.obey(fence) => result,
        };
        self.runs.store(false, Ordering::SeqCst);
        result
    }

    async fn obey(&self, fence: Fence) -> Result<Result<()>> {
        let mut ordered = self.ordered.lock().await;
        loop {
            match ordered.next().await {
                None | Some(Order::Finish { fails: false }) => return Ok(Ok(())),
                Some(Order::Finish { fails: true }) => return Ok(Err(invalid("12-secret"))),
                Some(Order::Write { key, is_fenced, hides }) => {
                    let put = self.client.put(key, "1");
                    let put = if is_fenced { put.fence(fence.clone()) } else { put };
                    let written = put.await;
                    self.emit(Ok(json!({"event": if written.is_ok() { "wrote" } else { "failed" }})));
                    written.map_err(|error| if hides { invalid("the work cannot go on") } else { error })?;
                }
            }
        }
    }
}

/// The result of `call` is the last event.
fn start(client: &Client, call: impl FnOnce(Arc<Work>) -> BoxFuture<'static, Result<Value>>) -> Outcome {
    let (events, emitted) = mpsc::unbounded();
    let (orders, ordered) = mpsc::unbounded();
    let work = Arc::new(Work { client: client.clone(), events, orders, ordered: ordered.into(), runs: false.into() });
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
    start(client, |work| {
        Box::pin(async move {
            let run = async move |guard: &LockGuard, slot: i64| {
                work.run(began(guard, slot), guard.into(), guard.lost()).await?
            };
            job.once(slot, run).await.map(|ran| json!({"event": "done", "ran": ran}))
        })
    })
}

pub fn every(client: &Client, Every { name, period_ms, steered, ttl_ms }: Every) -> Outcome {
    let job = job(client, name, ttl_ms);
    start(client, |work| {
        Box::pin(async move {
            let run = async move |guard: &LockGuard, slot: i64| {
                if steered == Some(true) {
                    return work.run(began(guard, slot), guard.into(), guard.lost()).await?;
                }
                work.emit(Ok(began(guard, slot)));
                Ok(())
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
    start(client, |work| {
        Box::pin(async move {
            let run = async move |leadership: &Leadership| {
                let began = json!({"event": "began", "token": leadership.term().to_string()});
                work.run(began, leadership.into(), leadership.lost()).await
            };
            election.lead(value.0, run).await.flatten().map(|()| json!({"event": "done"}))
        })
    })
}
