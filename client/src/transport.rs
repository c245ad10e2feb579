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

    /// A refusing server closes the connection, so a write may fail before the refusal was read. HTTP/2 does not pass the
    /// error of a write on to the calls. So this write counts as `done`, and the next read reports the cause.
    fn check<T>(&self, written: Poll<io::Result<T>>, done: T) -> Poll<io::Result<T>> {
        written.map(|written| match written.as_ref().map_err(io::Error::kind) {
            Err(io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) if !self.is_answered => Ok(done),
            _ => written,
        })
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
        self.check(written, bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.check(written, parts.iter().map(|part| part.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.check(flushed, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::PutRequest;
    use quorate_proto::v1::kv_client::KvClient;
    use tokio::io::{AsyncWriteExt as _, duplex, join};
    use tokio::time::sleep;

    use super::*;
    use crate::Error;

    /// Time is paused, so each `sleep` ends only when the client can do nothing more.
    #[tokio::test(start_paused = true)]
    async fn a_call_learns_the_refusal_although_a_write_fails_before_it_is_read() {
        // The pipe to the server takes the preface of HTTP/2 and no more, so the next write waits.
        let ((reader, mut to_client), (writer, from_client)) = (duplex(1), duplex(24));
        let mut stream = Some(CheckedStream::new(join(reader, writer)));
        let connect = service_fn(move |_| std::future::ready(stream.take().map(TokioIo::new).ok_or("used twice")));
        let mut kv = KvClient::new(Endpoint::from_static("http://server").connect_with_connector_lazy(connect));
        let put = tokio::spawn(async move { kv.put(PutRequest::default()).await });

        sleep(Duration::from_secs(1)).await;
        drop(from_client);
        sleep(Duration::from_secs(1)).await;
        let is_read = to_client.write_all(&[TLS_ALERT]).await.is_ok();

        let error = Error::from_status(&put.await.unwrap().unwrap_err(), "server");
        assert!(is_read && matches!(error, Error::Tls { fault: TlsFault::TlsRequired, .. }), "{error:?}");
    }
}
