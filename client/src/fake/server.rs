//! The server that all fakes run in.
//!
//! Invariants:
//! - A dropped server refuses connections, like a killed member.

use std::time::{Duration, Instant};

use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::server::Router;

pub(crate) const PATIENCE: Duration = Duration::from_mins(1);

/// A server on a runtime of its own. Dropping it breaks all its connections.
pub(crate) struct Server {
    pub(crate) address: String,
    runtime: Option<tokio::runtime::Runtime>,
}

impl Server {
    pub(crate) fn start(address: &str, router: Router) -> Self {
        Self::listen(address, |listener| async move {
            router.serve_with_incoming(TcpListenerStream::new(listener)).await.unwrap();
        })
    }

    /// Starts a server of any protocol.
    pub(crate) fn listen<F>(address: &str, serve: impl FnOnce(TcpListener) -> F + Send + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        // The previous server at this address may still be closing.
        let deadline = Instant::now() + PATIENCE;
        let listener = loop {
            match std::net::TcpListener::bind(address) {
                Ok(listener) => break listener,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        runtime.spawn(async move { serve(TcpListener::from_std(listener).unwrap()).await });
        Self { address, runtime: Some(runtime) }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Waits until a condition holds.
pub(crate) async fn until(holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, polling).await.unwrap();
}

/// Runs a test of a time limit. `attempt` returns false if the limit may have been too short for a busy machine. It then
/// runs again with twice the limit, so that only a wrong client fails all attempts.
pub(crate) async fn with_growing_limit(first: Duration, attempt: impl AsyncFn(Duration) -> bool) {
    for factor in [1, 2, 4, 8, 16, 32] {
        if attempt(first * factor).await {
            return;
        }
    }
    panic!("no attempt succeeds, even with a limit of {:?}", first * 32);
}
