//! A client for programs without async code.
//!
//! Invariants:
//! - The caller's futures run on the caller's thread. So work that blocks delays no renewal.

use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

use tokio::runtime::Handle;

use crate::client::Client;
use crate::config::ClientBuilder;
use crate::error::Result;
use crate::tasks::Lifeline;

/// A [`Client`] with a thread of its own, which renews leases and follows changes between calls; made by
/// [`ClientBuilder::connect_blocking`]. Dropping it [closes](Client::close) the client, and waits for that.
///
/// ```no_run
/// # fn example() -> quorate::Result<()> {
/// let client = quorate::ClientBuilder::from_env()?.connect_blocking()?;
/// let guard = client.wait(client.lock("backup").acquire())?;
/// std::thread::sleep(std::time::Duration::from_secs(60)); // the lock stays held
/// client.wait(guard.put("/backup/last", "today"))?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct BlockingClient(Client);

impl ClientBuilder {
    /// Like [`connect`](Self::connect), but blocks the calling thread. It needs no tokio runtime.
    pub fn connect_blocking(self) -> Result<BlockingClient> {
        // The timers of the first call need a runtime before the client has its own.
        let (_lifeline, runtime) = Lifeline::of_new_thread()?;
        block_on(&runtime, self.own_thread().connect()).map(BlockingClient)
    }
}

impl BlockingClient {
    /// Blocks until a call has ended. Use it wherever async code has `.await`.
    pub fn wait<F: IntoFuture>(&self, call: F) -> F::Output {
        block_on(&self.state().runtime, call.into_future())
    }
}

/// tokio's `block_on` panics inside another one, such as in the work of a job, or when async code drops the client.
fn block_on<F: Future>(runtime: &Handle, call: F) -> F::Output {
    let _runtime = runtime.enter();
    let mut call = std::pin::pin!(tokio::task::coop::unconstrained(call));
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    loop {
        if let Poll::Ready(output) = call.as_mut().poll(&mut Context::from_waker(&waker)) {
            // This wait may have used up the wake-up of an outer one.
            waker.wake();
            return output;
        }
        std::thread::park();
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Deref for BlockingClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.0
    }
}

impl Drop for BlockingClient {
    fn drop(&mut self) {
        self.wait(self.close());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fake::{OWN_LEASE, PATIENCE, Script};

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
    }

    #[test]
    fn a_blocking_client_renews_between_calls_and_releases_at_its_end() {
        let (renewed, renewals) = std::sync::mpsc::channel();
        let fake = Script::default().on_keep_alive(move |_, _| renewed.send(()).ok().map(|()| 60_000)).start();
        let client = Client::builder().endpoints([&fake.address]).connect_blocking().unwrap();
        let _guard = client.wait(client.lock("a").ttl(Duration::from_secs(4)).acquire()).unwrap();
        renewals.recv_timeout(PATIENCE).unwrap();
        client.wait(async { client.wait(client.put("/a", "1")) }).unwrap();
        drop(client);
        assert_eq!(fake.script.seen.lock().revoked, [OWN_LEASE]);
    }

    #[test]
    fn only_a_client_with_its_own_thread_outlives_its_runtime() {
        let fake = Script::default().start();
        let builder = || Client::builder().endpoints([&fake.address]);
        let orphan = runtime().block_on(builder().connect()).unwrap();
        let lasting = runtime().block_on(builder().own_thread().connect()).unwrap();
        runtime().block_on(async {
            lasting.put("/a", "1").await.unwrap();
            let errors = [
                orphan.put("/a", "1").await.unwrap_err(),
                orphan.lock("a").acquire().await.unwrap_err(),
                orphan.watch("/a").start().await.map(drop).unwrap_err(),
            ];
            assert!(errors.iter().all(|error| error.to_string().contains("own_thread")), "{errors:?}");
            orphan.close().await;
        });
    }
}
