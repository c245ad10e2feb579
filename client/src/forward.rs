//! Plain HTTP over the connection of a client. `quorate agent` sends the requests of Consul's API this way.
//!
//! Invariants:
//! - A request is sent once. The caller decides whether to repeat it.
//! - A request has the password or the token of the client only if the caller asks for that.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response, StatusCode};
use http_body::Body as _;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use crate::call::TIMED_OUT;
use crate::client::Client;
use crate::endpoints::{ANSWER_BYTES_MAX, Endpoint};
use crate::error::{Error, Happened, Reason, Result};

impl Client {
    /// Sends a request to the current member, and waits at most `within` for the head of its answer. `refusal` says why
    /// an answer means that this member cannot serve. The next request then goes to another member.
    #[doc(hidden)]
    pub async fn forward(
        &self,
        request: Request<Body>,
        with_credentials: bool,
        within: Duration,
        refusal: fn(&Response<Bytes>) -> Option<String>,
    ) -> Result<Response<Bytes>> {
        self.state().check_usable()?;
        let endpoints = &self.state().endpoints;
        let endpoint = endpoints.pick();
        let answer = exchange(&endpoint, request, with_credentials, within).await.and_then(|response| {
            let refused = |reason: String| Error::refused(Reason::NoQuorum, Happened::No, &reason, &endpoint.address);
            refusal(&response).map(refused).map_or(Ok(response), Err)
        });
        match &answer {
            // The next request logs in again, or reads the token again.
            Ok(response) if with_credentials && response.status() == StatusCode::FORBIDDEN => {
                drop(endpoint.error(&Status::unauthenticated("")));
            }
            Ok(_) => endpoints.succeeded(&endpoint),
            Err(error) => endpoints.failed(&endpoint, error),
        }
        answer
    }
}

async fn exchange(
    endpoint: &Arc<Endpoint>,
    request: Request<Body>,
    with_credentials: bool,
    within: Duration,
) -> Result<Response<Bytes>> {
    let lost = |reason: &str| Error::unreachable(&endpoint.address, reason, Happened::Unknown);
    let channel = if with_credentials { endpoint.channel.clone() } else { endpoint.channel.without_credentials() };
    let answer = tokio::time::timeout(within, channel.oneshot(request)).await.map_err(|_| lost(TIMED_OUT))?;
    let (head, mut body) = answer.map_err(|error| endpoint.error(&Status::from_error(error)))?.into_parts();
    let mut bytes = BytesMut::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        bytes.extend_from_slice(&frame.map_err(|status| lost(status.message()))?.into_data().unwrap_or_default());
        if bytes.len() > ANSWER_BYTES_MAX {
            let reason = format!("the answer has more than {ANSWER_BYTES_MAX} bytes; ask for less");
            return Err(Error::refused(Reason::TooLarge, Happened::Unknown, &reason, &endpoint.address));
        }
    }
    Ok(Response::from_parts(head, bytes.freeze()))
}
