//! The rules of the peer port.
//!
//! Invariants:
//! - The calls that need no membership take only small messages.

use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use super::{Admission, Defect, GuardedBody, Rules, SMALL_BYTES};

const FIRST_CONTACTS: [&str; 3] = ["/Hello", "/Found", "/Claim"];
/// The preface of HTTP/2 has this length, and the first message of TLS is longer. After the preface, pings find a silent
/// connection.
const GREETING_BYTES: usize = 24;
/// A member sends its first bytes right after it has connected.
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before another look at an incomplete greeting.
const GREETING_PAUSE: Duration = Duration::from_millis(50);

/// The service of the peer port, with guarded requests.
#[derive(Clone)]
pub struct GuardedPeers<S>(pub S);

struct PeerRules {
    is_first_contact: bool,
}

/// Waits for the first bytes of a connection, and leaves them unread. False: they did not come in time.
pub async fn has_greeted(stream: &TcpStream) -> bool {
    let greeted = async {
        loop {
            match stream.peek(&mut [0; GREETING_BYTES]).await {
                Ok(GREETING_BYTES) => return true,
                Ok(0) | Err(_) => return false,
                Ok(_) => sleep(GREETING_PAUSE).await,
            }
        }
    };
    timeout(GREETING_TIMEOUT, greeted).await.unwrap_or(false)
}

impl<S: NamedService> NamedService for GuardedPeers<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for GuardedPeers<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> S::Future {
        let is_first_contact = FIRST_CONTACTS.iter().any(|method| request.uri().path().ends_with(method));
        self.0.call(GuardedBody::around(request, PeerRules { is_first_contact }).map(Body::new))
    }
}

impl Rules for PeerRules {
    fn begin(&self, bytes: usize, _: bool) -> Result<Option<Admission>, Status> {
        if self.is_first_contact && bytes > SMALL_BYTES {
            return Err(Status::invalid_argument(format!("the request has more than {SMALL_BYTES} bytes")));
        }
        Ok(None)
    }

    fn refusal(&self, defect: Defect) -> Status {
        match defect {
            Defect::Stalled => Status::unavailable(defect.to_string()),
            Defect::TooManyItems(_) | Defect::Malformed => Status::invalid_argument(defect.to_string()),
        }
    }
}
