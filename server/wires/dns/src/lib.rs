//! DNS over UDP and TCP on one address, as members and agents serve it. The names come from a [`NameSource`].
//!
//! This crate may use `quorate-services` and the crates below.
//!
//! Invariants:
//! - The number of queries in progress is limited. Further queries wait in the kernel, or the kernel drops them.
//! - An answer leaves from the address that was asked (RFC 2181, 4.1), even if the host has several addresses.
//! - A socket that fails for one query serves the next one.
#![deny(clippy::disallowed_macros)]

mod answer;
mod narrowing;
mod question;
mod server;
mod source;

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use hickory_proto::rr::Name;
use nix::sys::socket::{setsockopt, sockopt};
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use quorate_base::net::socket::pause_after;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, Interest};
use tokio::time::timeout;

pub use server::{Lookup, Transport, failure, query_head, with_datacenter_names};
pub use source::{LookupFailure, NameSource};

/// UDP queries that are in progress at the same time.
const QUERIES_MAX: usize = 64;
pub const CONNECTIONS_MAX: usize = 256;
const QUERY_BYTES_MAX: usize = 4_096;
/// With port 0, the kernel chooses a port that is free for UDP. Another program may use the same port for TCP.
const FREE_PORT_ATTEMPTS: u32 = 50;
/// How long a connection may wait for its next query, and for each part of a query.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Sockets that are bound, but not served yet.
pub struct Sockets {
    pub udp: UdpSocket,
    pub tcp: TcpListener,
}

impl Sockets {
    pub fn bind(address: &str) -> io::Result<Self> {
        let addresses: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
        let any_port = addresses.iter().any(|address| address.port() == 0);
        let mut attempts = if any_port { FREE_PORT_ATTEMPTS } else { 1 };
        let (udp, tcp) = loop {
            attempts -= 1;
            let udp = UdpSocket::bind(&addresses[..])?;
            match TcpListener::bind(udp.local_addr()?) {
                Ok(tcp) => break (udp, tcp),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && attempts > 0 => {}
                Err(error) => return Err(error),
            }
        };
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self { udp, tcp })
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }

    /// Answers queries without a member, until the future is dropped. Call it inside a runtime.
    pub fn serve_from<S: NameSource + 'static>(
        self,
        source: Arc<S>,
        domains: Vec<Name>,
        udp_bytes_max: u16,
    ) -> io::Result<impl Future<Output = ()> + Send> {
        let (state, domains) = (prepare(&self.udp)?, with_datacenter_names(domains));
        let (udp, tcp) = (tokio::net::UdpSocket::from_std(self.udp)?, tokio::net::TcpListener::from_std(self.tcp)?);
        Ok(async move {
            let (source, domains) = (&*source, &domains[..]);
            let answer = move |query: Vec<u8>, transport, asked| async move {
                Lookup::new(source, domains).answer(&query, transport, asked).await.1
            };
            let of_packet = move |query, _, asked| answer(query, Transport::Udp(udp_bytes_max), asked);
            let of_connection = move |stream: tokio::net::TcpStream| async move {
                let asked = stream.local_addr()?.ip().to_canonical();
                queries(stream, || {}, move |query| answer(query, Transport::Tcp, Some(asked))).await
            };
            tokio::join!(packets(udp, state, of_packet), connections(tcp, of_connection));
        })
    }
}

/// Makes the socket report the address that each packet was sent to.
pub fn prepare(socket: &UdpSocket) -> io::Result<UdpSocketState> {
    let address = socket.local_addr()?;
    if address.is_ipv4() {
        setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?;
    } else {
        setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    }
    // The library forbids IP fragments on the socket that it examines, so no answer above the MTU would leave that one.
    let mut spare = address;
    spare.set_port(0);
    UdpSocketState::new((&UdpSocket::bind(spare)?).into())
}

async fn connections<F: Future>(listener: tokio::net::TcpListener, serve: impl Fn(tokio::net::TcpStream) -> F) {
    let mut open = FuturesUnordered::new();
    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = open.next(), if !open.is_empty() => continue,
            accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => accepted,
        };
        match accepted {
            Ok((stream, _)) => open.push(serve(stream)),
            Err(error) => pause_after(&error, "a DNS connection").await,
        }
    }
}

/// `answer` gets a query, its sender, and the address that was asked.
pub async fn packets<F: Future<Output = Option<Vec<u8>>>>(
    socket: tokio::net::UdpSocket,
    state: UdpSocketState,
    answer: impl Fn(Vec<u8>, SocketAddr, Option<IpAddr>) -> F,
) {
    let mut in_flight = FuturesUnordered::new();
    // The kernel cuts a longer packet. The extra byte shows that.
    let mut buffer = vec![0; QUERY_BYTES_MAX + 1];
    loop {
        let received = tokio::select! {
            biased;
            Some(()) = in_flight.next(), if !in_flight.is_empty() => continue,
            received = receive(&socket, &state, &mut buffer), if in_flight.len() < QUERIES_MAX => received,
        };
        match received {
            Ok(meta) if meta.len > QUERY_BYTES_MAX => {}
            Ok(meta) => {
                let (socket, state, query) = (&socket, &state, buffer[..meta.len].to_vec());
                let asked = meta.dst_ip.map(|address| address.to_canonical());
                let answered = answer(query, meta.addr, asked);
                in_flight.push(async move {
                    if let Some(answer) = answered.await {
                        send(socket, state, &meta, &answer).await;
                    }
                });
            }
            Err(error) => pause_after(&error, "a DNS packet").await,
        }
    }
}

async fn receive(socket: &tokio::net::UdpSocket, state: &UdpSocketState, buffer: &mut [u8]) -> io::Result<RecvMeta> {
    let mut meta = [RecvMeta::default()];
    let received =
        socket.async_io(Interest::READABLE, || state.recv(socket.into(), &mut [IoSliceMut::new(buffer)], &mut meta));
    received.await?;
    Ok(meta[0])
}

/// Sends an answer from the address that was asked.
async fn send(socket: &tokio::net::UdpSocket, state: &UdpSocketState, asked: &RecvMeta, answer: &[u8]) {
    let (destination, src_ip) = (asked.addr, asked.dst_ip);
    let answer = Transmit { destination, ecn: None, contents: answer, segment_size: None, src_ip };
    let sent = socket.async_io(Interest::WRITABLE, || state.try_send(socket.into(), &answer)).await;
    // The client may have gone. If not, it asks again.
    if let Err(error) = sent {
        tracing::debug!(%error, "a DNS answer was not sent");
    }
}

/// Answers the queries of a connection one after the other. The length of a message comes before it.
pub async fn queries<F: Future<Output = Option<Vec<u8>>>>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    on_query: impl Fn(),
    answer: impl Fn(Vec<u8>) -> F,
) -> io::Result<()> {
    loop {
        let mut length = [0; 2];
        // The client sends nothing more, or not in time.
        let Ok(Ok(_)) = timeout(IDLE_MAX, stream.read_exact(&mut length)).await else { return Ok(()) };
        let length = usize::from(u16::from_be_bytes(length));
        if length > QUERY_BYTES_MAX {
            return Ok(());
        }
        on_query();
        let mut query = vec![0; length];
        timeout(IDLE_MAX, stream.read_exact(&mut query)).await??;
        let Some(answer) = answer(query).await else {
            return Ok(());
        };
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
        let framed = [&length.to_be_bytes()[..], &answer].concat();
        timeout(IDLE_MAX, stream.write_all(&framed)).await??;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_may_leave_in_fragments() {
        let socket = UdpSocket::bind("[::1]:0").unwrap();
        prepare(&socket).unwrap();
        assert_eq!(nix::sys::socket::getsockopt(&socket, sockopt::Ipv6DontFrag), Ok(false));
    }

    #[test]
    #[cfg_attr(target_os = "macos", ignore = "needs a second loopback address")]
    fn port_0_finds_a_port_that_is_free_for_both_transports() {
        let address = "127.9.8.6:0";
        let _others: Vec<TcpListener> = (0..400).map(|_| TcpListener::bind(address).unwrap()).collect();
        for _ in 0..400 {
            let sockets = Sockets::bind(address).unwrap();
            assert_eq!(sockets.tcp.local_addr().unwrap(), sockets.address().unwrap());
        }
    }
}
