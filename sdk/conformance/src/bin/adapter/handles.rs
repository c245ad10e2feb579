//! The guards and streams that the runner has opened, and the tasks that print their events.
//!
//! Invariants:
//! - A handle's events end before its guard is released, so that a release is never reported as a loss.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt as _;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use quorate::{Fence, Instances, Leadership, LeaseGuard, LockGuard, Reflector, Registration, Result, WatchStream};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::json::{self, invalid, print};

/// The events of a handle. An error is the last one.
pub type Events = BoxStream<'static, Result<Value>>;

pub enum Resource {
    Lease(LeaseGuard),
    Lock(LockGuard),
    Leadership(Leadership),
    Cache(Reflector),
    Registration(Registration),
    Service(Instances),
    UnreadWatch {
        _stream: Mutex<WatchStream>,
    },
    /// The events own the stream.
    Stream,
}

impl Resource {
    pub fn check(&self) -> Result<()> {
        match self {
            Self::Lease(lease) => lease.check(),
            Self::Lock(guard) => guard.check(),
            Self::Leadership(leadership) => leadership.check(),
            _ => Err(wrong_handle()),
        }
    }

    pub fn fence(&self) -> Result<Fence> {
        match self {
            Self::Lock(guard) => Ok(guard.into()),
            Self::Leadership(leadership) => Ok(leadership.into()),
            _ => Err(wrong_handle()),
        }
    }

    /// The event `lost` of a guard.
    pub fn loss(self: Arc<Self>) -> Events {
        let lost = async move {
            match &*self {
                Self::Lease(lease) => lease.lost().await,
                Self::Lock(guard) => guard.lost().await,
                Self::Leadership(leadership) => leadership.lost().await,
                _ => return Err(wrong_handle()),
            };
            Ok(json!({"event": "lost"}))
        };
        futures::stream::once(lost).boxed()
    }

    async fn close(self) -> Result<()> {
        match self {
            Self::Lease(lease) => lease.revoke().await.map(drop),
            Self::Lock(guard) => guard.release().await,
            Self::Leadership(leadership) => leadership.resign().await,
            Self::Registration(registration) => registration.deregister().await.map(drop),
            _ => Ok(()),
        }
    }
}

pub fn wrong_handle() -> quorate::Error {
    invalid("the handle is closed, or does not fit this request")
}

/// A resource, and the task that prints its events.
type OpenHandle = (Arc<Resource>, JoinHandle<()>);

#[derive(Default)]
pub struct Handles {
    last: AtomicU64,
    open: Mutex<HashMap<u64, OpenHandle>>,
}

impl Handles {
    /// Gives the resource a handle. Its events begin after `announce`.
    pub fn open(&self, resource: Arc<Resource>, mut events: Events, announce: impl FnOnce(u64)) {
        let handle = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        // Under the lock, so that the runner's next request finds the handle.
        let mut open = self.open.lock();
        announce(handle);
        let printer = tokio::spawn(async move {
            while let Some(event) = events.next().await {
                let mut event = event.unwrap_or_else(|error| json!({"event": "error", "error": json::error(&error)}));
                event["handle"] = handle.into();
                print(&event);
            }
        });
        open.insert(handle, (resource, printer));
    }

    pub fn get(&self, handle: u64) -> Result<Arc<Resource>> {
        self.open.lock().get(&handle).map(|(resource, _)| Arc::clone(resource)).ok_or_else(wrong_handle)
    }

    pub async fn close(&self, handle: u64) -> Result<()> {
        let (resource, printer) = self.open.lock().remove(&handle).ok_or_else(wrong_handle)?;
        // The events of a registration end by themselves, with the state `ended`.
        let is_registration = matches!(*resource, Resource::Registration(_));
        let printer = if is_registration {
            Some(printer)
        } else {
            printer.abort();
            let _ = printer.await;
            None
        };
        // If a request still uses the guard, the library releases it in the background afterwards.
        let Some(resource) = Arc::into_inner(resource) else { return Ok(()) };
        let closed = resource.close().await;
        futures::future::OptionFuture::from(printer).await;
        closed
    }

    pub async fn close_all(&self) {
        let handles: Vec<u64> = self.open.lock().keys().copied().collect();
        futures::future::join_all(handles.into_iter().map(|handle| self.close(handle))).await;
    }
}
