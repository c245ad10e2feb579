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
use quorate::testing::Member;
use quorate::{
    Configuration, Fence, HttpClient, Instances, Leadership, LeaseGuard, LockGuard, Reflector, Registration, Result,
    WatchStream,
};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::jobs::Work;
use crate::json::{self, invalid, print};
use crate::request::Settings;

/// The events of a handle. An error is the last one.
pub type Events = BoxStream<'static, Result<Value>>;

pub enum Resource {
    Lease(LeaseGuard),
    Lock(LockGuard),
    Leadership(Leadership),
    Cache(Reflector),
    /// With the mode of its health function.
    Registration(Registration, Arc<watch::Sender<String>>),
    Service(Instances, Box<HttpClient>),
    Configuration(Configuration<Settings>),
    Job(Arc<Work>),
    TestServer {
        _member: Member,
    },
    /// A release consumes the guard, so only its fence can be used afterwards.
    Ended(Fence),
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
            Self::Ended(fence) => fence.check(),
            _ => Err(wrong_handle()),
        }
    }

    pub fn fence(&self) -> Result<Fence> {
        match self {
            Self::Lock(guard) => Ok(guard.into()),
            Self::Leadership(leadership) => Ok(leadership.into()),
            Self::Ended(fence) => Ok(fence.clone()),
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
            Self::Registration(registration, _) => registration.deregister().await.map(drop),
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
    ended: Mutex<HashMap<u64, Arc<Resource>>>,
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
        let open = self.open.lock().get(&handle).map(|(resource, _)| Arc::clone(resource));
        open.or_else(|| self.ended.lock().get(&handle).cloned()).ok_or_else(wrong_handle)
    }

    pub async fn close(&self, handle: u64) -> Result<()> {
        let (resource, printer) = self.open.lock().remove(&handle).ok_or_else(wrong_handle)?;
        if let Ok(fence) = resource.fence() {
            self.ended.lock().insert(handle, Arc::new(Resource::Ended(fence)));
        }
        // The events of a registration end by themselves, with the state `ended`.
        let is_registration = matches!(*resource, Resource::Registration(..));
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

    pub fn finish_works(&self) {
        for (resource, _) in self.open.lock().values() {
            if let Resource::Job(work) = &**resource {
                work.finish_for_ever();
            }
        }
    }

    pub fn forget_ended(&self) {
        self.ended.lock().clear();
    }

    /// Drops all handles but those whose works still run. Returns whether there is such a work.
    pub fn forget(&self) -> bool {
        self.forget_ended();
        let mut open = self.open.lock();
        open.retain(|_, (resource, printer)| {
            let is_running = matches!(&**resource, Resource::Job(work) if work.is_running());
            if !is_running {
                printer.abort();
            }
            is_running
        });
        !open.is_empty()
    }
}
