//! Refuses a connection with a reason.
//!
//! A client of HTTP/1 gets an ordinary answer. All others get a GOAWAY frame with the reason, and no SETTINGS frame before it. After SETTINGS, gRPC libraries
//! count the connection as established, and reconnect here at once. Without it, they take the next address, and wait
//! longer before each further attempt.
//!
//! Invariants:
//! - A refused connection is closed within a second.

use std::io;
use std::time::Duration;

use http::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

const GOAWAY: u8 = 7;
/// tonic reports this code as `UNAVAILABLE`.
const REFUSED_STREAM: u32 = 7;
/// A refused client has this long to read the reason. If the socket closed before the client's own bytes were read, it
/// would be reset, and the client might never see the reason.
pub const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

/// A client has this long to show that it speaks HTTP/1.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(200);

/// Sends the reason, and waits until the client has closed the connection. `status` is for clients of HTTP/1.
pub async fn say_goodbye(mut stream: impl AsyncRead + AsyncWrite + Unpin, status: StatusCode, reason: &str) {
    let goodbye = async {
        let mut first = [0; 3];
        // A silent client counts as one of HTTP/2.
        let _ = timeout(FIRST_BYTES_TIMEOUT, stream.read_exact(&mut first)).await;
        let http1 = || format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{reason}\n").into_bytes();
        stream.write_all(&if is_http1(first) { http1() } else { goaway(reason) }).await?;
        stream.shutdown().await?;
        let mut unread = [0; 1024];
        while stream.read(&mut unread).await? > 0 {}
        Ok::<(), io::Error>(())
    };
    // The connection is closed, whether the goodbye was in time or not.
    let _ = timeout(GOODBYE_TIMEOUT, goodbye).await;
}

/// Whether a connection with these first bytes speaks HTTP/1. It begins with a method. HTTP/2 begins with `PRI`.
pub fn is_http1(first: [u8; 3]) -> bool {
    first != *b"PRI" && first.iter().all(u8::is_ascii_uppercase)
}

/// A GOAWAY frame (RFC 9113, 6.8). It says that the server has processed no stream.
fn goaway(reason: &str) -> Vec<u8> {
    let last_stream = 0u32;
    let payload = [&last_stream.to_be_bytes()[..], &REFUSED_STREAM.to_be_bytes(), reason.as_bytes()].concat();
    let length = u16::try_from(payload.len()).unwrap_or(u16::MAX).to_be_bytes();
    [&[0, length[0], length[1], GOAWAY, 0, 0, 0, 0, 0], &payload[..]].concat()
}
