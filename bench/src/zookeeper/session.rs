//! A session of ZooKeeper's protocol at one member. It drives both systems.
//!
//! Invariants:
//! - A session has one request in flight. After a lost connection, its next request resumes it at the same member.
//! - An unexpected answer is an error: a missing node, or data of another length. So every counted operation has done its
//!   work.

use std::net::SocketAddrV4;

use bytes::Bytes;
use quorate_zookeeper_wire::{
    ANY_VERSION, Client, ClientError, ConnectRequest, Create, ItemResult, Mode, Request, Response, WriteItem,
};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::failure::{Failure, Result, wrong};
use crate::plan::{FAILOVER_PAUSE, PATIENCE, SESSION_TIMEOUT_MS, VALUE_BYTES};

pub struct Session {
    member: SocketAddrV4,
    /// Opens the session, or resumes it once it has had a connection.
    handshake: ConnectRequest,
    client: Option<Client<TcpStream>>,
}

impl Session {
    /// The first request connects.
    pub fn new(member: SocketAddrV4) -> Self {
        Self { member, handshake: ConnectRequest::new_session(SESSION_TIMEOUT_MS), client: None }
    }

    pub async fn set(&mut self, path: String, data: Bytes) -> Result<()> {
        self.call(&Request::SetData { path, data: Some(data), version: ANY_VERSION }).await.map(drop)
    }

    /// Reads a node that exists.
    pub async fn get(&mut self, path: String) -> Result<()> {
        match self.call(&Request::GetData { path, watch: false }).await? {
            Response::Data { data: Some(data), .. } if data.len() == VALUE_BYTES => Ok(()),
            other => wrong(format!("getData did not find {VALUE_BYTES} bytes: {other:?}")),
        }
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

    /// Repeats a call until the member serves it.
    pub async fn repeat(&mut self, mut call: impl AsyncFnMut(&mut Self) -> Result<()>) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match tokio::time::timeout_at(deadline, call(self)).await {
                Ok(Err(_)) if Instant::now() + FAILOVER_PAUSE < deadline => sleep(FAILOVER_PAUSE).await,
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
                if let Some(lost) = self.client.take() {
                    self.handshake = lost.resume_request();
                }
                error.to_string()
            }
        };
        let name = request.op().map(|op| op.to_string()).unwrap_or_default();
        Err(Failure(format!("{name} at {} failed: {error}", self.member)))
    }

    async fn exchange(&mut self, request: &Request) -> std::result::Result<Answer, ClientError> {
        let client = if let Some(client) = &mut self.client {
            client
        } else {
            let stream = TcpStream::connect(self.member).await?;
            stream.set_nodelay(true)?;
            self.client.insert(Client::connect(stream, &self.handshake).await?)
        };
        Ok(client.call(request).await?.result)
    }
}

type Answer = std::result::Result<Response, quorate_zookeeper_wire::ErrorCode>;
