//! Finds out what runs at a peer address, for the decisions about a recovery.
//!
//! Invariants:
//! - A member that cannot be asked, for example for lack of a certificate, never counts as down.

use std::time::Duration;

use quorate_proto::peer::HelloResponse;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use crate::cluster::founding::{Starting, is_starting};
use crate::peers::links::{Links, reason};

#[derive(Debug, Clone)]
pub enum HelloReply {
    Answer(Box<HelloResponse>),
    Starting(Starting),
    /// A process runs there, but gives no answer for this reason.
    Unaskable(String),
    /// With the reason.
    Silent(String),
}

impl Links {
    pub async fn greet(&self, address: &str, patience: Duration) -> HelloReply {
        let deadline = Instant::now() + patience;
        let mut answer = self.hello_within(address, patience).await;
        if let Some(failure) = answer.as_ref().err().filter(|failure| !is_starting(failure)) {
            // A member answers the preface of HTTP/2 whatever its TLS. A proxy in front of a dead one only closes the connection.
            let first_byte = async {
                let mut stream = TcpStream::connect(address).await?;
                stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
                stream.read_u8().await
            };
            if !matches!(timeout_at(deadline, first_byte).await, Ok(Ok(_))) {
                return HelloReply::Silent(reason(failure));
            }
            // It may have opened its port just now.
            answer = self.hello_within(address, patience).await;
        }
        match answer {
            Ok(answer) => HelloReply::Answer(Box::new(answer)),
            Err(failure) => {
                Starting::of(&failure).map_or_else(|| HelloReply::Unaskable(reason(&failure)), HelloReply::Starting)
            }
        }
    }
}
