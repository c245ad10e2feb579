//! Clients of the native API for tests.

use quorate_proto::v1;
use quorate_tests::wait::{PATIENCE, until};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::TestServer;

/// A request with this deadline in the format of `grpc-timeout`.
pub fn with_timeout<T>(request: T, timeout: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert("grpc-timeout", timeout.parse().unwrap());
    request
}

/// Repeats a request until its answer arrives before the deadline. A slow machine may need several attempts.
pub async fn answered_in_time(ask: impl AsyncFn() -> (tonic::Status, bool)) -> tonic::Status {
    until("an answer arrives before its deadline", async || match ask().await {
        (status, true) if status.code() != tonic::Code::Cancelled => Ok(status),
        (late, _) => Err(late),
    })
    .await
}

/// The details of a refusal. They are empty if the client library refused the call itself.
pub fn detail(status: &tonic::Status) -> v1::ErrorDetail {
    v1::ErrorDetail::from_status_details(status.details()).unwrap_or_default()
}

/// A watch stream of the native API.
pub struct WatchStream {
    sender: mpsc::Sender<v1::WatchRequest>,
    answers: Streaming<v1::WatchResponse>,
}

impl WatchStream {
    pub async fn open(server: &TestServer) -> Self {
        let (sender, requests) = mpsc::channel(16);
        let mut client = v1::watch_client::WatchClient::new(server.channel());
        let answers = client.watch(ReceiverStream::new(requests)).await.unwrap().into_inner();
        Self { sender, answers }
    }

    pub async fn send(&self, request: v1::watch_request::Request) {
        self.sender.send(v1::WatchRequest { request: Some(request) }).await.unwrap();
    }

    /// Creates a watch and waits for the confirmation.
    pub async fn create(&mut self, create: v1::WatchCreate) {
        self.send(v1::watch_request::Request::Create(create)).await;
        let answer = self.next().await;
        assert!(answer.created, "{answer:?}");
    }

    pub async fn try_next(&mut self) -> Result<v1::WatchResponse, tonic::Status> {
        let message = timeout(PATIENCE, self.answers.message()).await.expect("a message arrives");
        message.map(|message| message.expect("the stream stays open"))
    }

    pub async fn next(&mut self) -> v1::WatchResponse {
        self.try_next().await.unwrap()
    }

    /// Receives exactly this many events.
    pub async fn next_events(&mut self, count: usize) -> Vec<v1::Event> {
        let mut events = Vec::new();
        while events.len() < count {
            events.extend(self.next().await.events);
        }
        assert_eq!(events.len(), count);
        events
    }
}
