//! A connection with or without TLS.

use std::io::{self, IoSlice, Write as _};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tonic::transport::server::Connected;

use super::certificates::explained;
use super::plain::Counted;
use super::revocation::RevocationCheck;

pub enum Socket {
    /// The second part is only there if the port has TLS too.
    Plain(TcpStream, Option<Counted>),
    Tls(Box<TlsSocket>),
}

pub struct TlsSocket {
    stream: TlsStream<TcpStream>,
    revocation: RevocationCheck,
    gathers_records: bool,
}

impl TlsSocket {
    /// The stream, unless the certificate of the other side has been revoked since the handshake.
    fn checked(&mut self) -> io::Result<Pin<&mut TlsStream<TcpStream>>> {
        self.revocation.check(self.stream.get_ref().1.peer_certificates().unwrap_or_default()).map_err(explained)?;
        Ok(Pin::new(&mut self.stream))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let gathers_records = self.gathers_records;
        let stream = Pin::into_inner(self.checked()?);
        if gathers_records && let TlsStream::Server(server) = &mut *stream {
            // A full buffer takes nothing. The ordinary write below empties it.
            let taken = server.get_mut().1.writer().write(bytes)?;
            if taken > 0 {
                return Poll::Ready(Ok(taken));
            }
        }
        Pin::new(stream).poll_write(cx, bytes)
    }
}

impl Socket {
    pub fn tls(stream: impl Into<TlsStream<TcpStream>>, revocation: RevocationCheck) -> Self {
        Self::Tls(Box::new(TlsSocket { stream: stream.into(), revocation, gathers_records: false }))
    }

    /// Each write ends a TLS record. From now on, the records of an accepted connection wait for a flush, so that many of
    /// them leave in one system call.
    pub fn gather_records(&mut self) {
        if let Self::Tls(tls) = self {
            tls.gathers_records = true;
        }
    }

    /// The certificate of the other side. It was checked when the connection was made.
    pub fn certificate(&self) -> Option<CertificateDer<'static>> {
        match self {
            Self::Plain(..) => None,
            Self::Tls(tls) => tls.stream.get_ref().1.peer_certificates()?.first().cloned(),
        }
    }

    /// `None`: the connection has ended.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.tcp().peer_addr().ok()
    }

    pub fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(stream, _) => stream,
            Self::Tls(tls) => tls.stream.get_ref().0,
        }
    }
}

/// The other side of a connection to the peer port.
#[derive(Clone, Default)]
pub struct Remote {
    pub address: Option<SocketAddr>,
    /// A trusted CA has signed it for a server.
    pub certificate: Option<CertificateDer<'static>>,
    /// Set once the certificate is known to be a member's.
    pub is_member: Arc<OnceLock<()>>,
}

impl Connected for Socket {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        Remote { address: self.peer_address(), certificate: self.certificate(), is_member: Arc::default() }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_read(cx, buffer),
            // With TLS 1.3, the other side refuses a certificate only after the handshake has ended here.
            Self::Tls(tls) => tls.checked()?.poll_read(cx, buffer).map_err(explained),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(tls) => tls.poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_flush(cx),
            Self::Tls(tls) => Pin::new(&mut tls.stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(tls) => Pin::new(&mut tls.stream).poll_shutdown(cx),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Tls(tls) => tls.checked()?.poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream, _) => stream.is_write_vectored(),
            Self::Tls(tls) => tls.stream.is_write_vectored(),
        }
    }
}
