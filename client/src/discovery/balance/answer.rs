//! The body of a response. It reports the outcome to the instance. For an idempotent call, it replaces a failure before
//! the first message by another attempt.
//!
//! Invariants:
//! - After the caller got the first message, nothing is retried.
//! - The instance counts as busy until the body has ended or was dropped.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use http::{HeaderMap, Response};
use http_body::{Body as HttpBody, Frame};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use super::Transport;
use super::attempts::Attempts;
use super::backend::Ticket;
use super::breaker::Failure;
use super::verdict::{self, Verdict};

/// The end of an attempt: its trailers, or the error that broke it.
type End = Result<HeaderMap, Status>;

pub(super) struct ResponseBody<S> {
    body: Body,
    /// `None` once the outcome is reported.
    ticket: Option<Ticket<S>>,
    /// `None` after the first message.
    attempts: Option<Attempts<S>>,
    /// Another attempt. If none is allowed, it returns the original end.
    retrying: Option<BoxFuture<'static, Result<Response<Body>, End>>>,
    ended: bool,
}

impl<S: Transport> ResponseBody<S> {
    pub(super) fn new(body: Body, ticket: Ticket<S>, attempts: Attempts<S>) -> Self {
        Self { body, ticket: Some(ticket), attempts: Some(attempts), retrying: None, ended: false }
    }

    /// A message has arrived, so the instance has served the call.
    fn message(&mut self) {
        if let Some(ticket) = &mut self.ticket {
            ticket.succeeded(Instant::now());
        }
        if let Some(attempts) = self.attempts.take() {
            attempts.pool.budget.deposit();
        }
    }

    /// Reports the outcome at the end, and starts another attempt if that is allowed.
    fn end(&mut self, verdict: Verdict, ended: End) -> Option<End> {
        let Some(mut ticket) = self.ticket.take() else { return Some(ended) };
        match self.attempts.take() {
            Some(mut attempts) if attempts.idempotent && verdict != Verdict::Served => {
                let retrying = async move {
                    if attempts.again(ticket, verdict).await { attempts.run().await.map_err(Err) } else { Err(ended) }
                };
                self.retrying = Some(retrying.boxed());
                None
            }
            attempts => {
                match verdict {
                    Verdict::Served => ticket.succeeded(Instant::now()),
                    _ => ticket.failed(Failure::Failed, Instant::now()),
                }
                if let Some(attempts) = attempts.filter(|_| verdict == Verdict::Served) {
                    attempts.pool.budget.deposit();
                }
                Some(ended)
            }
        }
    }

    fn finish(&mut self, ended: End) -> Result<Frame<Bytes>, Status> {
        self.ended = true;
        ended.map(Frame::trailers)
    }
}

impl<S: Transport> HttpBody for ResponseBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        loop {
            if this.ended {
                return Poll::Ready(None);
            }
            if let Some(retrying) = &mut this.retrying {
                let retried = ready!(retrying.poll_unpin(context));
                this.retrying = None;
                match retried {
                    // An answer without a body has its status in the headers.
                    Ok(response) if verdict::code_in(response.headers()).is_some() => {
                        let (parts, _) = response.into_parts();
                        return Poll::Ready(Some(this.finish(Ok(parts.headers))));
                    }
                    Ok(response) => this.body = response.into_body(),
                    Err(ended) => return Poll::Ready(Some(this.finish(ended))),
                }
            }
            let (verdict, ended) = match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_trailers() {
                    Ok(trailers) => {
                        let code = verdict::code_in(&trailers);
                        (code.map_or(Verdict::Served, verdict::of_code), Ok(trailers))
                    }
                    Err(message) => {
                        this.message();
                        return Poll::Ready(Some(Ok(message)));
                    }
                },
                // The response has started, so the request was sent, whatever the error says.
                Some(Err(status)) => match verdict::of_error(&status) {
                    Verdict::FailedForGood => (Verdict::FailedForGood, Err(status)),
                    _ => (Verdict::Failed, Err(status)),
                },
                None => {
                    this.ended = true;
                    if let Some(mut ticket) = this.ticket.take() {
                        ticket.succeeded(Instant::now());
                    }
                    return Poll::Ready(None);
                }
            };
            if let Some(ended) = this.end(verdict, ended) {
                return Poll::Ready(Some(this.finish(ended)));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}
