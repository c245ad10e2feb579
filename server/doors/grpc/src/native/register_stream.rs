//! One registration stream: an instance stays registered as long as it sends heartbeats.
//!
//! The stream runs as a task of its own. So a deregistration is completed even if the client has gone.
//!
//! Invariants:
//! - Only a heartbeat renews the lease. If a host vanishes, its instance is gone after its time to live.
//! - A client that sends `leave` is deregistered. Without `explicit_leave`, so is one that ends its side properly.
//! - If the stream breaks or this member stops, the instance stays until its time to live is over. The client can
//!   meanwhile continue at another member (see [`super::broken_streams`]).

use futures::stream::Stream;
use quorate_base::runtime::due;
use quorate_base::runtime::tasks::Task;
use quorate_discovery::WithServices as _;
use quorate_member::Call;
use quorate_proto::v1::register_request::Message;
use quorate_proto::{LeaseId, v1};
use quorate_services::Registration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::answers::errors::Refusal;

/// Answers that wait for the client.
const ANSWERS_MAX: usize = 4;

pub fn serve(
    call: Call,
    requests: Streaming<v1::RegisterRequest>,
) -> impl Stream<Item = Result<v1::RegisterResponse, Status>> + Send + use<> {
    let (answers, received) = mpsc::channel(ANSWERS_MAX);
    let tasks = call.member().tasks().clone();
    let stream = RegisterStream { call, registration: None, lease: None, explicit_leave: false };
    tasks.spawn(Task::Stream, &Handle::current(), stream.run(requests, answers));
    ReceiverStream::new(received)
}

struct RegisterStream {
    call: Call,
    registration: Option<Registration>,
    lease: Option<LeaseId>,
    explicit_leave: bool,
}

impl RegisterStream {
    /// Runs until the client has ended its side, or until the client or this member has gone.
    async fn run(
        mut self,
        mut requests: Streaming<v1::RegisterRequest>,
        answers: mpsc::Sender<Result<v1::RegisterResponse, Status>>,
    ) -> Result<(), Status> {
        let mut closing = self.call.member().until_closing();
        loop {
            let message = tokio::select! {
                biased;
                // Requests come first. So the end of the client's side is noticed even if the client disappears right
                // after it.
                message = requests.message() => message.inspect_err(|status| drop(answers.try_send(Err(status.clone()))))?,
                () = &mut closing => {
                    let refusal = Refusal::shutting_down();
                    // An error means that the client has gone.
                    let _ = answers.send(Err(refusal.into())).await;
                    return Ok(());
                }
                () = answers.closed() => return Ok(()),
            };
            let answer = match message {
                None if self.explicit_leave => return Ok(()),
                None => self.leave().await,
                Some(message) => self.answer(message).await,
            };
            let Some(answer) = answer.transpose() else { return Ok(()) };
            let is_over = answer.is_err();
            if answers.send(answer.map_err(Status::from)).await.is_err() || is_over {
                return Ok(());
            }
        }
    }

    /// `None`: the instance has left, and the stream ends.
    async fn answer(&mut self, request: v1::RegisterRequest) -> Result<Option<v1::RegisterResponse>, Refusal> {
        let services = self.call.clone().until(due::default()).with_current_rights().await?.services();
        let response = match (request.message, &self.registration) {
            (Some(Message::Register(register)), before) => {
                self.explicit_leave = register.explicit_leave;
                let asked = Registration::new(register)?;
                if before.as_ref().is_some_and(|before| before.name != asked.name) {
                    return Err(Refusal::invalid(
                        "this stream registers another instance: service and id stay; open another stream",
                    ));
                }
                let held = asked.lease.or(self.lease).filter(|_| asked.ttl_ms.is_some());
                let registered = services.register(&asked, held).await?;
                let warnings = services.warnings(&asked).await;
                self.registration = Some(asked);
                v1::RegisterResponse { warnings, ..registered }
            }
            (Some(Message::Heartbeat(_)), Some(asked)) => services.heartbeat(asked, self.lease).await?,
            (Some(Message::Leave(_)), Some(_)) => return self.leave().await,
            (Some(Message::Heartbeat(_) | Message::Leave(_)), None) => {
                return Err(Refusal::invalid("nothing is registered in this stream yet; send register first"));
            }
            (None, _) => return Err(Refusal::invalid("the message is empty; send register, heartbeat or leave")),
        };
        self.lease = LeaseId::new(response.lease_id);
        Ok(Some(response))
    }

    /// A permanent registration stays. After an error, the instance is removed when its time to live is over.
    async fn leave(&self) -> Result<Option<v1::RegisterResponse>, Refusal> {
        if let (Some(registration), Some(lease)) = (&self.registration, self.lease) {
            let call = self.call.clone().until(due::default()).with_current_rights().await?;
            call.services().leave(&registration.name, lease).await?;
        }
        Ok(None)
    }
}
