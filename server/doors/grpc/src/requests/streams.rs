//! Request streams, keep-alives and observed leaders, for the native and the etcd API.
//!
//! Invariants:
//! - A client that has ended its own side still gets its answers.
//! - Keep-alives are answered in the order of their requests.
//! - An error ends a stream of keep-alives. The client then continues at another member.

use std::future::Future;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesOrdered, Stream, StreamExt as _};
use quorate_base::runtime::fairness::next_finished;
use quorate_member::locks::{LockError, Observed, Observer};
use tonic::{Status, Streaming};

use super::limits::KEEP_ALIVES_MAX;
use crate::ReplyStream;
use crate::answers::errors::relabel_too_large;

/// The next request of a client, or `Ok(None)` when the client ends its side. Never completes after that. Safe to drop.
pub async fn next_request<T>(requests: &mut Option<Streaming<T>>) -> Result<Option<T>, Status> {
    match requests {
        Some(requests) => requests.message().await.map_err(relabel_too_large),
        None => std::future::pending().await,
    }
}

/// The answers to a stream of keep-alives. `over` completes when the stream has to end, with the status for the client.
pub fn keep_alives<Q, A, F>(
    requests: Streaming<Q>,
    over: BoxFuture<'static, Status>,
    renew: impl Fn(Q) -> F + Send + 'static,
) -> ReplyStream<A>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    let alive = KeepAlives { over, requests: Some(requests), renew, in_flight: FuturesOrdered::new() };
    Box::pin(stream::try_unfold(alive, |mut alive| async move {
        let answer = alive.next().await.transpose()?;
        Ok::<_, Status>(answer.map(|answer| (answer, alive)))
    }))
}

/// The current leader of an election, and each new one. An error ends the stream. `Err(None)` means that this member
/// stops.
pub fn leaders(observer: Observer, first: Observed) -> impl Stream<Item = Result<Observed, Option<LockError>>> + Send {
    let others = stream::try_unfold(observer, |mut observer| async move {
        match observer.next().await {
            Some(Ok(leader)) => Ok(Some((leader, observer))),
            over => Err(over.and_then(Result::err)),
        }
    });
    stream::once(async { Ok(first) }).chain(others)
}

struct KeepAlives<Q, A, R> {
    over: BoxFuture<'static, Status>,
    requests: Option<Streaming<Q>>,
    renew: R,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<A, Status>>>,
}

impl<Q, A, R, F> KeepAlives<Q, A, R>
where
    R: Fn(Q) -> F,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    async fn next(&mut self) -> Option<Result<A, Status>> {
        loop {
            let room = self.requests.is_some() && self.in_flight.len() < KEEP_ALIVES_MAX;
            tokio::select! {
                biased;
                Some(answer) = next_finished(&mut self.in_flight), if !self.in_flight.is_empty() => return Some(answer),
                message = next_request(&mut self.requests), if room => match message {
                    Ok(Some(request)) => self.in_flight.push_back((self.renew)(request).boxed()),
                    Ok(None) => self.requests = None,
                    Err(status) => return Some(Err(status)),
                },
                status = &mut self.over, if self.requests.is_some() => return Some(Err(status)),
                else => return None,
            }
        }
    }
}
