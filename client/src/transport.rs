//! Opens the connections of a client, with or without TLS.
//!
//! Invariants:
//! - If a connection fails before the first answer of the server, the error names the cause, such as a refused
//!   certificate. The server has then executed nothing.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, ServiceExt as _, service_fn};

use crate::config::Config;
use crate::tls::{TlsClient, TlsFault, explain};

/// The first byte of a TLS alert, with which a TLS server answers plain text. An answer in HTTP/2 begins with the
/// length of a short frame, and so with 0.
const TLS_ALERT: u8 = 0x15;

/// Creates a channel that connects at its first request, and again after a failure. The URI of `endpoint` has the
/// scheme `http`, also for TLS.
pub(crate) fn channel(endpoint: &Endpoint, config: &Config) -> Channel {
    let within = config.connect_timeout;
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(within));
    let Some(tls) = config.tls.clone() else {
        return endpoint.connect_with_connector_lazy(service_fn(move |uri: Uri| {
            let tcp = tcp.clone();
            async move { Ok::<_, BoxError>(TokioIo::new(CheckedStream::new(tcp.oneshot(uri).await?.into_inner()))) }
        }));
    };
    endpoint.connect_with_connector_lazy(service_fn(move |uri: Uri| {
        let (tcp, tls) = (tcp.clone(), tls.clone());
        async move {
            let host = uri.host().unwrap_or_default().to_owned();
            let stream = tcp.oneshot(uri).await?.into_inner();
            let stream = handshake(&tls, &host, stream, within).await?;
            Ok::<_, BoxError>(TokioIo::new(CheckedStream::new(stream)))
        }
    }))
}

async fn handshake(
    tls: &TlsClient,
    host: &str,
    stream: TcpStream,
    within: Duration,
) -> Result<TlsStream<TcpStream>, BoxError> {
    let handshake = TlsConnector::from(tls.config()).connect(tls.server_name(host)?, stream);
    match tokio::time::timeout(within, handshake).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            Err("the connection ended during the TLS handshake; the server may speak plain text".into())
        }
        Ok(Err(error)) => Err(explain(error).into()),
        Err(_) => Err(format!("the TLS handshake took longer than {} ms", within.as_millis()).into()),
    }
}

/// A connection that explains why it fails before the first answer of the server. A server that refuses the certificate
/// of the client says so only after the handshake.
struct CheckedStream<S> {
    stream: S,
    is_answered: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> CheckedStream<S> {
    fn new(stream: S) -> Self {
        Self { stream, is_answered: false }
    }

    /// A refusing server closes the connection, so a write may fail before the refusal was read. Then its text replaces
    /// the error of the write.
    fn check<T>(&mut self, context: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if self.is_answered || !matches!(written, Poll::Ready(Err(_))) {
            return written;
        }
        let mut byte = [0];
        match Pin::new(self).poll_read(context, &mut ReadBuf::new(&mut byte)) {
            Poll::Ready(Err(refusal)) => Poll::Ready(Err(refusal)),
            _ => written,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for CheckedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_answered {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer)).map_err(explain)?;
        match buffer.filled().get(before) {
            Some(&TLS_ALERT) => return Poll::Ready(Err(TlsFault::tls_required())),
            Some(_) => self.is_answered = true,
            None => {}
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for CheckedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.check(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.check(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
