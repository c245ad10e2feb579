//! The rules of the peer port.
//!
//! Invariants:
//! - The calls that need no membership take only small messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use super::{Admission, Defect, GuardedBody, Rules, SMALL_BYTES};

const FIRST_CONTACTS: [&str; 4] = ["/Hello", "/Found", "/Claim", "/Vouch"];
const REPLICATION: [&str; 2] = ["/Append", "/SnapshotSend"];
/// The preface of HTTP/2 has this length, and the first message of TLS is longer. After the preface, pings find a silent
/// connection.
const GREETING_BYTES: usize = 24;
/// A member sends its first bytes right after it has connected.
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before another look at an incomplete greeting.
const GREETING_PAUSE: Duration = Duration::from_millis(50);

/// The service of the peer port, with guarded requests.
#[derive(Clone)]
pub struct GuardedPeers<S> {
    pub service: S,
    /// Grows while a large append or a snapshot arrives.
    pub arrived_bytes: Arc<AtomicU64>,
}

struct PeerRules {
    is_first_contact: bool,
    arrived_bytes: Option<Arc<AtomicU64>>,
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
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> S::Future {
        let is_among = |methods: &[&str]| methods.iter().any(|method| request.uri().path().ends_with(method));
        let arrived_bytes = is_among(&REPLICATION).then(|| Arc::clone(&self.arrived_bytes));
        let rules = PeerRules { is_first_contact: is_among(&FIRST_CONTACTS), arrived_bytes };
        self.service.call(GuardedBody::around(request, rules).map(Body::new))
    }
}

impl Rules for PeerRules {
    fn begin(&self, bytes: usize, _: bool) -> Result<Option<Admission>, Status> {
        if self.is_first_contact && bytes > SMALL_BYTES {
            return Err(Status::invalid_argument(format!("the request has more than {SMALL_BYTES} bytes")));
        }
        Ok(None)
    }

    fn arriving(&self, bytes: usize) {
        if let Some(arrived_bytes) = &self.arrived_bytes {
            arrived_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    fn refusal(&self, defect: Defect) -> Status {
        match defect {
            Defect::Stalled => Status::unavailable(defect.to_string()),
            Defect::TooManyItems(_) | Defect::Malformed => Status::invalid_argument(defect.to_string()),
        }
    }
}
