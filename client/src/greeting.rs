//! Asks a member for its status before the first call, and refuses a member that is too old for this library.
//!
//! Invariants:
//! - A refused member gets no call but `Admin.Status`. Its error is temporary, so the client tries the other members.
//! - The greeting has no credentials, and needs no quorum.

use std::sync::Arc;

use http::HeaderValue;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use tokio::sync::OnceCell;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::error::unsent_status;
use crate::transport::ExplainedChannel;

/// Members below this level ignore fences, and the lease of a deregistration. Release 0.3.0 has it.
const API_LEVEL_MIN: u32 = 1;
pub(crate) const STATUS: &str = "/quorate.v1.Admin/Status";
pub(crate) const TIMEOUT: &str = "grpc-timeout";

/// Whether the member of one connection is accepted. Clones share the answer.
#[derive(Clone, Default)]
pub(crate) struct Greeting(Arc<OnceCell<()>>);

impl Greeting {
    /// Whether a request for this path must wait for [`Self::complete`].
    pub(crate) fn holds_back(&self, path: &str) -> bool {
        !self.0.initialized() && path.starts_with("/quorate.v1.") && path != STATUS
    }

    /// A status that was read for another purpose saves the greeting.
    pub(crate) fn saw(&self, status: &v1::StatusResponse) {
        if check(status).is_ok() {
            // An error means that another call has greeted the member.
            let _ = self.0.set(());
        }
    }

    /// Concurrent callers share one greeting. `timeout` is that of the waiting request, which a silent member must not outlast.
    pub(crate) async fn complete(&self, channel: ExplainedChannel, timeout: Option<HeaderValue>) -> Result<(), Status> {
        let greet = async || {
            let mut request = tonic::Request::new(v1::StatusRequest {});
            let headers = timeout.map(|timeout| (http::HeaderName::from_static(TIMEOUT), timeout));
            *request.metadata_mut() = MetadataMap::from_headers(headers.into_iter().collect());
            check(AdminClient::new(channel).status(request).await?.get_ref())
        };
        self.0.get_or_try_init(greet).await.copied()
    }
}

fn check(status: &v1::StatusResponse) -> Result<(), Status> {
    if status.api_level >= API_LEVEL_MIN {
        return Ok(());
    }
    let version = &status.version;
    Err(unsent_status(format!("the member has version {version}, which ignores fences; upgrade it to 0.3.0 or later")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;

    use crate::fake::{Script, with_growing_limit};
    use crate::{Client, Happened};

    #[tokio::test]
    async fn an_old_member_gets_no_call_but_its_status() {
        let (old, new) = (Script::default().old().start(), Script::default().start());
        with_growing_limit(Duration::from_millis(200), async |limit| {
            let error = old.client().put("/a", "1").deadline(limit).await.unwrap_err();
            // On a busy machine, the deadline may cut the last attempt off, and leave its outcome unknown.
            error.happened() == Happened::No && error.to_string().contains("version 0.2.0")
        })
        .await;
        assert_eq!(old.client().status().await.unwrap().version, "0.2.0");
        // A client begins at a random endpoint.
        for batching in [true, false].repeat(8) {
            let client = Client::builder().endpoints([&old.address, &new.address]).batching(batching).build().unwrap();
            client.get("/a").await.unwrap();
        }
        assert!(old.script.seen.lock().items.is_empty());
    }

    /// A channel has room for 1 024 requests. The greeting needs a place too.
    #[tokio::test]
    async fn any_number_of_first_calls_share_one_greeting() {
        let fake = Script::default().start();
        let builder = Client::builder().endpoints([&fake.address]).deadline(crate::fake::PATIENCE);
        let client = builder.batching(false).build().unwrap();
        let answers = join_all((0..1100).map(|_| client.get("/a").into_future())).await;
        assert!(answers.iter().all(Result::is_ok));
        assert_eq!(fake.script.seen.lock().statuses, 1);
    }
}
