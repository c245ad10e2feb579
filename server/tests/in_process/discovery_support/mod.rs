//! Clients of service discovery for tests.
//!
//! Invariants:
//! - Each wait has a limit, and the test fails when it is reached.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::discovery_client::DiscoveryClient;
use quorate_proto::v1::register_request::Message;
use quorate_tests::chaos::Forwarder;
use quorate_tests::wait::PATIENCE;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::harness::TestServer;

pub fn client(server: &TestServer) -> DiscoveryClient<Channel> {
    DiscoveryClient::new(server.channel())
}

pub fn instance(service: &str, id: &str) -> v1::Instance {
    v1::Instance {
        service: service.to_owned(),
        id: id.to_owned(),
        address: "10.0.0.1".to_owned(),
        port: 80,
        ..v1::Instance::default()
    }
}

/// A request to register this instance with a time to live of 5 s.
pub fn registration_of(instance: v1::Instance) -> v1::RegisterInstance {
    v1::RegisterInstance { instance: Some(instance), ttl_ms: 5_000, ..v1::RegisterInstance::default() }
}

pub async fn resolve(server: &TestServer, request: v1::ResolveRequest) -> v1::ResolveResponse {
    client(server).resolve(request).await.unwrap().into_inner()
}

/// The health of an instance, and the reason.
pub async fn health(server: &TestServer, service: &str, id: &str) -> (v1::Health, String) {
    let worst = v1::Health::Maintenance.into();
    let found = resolve(server, v1::ResolveRequest { service: service.to_owned(), worst, ..Default::default() }).await;
    let found = found.instances.into_iter().find(|instance| instance.id == id).expect("the instance is listed");
    (found.health(), found.health_note)
}

/// Registers a permanent instance, which stays when the stream ends.
pub async fn register_permanently(server: &TestServer, instance: v1::Instance) {
    let mut stream = Registration::open(server).await;
    stream.register(v1::RegisterInstance { permanent: true, ..registration_of(instance) }).await;
    stream.end().await;
}

/// Watches all instances of `web`, including those that are unhealthy or in maintenance.
pub async fn watch_all(server: &TestServer, after_revision: i64) -> ServiceWatch {
    let worst = v1::Health::Maintenance.into();
    let request = v1::WatchServiceRequest { service: "web".into(), worst, after_revision, ..Default::default() };
    ServiceWatch::ask(server, request).await
}

pub struct Registration {
    requests: Option<mpsc::Sender<v1::RegisterRequest>>,
    answers: Streaming<v1::RegisterResponse>,
}

impl Registration {
    pub async fn open(server: &TestServer) -> Self {
        Self::begin(client(server)).await
    }

    async fn begin(mut client: DiscoveryClient<Channel>) -> Self {
        let (requests, received) = mpsc::channel(8);
        let answers = client.register(ReceiverStream::new(received)).await.unwrap().into_inner();
        Self { requests: Some(requests), answers }
    }

    /// Opens a stream over its own connection, which breaks when the forwarder is reset.
    pub async fn open_through_forwarder(server: &TestServer) -> (Self, Forwarder) {
        let (channel, forwarder) = server.channel_through_forwarder().await;
        (Self::begin(DiscoveryClient::new(channel)).await, forwarder)
    }

    async fn ask(&mut self, message: Message) -> Result<v1::RegisterResponse, Status> {
        let request = v1::RegisterRequest { message: Some(message) };
        // After an error the stream has ended. The answer contains the reason.
        let _ = self.requests.as_ref().unwrap().send(request).await;
        let answer = timeout(PATIENCE, self.answers.message()).await.expect("an answer arrives")?;
        answer.ok_or_else(|| Status::unavailable("the stream ended"))
    }

    pub async fn try_register(&mut self, request: v1::RegisterInstance) -> Result<v1::RegisterResponse, Status> {
        self.ask(Message::Register(request)).await
    }

    pub async fn register(&mut self, request: v1::RegisterInstance) -> v1::RegisterResponse {
        self.try_register(request).await.unwrap()
    }

    pub async fn try_heartbeat(&mut self) -> Result<v1::RegisterResponse, Status> {
        self.ask(Message::Heartbeat(v1::Heartbeat {})).await
    }

    pub async fn heartbeat(&mut self) -> v1::RegisterResponse {
        self.try_heartbeat().await.unwrap()
    }

    /// Sends `leave`, and waits until the member has ended the stream without an error.
    pub async fn leave(mut self) {
        assert_eq!(self.ask(Message::Leave(v1::Leave {})).await.unwrap_err().message(), "the stream ended");
    }

    /// Closes the client's half of the stream, and waits until the member has closed the other half.
    pub async fn end(mut self) {
        self.requests = None;
        let ended = timeout(PATIENCE, self.answers.message()).await.expect("the stream ends").unwrap();
        assert_eq!(ended, None);
    }
}

/// A watch of a service, with all instances that it has reported.
pub struct ServiceWatch {
    client: DiscoveryClient<Channel>,
    request: v1::WatchServiceRequest,
    answers: Streaming<v1::WatchServiceResponse>,
    known: BTreeMap<String, v1::Instance>,
    protected: bool,
}

impl ServiceWatch {
    pub async fn open(server: &TestServer, service: &str, after_revision: i64) -> Self {
        let request = v1::WatchServiceRequest { service: service.to_owned(), after_revision, ..Default::default() };
        Self::ask(server, request).await
    }

    pub async fn ask(server: &TestServer, request: v1::WatchServiceRequest) -> Self {
        let mut client = client(server);
        let answers = client.watch(request.clone()).await.unwrap().into_inner();
        Self { client, request, answers, known: BTreeMap::new(), protected: false }
    }

    pub async fn try_next(&mut self) -> Result<v1::WatchServiceResponse, Status> {
        let update = timeout(PATIENCE, self.answers.message()).await;
        let update =
            update.unwrap_or_else(|_| panic!("no update arrives; the known instances are {:?}", self.known))?;
        let update = update.expect("the stream stays open");
        if update.snapshot {
            self.known.clear();
        }
        self.known.extend(update.changed.iter().map(|instance| (instance.id.clone(), instance.clone())));
        self.known.retain(|id, _| !update.removed.contains(id));
        self.protected = update.protected;
        self.request.after_revision = update.header.unwrap().revision;
        Ok(update)
    }

    pub async fn next(&mut self) -> v1::WatchServiceResponse {
        self.try_next().await.unwrap()
    }

    /// Resumes after the last update, as a client does when its member has lost the leader. This happens on a slow
    /// machine.
    async fn resume(&mut self) {
        let watching = async {
            loop {
                match self.client.watch(self.request.clone()).await {
                    Ok(answers) => return answers.into_inner(),
                    Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status}"),
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        self.answers = timeout(PATIENCE, watching).await.expect("the watch resumes");
    }

    /// Receives updates until the condition holds, and returns the instances known then.
    pub async fn until(
        &mut self,
        holds: impl Fn(&BTreeMap<String, v1::Instance>, bool) -> bool,
    ) -> BTreeMap<String, v1::Instance> {
        let mut begun = false;
        while !begun || !holds(&self.known, self.protected) {
            match self.try_next().await {
                Ok(_) => begun = true,
                Err(status) if status.code() == Code::Unavailable => self.resume().await,
                Err(status) => panic!("{status}"),
            }
        }
        self.known.clone()
    }
}
