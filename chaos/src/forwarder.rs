//! A TCP forwarder: a long link, a balancer in front of members, or a connection that a test disturbs.
//!
//! Invariants:
//! - Bytes keep their order, also when the delay changes. A delay does not limit the rate.
//! - The first bytes of a connection take one more round trip, as they would after the handshake of TCP.
//! - A fault is in force when its call returns.
//! - Dropping the forwarder ends its connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const READ_BYTES: usize = 64 << 10;
/// The reads that may be on their way in one direction. The sender waits when there are more.
const READS_MAX: usize = 1_024;
/// A slow connection carries 200 kB/s.
const SLOW_BYTE: Duration = Duration::from_micros(5);

/// The time for one direction. It is asked with the bytes of each read, and without bytes for the handshake.
pub type Delay = Arc<dyn Fn(&[u8]) -> Duration + Send + Sync>;

/// The way of one connection.
pub struct Route {
    pub to: SocketAddr,
    pub delay: Delay,
}

pub struct Forwarder {
    address: SocketAddr,
    route: Arc<dyn Fn(SocketAddr) -> Route + Send + Sync>,
    /// The task that owns the listener, unless the forwarder refuses connections.
    listening: JoinSet<()>,
    is_accepting: bool,
    connections: Arc<Mutex<JoinSet<io::Result<()>>>>,
    conditions: watch::Sender<Conditions>,
}

#[derive(Clone, Copy, Default)]
struct Conditions {
    was_called: bool,
    is_stalled: bool,
    is_slow: bool,
    /// The next occurrence of these bytes is changed.
    damages: Option<&'static [u8]>,
    resets: u64,
}

impl Forwarder {
    /// Listens at `address`. `route` gets the address of each caller.
    pub async fn open(
        address: SocketAddr,
        route: impl Fn(SocketAddr) -> Route + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (route, listening, conditions) = (Arc::new(route), JoinSet::new(), watch::Sender::default());
        let mut forwarder =
            Self { address, route, listening, is_accepting: false, connections: Arc::default(), conditions };
        forwarder.heal().await?;
        Ok(forwarder)
    }

    /// Listens at `address`, and forwards each connection to `to` without a delay.
    pub async fn direct(address: SocketAddr, to: SocketAddr) -> io::Result<Self> {
        Self::open(address, move |_| Route { to, delay: Arc::new(|_| Duration::ZERO) }).await
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits for the first connection.
    pub async fn called(&self) {
        let _ = self.conditions.subscribe().wait_for(|now| now.was_called).await;
    }

    /// Refuses new connections. Existing connections stay open.
    pub async fn refuse(&mut self) {
        self.is_accepting = false;
        self.listening.shutdown().await;
    }

    /// Neither accepts nor refuses connections, as if packets were lost: the kernel's queue of new connections is full.
    pub async fn hang(&mut self) -> io::Result<()> {
        self.refuse().await;
        let socket = if self.address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(self.address)?;
        let listener = socket.listen(0)?;
        let mut fillers = join_all([self.address; 4].map(TcpStream::connect));
        // The first poll sends the requests that fill the queue.
        let connected = (&mut fillers).now_or_never();
        self.listening.spawn(async move {
            let _held = (listener, fillers, connected);
            std::future::pending::<()>().await;
        });
        Ok(())
    }

    /// Holds back the data of all connections.
    pub fn stall(&self) {
        self.conditions.send_modify(|now| now.is_stalled = true);
    }

    /// Limits each connection to 200 kB/s.
    pub fn slow_down(&self) {
        self.conditions.send_modify(|now| now.is_slow = true);
    }

    /// Changes the first byte of the next occurrence of this text, in either direction.
    pub fn damage(&self, text: &'static str) {
        self.conditions.send_modify(|now| now.damages = Some(text.as_bytes()).filter(|text| !text.is_empty()));
    }

    /// Whether the text of [`Self::damage`] has not passed yet.
    pub fn will_damage(&self) -> bool {
        self.conditions.borrow().damages.is_some()
    }

    /// Resets the existing connections.
    pub async fn reset(&self) {
        let mut existing = std::mem::take(&mut *self.connections.lock());
        self.conditions.send_modify(|now| now.resets += 1);
        while existing.join_next().await.is_some() {}
    }

    /// Ends all faults: accepts connections, and forwards their data.
    pub async fn heal(&mut self) -> io::Result<()> {
        self.conditions.send_modify(|now| (now.is_stalled, now.is_slow, now.damages) = (false, false, None));
        // A closed port can stay in use for a moment: a child that another thread is starting has a copy of its socket.
        if self.is_accepting {
            return Ok(());
        }
        self.refuse().await;
        let listener = TcpListener::bind(self.address).await?;
        (self.address, self.is_accepting) = (listener.local_addr()?, true);
        let (route, connections, conditions) = (self.route.clone(), self.connections.clone(), self.conditions.clone());
        self.listening.spawn(async move {
            while let Ok((caller, from)) = listener.accept().await {
                conditions.send_modify(|now| now.was_called = true);
                let mut connections = connections.lock();
                while connections.try_join_next().is_some() {}
                let resets = conditions.borrow().resets;
                connections.spawn(forward(caller, route(from), conditions.clone(), resets));
            }
        });
        Ok(())
    }
}

/// An error closes both connections, which is how the two ends learn of it. `resets` counts those before this connection.
async fn forward(
    mut caller: TcpStream,
    route: Route,
    shared: watch::Sender<Conditions>,
    resets: u64,
) -> io::Result<()> {
    let mut conditions = shared.subscribe();
    let mut target = TcpStream::connect(route.to).await?;
    caller.set_nodelay(true)?;
    target.set_nodelay(true)?;
    let connected = Instant::now() + 2 * (route.delay)(&[]);
    let ((from_caller, to_caller), (from_target, to_target)) = (caller.split(), target.split());
    let there = carry(from_caller, to_target, connected, &route, &shared);
    let back = carry(from_target, to_caller, connected, &route, &shared);
    tokio::select! {
        biased;
        true = conditions.wait_for(|now| now.resets > resets).map(|seen| seen.is_ok()) => {}
        ended = futures::future::try_join(there, back) => return ended.map(drop),
    }
    caller.set_zero_linger().and(target.set_zero_linger())
}

async fn carry(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    connected: Instant,
    route: &Route,
    shared: &watch::Sender<Conditions>,
) -> io::Result<()> {
    let (sent, mut on_the_way) = mpsc::channel(READS_MAX);
    let read = async move {
        let (mut buffer, mut conditions) = (vec![0; READ_BYTES], shared.subscribe());
        // After a reset, the bytes that are on their way still arrive.
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            if conditions.wait_for(|now| !now.is_stalled).await.is_ok_and(|now| now.is_slow) {
                sleep(SLOW_BYTE * u32::try_from(count).unwrap_or(u32::MAX)).await;
            }
            shared.send_if_modified(|now| {
                let found =
                    now.damages.and_then(|text| buffer[..count].windows(text.len()).position(|part| part == text));
                if let Some(at) = found {
                    buffer[at] ^= 1;
                    now.damages = None;
                }
                found.is_some()
            });
            let arrival = Instant::now().max(connected) + (route.delay)(&buffer[..count]);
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
