//! A TCP forwarder that delays what it carries: a long link, or a balancer in front of members.
//!
//! Invariants:
//! - Bytes keep their order, also when the delay changes. A delay does not limit the rate.
//! - The first bytes of a connection take one more round trip, as they would after the handshake of TCP.
//! - Dropping the forwarder ends its connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const READ_BYTES: usize = 64 << 10;
/// The reads that may be on their way in one direction. The sender waits when there are more.
const READS_MAX: usize = 1_024;

/// The way of one connection.
pub struct Route {
    pub to: SocketAddr,
    /// The time for one direction. It is asked for each read, so it may vary.
    pub delay: Arc<dyn Fn() -> Duration + Send + Sync>,
}

pub struct Forwarder {
    _accepting: JoinSet<()>,
}

impl Forwarder {
    /// Listens at `address`. `route` gets the address of each caller.
    pub async fn open(address: SocketAddr, route: impl Fn(SocketAddr) -> Route + Send + 'static) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((caller, from)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(forward(caller, route(from)));
            }
        });
        Ok(Self { _accepting: accepting })
    }
}

/// An error closes both connections, which is how the two ends learn of it.
async fn forward(caller: TcpStream, route: Route) -> io::Result<()> {
    let target = TcpStream::connect(route.to).await?;
    caller.set_nodelay(true)?;
    target.set_nodelay(true)?;
    let connected = Instant::now() + 2 * (route.delay)();
    let ((from_caller, to_caller), (from_target, to_target)) = (caller.into_split(), target.into_split());
    let there = carry(from_caller, to_target, connected, &route);
    tokio::try_join!(there, carry(from_target, to_caller, connected, &route)).map(drop)
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, connected: Instant, route: &Route) -> io::Result<()> {
    let (sent, mut on_the_way) = mpsc::channel(READS_MAX);
    let read = async move {
        let mut buffer = vec![0; READ_BYTES];
        // After a reset, the bytes that are on their way still arrive.
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let arrival = Instant::now().max(connected) + (route.delay)();
            let _ = sent.send((arrival, buffer[..count].to_vec())).await;
        }
        Ok(())
    };
    let write = async move {
        while let Some((arrival, bytes)) = on_the_way.recv().await {
            // A timer would wait for the next full millisecond.
            if arrival > Instant::now() {
                sleep_until(arrival).await;
            }
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
