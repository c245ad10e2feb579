//! A session of ZooKeeper's protocol at one member. It drives both systems.
//!
//! Invariants:
//! - A session has one request in flight, unless it serves a [`Pipeline`].
//! - After a lost connection, the next request resumes the session at the same member. After its expiry, it opens a new one.
//! - An unexpected answer is an error: a missing node, or data of another length. So every counted operation has done its
//!   work.

use std::collections::VecDeque;
use std::net::SocketAddrV4;

use bytes::Bytes;
use quorate_zookeeper_wire::{
    ANY_VERSION, Client, ClientError, ConnectRequest, Create, Incoming, ItemResult, Mode, Request, Response, WriteItem,
};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::failure::{Failure, Result, wrong};
use crate::plan::{FAILOVER_PAUSE, PATIENCE, SESSION_TIMEOUT_MS, VALUE_BYTES};

pub struct Session {
    member: SocketAddrV4,
    /// Opens the session, or resumes it once it has had a connection.
    handshake: ConnectRequest,
    client: Option<Client<TcpStream>>,
    has_expired: bool,
}

impl Session {
    /// The first request connects.
    pub fn new(member: SocketAddrV4) -> Self {
        Self { member, handshake: ConnectRequest::new_session(SESSION_TIMEOUT_MS), client: None, has_expired: false }
    }

    pub async fn set(&mut self, path: String, data: Bytes) -> Result<()> {
        self.call(&Request::SetData { path, data: Some(data), version: ANY_VERSION }).await.map(drop)
    }

    /// Reads a node that exists.
    pub async fn get(&mut self, path: String) -> Result<()> {
        has_value(self.call(&Request::GetData { path, watch: false }).await?)
    }

    /// Creates a persistent node with a plain request.
    pub async fn create_one(&mut self, path: String, data: Bytes) -> Result<()> {
        self.call(&Request::Create(Create::new(path, Some(data), Mode::Persistent))).await.map(drop)
    }

    /// Creates persistent nodes in one multi.
    pub async fn create(&mut self, nodes: impl Iterator<Item = (String, Bytes)>) -> Result<()> {
        let items = nodes.map(|(path, data)| WriteItem::Create(Create::new(path, Some(data), Mode::Persistent)));
        match self.call(&Request::Multi(items.collect())).await? {
            Response::Multi(results) => match results.iter().find(|result| matches!(result, ItemResult::Failed(_))) {
                Some(failed) => wrong(format!("a multi of creates was refused: {failed:?}")),
                None => Ok(()),
            },
            other => wrong(format!("a multi was answered with {other:?}")),
        }
    }

    /// Waits until the member has applied all acknowledged writes.
    pub async fn sync(&mut self) -> Result<()> {
        self.call(&Request::Sync { path: "/".to_owned() }).await.map(drop)
    }

    pub async fn close(&mut self) -> Result<()> {
        self.call(&Request::CloseSession).await.map(drop)
    }

    /// Repeats a call until the member serves it. An expiry is a failure, because a session must survive a failover.
    pub async fn repeat(&mut self, mut call: impl AsyncFnMut(&mut Self) -> Result<()>) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let outcome = tokio::time::timeout_at(deadline, call(self)).await;
            match outcome {
                Ok(Err(_)) if !self.has_expired && Instant::now() + FAILOVER_PAUSE < deadline => {
                    sleep(FAILOVER_PAUSE).await;
                }
                Ok(result) => return result,
                Err(_) => return wrong(format!("{} has not answered within {PATIENCE:?}", self.member)),
            }
        }
    }

    async fn call(&mut self, request: &Request) -> Result<Response> {
        let error = match self.exchange(request).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(code)) => format!("{code:?}"),
            Err(error) => {
                self.disconnect(&error);
                error.to_string()
            }
        };
        let name = request.op().map(|op| op.to_string()).unwrap_or_default();
        Err(Failure(format!("{name} at {} failed: {error}", self.member)))
    }

    fn disconnect(&mut self, error: &ClientError) {
        if let Some(lost) = self.client.take() {
            self.handshake = lost.resume_request();
        }
        if matches!(error, ClientError::Expired) {
            self.has_expired = true;
            self.handshake = ConnectRequest::new_session(SESSION_TIMEOUT_MS);
        }
    }

    /// Sends each call at once, until all handles of the pipeline are dropped. A lost connection fails all calls in flight.
    pub async fn serve(&mut self, mut queue: Calls) {
        while let Some(first) = queue.recv().await {
            if let Err(error) = self.exchange_all(first, &mut queue).await {
                self.disconnect(&error);
            }
        }
    }

    /// Returns when no call is in flight.
    async fn exchange_all(
        &mut self,
        (request, caller): QueuedCall,
        queue: &mut Calls,
    ) -> std::result::Result<(), ClientError> {
        let client = self.connected().await?;
        client.send(&request);
        let mut waiting = VecDeque::from([caller]);
        while !waiting.is_empty() {
            let incoming = tokio::select! {
                // Requests that are ready together leave in one write to the socket.
                biased;
                Some((request, caller)) = queue.recv() => {
                    client.send(&request);
                    waiting.push_back(caller);
                    None
                }
                incoming = client.next() => Some(incoming?),
            };
            if let Some(Incoming::Reply(reply)) = incoming
                && let Some(caller) = waiting.pop_front()
            {
                // This fails only if the run is ending.
                let _ = caller.send(reply.result);
            }
        }
        Ok(())
    }

    async fn exchange(&mut self, request: &Request) -> std::result::Result<Answer, ClientError> {
        Ok(self.connected().await?.call(request).await?.result)
    }

    async fn connected(&mut self) -> std::result::Result<&mut Client<TcpStream>, ClientError> {
        if self.client.is_none() {
            let stream = TcpStream::connect(self.member).await?;
            stream.set_nodelay(true)?;
            self.client = Some(Client::connect(stream, &self.handshake).await?);
        }
        self.client.as_mut().ok_or(ClientError::Closed)
    }
}

/// The handle with which several callers share one session.
#[derive(Clone)]
pub struct Pipeline(mpsc::UnboundedSender<QueuedCall>);

impl Pipeline {
    /// Also returns the queue for [`Session::serve`].
    pub fn open() -> (Self, Calls) {
        let (sender, queue) = mpsc::unbounded_channel();
        (Self(sender), queue)
    }

    pub async fn set(&self, path: String, data: Bytes) -> Result<()> {
        self.call(Request::SetData { path, data: Some(data), version: ANY_VERSION }).await.map(drop)
    }

    /// Reads a node that exists.
    pub async fn get(&self, path: String) -> Result<()> {
        has_value(self.call(Request::GetData { path, watch: false }).await?)
    }

    async fn call(&self, request: Request) -> Result<Response> {
        let (caller, answer) = oneshot::channel();
        // A failure drops `caller`, which ends the wait.
        let _ = self.0.send((request, caller));
        let Ok(answer) = answer.await else { return wrong("a pipelined request lost its connection") };
        answer.map_err(|code| Failure(format!("a pipelined request failed: {code:?}")))
    }
}

fn has_value(response: Response) -> Result<()> {
    match response {
        Response::Data { data: Some(data), .. } if data.len() == VALUE_BYTES => Ok(()),
        other => wrong(format!("getData did not find {VALUE_BYTES} bytes: {other:?}")),
    }
}

type Calls = mpsc::UnboundedReceiver<QueuedCall>;
type QueuedCall = (Request, oneshot::Sender<Answer>);
type Answer = std::result::Result<Response, quorate_zookeeper_wire::ErrorCode>;
