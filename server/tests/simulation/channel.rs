//! A client's channel to one member: the simulated network carries the gRPC messages, and the member's real services
//! handle them.
//!
//! Invariants:
//! - A member finishes a request that has arrived, even if its client gives up. It stops only if it learns that the
//!   client cancelled the call (half of the clients tell it), or that the connection broke (only in a scenario).
//! - A stream ends with an error when its member's process ends.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quorate_state::command::Principal;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;
use tonic::{Code, Request, Status};
use tower::Service;

use crate::net::{Net, ProcessId};

/// Etcd's Go client waits this long before it repeats a request.
const GO_CLIENT_PAUSE: Duration = Duration::from_millis(25);

#[derive(Clone)]
pub struct Channel {
    pub net: Arc<Net>,
    pub client: u64,
    pub member: u64,
    /// A client that gives up breaks the connection. Otherwise it cancels the call, and the member learns of that half
    /// of the time.
    pub breaks: bool,
    /// The user that a real member would recognise by the credentials.
    pub who: Principal,
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.clone().carry(request).boxed()
    }
}

impl Channel {
    async fn carry(self, mut request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        if !self.net.carry(self.client, self.member).await {
            // The request is lost. The client gives up at its own deadline.
            return std::future::pending().await;
        }
        let refused = || Status::unavailable(NOT_SENT);
        let endpoint = self.net.endpoint(self.member).ok_or_else(refused)?;
        let (mut routes, owner) = endpoint.routes.ok_or_else(refused)?;
        let (mut sender, answer) = oneshot::channel();
        let says_so = self.breaks || self.net.happens(500);
        let process_id = ProcessId { member: self.member, number: endpoint.process };
        let (net, host) = (Arc::clone(&self.net), endpoint.host);
        let world = net.world.clone();
        world.spawn(async move {
            net.until_read(&host).await;
            let handled = host.run(async {
                let connection = owner.member().connect(None, None);
                request.extensions_mut().insert(owner.call_as(self.who.clone(), &connection));
                let cancelled = async {
                    sender.closed().await;
                    if !says_so || !net.carry(self.client, self.member).await {
                        std::future::pending::<()>().await;
                    }
                    if self.breaks {
                        connection.set_broken();
                    }
                };
                tokio::select! {
                    biased;
                    answer = Service::<http::Request<Body>>::call(&mut routes, request) => Some(answer),
                    () = cancelled => None,
                }
            });
            let Some(answer) = handled.await else { return };
            if net.runs(process_id) && net.carry(self.member, self.client).await {
                // The client polls the body, but the body is code of the member.
                let _ = sender.send(answer.map(|answer| answer.map(|body| Body::new(host.run(body)))));
            }
        });
        match answer.await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(never)) => match never {},
            // The response is lost, or the process has ended: the connection hangs.
            Err(_) => std::future::pending().await,
        }
    }
}

const NOT_SENT: &str = "connection refused";

/// Whether the request never left the client.
pub fn is_not_sent(status: &Status) -> bool {
    status.message() == NOT_SENT
}

/// Sends a request with a deadline, and waits that long for the response.
pub async fn ask<Q, A, F>(patience: Duration, request: Q, send: impl FnOnce(Request<Q>) -> F) -> Result<A, Status>
where
    F: Future<Output = Result<tonic::Response<A>, Status>>,
{
    let mut request = Request::new(request);
    request.set_timeout(patience);
    match timeout(patience, send(request)).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("no response in time")),
    }
}

/// Sends a request as etcd's Go client does: it repeats the request, even a write, after a `DeadlineExceeded` or
/// `Cancelled` that arrives before its own deadline.
pub async fn ask_as_go_client<Q, A, F>(
    patience: Duration,
    request: Q,
    mut send: impl FnMut(Request<Q>) -> F,
) -> Result<A, Status>
where
    Q: Clone,
    F: Future<Output = Result<tonic::Response<A>, Status>>,
{
    let deadline = Instant::now() + patience;
    for attempt in 1.. {
        let left = deadline.saturating_duration_since(Instant::now());
        let answer = ask(left, request.clone(), &mut send).await;
        let is_repeated = |status: &Status| matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled);
        if answer.as_ref().err().is_none_or(|status| !is_repeated(status)) || Instant::now() >= deadline {
            return answer;
        }
        // The Go client pauses after it has tried a majority of its endpoints.
        if attempt % 2 == 0 {
            sleep(GO_CLIENT_PAUSE).await;
        }
    }
    unreachable!("a deadline ends it")
}
