//! The adapter of the Rust library: maps JSON lines to its public API. `sdk/conformance/README.md` has the protocol.
//!
//! Invariants:
//! - Each request runs in a separate task. Only `disconnect` runs in the main task, because it counts the tasks.
//! - The answer with a handle is printed before the task of its events starts.

#[path = "adapter/handles.rs"]
mod handles;
#[path = "adapter/jobs.rs"]
mod jobs;
#[path = "adapter/json.rs"]
mod json;
#[path = "adapter/ops.rs"]
mod ops;
#[path = "adapter/registration.rs"]
mod registration;
#[path = "adapter/request.rs"]
mod request;
#[path = "adapter/spans.rs"]
mod spans;

use std::alloc::System;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cap::Cap;
use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use self::json::{invalid, print};
use self::ops::{Adapter, Outcome};
use self::request::{Op, Request};

/// The tasks of a dropped client end in the background. They count as leftovers after this time.
const TASKS_END_WITHIN: Duration = Duration::from_secs(10);

/// Counts the live bytes for `usage`.
#[global_allocator]
static HEAP: Cap<System> = Cap::new(System, usize::MAX);

#[tokio::main(worker_threads = 2)]
async fn main() -> io::Result<()> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false).with_writer(io::stderr).init();
    let adapter = Arc::new(Adapter::default());
    let mut calls = JoinSet::new();
    let mut cancels: HashMap<u64, oneshot::Sender<()>> = HashMap::new();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut disconnects = FuturesUnordered::<LocalBoxFuture<'_, ()>>::new();
    loop {
        let line = tokio::select! {
            line = lines.next_line() => line?,
            Some(()) = disconnects.next() => continue,
        };
        let Some(line) = line else { break };
        while calls.try_join_next().is_some() {}
        cancels.retain(|_, cancel| !cancel.is_closed());
        match serde_json::from_str(&line) {
            Ok(Request { id, op: Op::Disconnect }) => disconnects.push(Box::pin(disconnect(&adapter, id))),
            Ok(Request { id, op: Op::Cancel { call } }) => {
                // Dropping the sender ends the call.
                cancels.remove(&call);
                answer(id, json!({}));
            }
            Ok(Request { id, op }) => {
                let (cancel, cancelled) = oneshot::channel();
                cancels.insert(id, cancel);
                calls.spawn(call(Arc::clone(&adapter), id, op, cancelled));
            }
            Err(error) => {
                let id = serde_json::from_str::<Value>(&line)?["id"].as_u64().unwrap_or_default();
                answer(id, json!({"error": json::error(&invalid(error))}));
            }
        }
    }
    calls.shutdown().await;
    adapter.handles.finish_works();
    while disconnects.next().await.is_some() {}
    adapter.disconnect().await;
    Ok(())
}

async fn disconnect(adapter: &Adapter, id: u64) {
    adapter.disconnect().await;
    let leftovers = if adapter.handles.forget() { vec!["a work"] } else { leftovers().await };
    answer(id, json!({"leftovers": leftovers}));
}

async fn call(adapter: Arc<Adapter>, id: u64, op: Op, cancelled: oneshot::Receiver<()>) {
    let outcome = tokio::select! {
        outcome = Box::pin(adapter.run(id, op)) => outcome,
        _ = cancelled => return answer(id, json!({"cancelled": true})),
    };
    match outcome {
        Ok(Outcome::Answer(fields)) => answer(id, fields),
        Ok(Outcome::Opened { mut fields, resource, events }) => adapter.handles.open(resource, events, |handle| {
            fields["handle"] = handle.into();
            answer(id, fields);
        }),
        Err(error) => answer(id, json!({"error": json::error(&error)})),
    }
}

fn answer(id: u64, mut fields: Value) {
    fields["id"] = id.into();
    print(&fields);
}

/// One entry for each task that does not end. The adapter has no task of its own at this time.
async fn leftovers() -> Vec<&'static str> {
    let metrics = tokio::runtime::Handle::current().metrics();
    let ended = async {
        while metrics.num_alive_tasks() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let _ = tokio::time::timeout(TASKS_END_WITHIN, ended).await;
    vec!["a task of tokio"; metrics.num_alive_tasks()]
}
