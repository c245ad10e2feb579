//! Opens a TCP connection to another member.
//!
//! Invariants:
//! - The lookup of the name has a deadline of its own. A resolver waits 5 s for a DNS server before it asks the next.
//! - Each connection looks up the name again.
//! - An error says which step failed.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// The kernel queues at most this many unsent bytes. It would take megabytes, and on a thin link a ping would wait
/// behind them until the connection counts as dead.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// Connects to the first address of the host that accepts within `patience`.
pub async fn dial(host: &str, port: u16, patience: Duration) -> io::Result<TcpStream> {
    dial_after(host, async { Ok(lookup_host((host, port)).await?.collect()) }, patience).await
}

async fn dial_after(
    host: &str,
    lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    patience: Duration,
) -> io::Result<TcpStream> {
    let began = Instant::now();
    let found = timeout(LOOKUP_TIMEOUT, lookup).await.unwrap_or_else(|_| Err(late(LOOKUP_TIMEOUT)));
    let found = found.map_err(|error| io::Error::new(error.kind(), format!("the lookup of {host} failed: {error}")))?;
    if began.elapsed() > patience {
        tracing::info!(host, ms = began.elapsed().as_millis(), "the lookup of a member's name is slow; check DNS");
    }
    let mut failure = io::Error::new(io::ErrorKind::NotFound, format!("the lookup of {host} found no address"));
    for address in found {
        match connect(address, patience).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

pub async fn connect(address: SocketAddr, patience: Duration) -> io::Result<TcpStream> {
    let stream = timeout(patience, TcpStream::connect(address)).await.unwrap_or_else(|_| Err(late(patience)));
    let stream =
        stream.map_err(|error| io::Error::new(error.kind(), format!("cannot connect to {address}: {error}")))?;
    stream.set_nodelay(true)?;
    // Some sandboxes lack the option, and only thin links need it.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    Ok(stream)
}

pub fn late(patience: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} ms", patience.as_millis()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_takes_no_time_from_the_connection() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let lookup = async {
            tokio::time::sleep(PATIENCE * 2).await;
            // Paused time would jump while the real connection is made.
            tokio::time::resume();
            Ok(vec![address])
        };
        assert_eq!(dial_after("n2.example", lookup, PATIENCE).await.unwrap().peer_addr().unwrap(), address);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_without_an_answer_is_named() {
        let error = dial_after("n2.example", std::future::pending(), PATIENCE).await.unwrap_err();
        assert_eq!(error.to_string(), "the lookup of n2.example failed: no answer within 15000 ms");
    }
}
